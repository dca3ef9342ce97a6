"""The commands ``user`` and ``device``: one user's inbox, preferences and devices."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.commands.device_import import import_devices
from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.erasure_time import erasure_of_user, report_erasure
from lanyinglog.cli.notification_options import USER
from lanyinglog.cli.options import Command
from lanyinglog.cli.push_reads import catch_up
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.notification_mistakes import lacks_built_in
from lanyinglog.errors import BadRequest, ConfigError, Forbidden
from lanyinglog.format.routes import MAIN
from lanyinglog.text.escaping import command
from lanyinglog.text.text_files import read_text

_WAIT_S = 10.0
"""How long to wait for a pusher to apply a change. It may be starting, or taking over from another."""


def _warn_of_unapplied(form: str) -> None:
    output.warn(f"it is stored, but no pusher has applied it yet: check with {command('doctor')}", form=form)


def _print_change(row: dict[str, Any], summary: str, *, applied: bool, form: str) -> None:
    if not applied:
        _warn_of_unapplied(form)
    output.print_result(row | {"applied": applied}, summary, form=form)


@click.group(name="user")
def user_group() -> None:
    """Show a user's inbox, change the user's preferences, or delete the user's push data."""


@user_group.command(cls=Command)
@USER
@click.option("--unread", is_flag=True, help="Only notifications that no app has confirmed or opened.")
@click.option("--mark-read", is_flag=True, help="Mark the listed notifications as read.")
@with_client()
def inbox(user: str, unread: bool, mark_read: bool, client: Client, form: str) -> None:
    """List the last 100 notifications of USER, oldest first."""
    catch_up(client)
    rows = [entry.to_json() for entry in client.push.inbox(user, unread=unread)]
    if output.is_table(form):
        rows = [{"category": None, **row, "created": output.local_second(row["created"])} for row in rows]
    columns = ("id", "created", "read", "category", "title")
    output.print_rows(rows, columns, form=form, empty="no notifications", droppable=("category", "created"))
    if mark_read and rows and not client.push.mark_all_read(user, through=rows[-1]["id"], wait=_WAIT_S):
        _warn_of_unapplied(form)


@user_group.command(cls=Command)
@USER
@click.option(
    "--off", multiple=True, metavar="CATEGORY", help='Stop this category from waking devices; "" turns all on.'
)
@click.option("--on", multiple=True, metavar="CATEGORY", help="Let this category wake devices again.")
@click.option("--consent", multiple=True, metavar="CATEGORY", help="Record consent to this category.")
@click.option("--withdraw", multiple=True, metavar="CATEGORY", help="Record that consent to it is withdrawn.")
@click.option("--quiet", metavar="FROM-TO", help='The user\'s own quiet hours, such as 23:00-07:00; "" for none.')
@click.option("--zone", metavar="ZONE", help="The user's time zone, such as Europe/Berlin.")
@click.option("--language", metavar="TAG", help='The language of templates, such as zh-CN; "" for each device\'s own.')
@click.option("--personalise/--no-personalise", default=None, help="Whether the best hour is learned from visits.")
@with_client()
def prefer(
    user: str,
    off: tuple[str, ...],
    on: tuple[str, ...],
    consent: tuple[str, ...],
    withdraw: tuple[str, ...],
    client: Client,
    form: str,
    **given: Any,
) -> None:
    """Change preferences of USER, and show them all. Without options, only show them."""
    if both := set(consent) & set(withdraw):
        raise ConfigError(f"{min(both)} is given with both --consent and --withdraw")
    choices = {name: None if choice == "" else choice for name, choice in given.items() if choice is not None}
    if both := set(off) & set(on):
        raise ConfigError(f"{min(both)} is given with both --off and --on")
    if off or on:
        catch_up(client)
        kept = () if "" in off else client.push.preferences(user).off
        choices["off"] = sorted({*kept, *off} - {"", *on})
    if consent or withdraw:
        choices["consent"] = dict.fromkeys(consent, True) | dict.fromkeys(withdraw, False)
    if choices and not client.push.prefer(user, wait=_WAIT_S, **choices):
        _print_change({"user": user}, "stored", applied=False, form=form)
        return
    catch_up(client)
    preferences = client.push.preferences(user)
    row = {"user": user, **preferences.to_json()}
    if output.is_table(form):
        answers = ", ".join(
            f"{name}: {'yes' if has_consented else 'no'}" for name, has_consented in preferences.consent.items()
        )
        row |= {"off": ", ".join(preferences.off), "consent": answers, "quiet": str(preferences.quiet or "")}
    output.print_rows([row], tuple(row), form=form)


