"""What subscribers get of unusual headers, and what those cost the node."""

from __future__ import annotations

import pytest
from mqtt.server.mqtt_node import running_node

from lanyinglog.mqtt.protocol.outbound import Outbound
from lanyinglog.mqtt.protocol.packets import V311, Property

pytestmark = pytest.mark.trio


@pytest.mark.parametrize(
    ("unaltered", "topic", "pairs"),
    [(False, "a~0D", [("note", "1~0A2"), ("null", "~00")]), (True, "a\r", [("note", "1\n2")])],
)
async def test_control_characters_are_escaped_unless_the_setting_keeps_them(autojump_clock, unaltered, topic, pairs):
    async with running_node() as node:
        node.server.context.cache.unaltered = unaltered
        client = await node.connect()
        await client.subscribe("#")
        await node.publish("a~0D", b"", headers=[{"note": "1\n2", "null": "\0"}])
        [message] = await client.messages(1)
        assert (message.topic, list(message.properties[Property.USER_PROPERTY])) == (topic, pairs)


async def test_headers_that_are_not_sent_count_towards_the_size_of_a_step(autojump_clock, monkeypatch):
    pump, steps = Outbound.pump, []

    def counted(outbound):
        before = outbound.main.scanned
        pump(outbound)
        steps.append(outbound.main.scanned - before)

    monkeypatch.setattr(Outbound, "pump", counted)
    async with running_node() as node:
        client = await node.connect(version=V311)
        await client.subscribe("a")
        await node.publish("a", *[b"x"] * 8, headers=[{"large": "x" * 110_000}] * 8)
        assert await client.payloads(8) == [b"x"] * 8
    assert max(steps) == 2
