"""Membership of a room changes the rights of open connections, in the order of the log."""

from __future__ import annotations

import pytest
import trio
from support.log.conditional_batches import message, write
from support.session.school import is_forbidden, publish, runs_of, school, subscribe

from lanyinglog.access import memberships
from lanyinglog.errors import BadRequest
from lanyinglog.format import rooms, tables
from lanyinglog.format.batch import encode_in_parts
from lanyinglog.format.rooms import ROOMS_TABLE, ROOMS_TOPIC, MembershipKey, RoomRight
from lanyinglog.wire.replies import Error, OperationReply, Push
from lanyinglog.wire.requests import OperationRequest
from lanyinglog.wire.tables import RowsGet, RowsReply, RowsScan


@pytest.mark.trio
async def test_a_refusal_names_the_missing_membership_or_role_and_nothing_else_of_the_room(autojump_clock):
    async with school() as at:
        await at.add("7b")
        await at.add("8a", "ben")
        anna, narrowed = await at.connect(), await at.connect(subscribe=["room.7b.chat"])
        for asked, words in (
            (subscribe("room.8a.chat.*"), "not a member of the room '8a'"),
            (subscribe("room.%E4%B8%89.>"), "not a member of the room '三'"),
            (subscribe("room.*.chat"), "name each room"),
            (subscribe("other"), "allowed: room.{room}.>"),
            (publish(message("room.7b.chat.anna")), "lacks the role speaker in the room '7b'"),
            (publish(message("room.7b.chat.ben")), "allowed: room.{room:speaker}.chat.anna"),
            (publish(*runs_of(rooms.addition("7b", "王"))), "members of '7b': the user lacks the role teacher"),
            (publish(*runs_of(rooms.removal("三", "王"))), "members of '三': the user is not a member"),
            (RowsScan("boards", "8a", None, 9, 0), "not a member of the room '8a'"),
            (RowsScan(ROOMS_TABLE, rooms.room_prefix("8a"), None, 9, 0), "list the members of '8a'"),
            (RowsScan(ROOMS_TABLE, rooms.user_prefix("ben"), None, 9, 0), "list the rooms of 'ben'"),
        ):
            assert words in (await is_forbidden(anna, asked)).message
        assert "the token's own claims" in (await is_forbidden(narrowed, subscribe("room.7b.>"))).message
        real, unreal = [(await is_forbidden(anna, subscribe(f"room.{one}.>"))).message for one in ("8a", "9z")]
        assert real.replace("8a", "9z") == unreal


@pytest.mark.trio
async def test_a_user_who_was_just_added_may_subscribe_at_a_node_that_lags(autojump_clock):
    async with school(follows=False) as at:
        anna = await at.connect()
        assert "not a member" in (await is_forbidden(anna, subscribe("room.7b.>"))).message
        await write(at.cluster, [message("room.7b.chat.ben")])
        await at.add("7b")
        assert [one.seq for one in await (await anna.subscribe("room.7b.>")).messages(1)] == [2]


@pytest.mark.trio
@pytest.mark.parametrize("follows", [True, False])
async def test_nothing_follows_a_removal_and_other_rooms_go_on(autojump_clock, follows):
    async with school(follows=follows) as at:
        await at.add("7b")
        await at.add("三年级")
        anna, other_topic = await at.connect(), f"room.{rooms.room_token('三年级')}.chat"
        await anna.send(subscribe("room.7b.>"), 1)
        await anna.send(subscribe(other_topic), 2)
        await trio.sleep(2)
        await at.remove("7b", message("room.7b.secret"), message(other_topic))
        ended, delivered = [], []
        while not (ended and delivered):
            request, reply = await anna.receive()
            ended += [(request, reply.code)] if isinstance(reply, Error) else []
            delivered += [request] * reply.messages if isinstance(reply, Push) else []
        assert (ended, delivered) == ([(1, "forbidden")], [2])


@pytest.mark.trio
async def test_a_removal_ends_the_subscription_of_a_quiet_room_within_a_second(autojump_clock):
    async with school() as at:
        await at.add("7b")
        anna = await at.connect()
        await anna.subscribe("room.7b.>", request=1)
        await at.remove("7b")
        with trio.fail_after(1):
            while not isinstance(reply := (await anna.receive()).message, Error):
                assert reply.messages == 0
        assert reply.code == "forbidden"


