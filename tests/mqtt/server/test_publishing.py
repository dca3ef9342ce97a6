"""What MQTT clients send: it is acknowledged only once it is stored, and bad input costs only its own connection."""

from __future__ import annotations

import random

import pytest
import trio
from support.mqtt_client import properties
from support.mqtt_packets import damaged, random_packet
from support.samples import sample_size

from lanyinglog.errors import StorageFull
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.mqtt.protocol.codec import encode_packet
from lanyinglog.mqtt.protocol.connection import PACKET_BYTES_MAX
from lanyinglog.mqtt.protocol.fields import varint
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    AckPacket,
    AuthPacket,
    ConnackPacket,
    ConnectPacket,
    DisconnectPacket,
    FilterRequest,
    PacketType,
    PingPacket,
    Property,
    PublishPacket,
    ReasonCode,
    SubscribePacket,
)
from lanyinglog.mqtt.protocol.send_window import SendWindow

pytestmark = pytest.mark.trio
both_versions = pytest.mark.parametrize("version", [V311, V5])


def numbered(count, qos=1, topic="t"):
    return [PublishPacket(topic, b"%d" % number, qos, number if qos else 0) for number in range(1, count + 1)]


@both_versions
@pytest.mark.parametrize("keep", [False, True])
@pytest.mark.parametrize(("qos", "kind"), [(1, PacketType.PUBACK), (2, PacketType.PUBREC)])
async def test_a_message_is_acknowledged_only_when_it_is_on_disk(node, version, keep, qos, kind, autojump_clock):
    client = await node.connect(version=version, keep=keep)
    node.writer.stalls = True
    await client.send(PublishPacket("orders/eu", b"17 lots", qos, 7))
    await client.expect_nothing()
    node.writer.resume()
    assert await client.receive() == AckPacket(kind, 7)
    assert [(one.topic, one.payload) for one in await node.stored()] == [("orders.eu", b"17 lots")]


async def test_pipelined_messages_keep_their_order_and_share_entries(node, autojump_clock):
    client = await node.connect(version=V311)
    entries = node.service.reader.status().replica.commit
    await client.send(*numbered(2_000))
    assert [(await client.receive()).packet_id for _ in range(2_000)] == list(range(1, 2_001))
    assert await node.payloads() == [one.payload for one in numbered(2_000)]
    assert node.service.reader.status().replica.commit - entries < 20


async def test_what_follows_connect_is_stored_although_the_client_waits_for_nothing(node, autojump_clock):
    client = node.dial()
    await client.send(ConnectPacket(will=PublishPacket("will")), *numbered(600, qos=0), DisconnectPacket())
    await client.stream.send_eof()
    await trio.sleep(3)
    assert await node.payloads() == [one.payload for one in numbered(600)]


async def test_a_qos_2_message_is_stored_once_until_its_release_is(node, autojump_clock):
    client = await node.connect(keep=True)
    for _ in range(2):
        await client.send(*[PublishPacket("t", b"first", 2, 5)] * 2)
        assert [await client.receive(), await client.receive()] == [AckPacket(PacketType.PUBREC, 5)] * 2
        client = await node.connect(keep=True)
    node.writer.stalls = True
    await client.send(AckPacket(PacketType.PUBREL, 5), PublishPacket("t", b"second", 2, 5))
    await client.expect_nothing()
    node.writer.resume()
    assert [(await client.receive()).type for _ in range(2)] == [PacketType.PUBCOMP, PacketType.PUBREC]
    await client.send(AckPacket(PacketType.PUBREL, 6))
    assert (await client.expect(PacketType.PUBCOMP)).reason == ReasonCode.PACKET_IDENTIFIER_NOT_FOUND
    assert await node.payloads() == [b"first", b"second"]


async def test_a_dollar_topic_that_is_not_reserved_is_stored_and_hidden_from_leading_wildcards(node, autojump_clock):
    client, named = await node.connect(), await node.connect("named")
    await client.subscribe("#", "+/a", "$share/g/#")
    await named.subscribe("$own/#")
    assert await client.publish("$own/a", b"yes") == 0
    assert await named.payloads(1) == [b"yes"]
    for topic in ("$SYS/a", "$share/g/a", "$push/notify", "$table/mqtt/retained", "$mqtt", "$sys/a"):
        assert await client.publish(topic) == ReasonCode.TOPIC_NAME_INVALID
    await client.expect_nothing()


