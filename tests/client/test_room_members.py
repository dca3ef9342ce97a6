"""``client.rooms`` in the async and the blocking client, against real sessions over logs in memory."""

import pytest
from support.client.table_scenarios import go

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.rooms import add_members
from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format.rooms import ROOMS_TABLE


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.servers) as connected:
        yield connected


def brief(events):
    return [(one.room, one.user, one.role, one.removed) for one in events]


def test_members_are_added_changed_listed_and_removed(cluster, backend):
    async def main(client, _):
        rooms = client.rooms
        await rooms.add("7", ["anna", "李:4:"], role="speaker")
        await rooms.add("7:anna", "anna")
        assert await rooms.members("7") == {"anna": "speaker", "李:4:": "speaker"}
        assert await rooms.of("anna") == {"7": "speaker", "7:anna": ""}
        async with rooms.watch(user="anna") as own:
            assert len([one async for one in own.current()]) == 2
            await rooms.add("7", "anna", role="")
            await rooms.remove("7", ["anna", "nobody"])
            assert brief([await anext(own), await anext(own)]) == [("7", "anna", "", False), ("7", "anna", "", True)]
        assert (await rooms.members("7"), await rooms.of("anna")) == ({"李:4:": "speaker"}, {"7:anna": ""})

    go(backend, cluster, main)


def test_without_a_role_members_keep_theirs(client):
    client.rooms.add("7b", "anna", role="teacher")
    client.rooms.add("7b", ["anna", "ben"])
    client.rooms.add_many([("7b", "anna", None), ("7b", "cem", "speaker"), ("7b", "cem", None)])
    assert client.rooms.members("7b") == {"anna": "teacher", "ben": "", "cem": "speaker"}


def test_a_role_that_is_given_between_the_read_and_the_write_stays(cluster, backend):
    async def main(client, _):
        async def store(changes, conditions):
            await client.rooms.add("7b", "anna", role="teacher")
            await client.publish_batch(changes, conditions=conditions)

        await add_members(client.table(ROOMS_TABLE), [("7b", "anna", None), ("7b", "ben", None)], store)
        assert await client.rooms.members("7b") == {"anna": "teacher", "ben": ""}

    go(backend, cluster, main)


def test_more_users_than_a_batch_has_conditions_are_added_in_one(client):
    users = [f"{number:0255}" for number in range(1_000)]
    client.rooms.add("r" * 64, users)
    assert list(client.rooms.members("r" * 64)) == users


def test_a_batch_changes_members_together_with_its_messages_or_not_at_all(client):
    client.rooms.add("7b", "ben")
    with pytest.raises(Conflict), client.batch() as batch:
        batch.require_row("t", "k", seq=1)
        batch.remove_from_room("7b", "ben")
    with client.rooms.watch(room="7b") as members:
        assert brief(members.current()) == [("7b", "ben", "", False)]
        with client.batch() as batch:
            batch.add_to_room("7b", ["anna"], role="teacher")
            batch.remove_from_room("7b", "ben")
            batch.add("room.7b.chat", "hello")
        assert brief([next(members), next(members)]) == [("7b", "anna", "teacher", False), ("7b", "ben", "", True)]


def test_a_batch_without_a_role_adds_only_new_members(client):
    client.rooms.add("7b", "anna", role="teacher")
    with pytest.raises(Conflict, match="name the role"), client.batch() as batch:
        batch.add_to_room("7b", ["ben", "anna"])
    assert client.rooms.members("7b") == {"anna": "teacher"}
    with client.batch() as batch:
        with pytest.raises(BadRequest, match="256 conditions"):
            batch.add_to_room("7b", map(str, range(257)))
        batch.add_to_room("7b", "ben")
        batch.add_to_room("7b", "anna", role="")
    assert client.rooms.members("7b") == {"anna": "", "ben": ""}


def test_more_than_a_batch_of_the_longest_names_is_added_but_nothing_if_one_is_invalid(client):
    room, users = "r" * 64, [f"{number:0255}" for number in range(1_001)]
    for invalid in ("", "a\n", "a\u202e", "u" * 256, 7):
        with pytest.raises(BadRequest, match="user"):
            client.rooms.add(room, [*users, invalid])
    assert not client.rooms.members(room)
    client.rooms.add(room, iter(users), role="x" * 32)
    assert list(client.rooms.members(room)) == users


def test_mistakes_are_named(client):
    for error, words, call in (
        (TypeError, "list of names", lambda: client.rooms.add("7b", {"anna": "teacher"})),
        (TypeError, "room, user, role", lambda: client.rooms.add_many([("7b", "anna")])),
        (BadRequest, "64 bytes", lambda: client.rooms.remove("三" * 22, [])),
        (BadRequest, "a role", lambda: client.rooms.add("7b", "anna", role="a b")),
        (BadRequest, "either", client.rooms.watch),
        (BadRequest, "only with a user", lambda: lanyinglog.room_topic("{room}.{sub}", "7b")),
    ):
        with pytest.raises(error, match=words):
            call()


def test_rows_that_another_program_wrote_break_no_list(client):
    for key, value in (("room:2:7b:", b"x"), ("room:2:7b:anna", b"\xff"), ("room:2:7b:ben", b'{"role": 7}')):
        client.table(ROOMS_TABLE).put(key, value)
    assert client.rooms.members("7b") == {"anna": "", "ben": ""}
    with client.rooms.watch(room="7b") as members:
        assert next(members).user == "anna"


def test_a_topic_is_filled_in_as_a_key_would():
    assert (
        lanyinglog.room_topic("room.{room:speaker}.chat.{sub}", "{sub}.*", "a.b") == "room.%7Bsub%7D%2E%2A.chat.a%2Eb"
    )


def test_a_list_replaces_the_members_by_writing_only_the_difference(client):
    client.rooms.add("7b", ["anna", "ben", "cem"], role="speaker")
    roster, before = {"anna": None, "ben": "", "dora": None}, client.newest_seq()
    preview = client.rooms.replace("7b", roster, dry_run=True)
    for invalid, words in (([], "empty list"), (["anna", ""], "user"), ({"anna": "a b"}, "a role")):
        with pytest.raises(BadRequest, match=words):
            client.rooms.replace("7b", invalid)
    assert client.newest_seq() == before
    assert client.rooms.replace("7b", roster) == preview == ({"dora": ""}, {"ben": ""}, {"cem": "speaker"})
    assert client.rooms.replace("7b", list(roster)) == ({}, {}, {}) and client.newest_seq() == before + 6
    assert client.rooms.members("7b") == {"anna": "speaker", "ben": "", "dora": ""} and not client.rooms.of("cem")
