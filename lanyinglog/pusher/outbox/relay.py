"""Publishes the rows of an outbox exactly once, by the log's own deduplication. Any number of relays may run.

A relay marks the oldest rows of one log with a producer id and a batch number, publishes them as that batch, and
deletes them. Any relay may repeat a marked batch. None holds a lock or a lease, so any step may happen much later than
the one before it.

Invariants

1. A mark is written by one statement, and names its number of rows. If it has fewer, it is *void*: its relay lost a
   race, or the rows that were stored are deleted already. Nobody publishes it, and anybody may release it.
2. So a published batch had all older rows of its log that its relay could see. That keeps the order.
3. A row leaves its batch by getting a reason, and never returns. So all attempts with one count have the same rows,
   and the count of the acknowledgement says which attempt was stored.
4. Rows of a whole mark wait again only if no attempt can ever be stored. In doubt they are set aside.
5. A relay uses a producer's next number only after it has seen the acknowledgement of the one before.
"""

from __future__ import annotations

import math
import secrets
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import NamedTuple, TypeVar

import structlog
import trio

from lanyinglog.client.client import Client
from lanyinglog.client.producer.batching import BatchOptions, PublishCall, Source, join, prepare_one
from lanyinglog.client.producer.standalone import StandaloneBatch
from lanyinglog.client.server_client import store_numbered
from lanyinglog.errors import BadRequest, BatchOutOfOrder, Forbidden, ProducerUnknown, UnknownLog, WrongLog
from lanyinglog.format.batch import BATCH_BYTES_MAX, MESSAGE_BYTES_MAX
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.machine.producers import IDLE_NS_MAX
from lanyinglog.push.drill import DRILL_KEY, END_DRILL
from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.push.outbox import BatchMark, OutboxRow
from lanyinglog.pusher.outbox.database import DatabaseFailure
from lanyinglog.pusher.outbox.table import OutboxTable, WaitingRow

ROWS_MAX = 500
"""Of one batch. Each may begin a run, and MariaDB turns a list of 1,000 ids into a join."""
ROW_OVERHEAD_BYTES = 200
"""An upper bound for a run's header, the lengths, the content type, and a notification's topic."""
POLL_S = 0.05
IDLE_SHARE = 0.01
"""Of its time, how much an idle relay spends on reading the table from its start."""
REST_S_MAX = 5.0
TAKE_OVER_S = 1.0
"""Another relay's batch is left to it for this long. That only saves work: repeating a batch is always safe."""
FAILOVER_CHECK_S = 5.0
CALL_S = 10.0
STATEMENT_S = 30.0
PRODUCER_IDLE_S = 60.0
"""After such a pause a relay takes a new producer id, long before the log could forget the old one."""
FIRST_BATCH_S_MAX = IDLE_NS_MAX / 1e9 - 24 * 3600
"""A log that has forgotten a producer refuses its batches, except the first. That one it would store again."""
IN_DOUBT = "it may have been published"

_UNTRACED = Source(BatchOptions(), is_traced=False)
T = TypeVar("T")
log = structlog.get_logger()


class _NextBatch(NamedTuple):
    producer: str
    number: int
    since_s: float


