"""The ``audience`` commands: add users to an audience, from arguments or a file, and list and remove them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, BinaryIO

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.user_mistakes import confirm_users
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.push.broadcasts.user_lists import LIST_BYTES_MAX, UserList, parse_user_list

_NAME = click.argument("name", metavar="AUDIENCE")
_USERS = stacked(
    click.argument("users", metavar="[USER]...", nargs=-1),
    click.option("--file", type=click.File("rb"), metavar="FILE", help="One user in each line, or CSV. - is stdin."),
    click.option("--column", metavar="TITLE", help="The column of --file that has the users."),
    click.option("--encoding", metavar="NAME", help="The encoding of --file, such as gbk.  [UTF-8 or UTF-16]"),
    click.option(
        "--header/--no-header", default=None, help="Whether --file has a header. By default it is recognised."
    ),
)


@click.group()
def audience() -> None:
    """Manage audiences: the sets of users that broadcasts go to."""


def _listed(users: tuple[str, ...], file: BinaryIO | None, form: str, **reading: Any) -> UserList:
    if file is None:
        if given := [name for name, value in reading.items() if value is not None]:
            raise ConfigError(f"--{given[0].replace('_', '-')} needs --file")
        return UserList(dict.fromkeys(users))
    if users:
        raise ConfigError("USER and --file are mutually exclusive")
    try:
        found = parse_user_list(file.read(LIST_BYTES_MAX + 1), **reading)
    except BadRequest as error:
        raise BadRequest(f"cannot read {file.name}: {error.message}") from None
    for warning in found.warnings:
        output.warn(warning, form=form)
    if found.header_line is not None and not found.warnings and output.is_table(form):
        output.note(f"line {found.header_line} is taken for a header")
    return found


def _members(client: Client, name: str) -> Iterator[tuple[str, float | None]]:
    after = None
    while True:
        users, after = client.audiences.members(name, after=after)
        yield from users.items()
        if after is None:
            return


@audience.command(cls=Command)
@_NAME
@_USERS
@click.option("--score-column", metavar="TITLE", help="The column of --file that has scores, for broadcast send --top.")
@click.option("--replace", is_flag=True, help="Also remove all members who are not given.")
@click.option("--yes", is_flag=True, help="Go on even if the users may have been mistyped.")
@with_client()
def add(name: str, replace: bool, yes: bool, client: Client, form: str, **source: Any) -> None:
    """Add users to AUDIENCE, and create it if necessary. If the command is interrupted, run it again."""
    if not (users := _listed(form=form, **source).users):
        raise ConfigError("give users, or --file")
    if not yes:
        confirm_users(source["users"])
    count = client.audiences.add(name, users, replace=replace)
    scored = sum(score is not None for score in users.values())
    summary = f"{'set' if replace else 'added'} {count:,} users" + (f", {scored:,} with a score" if scored else "")
    output.print_result({"audience": name, "users": count, "scored": scored}, summary, form=form)


@audience.command(cls=Command)
@_NAME
@_USERS
@click.option("--yes", is_flag=True, help="Do not ask before removing the whole audience, or about mistyped users.")
@with_client()
def remove(name: str, yes: bool, client: Client, form: str, **source: Any) -> None:
    """Remove users from AUDIENCE. Without users or --file, remove the whole audience."""
    if users := _listed(form=form, **source).users:
        if not yes:
            confirm_users(source["users"])
        count = client.audiences.remove(name, list(users))
    else:
        client.audiences.check_exists(name)
        if not yes:
            output.confirm(f"Remove all members of {name}?")
        count = client.audiences.delete(name)
    output.print_result({"audience": name, "removed": count}, f"removed {count:,} members", form=form)


@audience.command(name="list", cls=Command)
@with_client()
def list_audiences(client: Client, form: str) -> None:
    """List the audiences. Up to 10,000 members of each are counted."""
    rows = [listed._asdict() for listed in client.audiences.list()]
    if output.is_table(form):
        rows = [row | {"members": f"over {row['members']:,}"} if row["more"] else row for row in rows]
    output.print_rows(rows, ("audience", "members"), form=form, empty="no audiences")


@audience.command(cls=Command)
@_NAME
@with_client()
def info(name: str, client: Client, form: str) -> None:
    """Count all members of AUDIENCE, or with '*' all users."""
    output.print_rows([client.audiences.info(name)._asdict()], ("audience", "members"), form=form)


@audience.command(cls=Command)
@_NAME
@with_client()
def members(name: str, client: Client, form: str) -> None:
    """Print the members of AUDIENCE, with their scores."""
    client.audiences.check_exists(name)
    for user, score in _members(client, name):
        if output.is_table(form):
            output.echo(user if score is None else f"{user}  {score:g}")
        else:
            output.print_json({"user": user, "score": score})
