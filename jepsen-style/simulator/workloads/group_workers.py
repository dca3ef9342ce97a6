"""Workers of consumer groups, and a publisher of delayed messages. All use the product's complete client.

A worker that is killed or leaves is replaced by a new process. A `FrozenWorker` is not: its group must finish without
it.
"""

from __future__ import annotations

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.transaction import Transaction
from lanyinglog.errors import Conflict, Lost, StorageFull, UnverifiableCondition
from lanyinglog.format.tables import table_topic
from simulator.checkers.committed_log import SentBatch
from simulator.checkers.conditions import ConditionalCall
from simulator.checkers.consumer_groups import (
    DELAYED_TOPIC,
    RESULTS,
    DeliveryChecker,
    GroupChecker,
    WorkerConnectionChecker,
)
from simulator.checkers.tables import KEYS, TABLES
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.conditional_writers import ROWS, SEATS, Subject, read_conditions, with_guess


class Worker(Application):
    """A member of ``group``."""

    LIVES: tuple[float, ...] = (3, 30, 1e9)
    """The worker leaves after one of these numbers of election timeouts."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, group: GroupChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self.group = group
        self._made = 0
        self._credit = 1
        self._acked: list[Job] = []

    def tap(self, node: str) -> WorkerConnectionChecker:
        return WorkerConnectionChecker(self.group, node, self)

    async def run(self, client: lanyinglog.Client) -> None:
        group = self.group
        self._acked = []
        credit = self._credit = self.rng.choice((1, 3, 10))
        options = {"mode": group.mode, "max_deliver": group.max_deliver, "ack_timeout": group.ack_timeout_s}
        async with client.work(group.name, group.filters, credit=credit, **options) as jobs:
            with trio.move_on_after(self.scale * self.rng.choice(self.LIVES)):
                async with trio.open_nursery() as tasks:
                    tasks.start_soon(self._flush, jobs)
                    for _ in range(self.rng.choice((1, 3))):
                        tasks.start_soon(self._work, jobs)

    async def _work(self, jobs: Jobs) -> None:
        async for job in jobs:
            with job:
                self.group.begins(self, job)
                try:
                    await self._handle(jobs, job)
                finally:
                    self.group.ends(self, job)

    async def _handle(self, jobs: Jobs, job: Job) -> None:
        await trio.sleep(self.scale * self.rng.expovariate(1 / self.group.work_s))
        await self.while_stopped()
        if self.env.healed and self._credit == 1:
            await self.group.keep(self, job)
        roll = 1.0 if self.env.healed else self.rng.random()
        if 0.9 < roll < 0.93 and self.group.ack_timeout_s is not None:
            roll = await self._miss_timeout(job, self.group.ack_timeout_s)
        if roll < 0.05:
            job.fail("no luck")
            if roll < 0.025:  # its confirmation may be lost, and it is resent
                self.env.scheduler.after(self.scale * self.rng.uniform(0, 0.05), self._break_connections)
        elif roll < 0.07:
            job.reject("never")
        elif roll < 0.1:
            job.release()
        elif self.group.has_results:
            await self._transact(jobs, job)
        else:
            job.ack()
            self.group.acked(self, job)
            self._acked.append(job)

    def _break_connections(self) -> None:
        if not (self.env.healed or self.is_stopped):
            self.env.count("worker disconnected")
            self.close()

    async def _miss_timeout(self, job: Job, timeout_s: int) -> float:
        """Stops extending ``job`` until about its ack timeout, and chooses how it ends then."""
        self.env.count("ack timeout missed")
        self.group.ends(self, job)
        job.guarded = False
        await trio.sleep(timeout_s * self.rng.uniform(0.7, 1.3))
        await self.while_stopped()
        return self.rng.choice((0.0, 0.5))

    async def _transact(self, jobs: Jobs, job: Job) -> None:
        self._made += 1
        payload = b"%s:%d:%s:%d" % (self.group.name.encode(), job.seq, self.name.encode(), self._made)
        batch, call = self.sent(f"{self.name}/{self._made}", RESULTS, payload), None
        try:
            async with jobs.transaction(job) as result:
                result.publish(RESULTS, payload, key=job.key)
                if self.env.plan.tables:
                    self._change_row(result, b"row:" + payload)
                if self.env.plan.conditions and self.rng.random() < 0.5:
                    call = self._require(result, batch)
        except (Conflict, UnverifiableCondition) as refusal:
            assert call is not None
            self.cluster.conditions.refused(call, refusal)
            self.env.count("transaction refused")
            await self._transact(jobs, job)  # the job has stayed open
            return
        except Lost:
            self.env.count("transaction lost")
            self.group.transaction_ended(self, payload, is_committed=False)
            raise
        self.group.transaction_ended(self, payload, is_committed=True)
        self.group.confirmed(self, [job])

    def _require(self, transaction: Transaction, batch: SentBatch) -> ConditionalCall:
        subjects = self.rng.sample((Subject(RESULTS), Subject(RESULTS), *SEATS, *ROWS), self.rng.choice((1, 2)))
        conditions = [one._replace(era=None) for one in read_conditions(self.cluster, subjects, self.rng)]
        if self.rng.random() < 0.2:
            conditions[0] = with_guess(conditions[0], self.rng)
        for subject, key, seq, _ in conditions:
            if key is None:
                transaction.require_last_seq(subject, seq)
            else:
                transaction.require_row(subject, key, seq=seq)
        return self.cluster.conditions.begins(batch, conditions)

    def _change_row(self, transaction: Transaction, value: bytes) -> None:
        table, key = self.rng.choice(TABLES), self.rng.choice(KEYS)
        if self.rng.random() < 0.3:
            transaction.delete(table, key)
        else:
            self.sent(f"{self.name}/{self._made}/row", table_topic(table), value)
            transaction.put(table, key, value)

    async def _flush(self, jobs: Jobs) -> None:
        """Flushes acknowledgements at random times, and checks that they are committed."""
        while True:
            await trio.sleep(self.scale * self.rng.uniform(0.1, 1))
            acked, self._acked = self._acked, []
            await jobs.flush()
            self.group.confirmed(self, [job for job in acked if not job.lost])


class FrozenWorker(Worker):
    """Freezes with its connection open, as under a debugger or ``docker pause``. It does so at its first fault, until
    healing, and again for good at its next job, when no leader change will remove it from the group."""

    LIVES = (1e9,)

    def _inject(self, incarnation: int) -> None:
        if incarnation == self.incarnation and not self.env.healed:
            self._freeze()

    async def _handle(self, jobs: Jobs, job: Job) -> None:
        if self.env.healed:
            self._freeze()
        await super()._handle(jobs, job)

    def _freeze(self) -> None:
        self.is_stopped = True
        self.env.count("worker frozen")
        self.env.record("fault", "pause", ("client", self.name))


class DelayedPublisher(Application):
    """Publishes delayed messages until the cluster is healed."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, checker: DeliveryChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self._checker = checker

    async def run(self, client: lanyinglog.Client) -> None:
        env, made = self.env, 0
        while not env.healed:
            await trio.sleep(self.scale * self.rng.expovariate(1))
            made += 1
            payload = b"%s:%d:%d" % (self.name.encode(), self.incarnation, made)
            delay = self.scale * self.rng.choice((0.0, 1.0, 5.0))
            batch = self.sent(f"{self.name}/{self.incarnation}/{made}", DELAYED_TOPIC, payload)
            self._checker.not_before[payload] = env.scheduler.now + delay
            try:
                await client.publish_later(DELAYED_TOPIC, payload, delay=delay)
            except StorageFull:
                continue  # rejected, so it need not be published
            self._checker.promised.append(batch)
        await trio.sleep_forever()
