"""Workers with several slots and the default credit, and bursts of jobs of mixed length (`checkers.free_slots`)."""

from __future__ import annotations

import random
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.format.groups import Mode
from simulator.checkers.consumer_groups import ACK_TIMEOUTS, GroupChecker
from simulator.checkers.free_slots import FreeSlotChecker
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.group_workers import Worker
from simulator.workloads.job_publisher import JobPublisher

CHECKED_BURSTS = 6
QUICK, SLOW = 0.005, 2.0
"""How long jobs take, in election timeouts."""
SLOW_SHARE = 0.15


class SlotWorker(Worker):
    """Some take batches, and so prefetch until the leader asks for jobs back. Some stop gracefully, and start again."""

    def __init__(
        self, cluster: Cluster, nemesis: Nemesis, name: str, group: GroupChecker, checker: FreeSlotChecker
    ) -> None:
        super().__init__(cluster, nemesis, name, group)
        self._checker = checker
        self._slots = self.rng.choice((1, 1, 2, 4))
        self._takes_batches = self.rng.random() < 0.3

    async def run(self, client: lanyinglog.Client) -> None:
        group = self.group
        jobs = client.work(group.name, group.filters, mode=group.mode, ack_timeout=ACK_TIMEOUTS * self.scale)
        async with jobs, trio.open_nursery() as slots:
            for _ in range(self._slots):
                slots.start_soon(self._work, jobs)
            await trio.sleep(self.scale * self.rng.choice((3, 10, 1e9)))
            self.env.count("worker stopped")
            jobs.stop()

    async def _work(self, jobs: Jobs) -> None:
        with suppress(StopAsyncIteration):
            while True:
                job = await self._next_job(jobs)
                with job:
                    self.group.begins(self, job)
                    try:
                        await self._handle(jobs, job)
                    finally:
                        self.group.ends(self, job)

    async def _next_job(self, jobs: Jobs) -> Job:
        slot = self.name, trio.lowlevel.current_task()
        self._checker.free_since[slot] = self.group.now
        try:
            if self._takes_batches:
                [job] = await jobs.next_batch(1)
                return job
            return await anext(jobs)
        finally:
            del self._checker.free_since[slot]

    async def _handle(self, jobs: Jobs, job: Job) -> None:
        [length] = self.rng.choices((SLOW, QUICK), (SLOW_SHARE, 1 - SLOW_SHARE))
        await trio.sleep(self.scale * length)
        await self.while_stopped()
        job.ack()
        self.group.acked(self, job)


class BurstPublisher(JobPublisher):
    """Publishes during the faults, and again once the checker has begun."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, topic: str, checker: FreeSlotChecker) -> None:
        super().__init__(cluster, nemesis, "bursts", topic)
        self._checker = checker
        self._keys = self.rng.choice((3, 30))
        self._checked_bursts = 0

    async def run(self, client: lanyinglog.Client) -> None:
        while self._checked_bursts < CHECKED_BURSTS:
            await trio.sleep(self.scale * self.rng.uniform(0, 1.5))
            if self._checker.is_checking:
                self._checked_bursts += 1
            elif self.env.healed:
                continue
            await self.publish_burst(client, self.rng.choice((1, 4, 12)))
        self.is_idle = True
        await trio.sleep_forever()

    def next_key(self) -> bytes:
        return b"%d" % self.rng.randrange(self._keys)


def make_applications(cluster: Cluster, nemesis: Nemesis, group: GroupChecker) -> list[Application]:
    rng = random.Random(f"{cluster.env.plan.seed} jobs")
    group.mode = rng.choice((Mode.SHARED, Mode.KEY_SHARED))
    checker = FreeSlotChecker(cluster, group)
    names = [f"{group.name}w{number}" for number in range(rng.choice((2, 3, 4)))]
    workers = [SlotWorker(cluster, nemesis, name, group, checker) for name in names]
    topic = group.filters[0].replace(">", "eu")
    return [*workers, BurstPublisher(cluster, nemesis, topic, checker)]
