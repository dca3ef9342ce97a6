"""An application that reads and writes on conditions with the product's complete client."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import (
    Conflict,
    NotSent,
    OutcomeUnknown,
    Rewound,
    StorageFull,
    Unavailable,
    UnverifiableCondition,
)
from lanyinglog.format.conditions import Condition
from lanyinglog.format.tables import table_topic
from simulator.checkers.conditions import ConditionalCall
from simulator.workloads.application import Application
from simulator.workloads.conditional_writers import ROWS, SEATS, Subject, read_conditions, with_guess

FAILURES = (NotSent, OutcomeUnknown, Rewound, StorageFull, Unavailable)


class ConditionalClient(Application):
    """After healing, it goes on until a write is stored."""

    is_idle = False
    _made = 0

    async def run(self, client: lanyinglog.Client) -> None:
        while not self.is_idle:
            await trio.sleep(self.scale * self.rng.expovariate(10 if self.env.healed else 1.5))
            self._made += 1
            was_healed, write = self.env.healed, self.rng.choice((self._put, self._publish, self._publish_once))
            with suppress(*FAILURES):
                self.is_idle = await write(client, f"{self.name}/{self._made}") and was_healed
        await trio.sleep_forever()

    async def _put(self, client: lanyinglog.Client, name: str) -> bool:
        table, key = self.rng.choice(ROWS)
        assert key is not None
        row = await client.table(table).get(key)
        seq = 0 if row is None else row.seq
        batch = self.sent(name, table_topic(table), name.encode())
        call = self.cluster.conditions.begins(batch, [Condition.row(table, key, seq)])
        return await self._is_stored(call, client.table(table).put(key, name, if_seq=seq))

    async def _publish(self, client: lanyinglog.Client, name: str) -> bool:
        topic, seq = self.rng.choice(SEATS).name, await client.newest_seq()
        call = self.cluster.conditions.begins(self.sent(name, topic, name.encode()), [Condition.last_seq(topic, seq)])
        return await self._is_stored(call, client.publish(topic, name, if_last_seq=seq))

    async def _publish_once(self, client: lanyinglog.Client, name: str) -> bool:
        """Repeats a batch whatever its outcome, with the same conditions or with new ones. Some calls time out."""
        rng, log, seat = self.rng, self.cluster.committed_log, self.rng.choice((SEATS[0], Subject("seat.3")))
        batch, history = self.sent(name, seat.name, name.encode()), log.history
        calls: dict[tuple[Condition, ...], ConditionalCall] = {}
        conditions: list[Condition] = []
        is_stored = False
        for _ in range(3):
            if not conditions or rng.random() < 0.4:
                conditions = read_conditions(self.cluster, [seat, *rng.sample(ROWS, rng.choice((0, 0, 1)))], rng)
                if rng.random() < 0.5:
                    conditions[0] = with_guess(conditions[0], rng)
            if tuple(conditions) not in calls:
                calls[tuple(conditions)] = self.cluster.conditions.begins(batch, conditions)
            call = calls[tuple(conditions)]
            if call.is_refused and self.env.plan.restores:  # a restored log may not know the refusal
                break
            timeout = rng.choice((None, None, 4 * self.env.plan.link_s[1]))
            with suppress(*FAILURES):
                once = client.publish_once(name, [(seat.name, name)], conditions=conditions, timeout=timeout)
                is_stored |= await self._is_stored(call, once)
            await trio.sleep(self.scale * rng.choice((0, 0.6)))
            if history != log.history:
                break
        return is_stored

    async def _is_stored(self, call: ConditionalCall, write: Awaitable[object]) -> bool:
        try:
            await write
        except (Conflict, UnverifiableCondition) as refusal:
            self.cluster.conditions.refused(call, refusal)
            return False
        return True