class OutboxRelay:
    """Publishes the rows of an outbox table to the log, exactly once. After any error it can go on with `step`."""

    def __init__(self, table: OutboxTable, client: Client, *, now: Callable[[], float] = time.time) -> None:
        self._table, self._client, self._now = table, client, now
        self._next: dict[str, _NextBatch] = {}  # by log
        self._seen_at: dict[str, float] = {}  # by mark
        self._limit = ROWS_MAX
        self._is_well = False
        self._highest_id = 0
        self._found_at = self._rests_until = self._checked_at = -math.inf
        self.published = 0
        """The rows that this relay has deleted after their acknowledgement."""

    @property
    def is_behind_mark(self) -> bool:
        """Whether the last step found a batch that was marked before it."""
        return bool(self._seen_at)

    async def in_thread(self, function: Callable[..., T], *arguments: object) -> T:
        """Runs ``function``, a method of the table, in a thread, and raises `DatabaseFailure` if it takes too long.

        A statement that is given up may still take effect, like a frozen relay's.
        """
        with trio.move_on_after(STATEMENT_S):
            return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)
        raise DatabaseFailure(f"{self._table.database.name} did not answer within {STATEMENT_S:g} s")

    async def step(self) -> None:
        """Finishes marked batches, or else publishes the oldest rows, or else waits a moment."""
        was_well, self._is_well = self._is_well, False
        if not was_well:
            await self._check_cluster()
        if trio.current_time() - self._checked_at >= FAILOVER_CHECK_S:
            await self.in_thread(self._table.follow_primary)
            self._checked_at = trio.current_time()
        await self._work_or_wait()
        self._is_well = True

    async def _check_cluster(self) -> None:
        """Learns the routes, and raises `BadRequest` if the cluster is a drill. A drill must not take the rows of the
        real cluster, whose settings it may have.
        """
        await self._client.logs()
        with suppress(Forbidden):
            if await self._client.table(SETUP_TABLE).get(DRILL_KEY, linearizable=False, timeout=CALL_S) is not None:
                raise BadRequest(f"the cluster was restored as a drill, so it takes no rows; to end that: {END_DRILL}")

    async def _look(self) -> list[WaitingRow]:
        """Returns the oldest waiting rows of the outbox. While a dump or a report holds a snapshot, finding them reads
        all rows deleted since.

        So after a slow look in vain, the relay only watches for higher ids for a while. A row with a lower id is
        delayed by that, but never overtaken, because every batch comes from a whole look.
        """
        is_resting = trio.current_time() < self._rests_until
        if is_resting and not await self.in_thread(self._table.has_row_after, self._highest_id):
            return []
        began = trio.current_time()
        rows = await self.in_thread(self._table.oldest, self._limit)
        now = trio.current_time()
        if rows:
            self._highest_id, self._found_at = max(self._highest_id, rows[-1].id), now
        # A lower id is most likely to commit just after a higher one, so the rests begin short.
        self._rests_until = now + min((now - began) / IDLE_SHARE, now - self._found_at, REST_S_MAX)
        return rows

    async def _work_or_wait(self) -> None:
        rows = await self._look()
        marks = {row.mark for row in rows if row.mark is not None}
        self._seen_at = {mark: self._seen_at.get(mark, trio.current_time()) for mark in marks}
        if self._seen_at:
            overdue = [mark for mark, at in self._seen_at.items() if trio.current_time() - at >= TAKE_OVER_S]
            for mark in overdue:
                await self.finish(BatchMark.parse(mark))
            await trio.sleep(0 if overdue else POLL_S)
        elif rows:
            await self._publish_oldest(rows)
        if self._table.database.kind == "postgresql":  # also under load, or its notifications would pile up
            if await self.in_thread(self._table.database.wait_for_insert, 0 if rows else POLL_S):
                self._rests_until = -math.inf
        elif not rows:
            await trio.sleep(POLL_S)

    async def _publish_oldest(self, rows: Sequence[WaitingRow]) -> None:
        ends = accumulate(row.size + ROW_OVERHEAD_BYTES for row in rows)
        count = max(1, sum(end <= BATCH_BYTES_MAX for end in ends))
        # MySQL reads a payload to tell its size, so large rows are looked at in smaller numbers.
        self._limit = min(ROWS_MAX, 2 * (count if count < len(rows) else self._limit))
        routes, by_log = self._client.routes, defaultdict[str, list[int]](list)
        for row in rows[:count]:
            by_log[_log_of(row, routes)].append(row.id)
        for name, ids in by_log.items():
            batch = self._next.pop(name, None)
            if batch is None or abs(self._now() - batch.since_s) > PRODUCER_IDLE_S:
                batch = _NextBatch(secrets.token_hex(16), 1, self._now())
            numbers = (batch.number, len(ids), ids[0], ids[-1], routes.version, int(self._now()))
            mark = BatchMark(name, batch.producer, secrets.token_hex(4), *numbers)
            if (marked := await self.in_thread(self._table.mark, ids, mark)) < len(ids):
                self._next[name] = batch  # a void mark is never published, so its number is still free
                if marked:
                    await self.in_thread(self._table.release, ids, mark)
            elif await self.finish(mark):
                self._next[name] = _NextBatch(batch.producer, batch.number + 1, self._now())

    async def finish(self, mark: BatchMark) -> bool:
        """Publishes the batch of ``mark``, and removes the mark. Returns whether the log acknowledged the batch."""
        while True:
            rows = await self.in_thread(self._table.marked, mark)
            if len(rows) < mark.rows or all(row.reason is not None for row in rows):
                await self._release(mark, rows)
                return False
            calls, reasons = _prepare(rows)
            if mark.number == 1 and self._now() - mark.marked_s > FIRST_BATCH_S_MAX:
                reasons = dict.fromkeys(calls, f"{IN_DOUBT}: its batch is older than the log's memory") | reasons
            if not reasons:
                try:
                    count = await self._store(mark.log, mark.producer, mark.number, list(calls.values()))
                except BadRequest as error:
                    if await self._has_moved(mark, error):
                        await self._release(mark, rows)
                        return False
                    reasons = await self._reasons_for(error, mark, calls)
                else:
                    if count in (mark.rows, len(calls), 0):  # 0 is a duplicate whose count the log has dropped
                        await self._delete(mark, rows, everything=count == mark.rows)
                        return True
                    reasons = dict.fromkeys(calls, f"{IN_DOUBT}: relays disagree on its batch; do their rights differ?")
            for reason in set(reasons.values()):
                await self.in_thread(self._table.exclude, [id for id in reasons if reasons[id] == reason], mark, reason)

    async def _store(self, name: str, producer: str, number: int, calls: Sequence[PublishCall]) -> int:
        """Publishes ``calls`` to the log ``name`` as batch ``number`` of ``producer``. Returns how many messages the
        log has under that number.
        """
        runs = join(_UNTRACED, calls).sealed
        batch = StandaloneBatch(bytes.fromhex(producer), number, runs)
        stored = await store_numbered(self._client, name, batch, timeout=CALL_S)
        return stored.count

    async def _has_moved(self, mark: BatchMark, error: BadRequest) -> bool:
        """Whether the topics are in another log by now. A log tests that only after it has looked for a duplicate."""
        if not isinstance(error, WrongLog | UnknownLog):
            return False
        await self._client.logs()
        routes = self._client.routes
        return isinstance(error, WrongLog) or (routes.version > mark.routes and mark.log not in routes.names)

    async def _reasons_for(
        self, error: BadRequest, mark: BatchMark, calls: Mapping[int, PublishCall]
    ) -> dict[int, str]:
        """The rows for which the log refuses a batch, each with its reason."""
        if isinstance(error, ProducerUnknown | BatchOutOfOrder | UnknownLog):
            return dict.fromkeys(calls, f"{IN_DOUBT}: the log was restored, or has forgotten its batch: {error}")
        if reasons := await self._find_refused(mark.log, list(calls.items())):
            return reasons
        if isinstance(error, Forbidden):  # the rights have just changed
            raise error
        return dict.fromkeys(calls, error.message)

    async def _find_refused(self, name: str, calls: Sequence[tuple[int, PublishCall]]) -> dict[int, str]:
        """Returns the reason for each of ``calls`` that the log ``name`` refuses, by the id of its row.

        It bisects with dry runs: a node checks the second batch of an unknown producer, but never stores it.
        """
        try:
            with suppress(ProducerUnknown):
                await self._store(name, secrets.token_hex(16), 2, [call for _, call in calls])
            return {}
        except BadRequest as error:
            if len(calls) == 1:
                return {calls[0][0]: error.message}
        half = len(calls) // 2
        return await self._find_refused(name, calls[:half]) | await self._find_refused(name, calls[half:])

    async def _delete(self, mark: BatchMark, rows: Sequence[OutboxRow], *, everything: bool) -> None:
        stored = [row.id for row in rows if everything or row.reason is None]
        self.published += await self.in_thread(self._table.delete, stored, mark)
        await self._release(mark, [row for row in rows if not everything and row.reason is not None])

    async def _release(self, mark: BatchMark, rows: Sequence[OutboxRow]) -> None:
        if rows:
            await self.in_thread(self._table.release, [row.id for row in rows], mark)
        if excluded := [row for row in rows if row.reason is not None]:
            log.warning("outbox_rows_set_aside", rows=len(excluded), id=excluded[0].id, why=excluded[0].reason)


def _log_of(row: WaitingRow, routes: Routes) -> str:
    """The log to which ``row`` is published. Notifications are in ``main``. An invalid topic may get any log, because
    its row is never sent.
    """
    return routes.log_of(row.topic.encode(errors="replace").decode()) if isinstance(row.topic, str) else MAIN


def _prepare(rows: Sequence[OutboxRow]) -> tuple[dict[int, PublishCall], dict[int, str]]:
    """By id, the messages of the rows that are still in their batch, and the reasons of those that are invalid."""
    calls, reasons = {}, {}
    for row in (row for row in rows if row.reason is None):
        if row.topic is None and row.notify_user is None:  # see `OutboxTable.marked`
            reasons[row.id] = f"the message has more than {MESSAGE_BYTES_MAX} bytes, with its topic, key and headers"
            continue
        try:
            for column in row:
                if isinstance(column, str):
                    column.encode()  # JSON could escape the surrogates that stand for invalid text, and so hide them
            calls[row.id] = prepare_one(_UNTRACED, *row.message())
        except UnicodeError:
            reasons[row.id] = "the row has text that can't be converted to UTF-8: put bytes into payload_bytes"
        except (BadRequest, TypeError) as error:
            reasons[row.id] = str(error)
    return calls, reasons
