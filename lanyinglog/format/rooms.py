"""Rooms: their names, the rows that record a membership, and the placeholder ``{room}`` in a key's rights.

A membership is two rows of `ROOMS_TABLE`, so that it can be found from either side. Both have the value
``{"role": ROLE}``. A key gives the length of its first name in characters, because names may have any separator::

    user:4:anna:7b        room:2:7b:anna
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format import tables
from lanyinglog.format.notifications import user_key
from lanyinglog.format.topics import topic_token
from lanyinglog.text.values import is_data_frame

ROOMS_TABLE = "push.rooms"
ROOMS_TOPIC = tables.table_topic(ROOMS_TABLE)
ROOM_BYTES_MAX = 64
MEMBERSHIPS_AT_ONCE_MAX = 1_000
"""So many fit into a batch, with the longest names."""
ROOMS_OF_USER_MAX = 10_000
"""So many rooms give a user permissions: those whose memberships were written first."""
BY_USER = "user:"
"""Begins the keys of all rows by user."""
BY_ROOM = "room:"
"""Begins the keys of all rows by room."""
ROOM = "{room"
"""Begins the placeholders ``{room}`` and ``{room:ROLE}``."""
_ROLE = re.compile(r"[A-Za-z0-9_-]{0,32}")
_PLACEHOLDER = re.compile(r"(.*[.:])?\{room(?::([A-Za-z0-9_-]{1,32}))?\}(\..*)?")
_KEY = re.compile(r"(user|room):([1-9][0-9]{0,2}):(.*)")
_REFUSED = {
    "a control character": re.compile(r"[\x00-\x1f\x7f-\x9f]"),
    "a line separator": re.compile(r"[\u2028\u2029]"),
    "a surrogate": re.compile(r"[\ud800-\udfff]"),
    "a direction mark": re.compile(r"[\u061c\u200e\u200f\u202a-\u202e\u2066-\u206f]"),
    "an invisible character": re.compile(r"[\xad\u200b\u2060-\u2064\ufeff]"),
}
"""What no name of a user or a room has. Code points are listed, because classes such as "printable" grow with the
interpreter's version of Unicode. The last come from copying text, and would make a second name that looks like the
first. ``web/sdk/rooms.ts`` has the same list, and a test compares the two."""
_ANY_REFUSED = re.compile("|".join(refused.pattern for refused in _REFUSED.values()))


def _check_characters(noun: str, name: str) -> None:
    if not name.isprintable() and (found := _ANY_REFUSED.search(name)):  # the first test is only faster
        kind = next(kind for kind, pattern in _REFUSED.items() if pattern.match(found[0]))
        raise BadRequest(f"the {noun}'s name {name!r:.99} has U+{ord(found[0]):04X}, {kind}: remove it")


def check_room(name: str) -> str:
    """Returns ``name`` if it is valid for a room. Raises `BadRequest` or `TypeError` otherwise."""
    if not isinstance(name, str):
        raise TypeError(f"a room's name must be text like '7b', not {name!r:.99}")
    _check_characters("room", name)
    if not 1 <= (size := len(name.encode())) <= ROOM_BYTES_MAX:
        raise BadRequest(f"a room's name must be 1 to {ROOM_BYTES_MAX} bytes, and {name!r:.99} has {size}")
    return name


def check_user(name: str) -> str:
    """Returns ``name`` if a token can have it as its user. Raises `BadRequest` otherwise."""
    if isinstance(name, str):
        _check_characters("user", name)
    user_key(name)
    return name


def user_list(users: str | Iterable[str]) -> Iterable[str]:
    """Returns ``users``, which is one name or several, as an iterable of names. Raises `TypeError` for a dict, whose
    values would be ignored.
    """
    if isinstance(users, bytes | Mapping) or not isinstance(users, Iterable):
        raise TypeError(f"users must be a name like 'anna', or a list of names, not {users!r:.99}")
    if is_data_frame(users):
        raise TypeError('users must be names, not a whole DataFrame: pass one column, such as frame["user"]')
    return [users] if isinstance(users, str) else users


def check_role(role: str) -> str:
    """Returns ``role`` if it is valid. The empty role is that of a plain member."""
    if not isinstance(role, str) or not _ROLE.fullmatch(role):
        raise BadRequest(f"a role has up to 32 ASCII letters, digits, - and _, unlike {role!r:.99}")
    return role


# ---------------------------------------------------------------------------------------------------------------- rows
def user_prefix(user: str) -> str:
    """The prefix of the keys of the rows that list the rooms of ``user``."""
    return f"{BY_USER}{len(user)}:{user}:"


def room_prefix(room: str) -> str:
    """The prefix of the keys of the rows that list the members of ``room``."""
    return f"{BY_ROOM}{len(room)}:{room}:"


class MembershipKey(NamedTuple):
    room: str
    user: str
    is_by_user: bool

    @classmethod
    def parse(cls, key: bytes) -> MembershipKey | None:
        """Parses a row's ``key`` into its room and user. Returns None if it is not that of a membership."""
        if (found := _KEY.fullmatch(key.decode(errors="replace"))) is None:
            return None
        length, names = int(found[2]), found[3]
        first, separator, second = names[:length], names[length : length + 1], names[length + 1 :]
        if separator != ":" or not second:
            return None
        return cls(second, first, True) if found[1] == "user" else cls(first, second, False)