@pytest.mark.trio
async def test_a_reader_of_history_gets_nothing_from_after_its_removal(autojump_clock, monkeypatch):
    monkeypatch.setattr(memberships, "AT_ONCE_MAX", 2)
    async with school(follows=False) as at:
        await at.add("7b")
        await write(at.cluster, [message("room.7b.old")])
        anna = await at.connect()
        reader = await anna.subscribe("room.7b.>", messages=1)
        await reader.messages(1)
        await at.remove("7b", *map(message, ["other"] * 9 + ["room.7b.secret"]))
        await trio.sleep(1)
        await reader.give(9, 9_999)
        await anna.expect_error("forbidden", reader.request)


@pytest.mark.trio
async def test_roles_decide_who_speaks_and_who_changes_the_members(autojump_clock):
    async with school() as at:
        await at.add("7b", role="teacher")
        await at.add("8a")
        anna = await at.connect()
        await is_forbidden(anna, publish(message("room.7b.chat.anna")))
        await is_forbidden(anna, publish(*runs_of(rooms.addition("8a", "ben"))))
        await is_forbidden(anna, publish(*runs_of([tables.put(ROOMS_TABLE, "user:04:anna:9c", b"x")])))
        await anna.send(publish(*runs_of(rooms.addition("7b", "ben"))), 1)
        await anna.expect_error("not_leader", 1)  # so it has passed the check of rights
        await at.add("7b", role="speaker")
        await anna.send(publish(message("room.7b.chat.anna")), 2)
        await anna.expect_error("not_leader", 2)
        await is_forbidden(anna, publish(message("room.7b.chat.ben")))


@pytest.mark.trio
async def test_a_user_reads_only_the_rows_and_members_of_their_own_rooms(autojump_clock):
    async with school() as at:
        for room, user in (("7", "anna"), ("7", "ben"), ("7:x", "eve"), ("7.x", "eve"), ("8", "anna:7")):
            await at.add(room, user)
        await write(at.cluster, runs_of([tables.put("boards", key, b"x") for key in ("7", "7.a", "7%2Ex", "70")]))
        await trio.sleep(1)
        anna = await at.connect()

        async def keys(table):
            return [row.key for row in (await anna.ask(RowsScan(table, "", None, 99, 0), 1, RowsReply)).rows]

        assert await keys("boards") == ["7", "7.a"]
        assert await keys(ROOMS_TABLE) == ["room:1:7:anna", "room:1:7:ben", "user:4:anna:7"]
        for asked in (RowsGet("boards", ["70"], 0), RowsGet(ROOMS_TABLE, ["user:3:ben:7"], 0)):
            await is_forbidden(anna, asked)
        for pattern in ("room.*.chat", "room.>", "room.7%2Ex.>", "room.{room}.>", ROOMS_TOPIC, "$table.boards"):
            await is_forbidden(anna, subscribe(pattern))


@pytest.mark.trio
async def test_a_token_that_names_its_rights_narrows_those_of_rooms(autojump_clock):
    async with school() as at:
        await at.add("7b")
        await at.add("8a")
        anna = await at.connect(subscribe=["room.7b.chat", "room.9c.chat"])
        for pattern in ("room.7b.>", "room.8a.chat", "room.9c.chat"):
            await is_forbidden(anna, subscribe(pattern))
        await anna.subscribe("room.7b.chat")


@pytest.mark.trio
async def test_a_removal_while_the_rooms_are_loaded_counts(autojump_clock, monkeypatch):
    async with school() as at:
        await at.add("7b")
        await trio.sleep(1)
        reader, anna = at.node.context.reader, await at.connect()
        scan = reader.tables.scan

        async def slow_scan(*arguments, **more):
            page = await scan(*arguments, **more)
            await at.remove("7b")
            await trio.sleep(1)
            return page

        monkeypatch.setattr(reader.tables, "scan", slow_scan)
        await is_forbidden(anna, subscribe("room.7b.>"))


@pytest.mark.parametrize("names", [("7b", "anna"), ("a:b", "c:d"), (":", ":"), ("三年级", "李:4:")])
def test_both_keys_of_a_membership_give_its_names_back(names):
    found = [MembershipKey.parse(one.key) for one in rooms.removal(*names)]
    assert found == [(*names, True), (*names, False)]


@pytest.mark.parametrize(
    ("kind", "right"),
    [
        ("subscribe", "room-{room}"),
        ("subscribe", "{room}.{room}"),
        ("subscribe", "a:{room}"),
        ("publish", "{room:}.a"),
        ("table_read", "boards.{room}"),
    ],
)
def test_a_misplaced_placeholder_is_refused(kind, right):
    with pytest.raises(BadRequest, match="whole token"):
        RoomRight.parse(kind, right)


