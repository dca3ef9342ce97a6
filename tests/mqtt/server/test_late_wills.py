"""Retained wills whose devices have come back under another client id, on three nodes."""

from __future__ import annotations

import pytest
import pytest_trio
import trio
from mqtt.server.mqtt_cluster import mqtt_cluster
from support.mqtt_client import properties

from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.mqtt.protocol.packets import PublishPacket

pytestmark = pytest.mark.trio
SETTLED_S = 60.0


@pytest_trio.trio_fixture
async def cluster():
    async with mqtt_cluster() as running:
        yield running


async def device(cluster, node, client_id, *, name=b"", delay_s=0, **options):
    will = PublishPacket("status", name + b"offline", 1, retain=True, properties=properties(will_delay=delay_s))
    client = await cluster.connect(node, client_id, will=will, keep=bool(delay_s), **options)
    assert await client.publish("status", name + b"online", retain=True) == 0
    return client


async def outcome(cluster) -> tuple[list[bytes], bytes]:
    """What subscribers have got, and what is retained."""
    await trio.sleep(SETTLED_S)
    assert not cluster.leader.service.mqtt.sessions.wills.due
    (row,) = (await cluster.leader.service.reader.tables.get(RETAINED_TABLE, [b"status"])).rows
    return await cluster.stored("status"), row.value


@pytest.mark.parametrize("fault", ["follower dies", "leader dies", "restart", "cut off", "cut off for a while"])
async def test_the_will_of_a_device_that_is_back_is_dropped(cluster, autojump_clock, fault):
    node = cluster.leader if fault == "leader dies" else cluster.first
    old = await device(cluster, node, "old")
    await trio.sleep(3)
    if fault.startswith("cut off"):
        cluster.logs.isolate(node)
        await old.stream.aclose()
    else:
        cluster.kill(node)
        await (cluster.restart(node) if fault == "restart" else cluster.logs.settled())
    await device(cluster, cluster.second, "new")
    await trio.sleep(2 if fault == "cut off for a while" else 10)
    cluster.heal()
    assert await outcome(cluster) == ([b"online", b"online"], b"online")


async def test_a_delayed_will_is_dropped_if_its_device_is_back(cluster, autojump_clock):
    await (await device(cluster, cluster.first, "old", delay_s=30)).stream.aclose()
    await trio.sleep(20)
    await device(cluster, cluster.first, "new", delay_s=30)
    assert await outcome(cluster) == ([b"online", b"online"], b"online")


async def test_a_will_by_keep_alive_is_dropped_if_its_device_is_back(cluster, autojump_clock):
    await device(cluster, cluster.first, "old", keep_alive_s=10)
    await trio.sleep(5)
    await device(cluster, cluster.second, "new")
    assert await outcome(cluster) == ([b"online", b"online"], b"online")


async def test_a_device_that_is_gone_again_ends_offline(cluster, autojump_clock):
    await device(cluster, cluster.first, "old")
    cluster.kill(cluster.first)
    await (await device(cluster, cluster.second, "new")).stream.aclose()
    assert await outcome(cluster) == ([b"online", b"online", b"offline"], b"offline")


@pytest.mark.parametrize("names", [(b"a ", b"b "), (b"", b"")], ids=["two wills", "the same will"])
@pytest.mark.parametrize("fault", ["follower dies", "leader dies", "socket closes"])
async def test_a_will_follows_a_birth_message_that_its_connection_has_outlived(cluster, autojump_clock, fault, names):
    node, (a, b) = cluster.leader if fault == "leader dies" else cluster.first, names
    gone = await device(cluster, node, "a", name=a)
    other = await device(cluster, cluster.second, "b", name=b)
    await trio.sleep(2)
    if fault == "socket closes":
        await gone.stream.aclose()
    else:
        cluster.kill(node)
    assert await outcome(cluster) == ([a + b"online", b + b"online", a + b"offline"], a + b"offline")
    assert await other.publish("other", b"") == 0


async def test_on_a_shared_topic_only_the_device_that_is_gone_gets_its_will(cluster, autojump_clock):
    for name in "ab":
        await device(cluster, cluster.first, name, name=name.encode() + b" ")
    await trio.sleep(2)
    cluster.kill(cluster.first)
    await device(cluster, cluster.second, "a again", name=b"a ")
    await device(cluster, cluster.second, "c", name=b"c ")
    assert await outcome(cluster) == ([b"a online", b"b online", b"a online", b"c online", b"b offline"], b"c online")
