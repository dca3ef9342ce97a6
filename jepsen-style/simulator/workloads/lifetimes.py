"""An operator who changes retention rules, and readers that they overtake (`checkers.rules`).

Orders are kept, and all other topics expire within seconds. The rules for chat come and go.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import LanyingError, Trimmed
from simulator.checkers.rules import AGE_S_MIN, KEPT, RuleChecker
from simulator.cluster.cluster import Cluster
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application

TOPICS = ("orders.us", "chat.7b", "chat.help.anna", "ticks")
CHANGING_RULES = ("chat.>", "chat.help.>")
READERS = ((KEPT,), ("chat.7b",), ("chat.>",), ("chat.>", KEPT), (">",))
CHANGE_PAUSE, PUBLISH_PAUSE, READS, AWAY = 1.5, 0.4, 1.5, 2.0
"""Means, in election timeouts."""


class RuleOperator(Application):
    """Sets the lasting rules, changes the others while the faults last, and then removes those."""

    is_idle = False

    async def run(self, client: lanyinglog.Client) -> None:
        await self._set(client, KEPT, age_s=None)
        await self._set(client, ">", age_s=AGE_S_MIN + self.env.plan.seed % 3)
        while not self.env.healed:
            topics = self.rng.choice(CHANGING_RULES)
            if self.rng.random() < 0.3:
                await self._set(client, topics, remove=True)
            else:
                await self._set(client, topics, age_s=self.rng.choice((None, AGE_S_MIN, AGE_S_MIN + 3)))
            await trio.sleep(self.scale * self.rng.expovariate(1 / CHANGE_PAUSE))
        for topics in CHANGING_RULES:
            await self._set(client, topics, remove=True)
        self.is_idle = True
        await trio.sleep_forever()

    async def _set(self, client: lanyinglog.Client, topics: str, **change: int | None) -> None:
        while True:
            with suppress(LanyingError):  # such as while the log is below the level of rules
                await client.ask("rule_set", topics=topics, **change)
                self.env.count("rule changed")
                return
            await trio.sleep(self.scale / 2)


class MixedPublisher(Application):
    """Publishes batches whose messages have different lifetimes, for as long as the faults last."""

    is_idle = False
    _made = 0

    async def run(self, client: lanyinglog.Client) -> None:
        while not self.env.healed:
            await trio.sleep(self.scale * self.rng.expovariate(1 / PUBLISH_PAUSE))
            async with trio.open_nursery() as burst:
                for topic in self.rng.choices(TOPICS, k=self.rng.randint(1, 4)):
                    burst.start_soon(self._publish, client, topic)
        self.is_idle = True
        await trio.sleep_forever()

    async def _publish(self, client: lanyinglog.Client, topic: str) -> None:
        self._made += 1
        name = f"{self.name}/{self._made}"
        self.sent(name, topic, name.encode())
        with suppress(LanyingError):
            await client.publish(topic, name.encode())


class AbsentReader(Application):
    """Reads for a while, stays away, and resumes at its position. It follows the advice of each `Trimmed`."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, checker: RuleChecker, filters: Sequence[str]) -> None:
        super().__init__(cluster, nemesis, f"reader{READERS.index(tuple(filters))}")
        self._checker = checker
        self._filters = filters
        self._through = 0

    @property
    def is_idle(self) -> bool:  # type: ignore[override]
        return not self._checker.remaining(self._filters, self._through)

    async def run(self, client: lanyinglog.Client) -> None:
        skip_expired = False
        while True:
            try:
                await self._read_a_while(client, skip_expired=skip_expired)
            except Trimmed as error:
                self._follow(error)
                skip_expired = error.hint is None
            else:
                skip_expired = False
                await trio.sleep(self.scale * self.rng.expovariate(1 / AWAY))

    async def _read_a_while(self, client: lanyinglog.Client, *, skip_expired: bool) -> None:
        async with client.subscribe(self._filters, start=self._through + 1, skip_expired=skip_expired) as messages:
            with trio.CancelScope() as stay:
                if not self.env.healed:
                    stay.relative_deadline = self.scale * self.rng.expovariate(1 / READS)
                async for message in messages:
                    self._pass(message.seq, may_expire=skip_expired)
                    self._through = message.seq
                    await self.while_stopped()

    def _follow(self, error: Trimmed) -> None:
        self.env.count("reader overtaken by a rule")
        if self._filters == (KEPT,):
            raise Violation("kept messages stay", f"{self.name} is told: {error}", ("client", self.name))
        if error.hint is not None:
            self._pass(int(error.hint), may_expire=True)
            self._through = int(error.hint) - 1

    def _pass(self, next_seq: int, *, may_expire: bool) -> None:
        if next_seq <= self._through:
            detail = f"{self.name} has read to {self._through}, and goes on at {next_seq}"
            raise Violation("P2 continuity", detail, ("client", self.name))
        self._checker.check_passed(self.name, self._filters, range(self._through + 1, next_seq), may_expire=may_expire)


def make_applications(cluster: Cluster, nemesis: Nemesis, checker: RuleChecker) -> list[Application]:
    readers = cluster.env.rng.sample(READERS, 3)
    return [
        RuleOperator(cluster, nemesis, "rule-operator"),
        MixedPublisher(cluster, nemesis, "shop"),
        *(AbsentReader(cluster, nemesis, checker, filters) for filters in readers),
    ]
