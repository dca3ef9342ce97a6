"""MQTT under retention rules: a session gets all messages that remain, and its gap is reported once."""

from __future__ import annotations

import pytest
import trio
from mqtt.server.mqtt_cluster import mqtt_cluster
from remote.fed_cluster import fed_cluster
from support.encoded_runs import encode_columns
from support.mqtt.edge_cluster import Cluster
from support.mqtt.several_logs import logs as logs
from support.watermarks import expire

from lanyinglog import connect
from lanyinglog.log.mqtt.admin import MqttAdmin
from lanyinglog.mqtt.protocol.names import group_name, log_patterns
from lanyinglog.mqtt.protocol.packets import Property

pytestmark = pytest.mark.trio


def runs(*topics: str) -> list[bytes]:
    """A message for each of ``topics``, whose payload is its topic and its place among them."""
    return [encode_columns(topic, [f"{topic} {place}".encode()]) for place, topic in enumerate(topics, start=1)]


async def session_row(service):
    [row] = (await MqttAdmin(service, log_patterns).mqtt_sessions())["rows"]
    return row


@pytest.mark.parametrize(
    ("filter", "payloads", "gap"),
    [
        ("#", [b"order 1", b"order 3", b"tick 5"], "1-4"),
        ("tick", [b"tick 5"], "1-4"),
        ("order/#", [b"order 1", b"order 3"], None),
    ],
)
async def test_an_offline_session_gets_what_remains_and_a_gap_only_for_its_own_rules(
    autojump_clock, filter, payloads, gap
):
    async with mqtt_cluster() as cluster:
        client = await cluster.connect(cluster.first, keep=True)
        await client.subscribe(filter)
        await client.disconnect()
        await trio.sleep(1)
        await cluster.publish(*runs("order", "tick", "order", "tick", "tick"))
        await expire(cluster.leader.service, "tick", 4)
        await cluster.logs.settled()
        assert (await session_row(cluster.leader.service))["behind_retention"] is bool(gap)
        client = await cluster.connect(cluster.second, keep=True)
        assert dict(client.connack.properties.get(Property.USER_PROPERTY, ())).get("mqtt-gap") == gap
        assert await client.payloads(len(payloads)) == payloads
        await client.expect_nothing()
        assert (await session_row(cluster.leader.service))["gaps"] == (1 if gap else 0)


async def test_a_session_at_an_edge_gets_what_remains(autojump_clock):
    async with fed_cluster() as fed:
        edge = await Cluster(fed).edge()
        client = await edge.connect(keep=True)
        await client.subscribe("#")
        await client.disconnect()
        await fed.publish("order", "tick", "order")
        await expire(fed.logs.leader.service, "tick", 2)
        await fed.caught_up(edge.reader)
        client = await edge.connect(keep=True)
        assert client.connack.properties[Property.USER_PROPERTY] == [("mqtt-gap", "1-2")]
        assert [message.topic for message in await client.messages(2)] == ["order", "order"]


async def test_a_session_that_is_overtaken_in_another_log_counts_one_gap(logs, autojump_clock):
    client = await logs.node.connect(keep=True)
    await client.subscribe("a/#")
    await client.disconnect()
    orders = [b"%d" % number for number in range(600)]  # several pages
    for payload in orders:
        await logs.publish("a.order", payload)
    await logs.publish("a.tick", b"expired")
    await expire(logs.logs["a"].service, "a.tick", 601)
    client = await logs.node.connect(keep=True)
    assert await client.payloads(600) == orders
    await client.expect_nothing()
    assert (await session_row(logs.node.service))["gaps"] == 1


async def test_sessions_retained_messages_and_the_outbox_work_under_a_rule_for_all_topics(logs, autojump_clock):
    main = logs.node.service
    reader, writer = await logs.node.connect("r", keep=True), await logs.node.connect("w")
    await reader.subscribe("t", "a/x")
    for number in range(3):
        for topic in ("t", "a/x"):
            await writer.publish(topic, b"%d" % number, retain=True)
            assert await reader.payloads(1) == [b"%d" % number]
        await trio.sleep(1)
        for service in (main, logs.logs["a"].service):
            await expire(service, ">", service.reader.last_seq)
    await reader.disconnect()
    await writer.publish("t", b"while away")
    reader = await logs.node.connect("r", keep=True)
    assert await reader.payloads(1) == [b"while away"]
    await reader.expect_nothing()
    assert main.mqtt.session("", "r").gaps == 0
    late = await logs.node.connect("late")
    await late.subscribe("#")
    assert await late.payloads(2) == [b"2", b"2"]


async def test_a_shared_subscription_works_under_a_rule_for_all_topics(autojump_clock):
    async with mqtt_cluster() as cluster:
        await cluster.publish(*runs("t"))
        await expire(cluster.leader.service, ">", 1)
        member = await cluster.connect(cluster.first, keep=True)
        await member.subscribe("$share/g/t")
        await cluster.publish(*runs("t"))
        assert await member.payloads(1) == [b"t 1"]
        await member.disconnect()
        await cluster.publish(*runs("t", "t"))
        await expire(cluster.leader.service, ">", 3)
        member = await cluster.connect(cluster.second, keep=True)
        assert await member.payloads(1) == [b"t 2"]
        await member.expect_nothing()


async def test_the_group_of_a_shared_subscription_begins_at_its_subscribe_although_some_jobs_expired(autojump_clock):
    """The leader of ``main`` creates it so in another log, which may have been down since the SUBSCRIBE."""
    async with mqtt_cluster() as cluster:
        await cluster.publish(*runs("order", "order", "tick"))
        await expire(cluster.leader.service, "tick", 3)
        async with (
            connect(f"{cluster.leader.name}:1") as client,
            client.work(group_name("g", (">",)), [">"], mode="shared", start=2) as jobs,
        ):
            assert (await anext(jobs)).payload == b"order 2"
