"""How MQTT connections begin and end: CONNACK, takeover, wills, keep-alive, tokens, rights and quotas."""

from __future__ import annotations

import pytest
import trio
from mqtt.server.mqtt_node import running_node
from support.mqtt.tokens import close_to_strangers, token
from support.mqtt_client import properties

from lanyinglog.format.mqtt_sessions import EXPIRY_S_MAX
from lanyinglog.log.mqtt.log import MqttLog
from lanyinglog.log.reader import LogReader
from lanyinglog.mqtt.protocol.fields import varint
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    ConnackPacket,
    ConnectPacket,
    DisconnectPacket,
    PacketType,
    PingPacket,
    Property,
    PublishPacket,
    ReasonCode,
)

pytestmark = pytest.mark.trio
WILL = PublishPacket("will", b"gone", 1)


async def test_connack_states_the_limits_and_an_assigned_client_id(node, autojump_clock):
    found = dict((await node.connect("", session_expiry=0xFFFF_FFFF)).connack.properties)
    assert node.service.mqtt.session("", found.pop(Property.ASSIGNED_CLIENT_IDENTIFIER)) is not None
    assert found == properties(
        receive_maximum=256, maximum_packet_size=1 << 20, topic_alias_maximum=64, session_expiry=EXPIRY_S_MAX
    )


@pytest.mark.parametrize(
    ("version", "packet", "reason"),
    [
        (V311, ConnectPacket("", V311, False), ReasonCode.CLIENT_IDENTIFIER_NOT_VALID),
        (V5, ConnectPacket("x" * 129), ReasonCode.CLIENT_IDENTIFIER_NOT_VALID),
        (V311, ConnectPacket(version=6), ReasonCode.UNSUPPORTED_PROTOCOL_VERSION),
        (V5, ConnectPacket(properties=properties(authentication_method="x")), ReasonCode.BAD_AUTHENTICATION_METHOD),
        (V5, ConnectPacket(will=PublishPacket("a/#")), ReasonCode.TOPIC_NAME_INVALID),
        (V5, ConnectPacket(will=PublishPacket("a", bytes(65_535))), ReasonCode.QUOTA_EXCEEDED),
        (V5, ConnectPacket(user_name="anna", password=b"eyJ" * 9), ReasonCode.BAD_USER_NAME_OR_PASSWORD),
        (V5, ConnectPacket(password=b"\xff"), ReasonCode.BAD_USER_NAME_OR_PASSWORD),
        (V5, bytes.fromhex("10 0a 0004 4d515454 05 03 0000"), ReasonCode.MALFORMED_PACKET),
        (V311, bytes.fromhex("10 0a 0004 4d515454 04 03 0000"), None),
        (V5, b"\x10" + varint(100_000), None),
        (V5, PingPacket(), None),
        (V5, b"\x10\x20", None),
    ],
    ids=range(13),
)
async def test_a_bad_connect_opens_no_session(node, version, packet, reason, autojump_clock):
    client = node.dial(version)
    await client.send(packet)
    if reason is not None:
        assert (await client.expect(ConnackPacket)).reason == reason
    assert await client.closed_with() is None
    assert len(node.service.mqtt.sessions) == 0
    assert len(await node.refusals()) == 1


async def test_a_takeover_stores_the_last_messages_and_the_will_before_its_connack(node, autojump_clock):
    old = await node.connect(keep=True, will=WILL)
    node.writer.stalls = True
    for payload in (b"1", b"2"):
        await old.send(PublishPacket("t", payload))
        await trio.sleep(0.1)
    new = node.dial()
    await new.send(ConnectPacket("c", clean_start=False))
    assert await old.closed_with() == ReasonCode.SESSION_TAKEN_OVER
    node.writer.resume()
    assert (await new.expect(ConnackPacket)).session_present
    assert await node.payloads() == [b"1", b"2", b"gone"]


async def test_of_many_connections_with_one_client_id_exactly_one_stays(node, autojump_clock):
    clients = [node.dial() for _ in range(5)]
    for client in clients:
        await client.send(ConnectPacket("c"))
    await trio.sleep(3)
    assert len(node.server.clients) == len(node.server.context.by_epoch) == node.service.mqtt.sessions.online == 1


@pytest.mark.parametrize(
    ("reason", "wills"), [(0, []), (ReasonCode.DISCONNECT_WITH_WILL, [b"gone"]), (None, [b"gone"])]
)
async def test_only_a_normal_disconnect_withdraws_the_will(node, reason, wills, autojump_clock):
    client = await node.connect(will=WILL)
    await (client.stream.aclose() if reason is None else client.send(DisconnectPacket(reason)))
    await trio.sleep(3)
    assert await node.payloads() == wills


async def test_a_delayed_will_is_retained_unless_the_client_returns_in_time(node, autojump_clock):
    will = PublishPacket("will", b"gone", 1, retain=True, properties=properties(will_delay=10))
    for wait_s, wills in ((8, []), (13, [b"gone"])):
        await (await node.connect(keep=True, will=will)).stream.aclose()
        await trio.sleep(wait_s)
        assert await node.payloads() == wills
    late = await node.connect("late")
    await late.subscribe("will")
    assert (await late.messages(1))[0].retain


