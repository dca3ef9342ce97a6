"""Tells a user's own rows and groups from those that the user only wrote last or joined first, so that freeing a user
leaves what others use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.format.owners import key_and_user
from lanyinglog.format.rooms import ROOMS_TABLE, MembershipKey, RoomRight
from lanyinglog.format.tables import allowed_keys
from lanyinglog.format.topics import covers, topic_token
from lanyinglog.machine.tokens.key import USER, Key


def own_group_test(owner: str, keys: Mapping[str, Key]) -> Callable[[str], bool]:
    """Returns a test of whether a group, given by its name, is the own of the user ``owner``: a right that has `USER`
    covers it. All keys count, as for rows.
    """
    user = key_and_user(owner, keys)[1]
    if not user:
        return lambda group: False
    name = topic_token(user)
    rights = {right.replace(USER, name) for key in keys.values() for right in key.groups if USER in right}
    return lambda group: any(covers(right, group) for right in rights)


def own_row_test(owner: str, table: str, keys: Mapping[str, Key]) -> Callable[[str], bool]:
    """Returns a test of whether a row of ``table``, given by its key, is the own of the user ``owner``: a right to
    write that has `USER` covers it, or it is the user's membership of a room.

    All keys count, because the owner's may have been replaced.
    """
    user = key_and_user(owner, keys)[1]
    if not user:
        return lambda row: False
    if table == ROOMS_TABLE:
        return lambda row: (found := MembershipKey.parse(row.encode())) is not None and found.user == user
    kind = "publish" if table == RETAINED_TABLE else "table_write"
    name = topic_token(user)
    plain: set[str] = set()
    in_rooms: set[RoomRight] = set()
    for key in keys.values():
        plain.update(right.replace(USER, name) for right in getattr(key, kind) if USER in right)
        for right in key.room_rights():
            if right.kind == kind and USER in str(right):
                in_rooms.add(
                    right._replace(before=right.before.replace(USER, name), after=right.after.replace(USER, name))
                )

    def is_own(row: str) -> bool:
        rights = [*plain, *(right.for_token(room) for right in in_rooms if (room := right.token_in(row)))]
        if table == RETAINED_TABLE:
            return any(covers(right, row) for right in rights)
        return allowed_keys(rights, table).has(row.encode())

    return is_own