@user_group.command(cls=Command)
@USER
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_client()
def forget(user: str, yes: bool, client: Client, form: str) -> None:
    """Delete the devices, preferences, inbox, history and MQTT login of USER, and remove USER from all audiences and
    rooms.

    It cancels the user's delayed notifications. Other messages of their batches are still published.
    The nodes erase the data when the messages of $push.> and $table.push.> expire. The command says when that will be.
    """
    with suppress(Forbidden):  # the right to forget does not include the right to read
        if output.is_table(form) and not (client.push.devices(user) or client.push.inbox(user)):
            output.warn(f"{user!r} has no devices and no notifications: check the name", form=form)
    if not yes:
        output.confirm(f"Delete the devices, preferences, inbox, login and memberships of {user!r}?")
    applied = client.push.forget(user, wait=_WAIT_S)
    # Without a pusher the rows are not deleted yet, and their time has not begun.
    row = {"user": user, "erased_by": report_erasure(client, [MAIN], form, erasure_of_user) if applied else None}
    _print_change(row, f"forgot {user}", applied=applied, form=form)


@click.group()
def device() -> None:
    """List, add, import and remove devices. Apps register their own."""


device.add_command(import_devices)


@device.command(name="list", cls=Command)
@USER
@with_client()
def list_devices(user: str, client: Client, form: str) -> None:
    """List the devices of USER."""
    catch_up(client)
    rows = [listed.to_json() for listed in client.push.devices(user)]
    if output.is_table(form):
        rows = [
            {"language": None, **row, **{name: output.local_second(row[name]) for name in ("registered", "seen")}}
            for row in rows
        ]
    columns = ("id", "provider", "registered", "seen", "suspended", "language")
    output.print_rows(rows, columns, form=form, empty="no devices", droppable=("registered", "language"))


@device.command(name="add", cls=Command)
@USER
@click.argument("provider", metavar="PROVIDER")
@click.argument("token", metavar="[TOKEN]", required=False)
@click.option("--file", type=click.Path(path_type=Path), metavar="FILE", help="Take the device token from this file.")
@click.option("--zone", metavar="ZONE", help="Set the user's time zone too, unless the user has chosen one.")
@click.option("--language", metavar="TAG", help="The device's language, such as zh-CN.")
@with_client()
def add_device(
    user: str, provider: str, token: str | None, file: Path | None, client: Client, form: str, **options: str | None
) -> None:
    """Register a device of PROVIDER for USER. For Web Push, TOKEN is the JSON of the browser's subscription."""
    if (token is None) == (file is None):
        raise ConfigError("give either TOKEN or --file")
    given: Any = (token or "" if file is None else read_text(file)).strip()
    if provider == "webpush" or given.startswith("{"):
        try:
            given = json.loads(given)
        except (ValueError, RecursionError) as error:
            raise BadRequest(f"a subscription is JSON with endpoint and keys, and this is not JSON: {error}") from None
    added = client.push.register(user, provider, given, wait=_WAIT_S, **options)
    if added.applied and lacks_built_in(client, provider):
        add = command("provider add", provider)
        output.warn(f"no pusher has the provider {provider}, so the device gets nothing yet. Run: {add}", form=form)
    row = {"user": user, "device": added.device, "secret": added.secret}
    _print_change(row, f"registered device {added.device}", applied=added.applied, form=form)


@device.command(name="remove", cls=Command)
@USER
@click.argument("id", metavar="ID")
@with_client()
def remove_device(user: str, id: str, client: Client, form: str) -> None:
    """Remove the device ID of USER. The start of its id is enough."""
    catch_up(client)
    devices = client.push.devices(user) if id else []
    found = [listed.id for listed in devices if any(known.startswith(id) for known in (listed.id, *listed.aliases))]
    if len(found) != 1:
        many = "more than one" if found else "no"
        raise BadRequest(f"{user!r} has {many} device whose id begins with {id!r}: see {command('device list', user)}")
    applied = client.push.unregister(user, found[0], wait=_WAIT_S)
    _print_change({"user": user, "device": found[0]}, f"removed {found[0]}", applied=applied, form=form)
