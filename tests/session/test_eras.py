"""A node that catches up with a restored log serves nobody over the border between two eras."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest
import trio.testing
from session.harness import batch, fill, open_sessions
from support.memory_service import MemoryLogService

from lanyinglog.format.lineage import Era
from lanyinglog.wire.requests import Origin, Start

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("streams")]
OLD, RESTORED = Era(0xA0, 1), Era(0xB0, 3)


@pytest.mark.parametrize("waits_at", [4, 2], ids=["ahead of the node", "at its end"])
async def test_a_subscription_ends_where_the_next_era_begins(waits_at: int) -> None:
    """The reader may have read others under the seqs that come now. It hears of the era when it connects again."""
    service = MemoryLogService()
    service.lineage = service.announced_eras = (OLD,)
    fill(service, [batch(1, ["a", "b"])])
    service.newest_seq = AsyncMock(return_value=waits_at)  # type: ignore[method-assign]
    async with open_sessions(service) as at:
        reader = await (await at.client()).subscribe(start=Start(Origin.SEQ, waits_at + 1))
        await trio.testing.wait_all_tasks_blocked()
        service.lineage = service.announced_eras = (OLD, RESTORED)
        fill(service, [batch(2, ["c", "d", "e"])])
        error = await reader.client.expect_error("no_leader", 7)
        assert "another era" in error.message


async def test_the_first_era_of_a_log_ends_no_subscription() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as at:
        reader = await (await at.client()).subscribe()
        await trio.testing.wait_all_tasks_blocked()
        service.lineage = service.announced_eras = (OLD,)
        fill(service, [batch(1, ["a", "b"])])
        assert [message.seq for message in await reader.messages(2)] == [1, 2]
