"""Between distant nodes a write takes one round trip, whoever else writes. Nearby nodes keep one entry in flight."""

import random
from contextlib import asynccontextmanager
from itertools import count
from unittest.mock import patch

import pytest
import trio
from support.log.conditional_batches import batch, is_conflict, message, outcome, put, row, running, submit, write

from lanyinglog.errors import OutcomeUnknown
from lanyinglog.format.increments import Increment
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import BatcherLimits

pytestmark = pytest.mark.trio
DISTANT_S = 0.1
LIMITS = BatcherLimits()


def plain(_):
    return batch([message("orders")])


def creating(number):
    return batch([put(f"k{number}")], row(f"k{number}", 0))


def adding(product, **more):
    increment = Increment("stock", f"k{product}", 1, None)
    return batch([put(f"k{product}", value=increment.placeholder)], increment, **more)


async def commit_singly(cluster, entries):
    for _ in range(entries):
        await write(cluster, [message("orders")])


@asynccontextmanager
async def distant_cluster():
    async with running() as cluster:
        cluster.link_s = DISTANT_S / 2
        await commit_singly(cluster, LIMITS.quorum_waits_kept)
        yield cluster


async def latencies(cluster, batches, pause_s):
    took = []

    async def store(sent):
        began = trio.current_time()
        await submit(cluster.leader, sent).wait()
        took.append(trio.current_time() - began)

    async with trio.open_nursery() as writers:
        for sent in batches:
            writers.start_soon(store, sent)
            await trio.sleep(pause_s)
    return took


@pytest.mark.parametrize("make", [plain, creating, adding])
@pytest.mark.parametrize(("writes", "pause_s"), [(2, 0.001), (2, 0.03), (200, 0.002)])
async def test_a_write_beside_others_takes_about_one_round_trip(autojump_clock, make, writes, pause_s):
    async with distant_cluster() as cluster:
        took = await latencies(cluster, map(make, range(writes)), pause_s)
        assert 0.99 * DISTANT_S < min(took) <= max(took) < 1.15 * DISTANT_S


async def test_nearby_nodes_keep_one_entry_in_flight_although_half_of_the_commits_are_slow(autojump_clock):
    async with distant_cluster() as cluster:
        cluster.link_s = 0.0005
        await trio.sleep(1)
        await commit_singly(cluster, LIMITS.quorum_waits_kept // 2)
        cluster.link_s = DISTANT_S / 2
        await commit_singly(cluster, LIMITS.quorum_waits_kept // 2)
        before = cluster.leader.core.replica.journal.last_index
        await latencies(cluster, map(plain, range(9)), DISTANT_S / 10)
        assert cluster.leader.core.replica.journal.last_index == before + 2


async def test_one_slow_sync_of_the_leader_does_not_end_pipelining(autojump_clock):
    async with distant_cluster() as cluster:
        cluster.leader.writer.stalls = True
        ticket = submit(cluster.leader, plain(0))
        await trio.sleep(2 * DISTANT_S)
        cluster.leader.writer.resume()
        await ticket.wait()
        assert max(await latencies(cluster, map(plain, range(2)), 0.001)) < 1.15 * DISTANT_S


async def test_a_leader_that_is_cut_off_fills_its_window_and_acknowledges_nothing(autojump_clock):
    async with distant_cluster() as cluster:
        cluster.isolate(cluster.leader)
        tickets = []
        for number in range(12):
            tickets.append(submit(cluster.leader, plain(number)))
            await trio.sleep(DISTANT_S / 5)
        kinds = [type(await outcome(ticket)) for ticket in tickets]
        assert kinds.count(OutcomeUnknown) == LIMITS.entries_in_flight_max
        assert Stored not in kinds


async def test_a_condition_sees_the_write_in_flight(autojump_clock):
    async with distant_cluster() as cluster:
        first = submit(cluster.leader, creating(1))
        await trio.sleep(DISTANT_S / 2)
        second = await outcome(submit(cluster.leader, creating(1)))
        assert is_conflict(second, 0, first.result.first_seq)


async def test_writers_of_a_busy_row_share_rounds_of_the_gate(autojump_clock):
    async with distant_cluster() as cluster:
        gate = cluster.leader.core.gate
        with patch.object(gate, "decide", wraps=gate.decide) as decide:
            took = await latencies(cluster, [adding(0) for _ in range(90)], DISTANT_S / 100)
        assert decide.call_count <= 2 * LIMITS.entries_in_flight_max
        assert max(took) < 2.15 * DISTANT_S


@pytest.mark.parametrize("rows", [1, 4, 16])
async def test_clients_that_compete_for_rows_need_two_round_trips_for_an_order(autojump_clock, rows):
    rng = random.Random(1)

    async def buy(producer, numbers):
        for _ in range(8):
            await trio.sleep(rng.uniform(0, DISTANT_S / 3))
            await submit(cluster.leader, adding(rng.randrange(rows), producer=producer, number=next(numbers))).wait()

    async with distant_cluster() as cluster:
        began = trio.current_time()
        async with trio.open_nursery() as buyers:
            for producer, numbers in [(rng.randbytes(16), count(1)) for _ in range(4)] * 8:
                buyers.start_soon(buy, producer, numbers)
        assert (trio.current_time() - began) / 8 < 2.3 * DISTANT_S
