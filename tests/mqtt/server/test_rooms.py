"""Rights to rooms on MQTT. No task applies changes here, so each process lags until a packet or a message makes it."""

from __future__ import annotations

import pytest
import pytest_trio
import trio
from remote import fed_cluster
from support.mqtt.edge_cluster import Cluster
from support.mqtt.school import KEY, School, added, school_at
from support.mqtt.several_logs import logs  # noqa: F401
from support.mqtt.tokens import PUBLIC

from lanyinglog.errors import NoLeader
from lanyinglog.format import rooms, tables
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.mqtt.protocol.packets import (
    AckPacket,
    ConnectPacket,
    DisconnectPacket,
    PacketType,
    Property,
    PublishPacket,
    ReasonCode,
)

pytestmark = pytest.mark.trio
REFUSED = ReasonCode.NOT_AUTHORIZED


def said(room, payload):
    return tables.Change(f"room.{rooms.room_token(room)}.chat", payload, None, None)


def removed(room):
    return rooms.removal(room, "anna")


@pytest_trio.trio_fixture
async def school(node):
    return await school_at(node)


async def test_a_user_who_was_just_added_may_subscribe_and_publish_on_an_open_connection(school, autojump_clock):
    anna = await school.connect()
    assert (await anna.subscribe("room/7b/#"), await anna.publish("room/7b/chat")) == ((REFUSED,), REFUSED)
    await school.write(*added("7b", "speaker"))
    await anna.send(PublishPacket("room/7b/chat", b"1"), PublishPacket("room/7b/chat", b"2", 1, 7))
    assert await anna.expect(AckPacket) == AckPacket(PacketType.PUBACK, 7)
    assert (await school.server.payloads())[-2:] == [b"1", b"2"]
    await school.write(*added("8a"))
    assert await anna.subscribe("room/8a/#", "room/+/chat", "room/#", "#") == (1, REFUSED, REFUSED, REFUSED)


async def test_a_muted_user_may_not_go_on_publishing_to_the_same_topic(school, autojump_clock):
    await school.write(*added("7b", "speaker"))
    anna = await school.connect()
    assert await anna.publish("room/7b/chat") == 0
    await school.write(*added("7b"))
    await school.keys.memberships.refresh()
    assert await anna.publish("room/7b/chat") == REFUSED


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_delivery_stops_at_a_removal_and_resumes_at_an_addition(school, autojump_clock, qos):
    anna = await school.member_of("7b", "8a", qos=qos, keep=True)
    await school.write(*removed("7b"), said("7b", b"secret"), said("8a", b"other"))
    assert await anna.payloads(1) == [b"other"]
    assert [one.filters for one in school.server.server.clients] == [("room.8a.>",)]
    await school.write(*added("7b"), said("7b", b"again"))
    assert await anna.payloads(1) == [b"again"]


@pytest.mark.parametrize("qos", [1, 2])
async def test_a_resumed_session_gets_no_backlog_of_a_room_that_it_has_left(school, autojump_clock, qos):
    anna = await school.member_of("7b", "8a", qos=qos, keep=True)
    await school.write(said("7b", b"unacknowledged"))
    await anna.messages(1, ack=False)
    await anna.disconnect()
    await school.write(said("7b", b"backlog"), *removed("7b"), said("7b", b"secret"), said("8a", b"other"))
    anna = await school.connect(keep=True)
    assert anna.connack.properties[Property.USER_PROPERTY] == [("mqtt-forbidden", "room/7b/#")]
    await school.write(said("8a", b"live"))
    await trio.sleep(1)
    await school.write(*added("7b"), said("7b", b"again"))
    got = []
    while b"again" not in got:
        packet = await anna.receive()
        got += [packet.payload] if isinstance(packet, PublishPacket) else []
    assert got == [b"other", b"live", b"again"]


async def test_messages_and_retained_rows_that_wait_for_a_slow_client_are_withheld(school, autojump_clock):
    await school.write(*(tables.put(RETAINED_TABLE, f"room.7b.{one}", b"retained") for one in "abc"))
    anna = await school.member_of("7b", "8a", receive_maximum=1)
    (first,) = await anna.messages(1, ack=False)
    await school.write(said("7b", b"waiting"), *removed("7b"), said("8a", b"other"))
    await school.keys.memberships.refresh()
    await anna.send(AckPacket(PacketType.PUBACK, first.packet_id))
    assert await anna.payloads(1) == [b"other"]


async def test_a_retained_row_from_after_a_removal_is_withheld_if_subscribe_races_it(
    school, autojump_clock, monkeypatch
):
    await school.write(*added("7b"))
    anna, refresh = await school.connect(), school.keys.memberships.refresh

    async def overtaken():
        await refresh()
        await school.write(*removed("7b"), tables.put(RETAINED_TABLE, "room.7b.chat", b"secret"))

    monkeypatch.setattr(school.keys.memberships, "refresh", overtaken)
    assert await anna.subscribe("room/7b/#") == (1,)
    await anna.expect_nothing()


async def test_a_removal_counts_that_is_found_by_loading_the_rooms_again(school, autojump_clock):
    anna = await school.member_of("7b", "8a")
    await school.write(*removed("7b"))
    school.keys.memberships._start_over()
    await school.write(said("7b", b"secret"), said("8a", b"other"))
    assert await anna.payloads(1) == [b"other"]


