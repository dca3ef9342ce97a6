"""The ``webhook`` command: adds, inspects and changes webhooks."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli.connect import with_client
from lanyinglog.cli.messages import parse_start
from lanyinglog.cli.options import Command, Count, Seconds, command_here, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.output import MISSED_NOTE
from lanyinglog.errors import ConfigError
from lanyinglog.format.groups import parse_backoff
from lanyinglog.format.routes import MAIN
from lanyinglog.text.text_files import read_text
from lanyinglog.text.values import parse_duration

if TYPE_CHECKING:
    from lanyinglog.push.webhooks.info import WebhookInfo
    from lanyinglog.sync import Client

_FIGURES = ("delivered", "behind", "retrying", "letters", "success", "p99_s", "pushers")

_of_webhook = stacked(click.argument("name"), with_client())
_settings = stacked(
    click.option("--concurrency", type=Count(0), help="Maximum concurrent requests.  [0: 16 for each pusher]"),
    click.option("--rate", type=float, metavar="N", help="Maximum requests per second.  [0: no limit]"),
    click.option(
        "--request-timeout",
        type=Seconds(may_be_zero=True),
        metavar="DURATION",
        help="How long the receiver may take.  [15s]",
    ),
    click.option(
        "--header",
        "headers",
        multiple=True,
        metavar="'NAME: VALUE'|@FILE",
        help="A header for every request, kept secret; or a file with one on each line. Repeatable.",
    ),
)


def _parse_headers(given: Sequence[str]) -> dict[str, str]:
    """Parses the values of ``--header``, each ``NAME: VALUE`` or ``@FILE``, into a dictionary. No error quotes a
    header, because it may be a credential.
    """
    lines: list[str] = []
    for text in given:
        lines += filter(None, read_text(Path(text[1:])).splitlines()) if text.startswith("@") else [text]
    if not lines:
        raise ConfigError("--header: the file has no header")
    headers: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        name, colon, value = line.partition(":")
        if not colon:
            raise ConfigError(f"header {number} has no colon: write --header 'NAME: VALUE', or --header @FILE")
        if name in headers:
            raise ConfigError(f"header {number} has the name of an earlier one")
        headers[name] = value
    return headers


_HOLD = "Whether retention keeps undelivered messages and dead letters."


@click.group()
def webhook() -> None:
    """Send messages to HTTP endpoints, signed and with retries. See docs/webhooks.md."""


@webhook.command(cls=Command)
@click.argument("name")
@click.argument("url")
@click.option("--filter", "filters", multiple=True, required=True, metavar="FILTER", help="Topics to send. Repeatable.")
@click.option("--from", "start", default="new", show_default=True, metavar="START", help="first, new, a seq or a time.")
@click.option("--hold/--no-hold", default=None, help=f"{_HOLD}  [--hold]")
@click.option("--backoff", metavar="DELAYS", help="Delays between attempts.  [5s,5m,30m,2h,5h,10h,14h,20h,24h]")
@_settings
@with_client()
def add(
    name: str,
    url: str,
    filters: tuple[str, ...],
    start: str,
    hold: bool | None,
    backoff: str | None,
    headers: tuple[str, ...],
    client: Client,
    form: str,
    **limits: Any,
) -> None:
    """Send messages to URL. Prints the secret that signs them."""
    [position] = parse_start(start, now_ns=time.time_ns()).values()
    options: dict[str, Any] = {"backoff": delays} if backoff and (delays := parse_backoff(backoff)) else {}
    own = _parse_headers(headers) if headers else None
    secret = client.webhooks.add(name, url, filters, start=position, hold=hold, headers=own, **options, **limits)
    _print_secret(name, secret, f"try it with: {command_here('webhook test', name)}", form)


def _print_secret(name: str, secret: str, advice: str, form: str) -> None:
    if output.is_table(form):
        output.echo(secret)
        output.note(f"give this secret to the receiver; it is not shown again\n{advice}")
    else:
        output.print_json({"name": name, "secret": secret})


@webhook.command(name="list", cls=Command)
@with_client()
def list_webhooks(client: Client, form: str) -> None:
    """List webhooks with their backlog and success rate. URLs are shown without their paths."""
    rows = [_row(listed.without_path(), form) for listed in client.webhooks.list()]
    droppable = ("pushers", "p99_s", "filters", "url", "retrying", "success")
    columns = ("name", "url", "filters", *_FIGURES, *(["missed"] if any(row["missed"] for row in rows) else []), "why")
    output.print_rows(rows, columns, form=form, empty="no webhooks yet", droppable=droppable)
    if "missed" in columns and output.is_table(form):
        output.note(MISSED_NOTE)


def _row(described: WebhookInfo, form: str) -> dict[str, Any]:
    row = described.as_dict()
    if not output.is_table(form):
        return row
    success = None if described.success_rate is None else f"{described.success_rate:.1%}"
    return row | {"filters": " ".join(described.filters), "success": success, "p99_s": described.delay_p99_s}


@webhook.command(cls=Command)
@_of_webhook
def info(name: str, client: Client, form: str) -> None:
    """Show why NAME waits, and the last answers of its receiver."""
    described = client.webhooks.info(name)
    if not output.is_table(form):
        output.print_json(described.as_dict())
        return
    output.echo(f"{name}: {described.words}")
    output.echo(f"sends {' '.join(described.filters)} to {described.url}")
    output.echo(_settings_in_words(described))
    output.print_table([_row(described, form)], _FIGURES + (("missed",) if described.missed else ()))
    if described.answers:
        answers = [{**answer, "time": output.local_second(answer["time"])} for answer in described.answers]
        output.print_table(answers, ("time", "answer"))
    if described.retrying:
        output.note(f"try the waiting messages now with: {command_here('webhook retry', name)}")
    if described.letters:
        output.note(f"see its dead letters with: {_in_each_log('dlq list', described)}")
    if described.missed:
        output.note(MISSED_NOTE)
        lost = f"retention or a full list of dead letters removed up to {described.missed:,} undelivered messages"
        output.note(f"{lost}; when you have dealt with that: {_in_each_log('group clear-missed', described)}")


def _settings_in_words(described: WebhookInfo) -> str:
    rate = "no limit" if described.rate is None else f"{described.rate:g}/s"
    limits = f"concurrency {described.concurrency or 'default'}; rate {rate}"
    return f"{limits}; request timeout {described.request_timeout_s:g}s; own headers {described.headers}"


def _in_each_log(subcommand: str, described: WebhookInfo) -> str:
    logs = [("--log", log) for log in described.logs] if len(described.logs) > 1 else [()]
    return "; ".join(command_here(subcommand, f"webhook.{described.name}", options=options) for options in logs)


@webhook.command(cls=Command)
@click.option("--seq", type=Count(1), help="Only the attempts of this message. Its webhook-id ends with the seq.")
@click.option("--log", "of_log", metavar="LOG", help="Only the messages of this log.")
@_of_webhook
def attempts(name: str, seq: int | None, of_log: str | None, client: Client, form: str) -> None:
    """List the recent attempts of NAME, newest first, each with its answer."""
    rows = [attempt.as_dict() for attempt in client.webhooks.attempts(name, seq, log=of_log)]
    log = ["log"] if any(row["log"] != MAIN for row in rows) else []
    if output.is_table(form):
        rows = [{**row, "time": output.local_second(row["time"])} for row in rows]
    columns = ("time", *log, "seq", "outcome", "seconds", "pusher", "answer")
    output.print_rows(rows, columns, form=form, empty="no recent attempts", droppable=("pusher", "seconds"))


@webhook.command(cls=Command)
@_of_webhook
def retry(name: str, client: Client, form: str) -> None:
    """Try the waiting messages of NAME now. For its dead letters, see dlq redrive."""
    count = client.webhooks.retry(name)
    output.print_result(
        {"name": name, "retried": count}, f"{name} tries again now; {count:,} waited for a retry", form=form
    )


@webhook.command(cls=Command)
@_of_webhook
def test(name: str, client: Client, form: str) -> int:
    """Have a pusher send one signed request to NAME. Exits with 1 unless the answer is 2xx."""
    result = client.webhooks.test(name)
    summary = f"{'ok' if result.ok else 'failed'}: {result.answer} ({result.seconds:.2f} s, from {result.pusher})"
    output.print_result({"name": name, **result.as_dict()}, summary, form=form)
    return output.OK if result.ok else output.FAILED


@webhook.command(name="set", cls=Command)
@click.option("--url", metavar="URL", help="The new URL.")
@_settings
@click.option("--hold/--no-hold", default=None, help=_HOLD)
@click.option("--no-headers", is_flag=True, help="Remove its headers.")
@_of_webhook
def set_webhook(
    name: str, headers: tuple[str, ...], no_headers: bool, client: Client, form: str, **others: Any
) -> None:
    """Change the settings of NAME. Its secret and its undelivered messages stay. --header replaces all its headers."""
    if headers and no_headers:
        raise ConfigError("give --header or --no-headers, not both")
    if not headers and not no_headers and all(value is None for value in others.values()):
        raise ConfigError("nothing to change: give --url, --concurrency, --rate, --request-timeout, --header or --hold")
    if headers:
        others["headers"] = _parse_headers(headers)
    elif no_headers:
        others["headers"] = {}
    client.webhooks.set(name, **others)
    output.print_result({"name": name, "changed": True}, f"changed {name}", form=form)


@webhook.command(cls=Command)
@_of_webhook
def pause(name: str, client: Client, form: str) -> None:
    """Stop sending to NAME. Its messages wait in the log."""
    client.webhooks.pause(name)
    output.print_result({"name": name, "paused": True}, f"paused {name}", form=form)


@webhook.command(cls=Command)
@_of_webhook
def resume(name: str, client: Client, form: str) -> None:
    """Continue a paused webhook where it stopped."""
    client.webhooks.resume(name)
    output.print_result({"name": name, "paused": False}, f"resumed {name}", form=form)


@webhook.command(cls=Command)
@click.option(
    "--overlap",
    default="24h",
    show_default=True,
    metavar="TIME",
    help="How long requests are also signed with the old secret.",
)
@_of_webhook
def rotate(name: str, overlap: str, client: Client, form: str) -> None:
    """Print a new secret for NAME. If the old one has leaked, give --overlap 0."""
    overlap_s = parse_duration(overlap)
    if overlap_s is None:
        raise ConfigError(f"--overlap must be a duration such as 24h, not {overlap!r:.99}")
    secret = client.webhooks.rotate(name, overlap=overlap_s)
    _print_secret(name, secret, f"the old secret signs {f'too for {overlap}' if overlap_s else 'no more'}", form)


@webhook.command(cls=Command)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@_of_webhook
def remove(name: str, yes: bool, client: Client, form: str) -> None:
    """Delete NAME and its secret. Messages that it has not delivered are never sent."""
    if not yes:
        output.confirm(f"Remove webhook {name}, which has up to {client.webhooks.info(name).behind} messages to send?")
    client.webhooks.remove(name)
    output.print_result({"name": name, "removed": True}, f"removed {name}", form=form)
