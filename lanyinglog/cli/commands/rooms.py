"""The ``room`` commands: add or replace members, from arguments or a file, and list and remove them."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, BinaryIO

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.user_mistakes import confirm_users
from lanyinglog.client.rooms import member_in
from lanyinglog.errors import BadRequest, ConfigError, Forbidden
from lanyinglog.format.key_fields import ROOM_KINDS
from lanyinglog.format.rooms import (
    BY_ROOM,
    MEMBERSHIPS_AT_ONCE_MAX,
    ROOMS_TABLE,
    check_role,
    check_room,
    check_user,
    membership_keys,
    role_in,
)
from lanyinglog.push.broadcasts.user_lists import LIST_BYTES_MAX
from lanyinglog.push.membership_lists import parse_membership_list

_Roles = dict[tuple[str, str], str | None]
"""By room and user, the role that a file gives."""
_COMPARED_ROOMS_MAX = 1_000
"""Before a removal from more rooms, their members are not read, because each room takes a request."""
_SHOWN_MAX = 20

_MEMBERS = stacked(
    click.argument("name", metavar="[ROOM]", required=False),
    click.argument("users", metavar="[USER]...", nargs=-1),
    click.option(
        "--file",
        type=click.File("rb"),
        metavar="FILE",
        help="One user in each line, or CSV with the columns user, and optionally room and role. - is stdin.",
    ),
    click.option("--column", metavar="TITLE", help="The column of --file that has the users."),
    click.option("--room-column", metavar="TITLE", help='The column that has the rooms, or "" for none.  [room]'),
    click.option("--encoding", metavar="NAME", help="The encoding of --file, such as gbk.  [UTF-8 or UTF-16]"),
    click.option(
        "--header/--no-header", default=None, help="Whether --file has a header. By default it is recognised."
    ),
)


@click.group()
def room() -> None:
    """Manage the members of rooms. In a signing key's permissions, {room} stands for each room that the user is in."""


def _listed(
    name: str | None, users: tuple[str, ...], file: BinaryIO | None, form: str, yes: bool, **reading: Any
) -> _Roles:
    if name is not None:
        check_room(name)
    if file is None:
        if given := [option for option, value in reading.items() if value is not None]:
            raise ConfigError(f"--{given[0].replace('_', '-')} needs --file")
        if name is None or not users:
            raise ConfigError("give a room and users, or --file")
        if not yes:
            confirm_users(users)
        return {(name, user): None for user in users}
    if users:
        raise ConfigError("USER and --file are mutually exclusive")
    try:
        found = parse_membership_list(file.read(LIST_BYTES_MAX + 1), needs_rooms=name is None, **reading)
    except BadRequest as error:
        raise BadRequest(f"cannot read {file.name}: {error.message}") from None
    for warning in found.warnings:
        output.warn(warning, form=form)
    return {(_room_of(own, name, file), user): role for (own, user), role in found.roles.items()}


def _room_of(own: str | None, name: str | None, file: BinaryIO) -> str:
    if own is not None and name not in (None, own):
        raise ConfigError(f'{file.name} names the room {own!r}: omit {name!r}, or ignore that with --room-column ""')
    if (found := own or name) is None:
        raise ConfigError(f"{file.name} has no column room: give ROOM, or name the column with --room-column")
    return found


def _warn_of_twins(names: Iterable[str], form: str) -> None:
    """Warns if two of ``names`` differ only in their Unicode normalisation. Some programs write ö as one character, and
    others as o and a mark.
    """
    first: dict[str, str] = {}
    for name in names:
        if not name.isascii() and (twin := first.setdefault(unicodedata.normalize("NFC", name), name)) != name:
            output.warn(f"{name} is spelt in two ways, which are different names: {twin!a} and {name!a}", form=form)
            return


def _print_change(verb: str, listed: _Roles, name: str | None, form: str) -> None:
    count, rooms = len(listed), len({own for own, _ in listed})
    summary = f"{verb} {count:,} member{'s' * (count != 1)}" + (f" of {rooms:,} rooms" if rooms > 1 else "")
    output.print_result({"room": name, "rooms": rooms, "users": count}, summary, form=form)


