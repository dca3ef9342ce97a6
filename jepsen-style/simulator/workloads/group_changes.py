"""A consumer group that an operator changes and moves while its workers run, and cancellations of delayed messages."""

from __future__ import annotations

import random
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.errors import StorageFull, Trimmed, UnknownGroup
from lanyinglog.format.groups import Mode
from simulator.checkers.consumer_groups import DELAYED_TOPIC, FILTERS, RESULTS
from simulator.checkers.group_changes import NAME, GroupChangeChecker
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application


class _Checked(Application):
    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, checker: GroupChangeChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self._checker = checker


class MovedWorker(_Checked):
    """Always names the options that the group began with. It acknowledges some jobs, and commits a result of others."""

    _made = 0

    async def run(self, client: lanyinglog.Client) -> None:
        mode = random.Random(f"{self.env.plan.seed} {NAME}").choice(list(Mode))
        options = {"mode": mode, "max_deliver": 3, "ack_timeout": 60, "credit": self.rng.choice((2, 10))}
        async with client.work(NAME, FILTERS[0], **options) as jobs, trio.open_nursery() as tasks:
            begun: dict[int, trio.Event] = {}
            for _ in range(self.rng.choice((1, 5, 5))):
                tasks.start_soon(self._work, jobs, begun)

    async def _work(self, jobs: Jobs, begun: dict[int, trio.Event]) -> None:
        async for job in jobs:
            revision = jobs._connection.revision or 0
            with job:
                begun.pop(job.seq, trio.Event()).set()
                if not self.env.healed and self.rng.random() < 0.2:  # it ends when a seek brings its message again
                    with trio.move_on_after(self.scale * self.rng.expovariate(0.3)):
                        await begun.setdefault(job.seq, trio.Event()).wait()
                else:
                    await trio.sleep(self.scale * self.rng.expovariate(50))
                await self.while_stopped()
                if (roll := self.rng.random()) < 0.1 and not self.env.healed:
                    job.fail("no luck")
                elif roll < 0.6:
                    self._made += 1
                    payload = f"{NAME}:{job.seq}:{revision}:{self.name}:{self._made}".encode()
                    self.sent(f"{self.name}/{self._made}", RESULTS, payload)
                    async with jobs.transaction(job) as result:
                        result.publish(RESULTS, payload)
                else:
                    self._checker.acked(job.seq, revision)


class GroupOperator(_Checked):
    """Moves and changes the group until the cluster is healed."""

    async def run(self, client: lanyinglog.Client) -> None:
        while True:
            await trio.sleep(self.scale * self.rng.expovariate(0.7))
            if self.env.healed:
                await trio.sleep_forever()
            with suppress(UnknownGroup, StorageFull):
                await self._change(client)

    async def _change(self, client: lanyinglog.Client) -> None:
        rng = self.rng
        if rng.random() < 0.5:
            to: str | int = rng.choice(("first", "first", "new", -3, rng.randint(1, self._checker.last_seq + 1)))
            try:
                await client.seek_group(NAME, to)
            except Trimmed as error:
                if isinstance(to, str) or not 0 < to < int(error.hint or 0):  # only a seq may have been removed
                    raise
                return
            self.env.count("group moved")
            return
        await client.set_group(
            NAME,
            filter=rng.choice((None, *FILTERS)),
            ack_timeout=rng.choice((None, 30, 60)),
            max_deliver=rng.choice((0, 1, 3)),
            backoff=rng.choice(([], [0], [self.scale / 10, self.scale])),
        )
        self.env.count("group changed")


class Canceller(_Checked):
    """Cancels each of its delayed messages at about the time when it is due."""

    async def run(self, client: lanyinglog.Client) -> None:
        made = 0
        while not self.env.healed:
            made += 1
            payload = b"%s:%d:%d" % (self.name.encode(), self.incarnation, made)
            batch = self.sent(f"{self.name}/{self.incarnation}/{made}", DELAYED_TOPIC, payload)
            with suppress(StorageFull):
                later = await client.publish_later(DELAYED_TOPIC, payload, delay=self.scale / 2)
                await trio.sleep(self.scale * self.rng.uniform(0.35, 0.7))
                outcome = await client.cancel_delayed(later)
                self._checker.cancelled(batch, outcome)
                self.env.count(f"cancellation: {outcome}")
            await trio.sleep(self.scale * self.rng.expovariate(2))
        await trio.sleep_forever()


def make_applications(cluster: Cluster, nemesis: Nemesis, checker: GroupChangeChecker) -> list[Application]:
    """Two workers, the operator and the canceller."""
    kinds = {"mw0": MovedWorker, "mw1": MovedWorker, "mover": GroupOperator, "canceller": Canceller}
    return [kind(cluster, nemesis, name, checker) for name, kind in kinds.items()]
