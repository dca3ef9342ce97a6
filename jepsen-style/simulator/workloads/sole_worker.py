"""The only worker of a `shared` group, with a backlog of jobs of mixed length (`checkers.start_order`)."""

from __future__ import annotations

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.format.groups import Mode
from simulator.checkers.consumer_groups import GroupChecker
from simulator.checkers.start_order import StartOrderChecker
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.group_workers import Worker
from simulator.workloads.job_publisher import JobPublisher

QUICK, SLOW = 0.002, 0.5
"""How long jobs take, in election timeouts."""
SLOW_SHARE = 0.05
FAILING_SHARE = 0.02


class SoleWorker(Worker):
    def __init__(self, cluster: Cluster, nemesis: Nemesis, group: GroupChecker) -> None:
        super().__init__(cluster, nemesis, f"{group.name}w", group)
        self._order = StartOrderChecker(cluster.env)
        self._has_ended = True

    def kill(self) -> None:
        """It only loses its connections. While the end of a process is unnoticed, its restart is a second worker."""
        self.close()

    def start(self, after: int = 0) -> None:
        if self._has_ended:
            super().start(after)

    async def live(self) -> None:
        self._has_ended = False
        try:
            await super().live()
        finally:
            self._has_ended = True

    async def run(self, client: lanyinglog.Client) -> None:
        jobs = client.work(self.group.name, self.group.filters, credit=self.rng.choice((3, 1_024)))
        async with jobs, trio.open_nursery() as slots:
            for _ in range(self.rng.choice((1, 1, 4))):
                slots.start_soon(self._work, jobs)

    async def _handle(self, jobs: Jobs, job: Job) -> None:
        self._order.begins(self.name, job.seq)
        [length] = self.rng.choices((SLOW, QUICK), (SLOW_SHARE, 1 - SLOW_SHARE))
        await trio.sleep(self.scale * length)
        await self.while_stopped()
        if self.rng.random() < FAILING_SHARE:
            job.fail("no luck", delay=0)
        else:
            job.ack()
            self.group.acked(self, job)


class SteadyPublisher(JobPublisher):
    """Publishes bursts for as long as the faults last."""

    async def run(self, client: lanyinglog.Client) -> None:
        while not self.env.healed:
            await self.publish_burst(client, self.rng.choice((1, 4, 20)))
            await trio.sleep(self.scale * self.rng.uniform(0, 0.5))
        self.is_idle = True
        await trio.sleep_forever()


def make_applications(cluster: Cluster, nemesis: Nemesis, group: GroupChecker) -> list[Application]:
    group.mode = Mode.SHARED
    topic = group.filters[0].replace(">", "eu")
    return [SoleWorker(cluster, nemesis, group), SteadyPublisher(cluster, nemesis, "steady", topic)]
