"""Tells a room's rows from those of the user who wrote them last, so that freeing a teacher leaves the class alone."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.format.owners import key_and_user
from lanyinglog.format.rooms import ROOMS_TABLE, MembershipKey
from lanyinglog.format.tables import allowed_keys
from lanyinglog.format.topics import covers, topic_token
from lanyinglog.machine.tokens.key import USER, Key


def room_row_test(owner: str, table: str, keys: Mapping[str, Key]) -> Callable[[str], bool]:
    """Returns a test of whether a row of ``owner``, given by its key, is another user's membership or in a room's part
    of ``table``.

    All keys count, because the owner's may have been replaced. A row that has the user's name is the user's.
    """
    user = key_and_user(owner, keys)[1]
    if table == ROOMS_TABLE:
        return lambda row: (found := MembershipKey.parse(row.encode())) is not None and found.user != user
    kind = "publish" if table == RETAINED_TABLE else "table_write"
    rights = {
        room_right
        for key in keys.values()
        for room_right in key.room_rights()
        if room_right.kind == kind and USER not in str(room_right)
    }
    name = topic_token(user) if user else ""

    def is_of_room(row: str) -> bool:
        for right in rights:
            # A room may be called like the user, as when both are numbers.
            if (room := right.token_in(row)) and row.split(".").count(name) == (room == name):
                plain = right.for_token(room)
                if covers(plain, row) if kind == "publish" else allowed_keys([plain], table).has(row.encode()):
                    return True
        return False

    return is_of_room
