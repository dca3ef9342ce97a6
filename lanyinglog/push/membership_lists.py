"""Reads a list of memberships: a list of users as for an audience, which may have columns for the room and the role.

A misread list lets the wrong people in, so what is ambiguous is an error that names the line and the remedy.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import chain, pairwise
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.rooms import check_role, check_room, check_user
from lanyinglog.push import spreadsheets
from lanyinglog.push.broadcasts.user_lists import open_list, parse_user_list
from lanyinglog.push.spreadsheets import FORMATTED_ID, NO_VALUE, ROUNDED_ID, Line, title_of

_TITLES = {"room": ("room", "roomid", "roomname", "房间", "房間"), "role": ("role", "角色")}
_CLASS_TITLES = ("class", "班级", "班級")


class MembershipList(NamedTuple):
    """A parsed list of memberships, with the role by room and user. The room or the role is None if the list has no
    column for it.
    """

    roles: dict[tuple[str | None, str], str | None]
    warnings: Sequence[str]


def parse_membership_list(
    content: bytes,
    *,
    column: str | None = None,
    room_column: str | None = None,
    role_column: str | None = None,
    header: bool | None = None,
    encoding: str | None = None,
    needs_rooms: bool = False,
) -> MembershipList:
    """Parses a list of users that may have columns for the room and the role. Raises `BadRequest`.

    Columns are named by their titles. An empty title says that there is no such column. With ``needs_rooms``, a column
    of classes stands in for one of rooms.
    """
    sheet = open_list(content, encoding)
    head, named = sheet.head, {"room": room_column, "role": role_column}
    cells_by_title = {title_of(cell): cell for _, cells in head for cell in cells}
    if needs_rooms and room_column is None and cells_by_title.keys().isdisjoint(_TITLES["room"]):
        named["room"] = next(filter(None, map(cells_by_title.get, _CLASS_TITLES)), None)
    found = None if header is False else _header(head, named)
    if found is None:
        if missing := room_column or role_column:
            raise BadRequest(f"no header has the column {missing!r:.99}")
        return _only_users(content, head, column=column, header=header, encoding=encoding)
    header_row, places = found
    titles = header_row[1]
    free = [at for at in range(len(titles)) if at not in places.values()]
    if not column:  # rooms or roles that an option ignores are no users either
        free = [at for at in free if title_of(titles[at]) not in chain(*_TITLES.values())]
    places["user"] = spreadsheets.user_column(header_row, free, column)
    roles: dict[tuple[str | None, str], str | None] = {}
    for number, cells in sheet.below(header_row):
        try:
            room, user, role = _membership(cells, len(titles), places)
            if roles.setdefault((room, user), role) != role:
                raise BadRequest(f"{user!r} is listed twice, with different roles")
        except BadRequest as error:
            raise BadRequest(f"line {number}: {error.message}") from None
    if not roles:
        raise BadRequest("it lists no user")
    warnings = []
    if ignored := ", ".join(repr(title) for at, title in enumerate(titles) if title and at not in places.values()):
        warnings.append(f"users are read from the column {titles[places['user']]!r:.99}; ignored: {ignored:.300}")
    if formatted := next((room for room, _ in roles if room and FORMATTED_ID.fullmatch(room)), None):
        warnings.append(f"{formatted!r} is taken as written: if a spreadsheet has formatted it, export text")
    spelt = sorted({role for role in roles.values() if role}, key=str.lower)
    if twins := next((pair for pair in pairwise(spelt) if pair[0].lower() == pair[1].lower()), None):
        warnings.append(f"{twins[0]!r} and {twins[1]!r} are different roles")
    return MembershipList(roles, warnings)


def _header(head: Sequence[Line], named: dict[str, str | None]) -> tuple[Line, dict[str, int]] | None:
    """The first row that has the title of the rooms or the roles, and their positions in it."""
    wanted = {kind: _TITLES[kind] if name is None else (title_of(name),) for kind, name in named.items() if name != ""}
    for number, cells in head:
        places = {kind: [at for at, cell in enumerate(cells) if title_of(cell) in wanted[kind]] for kind in wanted}
        if len(cells) < 2 or not any(places.values()):
            continue
        listed = ", ".join(map(repr, cells))
        for kind, found in places.items():
            if len(found) > 1 or (named[kind] and not found):
                raise BadRequest(f"line {number}: which of {listed:.300} has the {kind}s? Name it with --{kind}-column")
        return (number, cells), {kind: found[0] for kind, found in places.items() if found}
    return None


def _membership(cells: list[str], width: int, places: dict[str, int]) -> tuple[str | None, str, str | None]:
    if len(cells) > width:
        raise BadRequest(f"it has {len(cells)} cells, and the header {width}: quote cells that contain the separator")
    found = {kind: cells[at] if at < len(cells) else "" for kind, at in places.items()}
    for kind, cell in found.items():
        if not cell and kind != "role":
            raise BadRequest(f"the {kind}'s cell is empty: fill it in, or remove the line")
        if kind != "user" and NO_VALUE.fullmatch(cell):
            raise BadRequest(f"{cell} stands for a missing {kind}: correct the cell")
        if kind == "room" and ROUNDED_ID.fullmatch(cell):
            raise BadRequest(f"a spreadsheet has rounded the room {cell}: export that column as text")
    spreadsheets.check_user_cell(found["user"])
    room, role = found.get("room"), found.get("role")
    return room and check_room(room), check_user(found["user"]), role and check_role(role)


def _only_users(
    content: bytes, head: Sequence[Line], *, column: str | None, header: bool | None, encoding: str | None
) -> MembershipList:
    for number, cells in head[:1] if header is not False else ():
        words = {title_of(word) for word in re.split(r"[\s|:]+", cells[0])}
        if any(map(spreadsheets.USER_TITLE.fullmatch, words)) and not words.isdisjoint(chain(*_TITLES.values())):
            raise BadRequest(f"line {number}: {cells[0]!r:.99} looks like several columns: put commas between them")
    has_titles = any(spreadsheets.USER_TITLE.fullmatch(title_of(cell)) for _, cells in head for cell in cells)
    wide = next((number for number, cells in head if len(cells) > 1), None)
    if wide is not None and (header is False or not (header or column or has_titles)):  # the second would be a score
        raise BadRequest(f"line {wide} has several cells: add a header such as room,user,role, or say --column")
    listed = parse_user_list(content, column=column, header=header, encoding=encoding)
    return MembershipList({(None, check_user(user)): None for user in listed.users}, listed.warnings)