def role_in(value: bytes) -> str:
    """The role in a row. A row that another program has written without one gives a plain member."""
    try:
        return check_role(json.loads(value)["role"])
    except (ValueError, TypeError, KeyError, RecursionError, BadRequest):
        return ""


def addition(room: str, user: str, role: str = "") -> list[tables.Change]:
    """The messages that make ``user`` a member, or change the role. They belong in one batch."""
    value = b'{"role":"%s"}' % check_role(role).encode()  # a role needs no escaping, and a load has millions
    return [tables.Change(ROOMS_TOPIC, value, key.encode(), None) for key in _keys(room, user)]


def removal(room: str, user: str) -> list[tables.Change]:
    """The messages that end the membership of ``user`` in ``room``, by deleting its two rows."""
    return [tables.delete(ROOMS_TABLE, key) for key in _keys(room, user)]


def membership_keys(room: str, user: str) -> tuple[str, str]:
    """The keys of a membership's two rows, by user and by room. It does not check the names."""
    return user_prefix(user) + room, room_prefix(room) + user


def _keys(room: str, user: str) -> tuple[str, str]:
    return membership_keys(check_room(room), check_user(user))


# -------------------------------------------------------------------------------------------------------------- rights
class RoomRight(NamedTuple):
    """A right of the ``kind`` that a field of a key names, with a placeholder between ``before`` and ``after``.

    It holds for each room in which the user has ``role``, or with None for each of the user's rooms.
    """

    kind: str
    before: str
    role: str | None
    after: str

    @classmethod
    def parse(cls, kind: str, right: str) -> RoomRight | None:
        """Splits ``right`` at its placeholder for rooms. Returns None if it has none, and raises `BadRequest` for a
        misplaced one.
        """
        if ROOM not in right:
            return None
        found = _PLACEHOLDER.fullmatch(right)
        before = (found and found[1]) or ""
        is_placed = ":" in before if kind.startswith("table") else not before.endswith(":")
        if found is None or right.count(ROOM) > 1 or not is_placed:
            raise BadRequest(
                f"{right!r:.99}: {{room}} or {{room:ROLE}} must be a whole token of a filter or of a row's key, and"
                " appear once, as in room.{room}.> or boards:{room}"
            )
        return cls(kind, before, found[2], found[3] or "")

    def token_in(self, name: str) -> str | None:
        """The token of ``name``, a topic, a filter or a row's key, that stands where this right has the room. None if
        it is too short.
        """
        before = self.before.partition(":")[2] if self.kind.startswith("table") else self.before
        tokens, position = name.split("."), before.count(".")
        return tokens[position] if position < len(tokens) else None

    def for_token(self, token: str) -> str:
        """The plain right for the room whose escaped name is ``token``."""
        return self.before + token + self.after

    def __str__(self) -> str:
        return self.for_token("{room}" if self.role is None else f"{{room:{self.role}}}")


def unknown_placeholder(pattern: str) -> str | None:
    """The first word in braces that stands for nothing, such as ``{user}``."""
    found = re.search(r"\{(?!sub\}|room\})[A-Za-z0-9_]+\}", pattern)
    return found[0] if found else None


def room_token(room: str) -> str:
    """Escapes ``room`` as the token that ``{room}`` stands for in a topic or a row's key."""
    return topic_token(check_room(room))


def room_topic(pattern: str, room: str, user: str | None = None) -> str:
    """Fills in ``pattern`` as a key does: ``room_topic("room.{room}.chat.{sub}", "7.b", "anna")`` is
    ``room.7%2Eb.chat.anna``. The pattern may be a topic, a filter or a row's key.
    """
    filled, count = re.subn(r"\{room(:[A-Za-z0-9_-]+)?\}", room_token(room), pattern)
    if unknown := unknown_placeholder(pattern):
        raise BadRequest(f"{unknown} in {pattern!r:.99} is no placeholder: the user is {{sub}}, and the room {{room}}")
    if not count or ("{sub}" in filled and user is None):
        raise BadRequest(f"the pattern {pattern!r:.99} must have {{room}}, and may have {{sub}} only with a user")
    return filled if user is None else filled.replace("{sub}", topic_token(user))
