"""Jobs of mixed length that arrive at random, and how much later they start than under an ideal scheduler.

The ideal scheduler takes no time, and gives the oldest job that may start to any free slot.
"""

from __future__ import annotations

import asyncio
import heapq
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from benchmarks.processes import BenchmarkError

UTILISATION = 0.6
QUICK_S = 0.02
SLOW_S_MIN, SLOW_S_MAX = 0.2, 4.0
SLOW_SHARE = 0.1
KEYS = 300
LEAD_S = 1.0
"""The first job is due this long after the workers have been started."""
LATE_S_MAX = 120.0


class PlannedJob(NamedTuple):
    arrives_s: float
    takes_s: float
    key: str | None = None


def plan_jobs(slots: int, seconds: float, *, is_keyed: bool) -> list[PlannedJob]:
    """The same jobs for each system and round."""
    rng = random.Random(1)
    mean_s = (1 - SLOW_SHARE) * QUICK_S + SLOW_SHARE * (SLOW_S_MIN + SLOW_S_MAX) / 2
    jobs, arrives_s = [], 0.0
    while arrives_s < seconds:
        job = PlannedJob(arrives_s, QUICK_S)
        if rng.random() < SLOW_SHARE:
            job = job._replace(takes_s=rng.uniform(SLOW_S_MIN, SLOW_S_MAX))
        if is_keyed:
            job = job._replace(key=f"k{rng.randrange(KEYS)}")
        jobs.append(job)
        arrives_s += rng.expovariate(UTILISATION * slots / mean_s)
    return jobs


def ideal_starts(jobs: Sequence[PlannedJob], slots: int) -> list[float]:
    """When each of ``jobs``, which are in the order of their arrival, would start."""
    starts = [0.0] * len(jobs)
    waiting: list[int] = []
    running: dict[int, str | None] = {}  # the key of each
    events = [(job.arrives_s, number) for number, job in enumerate(jobs)]  # a job's second event is its end
    while events:
        now, changed = heapq.heappop(events)
        if changed in running:
            del running[changed]
        else:
            waiting.append(changed)
        for number in list(waiting):
            job = jobs[number]
            is_blocked = job.key is not None and job.key in running.values()
            if len(running) < slots and not is_blocked:
                waiting.remove(number)
                running[number], starts[number] = job.key, now
                heapq.heappush(events, (now + job.takes_s, number))
    return starts


class JobLoad:
    """One run, for workers with these numbers of ``slots``. A system's workers call `work` with each payload."""

    def __init__(self, slots: Sequence[int], seconds: float, *, is_keyed: bool) -> None:
        self.slots, self.is_keyed = slots, is_keyed
        self._jobs = plan_jobs(sum(slots), seconds, is_keyed=is_keyed)
        self._started_at: dict[int, float] = {}
        self._all_started = asyncio.Event()

    async def work(self, payload: bytes) -> None:
        number = int(payload)
        self._started_at.setdefault(number, time.monotonic())
        if len(self._started_at) == len(self._jobs):
            self._all_started.set()
        await asyncio.sleep(self._jobs[number].takes_s)

    async def run(self, publish: Callable[[bytes, str | None], Awaitable[object]]) -> list[float]:
        """Publishes each job with its key when it is due. Returns the delay of each start, in seconds."""
        began_at = time.monotonic() + LEAD_S
        publishes = []
        for number, job in enumerate(self._jobs):
            await asyncio.sleep(began_at + job.arrives_s - time.monotonic())
            publishes.append(asyncio.ensure_future(publish(b"%d" % number, job.key)))
        await asyncio.gather(*publishes)
        try:
            await asyncio.wait_for(self._all_started.wait(), LATE_S_MAX)
        except TimeoutError:
            raise BenchmarkError(f"{len(self._started_at)} of {len(self._jobs)} jobs have started") from None
        ideal = ideal_starts(self._jobs, sum(self.slots))
        return [started_at - began_at - ideal[number] for number, started_at in self._started_at.items()]
