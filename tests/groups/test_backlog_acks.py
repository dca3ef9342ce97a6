"""The acks of handlers in threads share entries while there is a backlog, and never wait for long."""

from contextlib import asynccontextmanager
from itertools import pairwise
from unittest.mock import patch

import pytest
import trio
from support.groups.virtual_node import GROUP, TOPIC, virtual_node

from lanyinglog.client.consumer.inflight import BACKLOG_LINGER_S
from lanyinglog.client.consumer.outcomes import Outcomes
from lanyinglog.groups.coordinator import SETTLE_S

pytestmark = pytest.mark.trio
ROUND_TRIP_S = 0.001
ROUND_S = SETTLE_S + ROUND_TRIP_S
"""The longest that the leader takes to confirm acks."""
JOB_S = 0.0003
JOBS = 900


class TimedWorker:
    """Its handler leaves the event loop free, as one in a thread does."""

    def __init__(self):
        self.jobs = None
        self.acked_at = {}
        self.sent_at = {}

    async def work(self, count):
        for _ in range(count):
            job = await anext(self.jobs)
            await trio.sleep(JOB_S)
            job.ack()
            self.acked_at[job.seq] = trio.current_time()

    async def waits_s(self):
        await trio.sleep(1)
        return [self.sent_at[seq] - acked_at for seq, acked_at in self.acked_at.items()]


@asynccontextmanager
async def with_backlog(*, in_threads=True, is_redelivered=False, **options):
    worker = TimedWorker()
    send = Outcomes.send

    def timed_send(outcomes, *arguments):
        worker.sent_at |= dict.fromkeys(outcomes.acked, trio.current_time())
        return send(outcomes, *arguments)

    async with virtual_node(ROUND_TRIP_S) as node:
        await node.publish([b"%d" % number for number in range(JOBS)])
        if is_redelivered:
            async with node.client.work(GROUP, TOPIC) as earlier:
                for _ in range(JOBS):
                    await anext(earlier)
        with patch.object(Outcomes, "send", timed_send):
            async with node.client.work(GROUP, TOPIC, **options) as worker.jobs:
                if in_threads:
                    worker.jobs._expect_threads()
                yield worker


async def test_acks_share_entries_and_the_last_one_does_not_linger(autojump_clock):
    async with with_backlog() as worker:
        await worker.work(JOBS)
        assert (await worker.waits_s())[-1] <= ROUND_S
        assert len(set(worker.sent_at.values())) < JOBS / 40
        assert list(worker.acked_at) == sorted(worker.acked_at)


@pytest.mark.parametrize("quick_jobs", [3, 300, 320, 340])
async def test_acks_do_not_wait_for_a_slow_job(autojump_clock, quick_jobs):
    async with with_backlog() as worker:
        await worker.work(quick_jobs)
        await anext(worker.jobs)
        assert max(await worker.waits_s()) <= BACKLOG_LINGER_S + ROUND_TRIP_S


async def test_flush_ends_the_wait(autojump_clock):
    async with with_backlog() as worker:
        await worker.work(300)
        await worker.jobs.flush()
        await worker.work(3)
        assert len(worker.sent_at) == 300
        await worker.jobs.flush()
        assert (await worker.waits_s())[-1] == 0


@pytest.mark.parametrize("credit", [1, 4, 16])
async def test_waiting_acks_do_not_use_up_a_small_credit(autojump_clock, credit):
    async with with_backlog(credit=credit) as worker:
        await worker.work(100)
        assert max(later - earlier for earlier, later in pairwise(worker.acked_at.values())) < 3 * ROUND_TRIP_S


@pytest.mark.parametrize("options", [{"in_threads": False}, {"mode": "key_shared"}, {"is_redelivered": True}], ids=str)
async def test_other_acks_wait_only_for_the_round_in_flight(autojump_clock, options):
    async with with_backlog(**options) as worker:
        await worker.work(300)
        assert max(await worker.waits_s()) <= ROUND_S
