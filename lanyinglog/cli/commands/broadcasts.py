"""The ``broadcast`` commands: send a notification to an audience, follow it, and pause, resume or cancel it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.notification_options import content_options, notification_fields
from lanyinglog.cli.options import Command, Count, Seconds, parse_later_time
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.notification_mistakes import mistakes_in_content
from lanyinglog.errors import BadRequest, ConfigError, Forbidden, UnknownAudience
from lanyinglog.format.notifications import Notification
from lanyinglog.push.audiences import ALL
from lanyinglog.push.broadcasts.broadcast import Variant
from lanyinglog.push.broadcasts.report import BroadcastInfo, BroadcastState, LiftReport
from lanyinglog.text.escaping import command

_ID = click.argument("id", metavar="ID")
_STATES = {
    BroadcastState.QUEUED: "queued: no pusher has started it yet",
    BroadcastState.SCHEDULED: "scheduled for",
    BroadcastState.TRIAL: "in its trial, until",
    BroadcastState.WAITING: "waiting for the next users' best hour, until",
}


@click.group()
def broadcast() -> None:
    """Send a notification to an audience or to all users, and see what becomes of it."""


def _share(_ctx: click.Context, param: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?%", text)
    if found is None or not 0 < float(found[1]) <= 100:
        raise click.BadParameter(f"give a share like 50%, above 0% and at most 100%, not {text!r}", param=param)
    return float(found[1]) / 100


def _is_audience(client: Client, name: str) -> bool:
    with suppress(BadRequest, Forbidden, UnknownAudience):
        client.audiences.check_exists(name)
        return True
    return False


@broadcast.command(cls=Command)
@click.argument("audience", metavar="AUDIENCE", required=False)
@click.argument("title", metavar="[TITLE]", required=False)
@click.option("--all", "is_to_all", is_flag=True, help="Send to all users. The only argument is then the title.")
@click.option("--at", metavar="TIME", help="Start time, such as '2027-01-04 08:00'. Without a zone, it is local time.")
@click.option("--variant", "titles", multiple=True, metavar="TITLE", help="A title to try. Give 2 to 10.")
@click.option("--variant-template", "templates", multiple=True, metavar="NAME", help="A template to try, with --arg.")
@content_options
@click.option("--ttl", type=Seconds(), metavar="DURATION", help="Wake nobody after this long. [1d; --best-time: 2d]")
@click.option("--best-time", is_flag=True, help="Wake each user in the hour in which they usually visit.")
@click.option(
    "--top",
    metavar="N%",
    callback=_share,
    help="Wake only the top N% of users, ranked by score or else by recent visits.",
)
@click.option("--trial", type=Seconds(), metavar="DURATION", help="How long variants are tried. [1h]")
@click.option(
    "--once",
    metavar="NAME",
    help="Idempotency key: repeating the command sends nothing new, and fails if the content differs.",
)
@click.option("--yes", is_flag=True, help="With --all: do not ask about a title that is the name of an audience.")
@with_client()
def send(
    audience: str | None,
    title: str | None,
    is_to_all: bool,
    at: str | None,
    titles: tuple[str, ...],
    templates: tuple[str, ...],
    yes: bool,
    client: Client,
    form: str,
    **options: Any,
) -> None:
    """Send TITLE, or the best of several --variant, to the members of AUDIENCE or to --all. Prints its id."""
    if is_to_all and title is not None:
        raise ConfigError("--all takes no audience: its only argument is the title, in quotes if it has spaces")
    if is_to_all:
        title, send_it = audience, client.broadcasts.send_all
        if not yes and _is_audience(client, title or ""):
            output.confirm(f"With --all, {title!r} is the title and not the audience. Send it to all users?")
    elif audience is None:
        raise ConfigError("give an AUDIENCE, or --all to send to all users")
    else:
        send_it = partial(client.broadcasts.send, audience)
    begins = None if at is None else parse_later_time(at)
    variants: list[Variant] = [*titles, *({"template": name} for name in templates)]
    if [title is not None, bool(variants), options["template"] is not None, options["silent"]].count(True) != 1:
        raise ConfigError("give either TITLE or --variant, or else --template or --silent")
    if options["trial"] is not None and len(variants) < 2:
        raise ConfigError("--trial needs at least two --variant")
    mistakes = mistakes_in_content(client, options)
    id = send_it(variants or title or "", at=begins, **notification_fields(options))
    for mistake in mistakes:
        output.warn(mistake, form=form)
    done = f"started broadcast {id}"
    if begins is not None:
        done = f"scheduled broadcast {id} for {begins.astimezone():%Y-%m-%d %H:%M:%S %z}"
    output.print_result({"id": id}, f"{done}; follow it with: {command('broadcast info', id)}", form=form)


@broadcast.command(cls=Command)
@_ID
@with_client()
def info(id: str, client: Client, form: str) -> None:
    """Show a broadcast's content, its progress, its opens by variant, and its lift."""
    found, overall = client.broadcasts.info(id), client.broadcasts.lift()
    if not output.is_table(form):
        content = [notification.to_json() for notification in found.content]
        output.print_json(found.to_json() | {"overall_lift": overall.to_json(), "content": content})
        return
    for name, text in _lines(found, overall):
        output.echo(f"{name:<10} {text}")