@room.command(cls=Command)
@_MEMBERS
@click.option("--role", metavar="ROLE", help='Their role, for {room:ROLE} in permissions, or "" for plain members.')
@click.option("--role-column", metavar="TITLE", help='The column of --file that has the roles, or "" for none.  [role]')
@click.option("--any-role", is_flag=True, help="Take the roles of --file as written, even if no signing key uses them.")
@click.option("--replace", is_flag=True, help="Also remove all other members of those rooms, after confirmation.")
@click.option("--dry-run", is_flag=True, help="With --replace: only show what would change.")
@click.option("--yes", is_flag=True, help="Do not ask about users who look mistyped, or before --replace removes any.")
@with_client()
def add(
    name: str | None,
    role: str | None,
    any_role: bool,
    replace: bool,
    dry_run: bool,
    yes: bool,
    client: Client,
    form: str,
    **source: Any,
) -> None:
    """Add users to ROOM, or set their role. Without a role, members keep theirs.

    Up to 1,000 are added atomically. If it is interrupted, run it again.
    """
    check_role(role or "")
    if dry_run and not replace:
        raise ConfigError("--dry-run needs --replace")
    listed = _listed(name, form=form, yes=yes, **source)
    if role is not None and None not in listed.values():
        raise ConfigError('the file has a column of roles: omit --role, or ignore that with --role-column ""')
    _warn_of_twins((own for own, _ in listed), form)
    _warn_of_twins((user for _, user in listed), form)
    listed = {
        (own, check_user(user)): role if its_role is None else its_role for (own, user), its_role in listed.items()
    }
    new_roles = {member: new_role for member, new_role in listed.items() if new_role is not None}
    for concern, remedy in _concerns(client, new_roles):
        if remedy and source["file"] is not None and not any_role:
            raise BadRequest(f"nothing was changed: {concern}. {remedy}")
        output.warn(concern, form=form)
    if replace:
        _replace(client, listed, form, dry_run=dry_run, yes=yes)
        return
    client.rooms.add_many([(own, user, its_role) for (own, user), its_role in listed.items()])
    _print_change("added", listed, name, form)


def _replace(client: Client, listed: _Roles, form: str, *, dry_run: bool, yes: bool) -> None:
    rosters: dict[str, dict[str, str | None]] = {}
    for (own, user), role in listed.items():
        rosters.setdefault(own, {})[user] = role

    def changes(*, dry_run: bool) -> list[dict[str, str]]:
        return [
            {"room": own, "user": user, "role": role, "change": kind}
            for own, members in rosters.items()
            for kind, roles in client.rooms.replace(own, members, dry_run=dry_run)._asdict().items()
            for user, role in roles.items()
        ]

    if not (dry_run or yes):
        planned = changes(dry_run=True)
        if gone := [
            f"{change['user']!r} ({change['role'] or 'member'} of {change['room']})"
            for change in planned
            if change["change"] == "removed"
        ]:
            shown = ", ".join(gone[:_SHOWN_MAX]) + ", and more, which --dry-run lists" * (len(gone) > _SHOWN_MAX)
            output.confirm(f"Add or change {len(planned) - len(gone):,}, and remove {len(gone):,}: {shown}?")
    rows = changes(dry_run=dry_run)
    output.print_rows(rows, ("change", "room", "user", "role"), form=form, empty="the members are as listed")
    if dry_run and output.is_table(form):
        output.note("this is a preview: nothing was changed")


