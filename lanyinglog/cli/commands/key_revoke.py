"""The ``key revoke`` command."""

from __future__ import annotations

from typing import Any

import click

from lanyinglog.access.certificates import is_rule
from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command, command_here
from lanyinglog.cli.terminal import output


@click.command(cls=Command)
@click.argument("name", metavar="KEY")
@click.option("--user", metavar="NAME", help="Revoke only this user's tokens.  [all]")
@click.option("--keep-devices", is_flag=True, help="With --user, keep the devices that get the user's notifications.")
@click.option("--yes", is_flag=True, help="Do not ask before removing all logins of KEY.")
@with_client()
def revoke(name: str, user: str | None, keep_devices: bool, yes: bool, client: Client, form: str) -> None:
    """Revoke the tokens signed with KEY so far, and remove its logins. Tokens signed later are valid.

    If KEY has --push, --user also removes all the user's devices, and lists them. Each app registers its device again
    when it starts. Devices that a backend has added must be added again.

    With a rule such as cert:NAME as KEY, this takes away all its permissions.
    """
    if user is None and not yes and (logins := len(client.ask("logins", key=name)["rows"])):
        output.confirm(f"Also remove all logins of {name} ({logins:,}), whose passwords can't be recovered?")
    options = {"keep_devices": True} if keep_devices else {}
    row = client.ask("key_revoke", key=name, user=user, **options)
    removed = f"; logins removed: {row['removed_logins']:,}" if row.get("removed_logins") else ""
    summary = f"revoked the existing tokens of {user or 'all users'} for key {name}{removed}"
    if is_rule(name):
        summary = f"the rule {name} allows nothing"
    output.print_result(row, summary, form=form)
    if row.get("removed_devices") and output.is_table(form):
        _print_devices(row["removed_devices"])
    if not row.get("applied", True):
        output.warn(f"no pusher has removed the devices yet: check with {command_here('doctor')}", form=form)
    if user is not None and output.is_table(form):
        output.note(f"to remove what the user holds: {command_here('key free', name, options=('--user', user))}")


def _print_devices(devices: list[dict[str, Any]]) -> None:
    output.echo("removed these devices:")
    rows = [device | {name: output.local_second(device[name]) for name in ("registered", "seen")} for device in devices]
    output.print_table(rows, ("id", "provider", "registered", "seen"))
    output.note(
        "apps register their devices again when they start; devices that a backend has added must be added again"
    )
