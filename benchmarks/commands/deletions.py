"""``python benchmarks deletions``: what a million deleted messages cost, on three nodes and an edge.

Two clusters get the same chat. In the first, every other line of the older messages is deleted, so no two deleted seqs
are neighbours. The second gets as many ordinary messages instead, and is what the first is compared with. Measurements
alternate between the two, because a shared machine's speed drifts. The second cluster also makes the first deletions,
beside the last ones of the other.
"""

from __future__ import annotations

import random
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median

import trio

import lanyinglog
from benchmarks.harness.turns import Log
from benchmarks.processes import READY_S_MAX, BenchmarkError, accepts, process_group
from benchmarks.systems.lanyinglog import LanyingCluster

BATCH_MESSAGES = 1_000
RUN_MESSAGES = 10
ROOMS = 1_000
PAGE_MESSAGES = 50
EDGE = "e1"


@dataclass(frozen=True, slots=True)
class Sizes:
    """``untouched`` lines follow those among which ``deleted`` are deleted."""

    deleted: int = 1_000_000
    untouched: int = 100_000
    calls: int = 500
    replays: int = 10
    rounds: int = 6


QUICK = Sizes(deleted=20_000, untouched=50_000, calls=50, replays=5, rounds=1)


def topic_of(seq: int) -> str:
    return f"chat.{(seq - 1) // RUN_MESSAGES % ROOMS}"


def _line(seq: int) -> bytes:
    return b'{"line":%d,"text":"%s"}' % (seq, random.randbytes(30).hex().encode())


class _Chat:
    """Writes and reads the lines of one cluster. A line's topic follows from its seq."""

    def __init__(self, cluster: LanyingCluster, client: lanyinglog.Client) -> None:
        self.cluster, self.client = cluster, client

    async def fill(self, lines: int) -> None:
        for first in range(1, lines + 1, BATCH_MESSAGES):
            seqs = range(first, first + BATCH_MESSAGES)
            acks = await self.client.publish_batch([(topic_of(seq), _line(seq)) for seq in seqs])
            if acks[0].seq != first:
                raise BenchmarkError(f"line {first} has the seq {acks[0].seq}")

    async def delete(self, seqs: Sequence[int]) -> None:
        async with self.client.batch() as batch:
            for seq in seqs:
                batch.delete_message(topic_of(seq), seq)

    async def mention(self, seqs: Sequence[int]) -> None:
        """Stores ordinary messages of the size of the deletions of ``seqs``."""
        await self.client.publish_batch([(f"mention.only.{topic_of(seq)}", b"%d" % seq) for seq in seqs])

    async def delete_one(self, seq: int) -> None:
        await self.client.delete_message(topic_of(seq), seq)

    async def publish_one(self, seq: int) -> None:
        await self.client.publish("other", _line(seq))

    async def read_page(self, before: int) -> None:
        page = await self.client.history(topic_of(before), before=before, limit=PAGE_MESSAGES)
        if len(page.messages) != PAGE_MESSAGES:
            raise BenchmarkError(f"the page before {before} has {len(page.messages)} lines")

    async def replay(self, seqs: range) -> None:
        async with self.client.subscribe("chat.>", start=seqs[0], until=seqs[-1]) as subscription:
            found = sum([len(batch) async for batch in subscription.batches()])
        if found not in (len(seqs), len(seqs) // 2):
            raise BenchmarkError(f"a replay of {len(seqs)} seqs has {found} lines")

    def memory_mb(self) -> tuple[float, float]:
        """The memory of the largest node, and that of the edge."""
        group = self.cluster.group
        group.wait_quiet(READY_S_MAX)
        return max(map(group.memory_bytes, self.cluster.nodes)) / 1e6, group.memory_bytes(EDGE) / 1e6


async def _compare(call: Callable[..., Awaitable[None]], chats: Sequence[_Chat], arguments: Iterable[object]) -> str:
    """Makes ``call`` with each of ``arguments`` in both ``chats``, and describes the median times."""
    took: tuple[list[float], ...] = [], []
    turns = list(zip(chats, took, strict=True))
    for argument in arguments:
        turns.reverse()
        for chat, times in turns:
            began = time.perf_counter()
            await call(chat, argument)
            times.append(time.perf_counter() - began)
    after, without = (median(times) * 1e3 for times in took)
    return f"{after:.2f} ms after the deletions, {without:.2f} ms without; ratio {after / without:.2f}"


async def _compare_reads(chats: Sequence[_Chat], seqs: range, sizes: Sizes, what: str, log: Log) -> None:
    length = min(len(seqs), sizes.untouched) // sizes.replays // RUN_MESSAGES * RUN_MESSAGES
    replays = [seqs[number * length : (number + 1) * length] for number in range(sizes.replays)]
    log(f"a replay of {length:,} seqs {what}: {await _compare(_Chat.replay, chats, replays * sizes.rounds)}")


async def _measure(with_deletions: _Chat, without: _Chat, sizes: Sizes, log: Log) -> None:
    chats = with_deletions, without
    older = range(1, 2 * sizes.deleted + 1)
    newer = range(older.stop, older.stop + sizes.untouched)
    for chat in chats:
        await chat.fill(newer[-1])
    deleted = older[::2]
    deleting_s = 0.0
    for start in range(0, len(deleted), BATCH_MESSAGES):
        began = time.perf_counter()
        await with_deletions.delete(deleted[start : start + BATCH_MESSAGES])
        deleting_s += time.perf_counter() - began
        await without.mention(deleted[start : start + BATCH_MESSAGES])
    log(f"{len(deleted):,} deletions in batches of {BATCH_MESSAGES:,}: {len(deleted) / deleting_s:,.0f} a second")

    node, edge = await trio.to_thread.run_sync(with_deletions.memory_mb)
    plain_node, plain_edge = await trio.to_thread.run_sync(without.memory_mb)
    log(f"memory: {node - plain_node:+.1f} MB at a node, {edge - plain_edge:+.1f} MB at the edge (aim: at most 50)")

    chance = random.Random(1)
    await _compare_reads(chats, newer, sizes, "beside the deleted ones", log)
    await _compare_reads(chats, older, sizes, "of which half are deleted", log)
    pages = chance.choices(newer[-ROOMS * RUN_MESSAGES :], k=sizes.calls)
    log(f"a room's newest {PAGE_MESSAGES} lines: {await _compare(_Chat.read_page, chats, pages)}")
    log(f"a publish: {await _compare(_Chat.publish_one, chats, range(sizes.calls))}")
    log(f"a deletion: {await _compare(_Chat.delete_one, chats, chance.sample(older[1::2], sizes.calls))}")


async def _run(clusters: Sequence[LanyingCluster], sizes: Sizes, log: Log) -> None:
    first, second = clusters
    async with (
        lanyinglog.connect(first.address_of(await trio.to_thread.run_sync(first.leader)), timeout=READY_S_MAX) as one,
        lanyinglog.connect(second.address_of(await trio.to_thread.run_sync(second.leader)), timeout=READY_S_MAX) as two,
    ):
        await _measure(_Chat(first, one), _Chat(second, two), sizes, log)


def million(sizes: Sizes, log: Log) -> None:
    with ExitStack() as stack:
        clusters = [LanyingCluster(stack.enter_context(process_group())) for _ in range(2)]
        for cluster in clusters:
            cluster.start_all()
            cluster.group.wait(partial(accepts, cluster.start_edge(EDGE)), what=EDGE)
        trio.run(_run, clusters, sizes, log)


PARTS = {"million": million}
