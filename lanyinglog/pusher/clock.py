"""The clock: turns timers into messages when they are due.

Every pusher knows when the first timer is due, and then publishes a *tick*. One worker of an exclusive group takes the
ticks. It deletes due timers and publishes their messages in the transaction that acknowledges a tick, so a worker that
has been replaced fires nothing. A tick too many does no harm, and none is written while nothing is due.

There are two such clocks, each with its own table. One ends the ``wake_after`` of new notifications. The other has all
other timers, of which very many may be due at once. It fires them only as fast as the planner and the limiter work, so
that a new notification does not wait behind them there.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.subscription import Subscription
from lanyinglog.client.push.log_access import first_rows
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.tables import table_topic
from lanyinglog.push import names
from lanyinglog.push.timers import due_at, fire_timer, key_to_fire
from lanyinglog.push.transaction import Changes, PushMessage
from lanyinglog.pusher.broadcasts.backlog import is_planning_behind
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.early_retries import fire_retries, is_retry_tick
from lanyinglog.pusher.transactions import work_in_transactions

TICK_S_MIN = 0.1
"""Timers that are due within this time of each other share a transaction."""
TICK_AGAIN_S = 1.0
"""After this long without an effect: the worker may be gone, or its clock behind."""
LOOK_S = 1.0
"""How often a waiting pusher looks at the time of day, which may jump."""
PAGE_ROWS = 200
"""Also the most timers that the paced clock fires in one transaction."""
PACE_CHECK_S = 0.05
PACE_S_MAX = 1.0
"""The longest wait between two such transactions. A flood that keeps the planner busy must not stop all timers."""


class _TimerClock(NamedTuple):
    table: str
    group: str
    topic: str
    is_paced: bool

    @property
    def tick(self) -> PushMessage:
        return PushMessage(self.topic, b"{}")


_CLOCKS = (
    _TimerClock(names.WAKEUPS_TABLE, names.WAKEUPS_GROUP, names.WAKEUPS_TOPIC, is_paced=False),
    _TimerClock(names.TIMERS_TABLE, names.CLOCK_GROUP, names.TICK_TOPIC, is_paced=True),
)


async def run(context: PusherContext) -> None:
    async with trio.open_nursery() as tasks:
        for clock in _CLOCKS:
            tasks.start_soon(_run, context, clock)


async def _run(context: PusherContext, clock: _TimerClock) -> None:
    has_more = False

    async def fire(client: Client, ticks: Sequence[Job], changes: Changes) -> int:
        nonlocal has_more
        if is_retry_tick(ticks[0]):
            await fire_retries(client, ticks[0], changes)
            return 1
        keys = _leading_keys(ticks)
        if keys:
            return await _fire_named(client, clock, keys, changes)
        if clock.is_paced and has_more:
            await _wait_for_planning(client)
        if has_more := await _fire_due(client, clock, changes, context.now()):
            changes.add(clock.tick)
        return next(
            (at for at, tick in enumerate(ticks) if is_retry_tick(tick) or key_to_fire(tick.payload)), len(ticks)
        )

    async def work() -> None:
        await work_in_transactions(
            context, fire, component="clock", group=clock.group, filters=[clock.topic], mode="exclusive", hold=False
        )

    await context.wait_until_used((), [clock.table], group=clock.group)
    ticker = _Ticker(context, clock)
    async with (
        context.client.subscribe(table_topic(clock.table), start="new") as changes,
        trio.open_nursery() as tasks,
    ):
        tasks.start_soon(work)
        tasks.start_soon(ticker.follow, changes)
        await ticker.tick_when_due()


def _leading_keys(ticks: Sequence[Job]) -> list[str]:
    """The timers that the first of ``ticks`` name, up to a tick of another kind."""
    keys = []
    for tick in ticks:
        key = key_to_fire(tick.payload)
        if key is None:
            break
        keys.append(key)
    return keys


async def _fire_named(client: Client, clock: _TimerClock, keys: Sequence[str], changes: Changes) -> int:
    """Fires the first of the timers ``keys``, as many as fit into a transaction. Returns their number."""
    rows = dict(await paged_get(client.table(clock.table), set(keys), linearizable=True))
    for done, key in enumerate(keys):
        if changes.is_full:
            return done
        if key in rows:
            fire_timer(changes, rows.pop(key), clock.table)
    return len(keys)


async def _wait_for_planning(client: Client) -> None:
    deadline = trio.current_time() + PACE_S_MAX
    while trio.current_time() < deadline and await is_planning_behind(client):  # noqa: ASYNC110 - groups have no feed
        await trio.sleep(PACE_CHECK_S)


async def _fire_due(client: Client, clock: _TimerClock, changes: Changes, now: float) -> bool:
    """Fires a transaction's worth of timers. Returns whether more are due."""
    timers, fired = client.table(clock.table), 0
    page = await timers.page(limit=PAGE_ROWS + 1, linearizable=True)
    while True:
        for row in page.rows:
            if due_at(row.key) > now:
                return False
            if changes.is_full or (clock.is_paced and fired == PAGE_ROWS):
                return True
            fire_timer(changes, row, clock.table)
            changes.counts[None, "fired"] = fired = fired + 1
        if page.after is None:
            return False
        page = await timers.page(after=page.after, limit=PAGE_ROWS, linearizable=False)


class _Ticker:
    """Publishes a tick when the first timer is due."""

    def __init__(self, context: PusherContext, clock: _TimerClock) -> None:
        self._context, self._clock = context, clock
        self._seq = 0  # of the last change to a timer
        self._due = math.inf  # of the first timer. Infinite while that is being read, so that no change is missed
        self._changed = trio.Event()  # set by a change to the first timer, or by an earlier one

    async def follow(self, changes: Subscription) -> None:
        async for messages in changes.batches():
            self._seq = messages[-1].seq
            if any(due_at((message.key or b"").decode(errors="replace")) <= self._due for message in messages):
                self._changed.set()

    async def tick_when_due(self) -> None:
        client, now = self._context.client, self._context.now
        self._seq = await client.newest_seq()
        while True:
            self._due, self._changed = math.inf, trio.Event()
            first = (await first_rows(client.table(self._clock.table), limit=1, min_seq=self._seq)).rows
            self._due = due_at(first[0].key) if first else math.inf
            while not self._changed.is_set() and (left_s := self._due - now()) > 0:
                with trio.move_on_after(min(left_s, LOOK_S) if first else math.inf):
                    await self._changed.wait()
            if self._due <= now():
                await client.publish_batch([self._clock.tick])
                with trio.move_on_after(TICK_AGAIN_S):
                    await self._changed.wait()
            await trio.sleep(TICK_S_MIN)
