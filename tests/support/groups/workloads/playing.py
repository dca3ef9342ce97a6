"""Plays a workload on real workers and a node's real sessions, in virtual time. A seed always gives one history."""

from __future__ import annotations

import logging
import random
from collections import deque
from contextlib import ExitStack, suppress
from itertools import groupby
from unittest.mock import patch

import trio
import trio.testing

from support.groups.virtual_node import GROUP, TOPIC, virtual_node
from support.groups.workloads.generation import NEVER, Period, Workload
from support.groups.workloads.history import BACKOFF_S_MAX, DELAY_S, Call, History

STALL_S = BACKOFF_S_MAX + 200
"""A run is given up after this long without a call: the longest backoff, and more than a job and a pause."""
LAST_OUTCOME_S = 3.0
"""After the last call, its outcome reaches the group, and most retries that are one too many would start."""
TIME_LIMIT_S = 20_000


class CallFailed(Exception):
    pass


def play(load: Workload) -> History:
    clock = trio.testing.MockClock(autojump_threshold=0)
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(load.seed)
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()  # the tracebacks of failed jobs would take most of the time
        stack.enter_context(patch("time.time_ns", lambda: 10**18 + int(clock.current_time() * 1e9)))
        # Trio shuffles its runnable tasks, and has only these names to seed that.
        order = random.Random(load.seed)
        stack.enter_context(patch.multiple(trio._core._run, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=order))
        return trio.run(_play, load, clock=clock)


async def _play(load: Workload) -> History:
    async with virtual_node(time_limit_s=TIME_LIMIT_S) as node:
        return await _Programs(load, node.client).run()


class _Programs:
    """The producer, the operator and the workers, and the service that the workers call."""

    def __init__(self, load: Workload, client) -> None:
        self._load = load
        self._client = client
        self._history = History(load)
        self._zero = trio.current_time() + 1  # the first workers have joined by then
        self._open_jobs = set(range(len(load.jobs)))
        self._call_ended = trio.lowlevel.ParkingLot()
        self._admitted_at: deque[float] = deque()

    async def run(self) -> History:
        history = self._history
        async with trio.open_nursery() as tasks:
            for worker in range(len(self._load.workers)):
                tasks.start_soon(self._work, worker)
            tasks.start_soon(self._publish)
            tasks.start_soon(self._pause)
            with suppress(trio.TooSlowError):
                while self._open_jobs:
                    with trio.fail_after(STALL_S):
                        await self._call_ended.park()
            await trio.sleep(LAST_OUTCOME_S)
            group = await self._client.ask("group_info", group=GROUP)
            history.acked, history.letters, history.ended_at = group["acked"], group["letters"], self._now()
            tasks.cancel_scope.cancel()
        return history

    def _now(self) -> float:
        return trio.current_time() - self._zero

    async def _sleep_until(self, moment: float) -> None:
        await trio.sleep_until(self._zero + moment)

    async def _publish(self) -> None:
        jobs = self._load.jobs
        for published_at, numbers in groupby(range(len(jobs)), lambda number: jobs[number].published_at):
            messages = [(TOPIC, b"%d" % number, jobs[number].key) for number in numbers]
            await self._sleep_until(published_at)
            for first in range(0, len(messages), 50):
                await self._client.publish_batch(messages[first : first + 50])

    async def _pause(self) -> None:
        pause = self._load.pause
        if pause is NEVER:
            return
        await self._sleep_until(pause.start)
        await self._client.ask("group_pause", group=GROUP, paused=True)
        self._history.paused = Period(self._now(), pause.end)
        await self._sleep_until(pause.end)
        await self._client.ask("group_pause", group=GROUP, paused=False)

    # --------------------------------------------------------------------------------------------------- the workers
    async def _work(self, worker: int) -> None:
        load = self._load
        plan = load.workers[worker]
        await self._sleep_until(plan.joins_at)
        joining = self._client.work(GROUP, TOPIC, mode=load.mode, max_deliver=load.max_deliver, backoff=load.backoff)
        async with joining as jobs, trio.open_nursery() as tasks:
            if load.batch_limit:
                tasks.start_soon(self._take_batches, worker, jobs)
            else:
                tasks.start_soon(self._take_jobs, worker, jobs)
            await self._sleep_until(plan.stops_at)
            jobs.stop()

    async def _take_jobs(self, worker: int, jobs) -> None:
        async def handler(job) -> None:
            call = await self._call(worker, [job])
            if call.is_delayed:
                job.fail("rate limit", delay=DELAY_S)
            elif call.failed:
                raise CallFailed

        await jobs.run(handler, concurrency=self._load.workers[worker].slots)

    async def _take_batches(self, worker: int, jobs) -> None:
        with suppress(StopAsyncIteration):
            while True:
                batch = await jobs.next_batch(self._load.batch_limit, split_after=self._load.split_after)
                await self._end_batch(jobs, batch, await self._call(worker, batch))

    async def _end_batch(self, jobs, batch: list, call: Call) -> None:
        if call.is_delayed:
            for job in batch:
                job.fail("rate limit", delay=DELAY_S)
            return
        if call.has_success:
            for job in batch:
                if int(job.text) in call.failed:
                    job.fail("the row is refused")
        with suppress(CallFailed):
            async with jobs.transaction(*[job for job in batch if not job.ended]):
                if not call.has_success:
                    raise CallFailed

    # --------------------------------------------------------------------------------------------------- the service
    async def _call(self, worker: int, batch: list) -> Call:
        """Decides which jobs of ``batch`` fail, records that, and takes the time of the call."""
        load, history, began = self._load, self._history, self._now()
        numbers = [int(job.text) for job in batch]
        failures = {number: len(history.calls_of_job[number]) for number in numbers}
        is_limited = not self._admit(began)
        failed = {number for number in numbers if load.jobs[number].is_bad}
        if is_limited or self._is_down(worker, failures) or (failed and "rows" not in load.traits):
            failed = set(numbers)
        seconds = load.jobs[numbers[0]].seconds
        if len(failed) == len(numbers) and load.failure_s:
            seconds = load.failure_s
        call = Call(worker, failures, began, began + seconds, failed, is_limited and "delay" in load.traits)
        history.calls.append(call)
        for number in numbers:
            history.calls_of_job[number].append(call)
        await trio.sleep(seconds)
        call.ended = self._now()  # the sum may be rounded up, beyond the start of the slot's next call
        if self._open_jobs.intersection(numbers):
            self._open_jobs.difference_update(filter(history.has_ended, numbers))
            self._call_ended.unpark_all()
        return call

    def _admit(self, now: float) -> bool:
        """Counts a call against the rate limit, unless that is used up."""
        while self._admitted_at and self._admitted_at[0] <= now - 1:
            self._admitted_at.popleft()
        if len(self._admitted_at) >= self._load.calls_per_s:
            return False
        self._admitted_at.append(now)
        return True

    def _is_down(self, worker: int, failures: dict[int, int]) -> bool:
        load = self._load
        if load.outage.has(self._now()) or load.workers[worker].broken.has(self._now()):
            return True
        # The same attempts are unlucky on every version, in whatever order it runs them.
        return load.flaky_share > 0 and random.Random(f"{load.seed} {failures}").random() < load.flaky_share
