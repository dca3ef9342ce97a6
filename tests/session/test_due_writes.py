"""What outlasts a user's connection: delayed batches, and the rows of rooms."""

from __future__ import annotations

import os

import pytest
import trio
from support.memory_service import MemoryLogService

from lanyinglog.access.due_writes import DueWrites
from lanyinglog.errors import NoLeader
from lanyinglog.format import rooms
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch, with_owner
from lanyinglog.machine.tokens.key import Key

KEY = Key("x", ("user.{sub}", "room.{room:speaker}.>"), table_write=("boards:{room:speaker}", "notes"), rooms=True)


def batch_of(*messages):
    runs = [encode_in_parts(topic, [payload], [key]) for topic, payload, key, *_ in messages]
    return parse_batch(encode_batch(os.urandom(16), 1, runs))


async def refusal(owner, topic, key=None, newest_seq=None):
    main = MemoryLogService()
    main.reader.access.keys.update({"web": KEY, "web:old": Key("x")})
    main.submit(batch_of(*rooms.addition("7.b", "anna", "speaker"), *rooms.addition("muted", "anna")), received=0)
    return await DueWrites(main.reader, newest_seq).refusal(with_owner(batch_of((topic, b"v", key)), owner))


@pytest.mark.trio
@pytest.mark.parametrize(
    ("owner", "topic", "key", "is_allowed"),
    [
        ("token:web:anna", "user.anna", None, True),
        ("token:web:anna", "room.7%2Eb.chat", None, True),
        ("token:web:anna", "$table.boards", b"7%2Eb.1", True),
        ("token:replaced:anna", "orders", None, True),
        ("", "orders", None, True),
        ("token:web:old:anna", "user.old%3Aanna", None, True),
        ("token:web:anna", "room.muted.chat", None, False),
        ("token:web:anna", "room.left.chat", None, False),
        ("token:web:anna", "$table.boards", b"left.1", False),
        ("token:web:anna", "orders", None, False),
        ("anyone", "orders", None, False),
    ],
)
async def test_a_due_batch_is_judged_by_the_present_key_and_rooms(owner, topic, key, is_allowed):
    assert (await refusal(owner, topic, key) is None) == is_allowed


@pytest.mark.trio
async def test_without_a_leader_of_main_nothing_is_cancelled_and_plain_rights_go_on():
    assert await refusal("token:web:anna", "user.anna", newest_seq=trio.sleep_forever) is None
    with pytest.raises(NoLeader):
        await refusal("token:web:anna", "room.left.chat", newest_seq=trio.sleep_forever)


@pytest.mark.trio
@pytest.mark.parametrize("room", ["a", "a" * rooms.ROOM_BYTES_MAX], ids=["shortest", "longest"])
async def test_a_due_batch_waits_for_exactly_the_leaders_newest_membership(autojump_clock, room):
    main = MemoryLogService()
    main.reader.access.keys["web"] = KEY
    main.submit(batch_of(*rooms.addition(room, "anna", "speaker")), received=0)
    due = with_owner(batch_of((f"room.{room}.chat", b"v", None)), "token:web:anna")

    async def newest_seq():
        return main.reader.last_seq + lag

    lag = 0
    assert await DueWrites(main.reader, newest_seq).refusal(due) is None
    lag = 1
    with pytest.raises(NoLeader):
        await DueWrites(main.reader, newest_seq).refusal(due)


@pytest.mark.trio
async def test_a_will_outlasts_the_removal_of_its_key():
    will = batch_of(("room.a.gone", b"v", None)).encoded
    assert not await DueWrites(MemoryLogService().reader).has_lost_room("token:replaced:anna", will)
