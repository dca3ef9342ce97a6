"""Explains a refusal in terms of rooms and roles.

It knows only the refused user's own rooms, so it can't tell a stranger whether a room exists, or who is in it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from urllib.parse import unquote

from lanyinglog.format.rooms import ROOMS_OF_USER_MAX, ROOMS_TABLE, MembershipKey, RoomRight
from lanyinglog.format.tables import allowed_keys
from lanyinglog.format.topics import covers, topic_token

_LIST = re.compile(r"(user|room):[0-9]+:(.+):")
_NEEDS_OPTION = "that requires --change-rooms or --change-rooms-as"
_NO_MEMBER = "the user is not a member"
_BEYOND_LIMIT = (
    f", or that room is beyond the limit: the user is in more than {ROOMS_OF_USER_MAX:,} rooms, and only the oldest"
    " give permissions. Remove the user from some"
)


def with_limit(refusal: str) -> str:
    """``refusal`` for a user with too many rooms, of whom a process knows only those that give rights."""
    if _NO_MEMBER in refusal:
        return refusal + _BEYOND_LIMIT
    return refusal


def why_not_in_room(rights: Sequence[RoomRight], roles: Mapping[str, str], asked: str) -> str | None:
    """Why none of ``rights`` gives a user ``asked``: a topic, a filter, or ``TABLE:KEY``. None if no room would.

    ``roles`` are the user's, by the escaped name of the room.
    """
    roles_by_token: dict[str, list[str | None]] = {}
    for right in rights:
        token = _token_that_fits(right, asked)
        if token is not None:
            roles_by_token.setdefault(token, []).append(right.role)
    if not roles_by_token:
        return None
    token = next(iter(roles_by_token))  # that of the first right that fits
    if token in ("*", ">"):
        return "a wildcard can't stand for the room, so name each room"
    room = unquote(token.encode(errors="replace"))
    if topic_token(room) != token:
        return None
    if token not in roles:
        return f"{_NO_MEMBER} of the room {room!r}"
    needed = dict.fromkeys(roles_by_token[token])
    if None in needed or roles[token] in needed:
        return "the signing key allows it, but the token's own claims do not"
    alternatives = " or ".join(str(role) for role in needed)
    return f"the user lacks the role {alternatives} in the room {room!r}"


def _token_that_fits(right: RoomRight, asked: str) -> str | None:
    """What ``asked`` has in the place of the room, if ``right`` for such a room would cover it."""
    if not right.kind.startswith("table"):
        token = right.token_in(asked)
        if token and covers(right.for_token(token), asked):
            return token
        return None
    table, _, key = asked.partition(":")
    token = right.token_in(key)
    if not token:
        return None
    allowed = allowed_keys([right.for_token(token)], table)
    if allowed.has(key.encode(errors="replace")):
        return token
    return None


def refused_change(rights: Sequence[RoomRight], roles: Mapping[str, str], key: str, user: str) -> str | None:
    """What ``user`` with these ``rights`` to write tables is told about the row ``key`` of `ROOMS_TABLE`."""
    if not key:
        return f"may not change the members of rooms: {_NEEDS_OPTION}"
    membership = MembershipKey.parse(key.encode(errors="replace"))
    if membership is None:
        return None
    token = topic_token(membership.room)
    why = why_not_in_room(rights, roles, f"{ROOMS_TABLE}:{token}")
    if why is None:
        if membership.user == user and token not in roles:
            why = f"{_NO_MEMBER}, and to join requires --change-rooms"
        else:
            why = _NEEDS_OPTION
    return f"may not change the members of {membership.room!r}: {why}"


def refused_list(prefix: str, roles: Mapping[str, str]) -> str | None:
    """What a user of a key with rooms is told about the rows of `ROOMS_TABLE` that begin with ``prefix``."""
    found = _LIST.fullmatch(prefix)
    if found is None:
        return None
    kind, name = found.groups()
    if kind == "user":
        return f"may not list the rooms of {name!r}, who is another user"
    if topic_token(name) in roles:
        return (
            f"may not list the members of {name!r}: that requires a signing key with --presence for the room's topics"
        )
    return f"may not list the members of {name!r}: {_NO_MEMBER} of that room"