async def test_a_reply_is_hidden_from_leading_wildcards(node, autojump_clock):
    client, both = await node.connect(), await node.connect("both")
    await client.subscribe("#", "+/a", "$share/g/#")
    await both.subscribe("#", "_reply/a")
    assert await client.publish("_reply/b", b"no") == 0
    assert await client.publish("_reply/a", b"yes") == 0
    assert await both.payloads(1) == [b"yes"]
    await both.expect_nothing()
    await client.expect_nothing()


REFUSED = [
    (PublishPacket("$dead/x", b"", 1, 2), ReasonCode.TOPIC_NAME_INVALID),
    (PublishPacket("x" * 256, b"", 2, 2), ReasonCode.TOPIC_NAME_INVALID),
    (PublishPacket("t", bytes(MESSAGE_BYTES_MAX), 1, 2), ReasonCode.QUOTA_EXCEEDED),
    (PublishPacket("t", bytes(MESSAGE_BYTES_MAX), 1, 2, retain=True), ReasonCode.QUOTA_EXCEEDED),
]


@pytest.mark.parametrize(("refused", "reason"), REFUSED, ids=range(len(REFUSED)))
async def test_version_5_reports_a_refusal_in_its_place_and_goes_on(node, refused, reason, autojump_clock):
    client, (first, _, third) = await node.connect(request_problem_information=1), numbered(3)
    await client.send(first, refused, third)
    acks = [await client.receive() for _ in range(3)]
    assert [(one.packet_id, one.reason) for one in acks] == [(1, 0), (2, reason), (3, 0)]
    assert acks[1].properties[Property.REASON_STRING]
    assert await node.payloads() == [b"1", b"3"]


async def test_version_311_closes_at_a_refusal_and_stores_nothing_after_it(node, autojump_clock):
    client, (first, _, third) = await node.connect(version=V311), numbered(3)
    await client.send(first, REFUSED[0][0], third)
    assert await client.receive() == AckPacket(PacketType.PUBACK, 1)
    assert await client.closed_with() is None
    await trio.sleep(1)
    assert await node.payloads() == [b"1"]


async def test_the_messages_of_a_refused_update_are_tried_one_by_one(node, monkeypatch, autojump_clock):
    client, submit = await node.connect(), node.service.mqtt.submit

    def refuse_one_topic(update, done=None):
        if b"too-much" in update.batch:
            raise StorageFull("full")
        submit(update, done)

    monkeypatch.setattr(node.service.mqtt, "submit", refuse_one_topic)
    await client.send(numbered(1)[0], PublishPacket("too-much", b"", 1, 2), numbered(3)[2])
    reasons = (0, ReasonCode.QUOTA_EXCEEDED, 0)
    assert [await client.receive() for _ in reasons] == [
        AckPacket(PacketType.PUBACK, *one) for one in enumerate(reasons, 1)
    ]
    assert await node.payloads() == [b"1", b"3"]


async def test_the_largest_message_crosses_the_log(node, autojump_clock):
    subscriber, client, payload = await node.connect("s"), await node.connect(), bytes(MESSAGE_BYTES_MAX - 65)
    await subscriber.subscribe("t")
    assert await client.publish("t", payload) == 0
    assert await subscriber.payloads(1) == [payload]


async def test_a_topic_alias_stands_for_its_latest_topic(node, autojump_clock):
    client = await node.connect()
    for topic in ("a", "", "b", ""):
        await client.publish(topic, topic_alias=64)
    assert [one.topic for one in await node.stored()] == ["a", "a", "b", "b"]


