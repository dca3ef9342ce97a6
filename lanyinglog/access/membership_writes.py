"""Keeps a client that may change the members of only some rooms from damaging the rows of `format.rooms`.

Rights come from a membership's row by user, and a room's list from its row by room. With only one of them, a teacher
could give the room to somebody whom no list of its members shows. So such a client changes both alike, in one batch.
A right to the whole table has no such rule, so that an operator can repair it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.format.rooms import ROOMS_TABLE, MembershipKey, check_room, check_user, membership_keys
from lanyinglog.format.tables import ALL_KEYS, allowed_keys
from lanyinglog.format.topics import topic_token

MEMBERSHIP_BYTES_MAX = 256
"""A row's value and headers. A process reads all rows of a user who connects, so nobody may make those large."""


def is_limited_to_rooms(rights: Rights) -> bool:
    return not rights.everywhere and allowed_keys(rights.table_write, ROOMS_TABLE) != ALL_KEYS


def check_membership_writes(rights: Rights, changes: Sequence[tuple[bytes, bytes, bytes]]) -> None:
    """Raises `Forbidden` unless the client may make ``changes``: each key, value and packed headers that a batch has
    for `ROOMS_TABLE`, in order."""
    if changes and not _is_leaving(rights, changes):
        if allowed_keys(rights.table_write, ROOMS_TABLE).prefixes:  # such a right names keys, and any other a room
            rights.check_table_write(ROOMS_TABLE, [key for key, _, _ in changes])
        if is_limited_to_rooms(rights):
            _check_whole(rights, changes)


def _is_leaving(rights: Rights, changes: Sequence[tuple[bytes, bytes, bytes]]) -> bool:
    """Whether ``changes`` only end one membership of the user, which needs no right.

    It must exist, or a reader could fill the log with deletes. A token that lists its own ``table_write`` has no more.
    """
    token, found = rights.credential, MembershipKey.parse(changes[0][0])
    if found is None or rights.rooms is None or not isinstance(token, Token) or token.table_write is not None:
        return False
    own = {(key.encode(), b"", b"") for key in membership_keys(found.room, rights.user)}
    return len(changes) == len(own) and set(changes) == own and topic_token(found.room) in rights.rooms.roles


def _check_whole(rights: Rights, changes: Iterable[tuple[bytes, bytes, bytes]]) -> None:
    """Raises `Forbidden` unless ``changes`` alter both rows of each membership alike, validly, and in rooms that the
    client may change. A batch may have 40,000 rows, so it looks at each room and each pair only once.
    """
    rows, rooms = {key: (value, headers) for key, value, headers in changes}, set[str]()
    for key in list(rows):
        if key not in rows:
            continue
        value, found = rows[key][0], MembershipKey.parse(key)
        if found is None or found.room not in rooms:
            rights.check_table_write(ROOMS_TABLE, [key])
        first, second = (
            (None, None)
            if found is None
            else [rows.pop(row_key.encode(), None) for row_key in membership_keys(found.room, found.user)]
        )
        if found is None or first is None or second is None or key in rows or first[0] != second[0]:
            raise Forbidden(
                f"{rights.user!r} must change both rows of a membership alike and in one batch, as client.rooms does,"
                f" and not only {key.decode(errors='replace')!r:.99}"
            )
        rooms.add(found.room)
        if len(value) + max(len(first[1]), len(second[1])) > MEMBERSHIP_BYTES_MAX:
            raise Forbidden(f"{rights.user!r} may write memberships of at most {MEMBERSHIP_BYTES_MAX} bytes")
        if value:
            try:
                check_room(found.room)
                check_user(found.user)
            except BadRequest as error:  # `client.rooms` could not remove it
                raise Forbidden(f"{rights.user!r} may write only valid memberships: {error.message}") from None
