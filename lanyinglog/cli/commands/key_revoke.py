"""The ``key revoke`` command."""

from __future__ import annotations

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command, command_here
from lanyinglog.cli.terminal import output


@click.command(cls=Command)
@click.argument("name", metavar="KEY")
@click.option("--user", metavar="NAME", help="Revoke only this user's tokens.  [all]")
@click.option("--yes", is_flag=True, help="Do not ask before removing all logins of KEY.")
@with_client()
def revoke(name: str, user: str | None, yes: bool, client: Client, form: str) -> None:
    """Revoke the tokens signed with KEY so far, and remove its logins. Tokens signed later are valid."""
    if user is None and not yes and (logins := logins_of(client, name)):
        output.confirm(f"Also remove all logins of {name} ({logins:,}), whose passwords can't be recovered?")
    row = client.ask("key_revoke", key=name, user=user)
    removed = f"; logins removed: {row['removed_logins']:,}" if row.get("removed_logins") else ""
    summary = f"revoked the existing tokens of {user or 'all users'} for key {name}{removed}"
    output.print_result(row, summary, form=form)
    if user is not None and output.is_table(form):
        output.note(f"to remove what the user holds: {command_here('key free', name, options=('--user', user))}")


def logins_of(client: Client, key: str) -> int:
    return len(client.ask("logins", key=key)["rows"])
