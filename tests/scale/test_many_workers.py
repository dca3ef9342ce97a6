"""What a job costs the leader does not depend on the number of workers in its group."""

from __future__ import annotations

import pytest
import trio
from session.harness import FIRST, batch, fill, open_sessions
from support.memory_service import MemoryLease, MemoryLogService
from support.work_count import counting_lines

from lanyinglog.groups.coordinator import ABSENT_IN_ORDER_S, TICK_S
from lanyinglog.limits import Limits
from lanyinglog.wire.groups import AckKind, AckRange, Settle, Settled, Work, Working

pytestmark = pytest.mark.trio


async def lines_for_jobs(workers, mode):
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service, limits=Limits(connection_subscriptions_max=workers)) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        await trio.sleep(ABSENT_IN_ORDER_S)
        client = await at.client()
        for number in range(1, workers + 1):
            await client.ask(Work("g", f"w{number}", {"filters": ["t"], "mode": mode}, FIRST, 1, 999), number, Working)
        await trio.sleep(5.1 * TICK_S)  # the jobs fit between two ticks

        async def job(seq):
            fill(service, [batch(seq)])
            worker = (await client.receive()).request
            await client.ask(Settle(seq, (AckRange(AckKind.ACK, seq, seq + 1),)), worker, Settled)

        await job(1)
        with counting_lines() as work:
            for seq in range(2, 7):
                await job(seq)
    return work.lines


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
async def test_a_hundred_times_the_workers_add_no_work_to_a_job(mode, autojump_clock):
    few, many = await lines_for_jobs(10, mode), await lines_for_jobs(1_000, mode)
    assert many < 1.1 * few, (few, many)