async def test_each_name_gives_its_own_topic_and_no_other(school, autojump_clock):
    names = ["三年级", "a.b", "a/b", "+", "#", "~00", "a~2Eb"]
    anna = await school.member_of(*names)
    others = ["三年级", "a.b", "a/b", "a", "+", "#", "", "a~2Fb", "~2B", "a%2eb", "a%252Eb"]
    assert 1 not in await anna.subscribe(*(f"room/{one}/chat" for one in others))
    await school.write(*(said(name, b"x") for name in ["a", "b", "%2B", *names]))
    levels = ["%E4%B8%89%E5%B9%B4%E7%BA%A7", "a%2Eb", "a%2Fb", "%2B", "%23", "%7E00", "a%7E2Eb"]
    assert [one.topic for one in await anna.messages(len(names))] == [f"room/{one}/chat" for one in levels]
    await anna.expect_nothing()


async def test_a_room_gives_no_shared_subscription(school, autojump_clock):
    anna = await school.member_of("7b")
    assert await anna.subscribe("$share/workers/room/7b/#") == (REFUSED,)


@pytest.mark.parametrize(
    ("change", "is_published"), [(added("8a"), True), (added("7.b"), False), (removed("7.b"), False)]
)
async def test_a_will_needs_its_room_at_connect_and_when_it_is_due(school, autojump_clock, change, is_published):
    will = PublishPacket("room/7%2Eb/chat", b"will", 1, properties={Property.WILL_DELAY: 5})
    assert (await school.connect(will=will)).connack.reason == REFUSED
    await school.write(*added("7.b", "speaker"))
    anna = await school.connect(will=will, keep=True)
    await anna.send(DisconnectPacket(ReasonCode.DISCONNECT_WITH_WILL))
    await trio.sleep(1)
    await school.write(*change)
    await trio.sleep(10)
    assert not school.server.service.mqtt.sessions.wills.terms
    assert (b"will" in await school.server.payloads()) == is_published
    refusals = (await school.server.context.operations["mqtt_refusals"]())["rows"]
    assert "needs a membership" in refusals[0]["remedy"] and refusals[0]["routine"]
    dropped = [(row["client_id"], row["topic"]) for row in refusals if "the will was dropped" in row["why"]]
    assert dropped == ([] if is_published else [(refusals[0]["client_id"], will.topic)])


async def test_a_packet_waits_for_an_election_but_not_for_ever(school, autojump_clock):
    anna, memberships, elected_at = await school.connect(), school.keys.memberships, trio.current_time() + 3
    newest_seq = memberships.newest_seq

    async def after_election():
        if trio.current_time() < elected_at:
            raise NoLeader("not yet")
        return await newest_seq()

    memberships.newest_seq = after_election
    await school.write(*added("7b", "speaker"))
    assert await anna.publish("room/7b/chat") == 0
    elected_at += 1_000
    await anna.send(PublishPacket("room/8a/chat", b"x", 1, 1))
    assert await anna.closed_with() == ReasonCode.USE_ANOTHER_SERVER
    assert (await school.connect()).connack.reason == ReasonCode.SERVER_UNAVAILABLE
    impatient = school.server.dial()
    await impatient.send(ConnectPacket("c", impatient.version, True, 0, "", school.token().encode()))
    for client in (anna, impatient):
        await client.stream.aclose()
    await trio.sleep(5)
    assert not school.server.server.clients and not memberships._users["anna"].watchers


async def test_rooms_in_another_log(logs, autojump_clock):  # noqa: F811
    school = await school_at(logs.node)
    logs.node.log.cluster.nursery.start_soon(school.keys.memberships.run)
    anna = await school.connect()
    await school.write(*added("7b"), *added("8a"))
    assert await anna.subscribe("a/7b/#", "a/8a/#") == (1, 1)
    for change, expected in ((removed("7b"), [b"a.8a.x"]), (added("7b"), [b"a.7b.x", b"a.8a.x"])):
        await school.write(*change)
        await trio.sleep(1)
        for topic in ("a.7b.x", "a.8a.x"):
            await logs.publish(topic, topic.encode())
        assert await anna.payloads(len(expected)) == expected


async def test_an_edge_that_lags_catches_up_before_it_refuses(autojump_clock):
    async with fed_cluster.fed_cluster() as fed:
        keys = fed.contexts[fed.logs.leader].authenticator
        await keys.key_set("web", public=PUBLIC, **KEY)
        school = School(fed.logs, edge := await Cluster(fed).edge(), keys, fed_cluster.CLUSTER)
        anna = await school.member_of("7b", "8a")
        edge.lacks_feed = True
        await school.write(*added("9c", "speaker"), *removed("7b"), said("7b", b"secret"))
        await anna.send(PublishPacket("room/9c/chat", b"x", 1, 1))
        await anna.expect_nothing(0.1)
        edge.lacks_feed = False
        assert await anna.expect(AckPacket) == AckPacket(PacketType.PUBACK, 1)
        await school.write(said("8a", b"other"))
        assert await anna.payloads(1) == [b"other"]
