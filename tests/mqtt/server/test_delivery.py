"""What MQTT subscribers get: order, flow control, retained messages, and what a resumed session is sent again."""

from __future__ import annotations

import pytest
import trio
import trio.testing
from support.mqtt_client import properties

from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    AckPacket,
    PacketType,
    Property,
    PublishPacket,
    ReasonCode,
    UnsubscribePacket,
)
from lanyinglog.mqtt.protocol.send_window import SEQ_IDS
from lanyinglog.mqtt.server import cursor
from lanyinglog.mqtt.server.client import ServedMqttClient

pytestmark = pytest.mark.trio


def numbers(count):
    return [b"%d" % number for number in range(count)]


def answer(kind, message, reason=0):
    return AckPacket(PacketType[kind], message.packet_id, reason)


async def resumed(node, client, **options):
    await client.stream.aclose()
    again = await node.connect(version=client.version, keep=True, **options)
    assert again.connack.session_present
    return again


@pytest.mark.parametrize("version", [V311, V5])
@pytest.mark.parametrize("keep", [False, True])
async def test_messages_of_all_protocols_and_qos_levels_come_in_the_order_of_the_log(
    node, version, keep, autojump_clock
):
    subscriber, publisher = await node.connect(version=version, keep=keep), await node.connect("p")
    await node.publish("a.b", b"too early")
    assert await subscriber.subscribe("a/#", qos=2) == (2,)
    await node.publish("a", b"0")
    for qos, payload in ((0, b"1"), (2, b"2"), (1, b"3")):
        await publisher.publish("a/v1.2", payload, qos=qos)
    await node.publish("other", b"no")
    got = [(one.topic, one.payload, one.qos) for one in await subscriber.messages(4)]
    assert got == [("a", b"0", 2), ("a/v1.2", b"1", 0), ("a/v1.2", b"2", 2), ("a/v1.2", b"3", 1)]
    await subscriber.expect_nothing()


async def test_keys_and_headers_cross_as_properties(node, autojump_clock):
    client = await node.connect()
    await client.subscribe("in")
    await node.publish("in", b"x", keys=[b"k"], headers=[{"unit": "C", "response-topic": "re.1"}])
    sent = {"user_property": [("mqtt-key", "k"), ("unit", "C")], "response_topic": "re/1"}
    assert (await client.messages(1))[0].properties == properties(**sent)
    await client.publish("out", qos=2, **sent)
    assert (await node.stored())[-1][3:5] == (b"k", {"unit": "C", "response-topic": "re.1"})


async def test_overlapping_subscriptions_get_one_copy(node, autojump_clock):
    client = await node.connect()
    await client.subscribe("a/+", qos=0, identifier=7)
    await client.subscribe("#", qos=1, identifier=8)
    await node.publish("a.b", b"x")
    (message,) = await client.messages(1)
    assert (message.qos, message.properties[Property.SUBSCRIPTION_IDENTIFIER]) == (1, [7, 8])
    await client.expect_nothing()


@pytest.mark.parametrize("client_id", ["nodered0123456789abcdef", "hall-Node-RED"])
async def test_node_red_never_gets_several_identifiers(node, autojump_clock, client_id):
    client = await node.connect(client_id)
    await client.subscribe("a/+", qos=1, identifier=7)
    await client.subscribe("#", qos=1, identifier=8)
    await node.publish("a.b", b"both")
    await node.publish("c", b"one")
    assert [one.properties.get(Property.SUBSCRIPTION_IDENTIFIER) for one in await client.messages(2)] == [None, [8]]
    await client.expect_nothing()


async def test_what_is_not_for_a_subscriber_is_passed_over(node, autojump_clock):
    client = await node.connect(maximum_packet_size=100)
    assert await client.subscribe("#", "$SYS/#", "$own/+", "a/#/b", no_local=True) == (1, 1, 1, 0x8F)
    await client.publish("mine")
    for topic, payload in (("$x", b""), ("$SYS.load", b""), ("a~2Fb", b""), ("big", bytes(100)), ("$own.a", b"yes")):
        await node.publish(topic, payload)
    assert await client.payloads(1) == [b"yes"]
    assert node.counts.passed_over == 2


@pytest.mark.parametrize(("version", "options", "window"), [(V311, {}, 32), (V5, {"receive_maximum": 2}, 2)])
async def test_no_more_messages_are_in_flight_than_the_client_takes(node, version, options, window, autojump_clock):
    client = await node.connect(version=version, **options)
    await client.subscribe("t")
    await node.publish("t", *numbers(300))
    await node.publish("t", b"last")
    held = await client.messages(window, ack=False)
    await client.expect_nothing()
    assert (await node.context.registry.clients())["rows"][0]["behind"] == 301
    await client.send(*(answer("PUBACK", one) for one in held))
    assert [one.payload for one in held] + await client.payloads(301 - window) == [*numbers(300), b"last"]