@pytest.mark.parametrize(
    ("packet", "reason"),
    [
        (b"\x30\x03\x00\x05a", ReasonCode.MALFORMED_PACKET),
        (b"\x30" + varint(PACKET_BYTES_MAX), ReasonCode.PACKET_TOO_LARGE),
        (ConnectPacket(), ReasonCode.PROTOCOL_ERROR),
        (ConnackPacket(), ReasonCode.PROTOCOL_ERROR),
        (AuthPacket(), ReasonCode.PROTOCOL_ERROR),
        (PublishPacket(""), ReasonCode.PROTOCOL_ERROR),
        (PublishPacket("a/#", b"", 1, 9), ReasonCode.TOPIC_NAME_INVALID),
        (PublishPacket("$SYS"), ReasonCode.TOPIC_NAME_INVALID),
        (PublishPacket("a", b"\xff", properties=properties(payload_format=1)), ReasonCode.PAYLOAD_FORMAT_INVALID),
        (PublishPacket("a", properties=properties(topic_alias=0)), ReasonCode.TOPIC_ALIAS_INVALID),
        (PublishPacket("a", properties=properties(topic_alias=65)), ReasonCode.TOPIC_ALIAS_INVALID),
        (PublishPacket("", properties=properties(topic_alias=1)), ReasonCode.PROTOCOL_ERROR),
        (PublishPacket("a", properties=properties(subscription_identifier=[1])), ReasonCode.PROTOCOL_ERROR),
        (SubscribePacket(1, (FilterRequest("$share/g/a", no_local=True),)), ReasonCode.PROTOCOL_ERROR),
        (DisconnectPacket(0, properties(session_expiry=1)), ReasonCode.PROTOCOL_ERROR),
    ],
    ids=range(15),
)
async def test_a_bad_packet_ends_its_connection_with_its_reason_code(node, packet, reason, autojump_clock):
    other, client = await node.connect("other"), await node.connect(will=PublishPacket("t", b"will"))
    await other.subscribe("t")
    await client.publish("t", b"before")
    await client.send(packet)
    assert await client.closed_with() == reason
    assert await other.payloads(2) == [b"before", b"will"]


async def test_a_client_that_ignores_the_receive_maximum_at_qos_1_is_only_slowed(node, autojump_clock):
    client = await node.connect()
    await client.send(*numbered(1_000))
    assert [await client.receive() for _ in range(1_000)] == [AckPacket(PacketType.PUBACK, n) for n in range(1, 1_001)]


async def test_a_client_that_exceeds_the_receive_maximum_is_disconnected(node, autojump_clock):
    client = await node.connect()
    *allowed, surplus = numbered(client.connack.properties[Property.RECEIVE_MAXIMUM] + 1, qos=2)
    await client.send(*allowed)
    for _ in allowed:
        await client.expect(PacketType.PUBREC)
    await client.send(surplus)
    assert await client.closed_with() == ReasonCode.RECEIVE_MAXIMUM_EXCEEDED


async def test_a_publisher_is_not_read_while_the_log_stalls_and_keeps_its_connection(node, autojump_clock):
    client = await node.connect(keep_alive_s=1)
    node.writer.stalls = True
    await client.send(*numbered(2_000, qos=0), PingPacket())
    await client.expect_nothing(4)
    assert node.counts.received[PacketType.PUBLISH] < 1_000
    node.writer.resume()
    await client.expect(PacketType.PINGRESP)
    await trio.sleep(1)
    assert len(await node.stored()) == 2_000


async def test_a_bug_ends_only_its_own_connection(node, bugs, monkeypatch, autojump_clock):
    other, client = await node.connect("other"), await node.connect(will=PublishPacket("t", b"will"))
    await other.subscribe("t", qos=0)
    monkeypatch.setattr(SendWindow, "on_ack", lambda *_: 1 / 0)
    await client.send(AckPacket(PacketType.PUBACK, 1))
    assert await client.closed_with() == ReasonCode.UNSPECIFIED_ERROR
    assert await other.payloads(1) == [b"will"]
    assert isinstance(bugs.pop(), ZeroDivisionError)


@both_versions
async def test_random_packets_leave_nothing_behind(node, version, autojump_clock):
    kinds = [PacketType[name] for name in ("PUBLISH", "SUBSCRIBE", "UNSUBSCRIBE", "PUBACK", "PUBREC", "PUBREL")]
    for seed in range(sample_size(40)):
        rng, client = random.Random(seed), node.dial(version)
        first = random_packet(rng, version, PacketType.CONNECT) if seed % 4 == 0 else ConnectPacket("c", version, False)
        packets = [first, *(random_packet(rng, version, rng.choice([*kinds, *kinds, None])) for _ in range(8))]
        encoded = [encode_packet(one, version) for one in packets]
        await client.send(*(damaged(rng, one) if rng.random() < 0.05 else one for one in encoded))
        await trio.sleep(0.01)
        await client.stream.aclose()
    await trio.sleep(3)
    context = node.server.context
    assert not (node.server.clients or context.by_name or context.by_epoch or node.context.notifier.cursors())
    assert len(node.context.registry) == node.service.mqtt.sessions.online == 0
    assert node.counts.received[PacketType.SUBSCRIBE] > 3
