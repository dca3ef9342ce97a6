"""Idle MQTT connections add no work to a publish or to the passing of time, and subscribers share one packet."""

from __future__ import annotations

from unittest import mock

import pytest
import trio
from mqtt.server.mqtt_node import running_node
from support.work_count import counting_lines

from lanyinglog.mqtt.protocol import messages

pytestmark = pytest.mark.trio


async def subscribers(node, count, topic):
    clients = [await node.connect(f"c{number}", keep=True, keep_alive_s=600) for number in range(count)]
    for number, client in enumerate(clients):
        await client.subscribe(topic.format(number))
    await trio.sleep(20)
    return clients


async def test_ten_times_the_idle_connections_add_no_work(autojump_clock):
    lines = []
    for count in (10, 100):
        async with running_node() as node:
            first, *_ = await subscribers(node, count, "user/{}/#")
            publisher = await node.connect("publisher")
            with counting_lines() as work:
                for _ in range(5):
                    await publisher.publish("user/0/a")
                    await first.messages(1)
                    await trio.sleep(1)
        lines.append(work.lines)
    assert lines[1] < 1.2 * lines[0]


async def test_subscribers_share_one_encoded_packet(autojump_clock):
    async with running_node() as node:
        clients = await subscribers(node, 70, "news")
        with mock.patch.object(messages, "encode_packet", wraps=messages.encode_packet) as encode:
            await node.publish("news", b"x")
            assert [await client.payloads(1) for client in clients] == [[b"x"]] * 70
        assert encode.call_count == 1