async def test_subscribing_again_at_qos_0_keeps_the_backlog(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t")
    await client.disconnect()
    await node.publish("t", *numbers(100))
    await node.publish("t", b"not for an offline session", headers=[{"mqtt-qos": "0"}])
    client = await node.connect(keep=True, receive_maximum=1)
    (first,) = await client.messages(1, ack=False)
    await client.subscribe("t", qos=0)
    await node.publish("t", b"new")
    assert [first.payload, *await client.payloads(100)] == [*numbers(100), b"new"]


async def test_the_node_records_why_it_closes_a_client_of_3_1_1(node, autojump_clock):
    client = await node.connect(version=V311)
    await client.send(PublishPacket("t", bytes(1_048_500), 1, 1, retain=True))
    await client.closed_with()
    [refusal] = await node.refusals()
    assert "a message of 1048" in refusal["why"]


async def test_a_client_that_never_reads_has_one_page_in_memory_and_loses_nothing(node, autojump_clock):
    client = await node.dial(pair=trio.testing.lockstep_stream_pair).connect()
    await client.subscribe("t", qos=0)
    for number in range(40):
        await node.publish("t", bytes([number]) * 100_000)
    await trio.sleep(11)
    assert node.counts.delivered <= 2
    assert (await node.context.registry.clients())["rows"][0]["late_s"] > 0
    assert [one[0] for one in await client.payloads(40)] == list(range(40))


async def test_a_resumed_session_gets_what_it_has_not_acknowledged_under_the_same_ids(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t")
    await node.publish("t", *numbers(3))
    first = await client.messages(3, ack=False)
    await client.send(answer("PUBACK", first[0]), answer("PUBACK", first[2]))
    await client.disconnect()
    publisher = await node.connect("p")
    await publisher.publish("t", b"not kept", qos=0)
    await publisher.publish("t", b"new")
    client = await resumed(node, client)
    again = await client.messages(2)
    assert [(one.payload, one.dup) for one in again] == [(b"1", True), (b"new", False)]
    assert again[0].packet_id == first[1].packet_id
    await trio.sleep(2)
    assert node.service.mqtt.session("", "c").position == 5, "it is stored while the client stays"


async def test_a_message_waits_while_its_packet_id_is_in_flight(node, autojump_clock):
    client = await node.connect()
    await client.subscribe("t")
    await node.publish("t", b"first")
    await node.publish("other", *[b""] * (SEQ_IDS - 1))
    await node.publish("t", b"second")
    (first,) = await client.messages(1, ack=False)
    await client.expect_nothing()
    await client.send(answer("PUBACK", first))
    assert (await client.messages(1))[0].packet_id == first.packet_id


async def test_each_packet_of_a_qos_2_delivery_waits_for_the_log_and_resumes_where_it_was(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t", qos=2)
    await client.disconnect()
    await node.publish("t", b"once")
    client = await resumed(node, client)
    (message,) = await client.messages(1, ack=False)
    assert [one.packet_id for one in node.service.mqtt.session("", "c").outbound] == [message.packet_id]
    client = await resumed(node, client)
    assert await client.receive() == PublishPacket("t", b"once", 2, message.packet_id, dup=True)
    node.writer.stalls = True
    await client.send(answer("PUBREC", message))
    await client.expect_nothing()
    node.writer.resume()
    assert await client.receive() == answer("PUBREL", message)
    client = await resumed(node, client)
    assert await client.receive() == answer("PUBREL", message)
    await client.send(answer("PUBCOMP", message))
    await client.disconnect()
    await (await resumed(node, client)).expect_nothing()


async def test_a_qos_2_delivery_whose_message_is_gone_is_released(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t", qos=2)
    await node.publish("t", b"purged")
    (message,) = await client.messages(1, ack=False)
    await node.service.admin.topic_purge("t", 1)
    assert await (await resumed(node, client)).receive() == answer("PUBREL", message)


async def test_raising_the_qos_of_a_subscription_loses_no_message_in_flight(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t", qos=1)
    await node.publish("t", b"0")
    await client.messages(1, ack=False)
    await client.subscribe("t", qos=2)
    await node.publish("t", b"1")
    await trio.sleep(1)
    assert await (await resumed(node, client)).payloads(2) == numbers(2)


async def test_unsubscribing_finishes_what_was_begun_and_adds_nothing(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t")
    await node.publish("t", b"begun")
    await client.messages(1, ack=False)
    await client.send(UnsubscribePacket(2, ("t", "unknown")))
    assert (await client.expect(PacketType.UNSUBACK)).reasons == (0, ReasonCode.NO_SUBSCRIPTION_EXISTED)
    await node.publish("t", b"later")
    client = await resumed(node, client)
    assert await client.payloads(1) == [b"begun"]
    await client.expect_nothing()


async def test_an_expired_message_is_not_sent_and_others_have_the_time_that_is_left(node, monkeypatch, autojump_clock):
    client, publisher = await node.connect(keep=True), await node.connect("p")
    await client.subscribe("t")
    await client.disconnect()
    for expiry_s in (100, 1_000):
        await publisher.publish("t", message_expiry=expiry_s)
    later_ns = (await node.stored())[-1].timestamp + 300 * 10**9
    monkeypatch.setattr(ServedMqttClient, "wall_ns", lambda _: later_ns)
    (message,) = await (await resumed(node, client)).messages(1)
    assert (message.properties[Property.MESSAGE_EXPIRY], node.counts.expired) == (700, 1)


async def test_a_session_that_retention_has_passed_is_told_and_goes_on(node, autojump_clock):
    client = await node.connect(keep=True)
    await client.subscribe("t")
    await client.disconnect()
    await node.service.admin.log_set(messages=1)
    while node.service.reader.first_seq == 1:
        await node.publish("t", bytes(100_000))
        await trio.sleep(5)
    client, first_seq = await resumed(node, client), node.service.reader.first_seq
    assert client.connack.properties[Property.USER_PROPERTY] == [("mqtt-gap", f"1-{first_seq - 1}")]
    assert (await client.messages(1))[0].packet_id == 1 + first_seq
    await trio.sleep(1)
    assert node.service.mqtt.session("", "c").gaps == 1


async def test_a_new_subscription_gets_the_retained_messages_and_then_the_new_ones(node, autojump_clock):
    client, publisher = await node.connect(), await node.connect("p")
    for topic, payload in (
        ("a", b"0"),
        ("a/b", b"old"),
        ("a/b", b"1"),
        ("a/c", b"removed"),
        ("a/c", b""),
        ("ab", b"no"),
    ):
        await publisher.publish(topic, payload, retain=True, user_property=[("mqtt-key", "k")])
    await client.subscribe("a/#")
    await publisher.publish("a/d", b"2", retain=True)
    got = await client.messages(3)
    assert [(one.payload, one.retain) for one in got] == [(b"0", True), (b"1", True), (b"2", False)]
    assert got[0].properties == properties(user_property=[("mqtt-key", "k")])
    await client.expect_nothing()


@pytest.mark.parametrize(("handling", "counts"), [(0, (1, 1)), (1, (1, 0)), (2, (0, 0))])
@pytest.mark.parametrize("keep", [False, True])
async def test_retain_handling(node, handling, counts, keep, autojump_clock):
    client = await node.connect(keep=keep)
    await client.publish("t", retain=True)
    for count in counts:
        await client.subscribe("t", retain_handling=handling)
        await client.messages(count)
        await client.expect_nothing()


@pytest.mark.parametrize("qos", [1, 2])
async def test_retained_messages_resume_and_the_newest_value_comes_last(node, qos, monkeypatch, autojump_clock):
    monkeypatch.setattr(cursor, "PAGE_MESSAGES_MAX", 8)
    publisher, topics = await node.connect("p", version=V311), [f"r/{number:03}" for number in range(30)]
    await publisher.send(*(PublishPacket(topic, b"old", 2, at, True) for at, topic in enumerate(topics, 1)))
    await trio.sleep(1)
    client = await node.connect(keep=True, receive_maximum=1)
    await client.subscribe("r/+", qos=qos)
    got = await client.messages(3)
    await client.messages(1, ack=False)
    await (await node.connect("q")).publish("r/020", b"new", retain=True)
    got += await (await resumed(node, client)).messages(27)
    assert [(one.topic, one.payload) for one in got] == [
        *((topic, b"old") for topic in topics if topic != "r/020"),
        ("r/020", b"new"),
    ]


async def test_a_retained_message_follows_the_backlog_that_it_supersedes(node, autojump_clock):
    client, publisher = await node.connect(keep=True, receive_maximum=1), await node.connect("p")
    await client.subscribe("t")
    await client.disconnect()
    for qos, payload in ((1, b"0"), (1, b"1"), (0, b"2")):
        await publisher.publish("t", payload, qos=qos, retain=True)
    await trio.sleep(1)
    client = await resumed(node, client, receive_maximum=1)
    (first,) = await client.messages(1, ack=False)
    await client.subscribe("t")
    await client.send(answer("PUBACK", first))
    assert await client.payloads(2) == [b"1", b"2"]
