"""Workers that stay away, and an operator who lets dead letters wait, under a tight limit (`checkers.holds`).

``billing`` has many jobs. ``refunds`` has few, so the leader moves it past other topics while its worker is away.
``idle`` never has a job, and has a worker only when it is created.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.errors import StorageFull
from lanyinglog.format.groups import Mode
from simulator.checkers.holds import HoldChecker
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.job_publisher import JobPublisher

REFUNDS = "refunds"
STAYS, AWAY, LETTERS_WAIT, REFUND_PAUSE = 1.5, 2.0, 2.0, 2.0
"""Means, in election timeouts."""
REJECTED_SHARE, FAILED_SHARE, DROPPED_SHARE = 0.2, 0.2, 0.3


@dataclass(slots=True)
class HeldGroup:
    name: str
    topic: str
    mode: Mode
    finished: set[int] = field(default_factory=set)
    """The seqs that a worker has acknowledged, or that the operator has asked to drop."""


class AbsentWorker(Application):
    """Works for a while, and then stays away for a while. After healing it stays."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, group: HeldGroup) -> None:
        super().__init__(cluster, nemesis, f"{group.name}-worker")
        self._group = group

    async def run(self, client: lanyinglog.Client) -> None:
        group = self._group
        while True:
            async with client.work(group.name, group.topic, mode=group.mode, max_deliver=2) as jobs:
                with trio.CancelScope() as stay:
                    if not self.env.healed:
                        stay.relative_deadline = self.scale * self.rng.expovariate(1 / STAYS)
                    async for job in jobs:
                        await self.while_stopped()
                        self._end(job)
            self.env.count("worker away")
            await trio.sleep(self.scale * self.rng.expovariate(1 / AWAY))

    def _end(self, job: Job) -> None:
        roll = self.rng.random()
        if self.env.healed or roll >= REJECTED_SHARE + FAILED_SHARE:
            job.ack()
            self._group.finished.add(job.seq)
        elif roll < REJECTED_SHARE:
            job.reject("never")
        else:
            job.fail("no luck", delay=self.scale * self.rng.choice((0.0, 2.0)))


class LetterOperator(Application):
    """Creates the group ``idle``. Then it looks at the dead letters now and then, and redrives or drops them."""

    def __init__(
        self, cluster: Cluster, nemesis: Nemesis, checker: HoldChecker, groups: list[HeldGroup], idle: HeldGroup
    ) -> None:
        super().__init__(cluster, nemesis, "letter-operator")
        self._checker = checker
        self._groups = groups
        self._idle = idle

    async def run(self, client: lanyinglog.Client) -> None:
        async with client.work(self._idle.name, self._idle.topic, mode=self._idle.mode):
            pass
        while True:
            await trio.sleep(self.scale * self.rng.expovariate(1 / LETTERS_WAIT))
            for group in self._groups:
                with suppress(StorageFull):
                    await self._resolve(client, group)

    async def _resolve(self, client: lanyinglog.Client, group: HeldGroup) -> None:
        letters = self._checker.pending_letters(group.name)
        if not letters:
            return
        if self.rng.random() < DROPPED_SHARE:
            seq = self.rng.choice(letters)
            group.finished.add(seq)
            await client.ask("letters_drop", group=group.name, first=seq, last=seq)
            self.env.count("dead letter dropped")
        else:
            await client.ask("letters_redrive", group=group.name)
            self.env.count("dead letters redriven")


class RefundPublisher(JobPublisher):
    """Publishes a job now and then, for as long as the faults last."""

    async def run(self, client: lanyinglog.Client) -> None:
        while not self.env.healed:
            await trio.sleep(self.scale * self.rng.expovariate(1 / REFUND_PAUSE))
            await self.publish_burst(client, 1)
        self.is_idle = True
        await trio.sleep_forever()


def make_applications(cluster: Cluster, nemesis: Nemesis, checker: HoldChecker) -> list[Application]:
    """A worker of each group that has jobs, the operator, and the publisher of refunds."""
    mode = cluster.env.rng.choice(list(Mode))
    groups = [HeldGroup("billing", "orders.eu", mode), HeldGroup(REFUNDS, REFUNDS, mode)]
    idle = HeldGroup("idle", "nothing", mode)
    for group in (*groups, idle):
        checker.watch(group.name, [group.topic], group.finished.__contains__)
    return [
        *(AbsentWorker(cluster, nemesis, group) for group in groups),
        LetterOperator(cluster, nemesis, checker, groups, idle),
        RefundPublisher(cluster, nemesis, "refunder", REFUNDS),
    ]
