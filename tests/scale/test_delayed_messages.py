"""Delayed messages that are not due add no work to the scheduler's checks, or to publishing one that is."""

from __future__ import annotations

import time

import pytest
import trio
from session.harness import batch
from support.memory_service import MemoryLogService
from support.work_count import counting_lines

from lanyinglog.format.batch import parse_batch
from lanyinglog.groups.delayed_publisher import DelayedScheduler
from lanyinglog.machine.delayed import KEY

pytestmark = pytest.mark.trio
HOUR_NS = 3_600 * 10**9


async def work_beside(count):
    """The scheduler waits a second for a batch's delay, and publishes it."""
    service, encoded = MemoryLogService(), batch(1)
    delays = {KEY.pack(time.time_ns() + HOUR_NS, id): HOUR_NS if id else 10**9 for id in range(count + 1)}
    service.delayed.load(
        dict.fromkeys(delays, encoded) | {key + b"d": delay.to_bytes(8, "big") for key, delay in delays.items()}
    )
    service.delayed_batch = lambda key: encoded if service.delayed.take(key) else None
    service.command = lambda *_, **__: service.submit(parse_batch(encoded), received=0.0)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(DelayedScheduler(service).run)
        await trio.sleep(0.25)
        with counting_lines() as work:
            await trio.sleep(2)
        tasks.cancel_scope.cancel()
    assert (service.last_seq, len(service.delayed.sizes)) == (1, count)
    return work.lines


async def test_ten_times_the_delayed_messages_add_no_work(autojump_clock):
    assert await work_beside(3_000) < 1.1 * await work_beside(300)
