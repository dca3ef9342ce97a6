"""Runs concurrent callers that each wait for one call before they make the next, and measures what a call costs."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from benchmarks.measurements import within
from benchmarks.scenario import Metrics
from benchmarks.system import Cluster

Repeat = Callable[[float], int]
"""Has all callers call for so many seconds, and each at least once. Returns the number of calls."""
_numbers = count()
"""Each call gets the next, so that callers do not all ask for the same row."""


async def in_tasks(callers: Sequence[Callable[[int], Awaitable[object]]], seconds: float) -> int:
    """A `Repeat` with a task for each of ``callers``."""

    async def repeat(call: Callable[[int], Awaitable[object]]) -> None:
        for number in within(seconds, _numbers):
            await call(number)

    first = next(_numbers)
    await asyncio.gather(*map(repeat, callers))
    return next(_numbers) - first - 1


def in_threads(callers: Sequence[Callable[[int], object]], seconds: float) -> int:
    """A `Repeat` with a thread for each of ``callers``."""

    def repeat(call: Callable[[int], object]) -> None:
        for number in within(deadline - time.perf_counter(), _numbers):
            call(number)

    first, deadline = next(_numbers), time.perf_counter() + seconds
    with ThreadPoolExecutor(len(callers)) as threads:
        list(threads.map(repeat, callers))
    return next(_numbers) - first - 1


def call_cost(
    cluster: Cluster, repeat: Repeat, seconds: float, client_cpu_s: Callable[[], float] = time.process_time
) -> Metrics:
    """The rate of calls after a warm-up, and the CPU time for each, of the client and of all servers."""
    repeat(seconds / 4)
    servers_before, client_before, began = cluster.cpu_s(), client_cpu_s(), time.perf_counter()
    calls = repeat(seconds)
    return {
        "calls/s": calls / (time.perf_counter() - began),
        "client's CPU us": (client_cpu_s() - client_before) / calls * 1e6,
        "servers' CPU us": (cluster.cpu_s() - servers_before) / calls * 1e6,
    }