@pytest.mark.trio
async def test_a_removal_from_before_the_last_addition_ends_no_subscription_at_a_node_that_lags(autojump_clock):
    async with school() as at:
        await at.add("7b")
        anna = await at.connect()
        await anna.subscribe("room.7b.old", request=1)
        await at.remove("7b")
        follower = next(one for one in at.cluster.nodes.values() if one.service.reader is at.memberships.reader)
        await at.cluster.until(lambda: at.memberships.reader.last_seq == at.cluster.leader.service.reader.last_seq)
        at.cluster.drops = lambda sender, receiver, message: receiver is follower
        await at.add("7b")
        await anna.send(subscribe("room.7b.>"), 2)
        await trio.sleep(2 * memberships.FOLLOW_INTERVAL_S)
        at.cluster.drops = lambda sender, receiver, message: False
        await write(at.cluster, [message("room.7b.new")])
        while not getattr(reply := (await anna.receive()).message, "messages", 0):
            assert not isinstance(reply, Error), reply


@pytest.mark.trio
@pytest.mark.parametrize("is_connected", [True, False])
async def test_only_the_oldest_rooms_count_and_the_next_takes_a_free_place(autojump_clock, monkeypatch, is_connected):
    monkeypatch.setattr(memberships, "ROOMS_OF_USER_MAX", 2)
    async with school() as at:
        if is_connected:
            earlier = await at.connect()
            await is_forbidden(earlier, subscribe("room.z.>"))  # her rooms are loaded, and follow the changes
        for room in "zyba":
            await at.add(room)
        anna = await at.connect()
        oldest = await (await at.connect()).subscribe("room.z.>")
        assert "beyond the limit" in (await is_forbidden(anna, subscribe("room.b.>"))).message
        assert "beyond the limit" not in (await is_forbidden(anna, publish(message("room.z.chat.anna")))).message
        await at.remove("y", message("room.z.chat.ben"))
        assert [arrived.topic for arrived in await oldest.messages(1)] == ["room.z.chat.ben"]
        await (await at.connect()).subscribe("room.b.>")
        assert "beyond the limit" in (await is_forbidden(anna, subscribe("room.a.>"))).message
        await at.remove("a")
        assert "beyond the limit" not in (await is_forbidden(anna, subscribe("room.a.>"))).message


def deletion_in(topic, seq=1):
    return encode_in_parts(f"$sys.deleted.{topic}", [b"%d" % seq])


@pytest.mark.trio
async def test_the_right_to_delete_follows_roles_and_ends_with_the_membership(autojump_clock):
    async with school() as at:
        await at.add("7b")
        anna = await at.connect()
        await anna.send(publish(deletion_in("room.7b.chat.anna")), 1)
        await anna.expect_error("not_leader", 1)  # so it has passed the check of rights
        of_ben = publish(deletion_in("room.7b.chat.ben"))
        assert "lacks the role teacher" in (await is_forbidden(anna, of_ben)).message
        await at.add("7b", role="teacher")
        await anna.send(of_ben, 2)
        await anna.expect_error("not_leader", 2)
        await at.remove("7b")
        await at.memberships.refresh()
        assert "not a member" in (await is_forbidden(anna, publish(deletion_in("room.7b.chat.anna")))).message


@pytest.mark.trio
async def test_a_member_lists_and_reads_the_deletions_of_a_room_until_the_removal(autojump_clock):
    async with school() as at:
        await at.add("7b")
        topics = ("room.7b.chat.ben", "room.8a.chat.ben")
        await write(at.cluster, list(map(message, topics)))
        await write(at.cluster, [deletion_in(topics[0], 3), deletion_in(topics[1], 4)])
        anna = await at.connect()
        await is_forbidden(anna, subscribe("$sys.deleted.room.8a.>"))
        reader = await anna.subscribe("$sys.deleted.room.7b.>", request=1)
        assert [one.payload for one in await reader.messages(1)] == [b"3"]
        lister = await at.connect()
        listed = (await lister.ask(OperationRequest("topics"), 1, OperationReply)).answer["rows"]
        assert [row["topic"] for row in listed if row["topic"][0] == "$"] == ["$sys.deleted.room.7b.chat.ben"]
        await at.remove("7b", deletion_in(topics[0], 3))
        while not isinstance(reply := (await anna.receive()).message, Error):
            assert reply.messages == 0
        assert reply.code == "forbidden"
