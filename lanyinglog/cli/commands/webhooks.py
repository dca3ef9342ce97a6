"""The ``webhook`` command: adds, inspects and changes webhooks."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli import output
from lanyinglog.cli.commands.subscribe import parse_start
from lanyinglog.cli.connect import with_client
from lanyinglog.cli.options import Command, command_here, stacked
from lanyinglog.errors import ConfigError
from lanyinglog.format.groups import parse_backoff
from lanyinglog.format.values import parse_duration

if TYPE_CHECKING:
    from lanyinglog.push.webhook_info import WebhookInfo
    from lanyinglog.sync import Client

_FIGURES = ("delivered", "behind", "retrying", "letters", "success", "p99_s", "pushers")

_of_webhook = stacked(click.argument("name"), with_client())


@click.group()
def webhook() -> None:
    """Send messages to HTTP endpoints, signed and with retries. See docs/webhooks.md."""


@webhook.command(cls=Command)
@click.argument("name")
@click.argument("url")
@click.option("--filter", "filters", multiple=True, required=True, metavar="FILTER", help="Topics to send. Repeatable.")
@click.option("--from", "start", default="new", show_default=True, metavar="START", help="first, new, a seq or a time.")
@click.option("--hold", is_flag=True, help="Keep undelivered messages beyond the retention limits.")
@click.option("--backoff", metavar="DELAYS", help="Delays between attempts.  [5s,5m,30m,2h,5h,10h,14h,20h,24h]")
@with_client()
def add(
    name: str,
    url: str,
    filters: tuple[str, ...],
    start: str,
    hold: bool,
    backoff: str | None,
    client: Client,
    form: str,
) -> None:
    """Send messages to URL. Prints the secret that signs them."""
    [position] = parse_start(start, now_ns=time.time_ns()).values()
    options: dict[str, Any] = {"backoff": delays} if backoff and (delays := parse_backoff(backoff)) else {}
    secret = client.webhooks.add(name, url, filters, start=position, hold=hold, **options)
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
    rows = [_row(one.without_path(), form) for one in client.webhooks.list()]
    droppable = ("pushers", "p99_s", "filters", "url", "retrying", "success")
    columns = ("name", "url", "filters", *_FIGURES, "why")
    output.print_rows(rows, columns, form=form, empty="no webhooks yet", droppable=droppable)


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
    output.print_table([_row(described, form)], _FIGURES + (("missed",) if described.missed else ()))
    if described.answers:
        answers = [{**one, "time": output.local_time(int(one["time"] * 1e9))[:19]} for one in described.answers]
        output.print_table(answers, ("time", "answer"))
    if described.letters:
        logs = [("--log", log) for log in described.logs] if len(described.logs) > 1 else [()]
        commands = [command_here("dlq list", f"webhook.{name}", options=options) for options in logs]
        output.note(f"see its dead letters with: {'; '.join(commands)}")


@webhook.command(cls=Command)
@_of_webhook
def test(name: str, client: Client, form: str) -> int:
    """Have a pusher send one signed request to NAME. Exits with 1 unless the answer is 2xx."""
    result = client.webhooks.test(name)
    summary = f"{'ok' if result.ok else 'failed'}: {result.answer} ({result.seconds:.2f} s, from {result.pusher})"
    output.print_result({"name": name, **result.as_dict()}, summary, form=form)
    return output.OK if result.ok else output.FAILED


@webhook.command(name="set", cls=Command)
@click.option("--url", required=True, metavar="URL", help="The new URL.")
@_of_webhook
def set_webhook(name: str, url: str, client: Client, form: str) -> None:
    """Change the URL of NAME. Its secret and its undelivered messages stay."""
    client.webhooks.set_url(name, url)
    output.print_result({"name": name, "changed": True}, f"changed the URL of {name}", form=form)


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
@click.option("--overlap", default="24h", show_default=True, metavar="TIME", help="How long the old secret signs too.")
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