async def test_disconnect_can_change_the_session_expiry(node, autojump_clock):
    await (await node.connect(keep=True)).send(DisconnectPacket(0, properties(session_expiry=2)))
    await trio.sleep(5)
    assert not (await node.connect(keep=True)).connack.session_present


async def test_a_session_outlasts_its_expiry_in_a_drill(node, monkeypatch, autojump_clock):
    monkeypatch.setattr(LogReader, "may_expire", False)
    await (await node.connect(keep=True)).send(DisconnectPacket(0, properties(session_expiry=2)))
    await trio.sleep(5)
    assert (await node.connect(keep=True)).connack.session_present


async def test_a_silent_client_is_disconnected_after_one_and_a_half_keep_alive_periods(node, autojump_clock):
    client = await node.connect(keep_alive_s=4)
    for _ in range(3):
        await client.expect_nothing(5.9)
        await client.send(PingPacket())
        await client.expect(PacketType.PINGRESP)
    since = trio.current_time()
    assert await client.closed_with() == ReasonCode.KEEP_ALIVE_TIMEOUT
    assert 6 <= trio.current_time() - since <= 6.5


async def test_a_node_without_a_leader_sends_its_clients_elsewhere(node, monkeypatch, autojump_clock):
    client = await node.connect()
    monkeypatch.setattr(MqttLog, "cut_off", True)
    assert await client.closed_with() == ReasonCode.USE_ANOTHER_SERVER
    for version in (V311, V5):
        assert (await node.connect(version=version)).connack.reason == ReasonCode.SERVER_UNAVAILABLE


async def test_a_node_that_stops_says_so_and_records_it(node, autojump_clock):
    client = await node.connect(keep=True)
    await node.server.stop()
    assert node.service.mqtt.sessions.online == 0
    assert await client.closed_with() == ReasonCode.SERVER_SHUTTING_DOWN


async def test_mqtt_clients_count_towards_the_limit_of_connections(autojump_clock):
    async with running_node(connections_max=1) as node:
        first = await node.connect("first")
        assert (await node.connect("second")).connack.reason == ReasonCode.SERVER_BUSY
        await first.disconnect()
        assert (await node.connect("second")).connack.reason == ReasonCode.SUCCESS


async def test_a_token_gives_its_rights_and_no_others(node, autojump_clock):
    await close_to_strangers(node)
    assert (await node.connect()).connack.reason == ReasonCode.NOT_AUTHORIZED
    assert (await node.connect(token=token("anna"), will=WILL)).connack.reason == ReasonCode.NOT_AUTHORIZED
    anna = await node.connect(token=token("anna"))
    assert await anna.subscribe("user/anna/#", "user/+/a", "#", "$share/g/user/anna/a") == (1, 0x87, 0x87, 0x87)
    assert await anna.publish("user/ben/a") == ReasonCode.NOT_AUTHORIZED
    await node.publish("user.anna", b"not covered by user.anna.>")
    await node.publish("user.anna.a", b"hers")
    assert await anna.payloads(1) == [b"hers"]
    assert node.keys.rejections.counts["forbidden"] == 5


async def test_two_users_with_one_client_id_have_two_sessions(node, autojump_clock):
    await close_to_strangers(node)
    anna = await node.connect(keep=True, token=token("anna"))
    assert not (await node.connect(keep=True, token=token("ben"))).connack.session_present
    assert await anna.publish("user/anna/a") == 0


async def test_a_change_of_rights_ends_the_connection_and_applies_to_stored_subscriptions(node, autojump_clock):
    await close_to_strangers(node, subscribe=["a", "b"])
    anna = await node.connect(keep=True, token=token("anna"))
    await anna.subscribe("a", "b")
    await node.keys.key_set("app", subscribe=["b"])
    assert await anna.closed_with() == ReasonCode.NOT_AUTHORIZED
    await node.publish("a", b"forbidden")
    await node.publish("b", b"allowed")
    anna = await node.connect(keep=True, token=token("anna"))
    assert anna.connack.properties[Property.USER_PROPERTY] == [("mqtt-forbidden", "a")]
    assert [(row["action"], row["topic"]) for row in await node.refusals()] == [("subscribe", "a")]
    assert await anna.payloads(1) == [b"allowed"]


async def test_sessions_under_the_rule_anyone_end_with_their_connection(node, autojump_clock):
    node.is_open = False
    await node.keys.key_set("anyone", subscribe=["news"])
    client = await node.connect(keep=True)
    assert client.connack.properties[Property.SESSION_EXPIRY] == 0
    assert await client.subscribe("news", "other") == (1, ReasonCode.NOT_AUTHORIZED)
    await client.disconnect()
    assert not (await node.connect(keep=True)).connack.session_present


async def test_over_its_quota_a_client_is_slowed_down_and_not_timed_out(node, autojump_clock):
    await close_to_strangers(node, bytes_s=1_000)
    anna, began = await node.connect(token=token("anna"), keep_alive_s=1), trio.current_time()
    await anna.send(*(PublishPacket("user/anna/a", bytes(4_000), 1, number) for number in (1, 2, 3)))
    assert [(await anna.expect(PacketType.PUBACK)).reason for _ in range(3)] == [0, 0, 0]
    assert 7 <= trio.current_time() - began <= 8
