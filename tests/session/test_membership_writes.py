"""A teacher can't write what would hide a member, or outlast her right."""

import pytest
from support.access.room_members import is_allowed, member_of_7b
from support.session.memberships import ADDED, LARGE, TEACHER
from support.session.school import is_forbidden, publish, runs_of, school

from lanyinglog.access.rights import Rights
from lanyinglog.format import rooms, tables
from lanyinglog.format.batch import parse_batch
from lanyinglog.format.rooms import ROOMS_TABLE
from lanyinglog.session.authorize import check_writable
from lanyinglog.wire.requests import Delay


@pytest.mark.trio
async def test_a_teacher_writes_only_whole_and_valid_memberships_at_once(autojump_clock):
    added, removed = rooms.addition("7b", "eve"), rooms.removal("7b", "eve")
    async with school() as at:
        await at.add("7b", role="teacher")
        anna = await at.connect()
        for changes, words in (
            (added[:1], "both rows"),
            (removed[1:], "both rows"),
            ([*added, removed[1]], "both rows"),
            ([rooms.addition("7b", "eve", "teacher")[0], added[1]], "both rows"),
            ([one._replace(headers={"a": "x" * 999}) for one in added], "at most 256 bytes"),
            ([tables.put(ROOMS_TABLE, key, b"{}") for key in rooms.membership_keys("7b", "e\u200bve")], "U+200B"),
        ):
            assert words in (await is_forbidden(anna, publish(*runs_of(changes)))).message
        later = Delay(batch=publish(*runs_of(added)).batch, id=1, due=None, delay=10**9)
        assert "may not delay" in (await is_forbidden(anna, later)).message


WRITES = {
    "a member leaves": (member_of_7b(), rooms.removal("7b", "ben"), True),
    "a member leaves many times": (member_of_7b(), rooms.removal("7b", "ben") * 2, False),
    "a member deletes one row twice": (member_of_7b(), rooms.removal("7b", "ben")[:1] * 2, False),
    "a read-only token leaves": (member_of_7b(table_write=()), rooms.removal("7b", "ben"), False),
    "a teacher adds": (TEACHER, ADDED, True),
    "a teacher also adds to another room": (TEACHER, [*ADDED, *rooms.addition("8a", "eve")], False),
    "a large first row": (TEACHER, [ADDED[0]._replace(headers=LARGE), ADDED[1]], False),
    "a large second row": (TEACHER, [ADDED[0], ADDED[1]._replace(headers=LARGE)], False),
    "a right to only one of the rows": (Rights(table_write=[f"{ROOMS_TABLE}:{ADDED[0].key.decode()}"]), ADDED, False),
    "an operator repairs one row": (Rights(table_write=[ROOMS_TABLE]), ADDED[:1], True),
    "that operator writes another table": (Rights(table_write=[ROOMS_TABLE]), [tables.put("a", "k", b"v")], False),
}


@pytest.mark.parametrize(("rights", "changes", "expected"), WRITES.values(), ids=WRITES)
def test_every_row_of_a_change_of_members_needs_a_right(rights, changes, expected):
    assert is_allowed(check_writable, rights, parse_batch(publish(*runs_of(changes)).batch)) == expected