def _concerns(client: Client, listed: dict[tuple[str, str], str]) -> Iterator[tuple[str, str | None]]:
    """How ``listed`` may leave members without their rights. What is likely a misreading comes with a remedy."""
    named, as_written = _roles_in_keys(client), "Correct the list, or say --any-role"
    unknown = sorted({role for role in listed.values() if role} - named) if named else []
    if unknown:
        is_misspelt = not {known_role.lower() for known_role in named}.isdisjoint(map(str.lower, unknown))
        concern = f"no signing key uses the role {', '.join(unknown):.200}, only {', '.join(sorted(named)):.200}"
        yield concern, as_written if is_misspelt else None
    losses = {
        member: held
        for member, held in _roles_held(client, (member for member, role in listed.items() if role not in named))
        if held != listed[member] and (held in named or not named)
    }
    if losses:
        (own, user), held = next(iter(losses.items()))
        concern = f"this takes the role {held} from {user!r} in {own!r}"
        concern += f", and the roles of {len(losses) - 1:,} more" * (len(losses) > 1)
        yield concern, as_written if named and any(map(listed.get, losses)) else None


def _roles_in_keys(client: Client) -> set[str]:
    try:
        keys = client.ask("keys")["rows"]
    except Forbidden:
        return set()
    rights = (right for key in keys for kind in ROOM_KINDS for right in key.get(kind) or ())
    return {role for right in rights for role in re.findall(r"\{room:([\w-]+)\}", right)}


def _roles_held(client: Client, members: Iterator[tuple[str, str]]) -> Iterator[tuple[tuple[str, str], str]]:
    with suppress(Forbidden):  # a certificate's rule may allow only to write
        while by_key := {membership_keys(*member)[1]: member for member in islice(members, MEMBERSHIPS_AT_ONCE_MAX)}:
            rows = client.table(ROOMS_TABLE).get_many(by_key, linearizable=True)
            yield from ((by_key[key], role) for key, row in rows.items() if (role := role_in(row.value)))


@room.command(cls=Command)
@_MEMBERS
@click.option("--yes", is_flag=True, help="Do not ask about users who look mistyped.")
@with_client()
def remove(name: str | None, client: Client, form: str, **source: Any) -> int:
    """Remove users from ROOM. Their subscriptions to it end. Exits with 1 if none of them was a member."""
    listed = _listed(name, form=form, **source)
    strangers = _strangers(client, listed)
    client.rooms.remove_many(list(listed))
    for own, users in list(strangers.items())[:10]:
        output.warn(f"not among the members of {own!r}: {', '.join(map(repr, users)):.300}", form=form)
    for own, users in strangers.items():
        for user in users:
            del listed[own, user]
    _print_change("removed", listed, name, form)
    return output.OK if listed else output.FAILED


def _strangers(client: Client, listed: _Roles) -> dict[str, list[str]]:
    """By room, who is listed but no member. After a typing mistake, the user who was meant would keep the room."""
    rooms = {own for own, _ in listed}
    strangers: dict[str, list[str]] = {}
    if len(rooms) <= _COMPARED_ROOMS_MAX:
        with suppress(Forbidden):  # a certificate's rule may allow only to write
            members = {own: client.rooms.members(own) for own in rooms}
            for own, user in listed:
                if user not in members[own]:
                    strangers.setdefault(own, []).append(user)
    return strangers


@room.command(cls=Command)
@click.argument("name", metavar="ROOM")
@with_client()
def members(name: str, client: Client, form: str) -> None:
    """List the members of ROOM, with their roles."""
    rows = [{"room": name, "user": user, "role": role} for user, role in client.rooms.members(name).items()]
    output.print_rows(rows, ("user", "role"), form=form, empty="no members")
    if not rows and not output.is_table(form):
        output.warn(f"the room {name!r} has no members", form=form)


@room.command(name="list", cls=Command)
@click.option("--user", metavar="NAME", help="List only this user's rooms, with the roles.")
@with_client()
def list_rooms(user: str | None, client: Client, form: str) -> None:
    """List the rooms of a user, or all rooms with the number of their members."""
    if user is not None:
        rows = [{"room": name, "user": user, "role": role} for name, role in client.rooms.of(user).items()]
        output.print_rows(rows, ("room", "role"), form=form, empty="no rooms")
        return
    found = map(member_in, client.table(ROOMS_TABLE).scan(BY_ROOM, linearizable=True))
    counts = Counter(member.room for member in found if member is not None)
    counted = [{"room": name, "members": count} for name, count in sorted(counts.items())]
    output.print_rows(counted, ("room", "members"), form=form, empty="no rooms")
