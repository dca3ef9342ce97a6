"""An application that sells a small stock by increments, in batches and in transactions.

Its bank makes transfers with conditional puts. Calls come in bursts, so that many are joined (`client.producer.joint`).

It also reads the stock after each job and message, at whichever node its client has chosen for reads.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.client.consumer import transaction_queue
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.producer import joint, sequencer
from lanyinglog.client.transaction import AtomicWrite
from lanyinglog.errors import Conflict, LanyingError, Trimmed
from lanyinglog.format.conditions import Condition
from lanyinglog.format.increments import Increment
from simulator.checkers.stock import TABLE, Order, StockChecker
from simulator.cluster.cluster import Cluster
from simulator.environment import Environment
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application
from simulator.workloads.conditional_client import FAILURES

SHOPS = 3
PRODUCTS = ("tea", "tea", "rice")
ACCOUNTS = tuple(f"account{number}" for number in range(8))
ORDERS, RETURNS = "shop.orders", "shop.returns"


class Shop(Application):
    """After healing, it goes on until an order is stored."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, checker: StockChecker) -> None:
        super().__init__(cluster, nemesis, name)
        self._checker, self.is_idle = checker, False

    async def run(self, client: lanyinglog.Client) -> None:
        calls: list[Order] = []
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._take_returns, client)
            if self.rng.random() < 0.3:  # its reads would hide those of a worker that lag
                tasks.start_soon(self._follow_orders, client)
            while not self.is_idle:
                # All shops order at the same moments, so that their sums build on each other.
                period = self.scale / 2
                await trio.sleep(period - (self.env.scheduler.now + 1e-6) % period + 1e-6)
                topic = self.rng.choices((ORDERS, RETURNS), (4, 1))[0]
                for _ in range(self.rng.choice((0, 1, 2, 3, 5))):
                    tasks.start_soon(self._order, client, calls, topic)
                if self.rng.random() < 0.2:
                    tasks.start_soon(self._transfer_several, client, calls)
                if not self.env.healed and self.rng.random() < 0.05:  # so that stored orders are sent again
                    self.env.scheduler.after(self.rng.uniform(0, 4) * self.env.plan.link_s[1], self.close)

    async def _order(self, client: lanyinglog.Client, calls: list[Order], topic: str) -> None:
        rng, was_healed = self.rng, self.env.healed
        amounts = rng.choices((-1, -1, -2, 3), k=rng.choice((0, 1, 1, 1, 1, 2, 3)))
        increments = [Increment(TABLE, rng.choice(PRODUCTS), by, 0 if by < 0 else None) for by in amounts]
        puts = {}
        if not increments:
            puts[rng.choice(PRODUCTS)] = rng.randrange(5)
        order = self._begin(topic, increments)
        await self._store(client, calls, topic, order, puts)
        self.is_idle |= was_healed and order.is_acked

    async def _transfer_several(self, client: lanyinglog.Client, calls: list[Order]) -> None:
        """All transfers rely on one read, so two that share an account must not both be stored."""
        try:
            rows = await client.table(TABLE).get_many(ACCOUNTS)
        except (Trimmed, *FAILURES):  # retention may remove the changes between two pages
            return
        balances = {key: int(row.value) for key, row in rows.items()}
        seqs = {key: row.seq for key, row in rows.items()}
        async with trio.open_nursery() as tasks:
            for _ in range(3):
                payer, payee = self.rng.sample(ACCOUNTS, 2)
                puts = {payer: balances.get(payer, 0) - 1, payee: balances.get(payee, 0) + 1}
                order = self._begin(ORDERS, (), [Condition.row(TABLE, key, seqs.get(key, 0)) for key in puts])
                tasks.start_soon(self._store, client, calls, ORDERS, order, puts)

    async def _store(
        self, client: lanyinglog.Client, calls: list[Order], topic: str, order: Order, puts: Mapping[str, int]
    ) -> None:
        calls.append(order)
        try:
            with suppress(*FAILURES):
                async with client.batch() as batch:
                    batch.add(topic, order.name)
                    _require(batch, order)
                    for key, value in puts.items():
                        batch.put(TABLE, key, str(value))
                self._checker.acked(order, batch.acks.first_seq, calls)
        except Conflict as conflict:
            self._checker.refused(order, conflict.position)

    async def _take_returns(self, client: lanyinglog.Client) -> None:
        with suppress(*FAILURES):
            async with client.work("returns", RETURNS) as jobs:
                while True:
                    returns = await jobs.next_batch(5)
                    await self._read_after(client, max(job.seq for job in returns))
                    async with trio.open_nursery() as tasks:
                        for job in returns:
                            tasks.start_soon(self._take_return, jobs, job)

    async def _take_return(self, jobs: Jobs, job: Job) -> None:
        """Some returns are exchanges, which the stock may not cover."""
        if job.ended:
            return
        order = self._begin(ORDERS, [Increment(TABLE, self.rng.choice(PRODUCTS), self.rng.choice((1, 1, -2)), 0)])
        try:
            async with jobs.transaction(job) as result:
                result.publish(ORDERS, order.name)
                _require(result, order)
        except Conflict as conflict:
            self._checker.refused(order, conflict.position)
            job.ack()
        except FAILURES:
            job.release()
        else:
            if result.stored is not None:
                self._checker.acked(order, result.stored.first_seq)

    async def _follow_orders(self, client: lanyinglog.Client) -> None:
        with suppress(Trimmed, *FAILURES):
            async with client.subscribe(ORDERS, start="new") as messages:
                async for batch in messages.batches():
                    await self._read_after(client, batch[-1].seq)

    async def _read_after(self, client: lanyinglog.Client, given_seq: int) -> None:
        # A linearizable read would include the commit anyway, and so hide a client that forgets what it was given.
        page = await client.table(TABLE).page(linearizable=False)
        self._checker.read(self.name, page, given_seq)

    def _begin(self, topic: str, increments: Sequence[Increment], required: Sequence[Condition] = ()) -> Order:
        name = f"{self.name}/{len(self._checker.orders)}"
        self.sent(name, topic, name.encode())
        return self._checker.begins(name, increments, required)


def _require(write: AtomicWrite, order: Order) -> None:
    for condition in order.required:
        assert condition.key is not None
        write.require_row(condition.subject, condition.key, seq=condition.seq)
    for one in order.increments:
        write.increment(one.subject, one.key, one.by, min=one.min)


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    """With these, a few calls are joined like dozens, despite frequent refusals. Every fourth seed joins hardly any."""
    if not env.plan.stock or env.plan.seed % 4 == 0:
        return []
    separate = joint.Joiner.separate

    def count_and_separate(joiner: joint.Joiner, parts: Sequence[joint.JointPart], error: LanyingError) -> None:
        env.count("joint batch refused")
        separate(joiner, parts, error)

    return [
        (sequencer, "JOINT_BATCHES_MIN", 2),
        (transaction_queue, "REQUESTS_MAX", 1),
        (joint, "REFUSAL_COST", 2),
        (joint.Joiner, "separate", count_and_separate),
    ]