def _lines(info: BroadcastInfo, overall: LiftReport) -> Iterator[tuple[str, str]]:
    state = _STATES.get(info.state, info.state)
    yield "state", state if info.waits_until is None else f"{state} {output.local_second(info.waits_until)}"
    category = f", in the category {info.category}" if info.category else ""
    yield "created" if info.at is None else "at", output.local_second(info.at or info.created) + category
    members = "not all members are read yet" if info.members is None else f"{info.members:,} members"
    top = "" if info.top is None else f", {info.selected:,} in the top {100 * info.top:g}%"
    yield "audience", f"{'all users' if info.audience == ALL else info.audience}: {members}{top}"
    yield "released", f"{info.released:,} of {info.selected:,} users"
    yield "devices", f"{info.sent:,} sent, {info.failed:,} failed"
    yield "not woken", f"{info.skipped:,} skipped, {info.expired:,} expired"
    if info.skipped_by:
        yield "skipped", ", ".join(f"{count:,} {code}" for code, count in info.skipped_by.items())
    if info.waiting:
        causes = "for the end of quiet hours, for a provider or for a retry"
        if info.state is not BroadcastState.DONE:
            causes = f"to be processed, {causes}"
        yield "waiting", f"{info.waiting:,}, {causes}"
    yield "users", f"{info.delivered:,} delivered, {info.opened:,} opened"
    if len(info.variants) == 1:
        yield "title", info.variants[0].title
        yield from _content_lines(info.content[0])
    for number, variant in enumerate(info.variants if len(info.variants) > 1 else ()):
        opens = (
            f"{_opens(variant.opened, variant.users)}; in the trial {_opens(variant.trial_opened, variant.trial_users)}"
        )
        yield f"variant {number}", f"{variant.title}{' (chosen)' if number == info.best else ''}: {opens}"
        yield from _content_lines(info.content[number])
    if info.lift is not None:
        yield from _lift_lines("lift", info.lift)
        yield from _lift_lines("overall", overall)


def _content_lines(content: Notification) -> Iterator[tuple[str, str]]:
    """Yields the name and JSON of each field of ``content`` that no other line shows. As JSON, a text of several lines
    stays on one.
    """
    for name, value in content.to_json().items():
        if name not in ("title", "silent", "category"):
            yield name, json.dumps(value, ensure_ascii=False)


def _lift_lines(name: str, lift: LiftReport) -> Iterator[tuple[str, str]]:
    yield name, str(lift)
    yield (
        "",
        f"learned: {_opens(lift.opened, lift.users)}; held out: {_opens(lift.held_out_opened, lift.held_out_users)}",
    )


def _opens(opened: int, users: int) -> str:
    return f"{opened:,} of {users:,} opened" + (f" ({opened / users:.1%})" if users else "")


@broadcast.command(name="list", cls=Command)
@click.option("--limit", type=Count(1, 1_000), default=100, show_default=True, metavar="N", help="List the last N.")
@with_client()
def list_broadcasts(limit: int, client: Client, form: str) -> None:
    """List the broadcasts of the last 90 days, newest first."""
    found = client.broadcasts.list(limit=limit)
    rows = [listed.to_json() for listed in found]
    if output.is_table(form):
        rows = [
            row | {"created": output.local_second(row["created"]), "title": row["variants"][0]["title"]} for row in rows
        ]
    columns = ("id", "created", "audience", "state", "members", "sent", "waiting", "failed", "opened", "title")
    output.print_rows(rows, columns, form=form, empty="no broadcasts", droppable=("created", "members", "title"))


def _print_state(info: BroadcastInfo, form: str) -> None:
    summary = f"broadcast {info.id}: {info.state}, with {info.released:,} users released"
    output.print_result(info.to_json(), summary, form=form)


@broadcast.command(cls=Command)
@_ID
@with_client()
def pause(id: str, client: Client, form: str) -> None:
    """Pause a broadcast. Users whose notifications are already on their way still get them."""
    _print_state(client.broadcasts.pause(id), form)


@broadcast.command(cls=Command)
@_ID
@with_client()
def resume(id: str, client: Client, form: str) -> None:
    """Continue a paused broadcast."""
    _print_state(client.broadcasts.resume(id), form)


@broadcast.command(cls=Command)
@_ID
@with_client()
def cancel(id: str, client: Client, form: str) -> None:
    """Wake no more devices, and remove the broadcast from all inboxes. This can't be undone."""
    _print_state(client.broadcasts.cancel(id), form)
