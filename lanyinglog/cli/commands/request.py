"""The ``request`` command: publishes a request, and prints its reply."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import click

from lanyinglog.cli.connect import Connect, with_connect
from lanyinglog.cli.messages import message_writer, parse_headers, read_payload
from lanyinglog.cli.options import TakesNegativeText
from lanyinglog.cli.terminal import stdio
from lanyinglog.errors import OutcomeUnknown
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.topics import check_published


@click.command(cls=TakesNegativeText)
@click.argument("topic")
@click.argument("text")
@click.option("--key", help="Message key of the request.")
@click.option(
    "--header", "headers", multiple=True, callback=parse_headers, metavar="NAME=VALUE", help="Header. May be repeated."
)
@click.option(
    "--reply-topic", metavar="TOPIC", help="Topic on which the reply is expected.  [a new topic below _reply]"
)
@with_connect(30.0, "Give up after this long without a reply.", "raw")
def request(
    topic: str,
    text: str,
    key: str | None,
    headers: Mapping[str, str],
    reply_topic: str | None,
    connect: Connect,
    form: str,
) -> None:
    """Publish TEXT to TOPIC as a request, and print the first reply as subscribe does.

    If TEXT is -, it is all of standard input. --format raw prints only the reply's payload.
    """
    check_published(topic)
    content = read_payload(MESSAGE_BYTES_MAX) if text == "-" else stdio.argument_bytes(text)
    payload: bytes | str = content
    with suppress(UnicodeDecodeError):
        payload = content.decode()  # so that it gets the content type of text
    key_bytes = None if key is None else stdio.argument_bytes(key)
    with connect() as client:
        try:
            reply = client.request(topic, payload, key=key_bytes, headers=headers, reply_topic=reply_topic)
        except TimeoutError as timeout:
            error = OutcomeUnknown(str(timeout))
            error.advice = "the request may still be processed: check that a responder runs, or raise --timeout"
            raise error from None
    message_writer(form)([reply])
