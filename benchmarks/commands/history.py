"""``python benchmarks history``: a page of history deep in a large log, beside one at the end of a small log.

Each log has three nodes and two edges. Their pages alternate, because a shared machine's speed drifts.

The logs have 1 and 10 million messages in 400 rooms of 25 speakers. A page has 50 messages, and a deep one ends 100,000
messages before the end of the log. Pages are read at nodes and at edges, for the 400 rooms and for a quiet one whose
page spans 500,000 messages. Older messages come in runs of 10, so the index is smaller than with single publishes.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from itertools import islice
from statistics import median
from typing import NamedTuple

import lanyinglog
from benchmarks.harness.turns import Log
from benchmarks.processes import READY_S_MAX, BenchmarkError, process_group
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Publish

ROOMS, SPEAKERS = 400, 25
PAGE = 50
GROWTH = 10
RUN_MESSAGES = 10
"""Older messages come in runs of this many, which fills a log several times as fast. No measured page has any."""
BATCH_RUNS = 1_000
PAYLOAD = bytes(32)


@dataclass(frozen=True, slots=True)
class Sizes:
    """``stored`` is the size of the smaller log. ``depth`` counts messages of all rooms from the larger one's end."""

    stored: int = 1_000_000
    depth: int = 100_000
    pages: int = 200


QUICK = Sizes(stored=30_000, depth=10_000, pages=20)


class _Filled(NamedTuple):
    """``before`` is where its pages end."""

    nodes: Sequence[str]
    edges: Sequence[str]
    before: int | None


@cache
def _run(room: int | str, speaker: int, messages: int) -> bytes:
    return b"".join(encode_in_parts(f"room.{room}.chat.{speaker}", [PAYLOAD] * messages))


def _runs(messages: int, singles: int, quiet_every: int) -> Iterator[bytes]:
    """Runs of about so many ``messages``, for each room in turn. The last ``singles`` have a run each."""
    sent = quiet_at = turn = 0
    while sent < messages:
        if sent >= quiet_at:
            yield _run("quiet", 0, 1)
            sent, quiet_at = sent + 1, quiet_at + quiet_every
        size = 1 if messages - sent <= singles else RUN_MESSAGES
        yield _run(turn % ROOMS, turn // ROOMS % SPEAKERS, size)
        sent, turn = sent + size, turn + 1


async def _fill(servers: str, messages: int, singles: int, sizes: Sizes) -> int:
    """Returns the last seq. The quiet room has two pages in ``sizes.stored`` messages."""
    runs, producer = _runs(messages, singles, sizes.stored // (2 * PAGE)), os.urandom(16)
    async with lanyinglog.connect(servers, timeout=READY_S_MAX) as client:
        for number, batch in enumerate(iter(lambda: list(islice(runs, BATCH_RUNS)), []), 1):
            await client.ask_leader(Publish(encode_batch(producer, number, batch)), Acked, timeout=READY_S_MAX)
        return await client.newest_seq()


def _filled(stack: ExitStack, messages: int, sizes: Sizes, depth: int) -> _Filled:
    cluster = LanyingCluster(stack.enter_context(process_group()))
    cluster.start_all()
    asyncio.run(_fill(cluster.servers, messages - sizes.depth, 2 * PAGE * ROOMS, sizes))
    # So the edges have a page at the end in memory, and must ask a node for one at the depth.
    edges = [f"127.0.0.1:{cluster.start_edge(name, '--processes', '1')}" for name in ("e1", "e2")]
    cluster.group.wait(lambda: all("edge_ready" in cluster.group.log_tail(one) for one in ("e1", "e2")), what="edges")
    last_seq = asyncio.run(_fill(cluster.servers, sizes.depth, sizes.depth, sizes))
    cluster.group.wait_quiet(READY_S_MAX)
    return _Filled(cluster.servers.split(","), edges, last_seq - depth if depth else None)


async def _medians_ms(targets: Sequence[tuple[Sequence[str], int | None]], rooms: Sequence[object]) -> list[float]:
    async with lanyinglog.connect(targets[0][0]) as small, lanyinglog.connect(targets[1][0]) as large:
        took: tuple[list[float], ...] = [], []
        for room in rooms:
            for client, (_, before), times in zip((small, large), targets, took, strict=True):
                began = time.perf_counter()
                page = await client.history(f"room.{room}.chat.*", limit=PAGE, before=before)
                times.append(time.perf_counter() - began)
                if len(page.messages) != PAGE:
                    raise BenchmarkError(f"a page of room {room} has {len(page.messages)} messages")
    return [median(times) * 1e3 for times in took]


def depth(sizes: Sizes, log: Log) -> None:
    with ExitStack() as stack:
        began = time.perf_counter()
        large = _filled(stack, GROWTH * sizes.stored, sizes, sizes.depth)
        small = _filled(stack, sizes.stored, sizes, 0)
        log(f"filled in {time.perf_counter() - began:.0f} s; pages of {PAGE}, medians of {sizes.pages}")
        busy = [number * 7 % ROOMS for number in range(sizes.pages)]
        for place in ("nodes", "edges"):
            targets = [(getattr(one, place), one.before) for one in (small, large)]
            for kind, rooms in ((f"one of {ROOMS} rooms", busy), ("a quiet room", ["quiet"] * sizes.pages)):
                at_end, deep = asyncio.run(_medians_ms(targets, rooms))
                log(
                    f"{kind}, at the {place}: {at_end:.2f} ms at the end of {sizes.stored:,}, {deep:.2f} ms at depth"
                    f" {sizes.depth:,} of {GROWTH * sizes.stored:,}; ratio {deep / at_end:.2f}"
                )


PARTS = {"depth": depth}
