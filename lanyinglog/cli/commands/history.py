"""The commands that read a log backwards: ``history`` and ``count``."""

from __future__ import annotations

import click

from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.messages import message_writer
from lanyinglog.cli.options import Command, Count, Seq
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.format.history import COUNT_MAX, PAGE_MESSAGES, PAGE_MESSAGES_MAX

_ONE_LOG = log_option("Read this log or part, if a filter spans several.")
_PATIENCE = 30.0, "Give up after this long without an answer."


@click.command(cls=Command)
@click.argument("filters", nargs=-1, required=True, metavar="FILTER...")
@click.option(
    "--limit", type=Count(1, PAGE_MESSAGES_MAX), default=PAGE_MESSAGES, metavar="N", help="Print this many messages."
)
@click.option("--before", metavar="SEQ", help="Print only messages before this seq or position.")
@_ONE_LOG
@with_client(*_PATIENCE, "raw")
def history(filters: tuple[str, ...], limit: int, before: str | None, client: Client, form: str) -> None:
    """Print the last messages of the topics that match a FILTER, the oldest first.

    To go further back, give the seq of the first message as --before.
    """
    page = client.history(filters, limit=limit, before=before)
    messages = page.messages
    while page.more and len(messages) < limit:  # a page ends early at its limit of bytes or of work
        page = client.history(filters, limit=limit - len(messages), before=page.before)
        messages = page.messages + messages
    message_writer(form)(messages)
    if not output.is_table(form):
        return
    if page.more:
        output.note(f"for older messages: --before {page.before}")
    elif page.trimmed:
        output.note("retention has removed older messages")
    elif not messages:
        output.note(f"no messages for {' or '.join(filters)}")


@click.command(cls=Command)
@click.argument("filters", nargs=-1, required=True, metavar="FILTER...")
@click.option(
    "--after",
    type=Seq(),
    multiple=True,
    metavar="SEQ",
    help="Count the messages after this seq. Give it once, or once for each FILTER.",
)
@click.option("--limit", type=Count(1, COUNT_MAX), metavar="N", help="Stop each count at N.")
@_ONE_LOG
@with_client(*_PATIENCE)
def count(filters: tuple[str, ...], after: tuple[int, ...], limit: int | None, client: Client, form: str) -> None:
    """Count the messages of each FILTER after a seq, such as those that a user has not read.

    Without --limit each count is exact, but the command fails if a count reaches 100,000.
    """
    if len(after) not in (0, 1, len(filters)):
        raise ConfigError(f"give --after once, or once for each of the {len(filters)} filters")
    if len(set(filters)) < len(filters):
        raise ConfigError("a filter is given twice")
    seqs = dict(zip(filters, (after or (0,)) * len(filters), strict=False))
    counts = client.count_many(seqs, limit=limit)
    rows = [
        {"filter": filter, "after": seqs[filter], "count": counts[filter], "stopped": counts[filter] == limit}
        for filter in filters
    ]
    output.print_rows(rows, ("filter", "after", "count"), form=form)
    if limit in counts.values() and output.is_table(form):
        output.note(f"counting stopped at {limit}: raise --limit to count more")
