"""A condition names the era in which a subscription has read its seq."""

from __future__ import annotations

import pytest
from gateway.web_port import served
from support.memory_service import MemoryLease, MemoryLogService

import lanyinglog
from lanyinglog.client import conditions
from lanyinglog.format.conditions import Condition, decode_conditions
from lanyinglog.format.lineage import Era


@pytest.mark.trio
async def test_the_end_of_a_subscription_keeps_its_era_after_a_restore() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    service.lineage = service.announced_eras = (Era(1, 1),)
    async with served(service), lanyinglog.connect(service.client) as writer:
        await writer.publish_many("account", [b"1", b"2"])
        async with lanyinglog.connect(service.client) as reader:
            async with reader.subscribe("account", until="last") as events:
                assert len([event async for event in events]) == 2
            reader._servers.lineage = (Era(1, 1), Era(2, 2))  # as after the welcome of a restored node
            encoded = conditions.encode([Condition.last_seq("account", events.last_seq)], reader._servers, 1)
    assert decode_conditions(encoded)[0] == [Condition("account", None, 2, era=1)]
