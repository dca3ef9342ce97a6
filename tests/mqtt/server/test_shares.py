"""MQTT gives a user no way around its rate, or its share of the tables."""

from __future__ import annotations

import pytest
import trio
from support.mqtt.tokens import close_to_strangers, token

from lanyinglog.log.tables import limits as table_limits
from lanyinglog.mqtt.protocol.packets import PublishPacket, ReasonCode

pytestmark = pytest.mark.trio


async def test_subscribing_and_connecting_count_towards_the_quota(node, autojump_clock):
    await close_to_strangers(node, messages_s=1)
    anna, began = await node.connect(token=token("anna")), trio.current_time()
    for number in range(5):
        await anna.subscribe(f"user/anna/{number}")
    assert trio.current_time() - began >= 3.5
    reasons = [(await node.connect(token=token("anna"))).connack.reason for _ in range(15)]
    assert reasons[:8] == [0] * 8 and reasons[-1] == ReasonCode.QUOTA_EXCEEDED
    assert (await node.connect(token=token("bob"))).connack.reason == 0


async def test_retained_messages_and_wills_count_towards_the_share_of_rows(node, autojump_clock, monkeypatch):
    monkeypatch.setattr(table_limits, "TABLES_BYTES_MAX", 100_000)
    await close_to_strangers(node)
    anna, bob = [await node.connect(token=token(user)) for user in ("anna", "bob")]
    reasons = [await anna.publish(f"user/anna/{number}", bytes(10_000), retain=True) for number in range(5)]
    assert reasons == [0, 0, 0, 0, ReasonCode.QUOTA_EXCEEDED]
    will = PublishPacket("user/anna/will", bytes(10_000), 1, retain=True)
    assert (await node.connect("other", token=token("anna"), will=will)).connack.reason == ReasonCode.QUOTA_EXCEEDED
    assert await bob.publish("user/bob/a", bytes(10_000), retain=True) == 0
    assert await anna.publish("user/anna/0", b"", retain=True) == 0
