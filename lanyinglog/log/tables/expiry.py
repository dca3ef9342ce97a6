"""Deletes the rows that have outlived their table's maximum age, or an age of their own.

The leader scans those tables in turns, and proposes ordinary deletes. No index by time is kept, because every write
would pay for it. Only rows that stay slow a scan down, so it keeps up with any rate at which the log can delete.

Invariants

1. A row is deleted only if a lower bound for its age (`row_age`) has reached its limit.
2. A delete requires that the row and its table's setting still have the seqs that were read. So one that is late, or
   from a deposed leader, does no harm.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import structlog
import trio

from lanyinglog.errors import Busy, Conflict, LanyingError, NotLeader, OutcomeUnknown
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.conditions import CONDITIONS_MAX, Condition, encode_conditions
from lanyinglog.format.tables import AGES_TABLE, ALL_KEYS, EXPIRED, MaxAge, Row, table_topic
from lanyinglog.log.proposer import LogProposer
from lanyinglog.log.reader import LogReader
from lanyinglog.log.tables.row_age import RowAges

TICK_S = 1.0
"""How often ages and settings are brought up to date. It is also the longest turn of one table."""
RESCAN_S_MAX = 15.0
"""The pause between two scans of a table, unless a quarter of its age is less."""
KEPT_ROWS_S = 1_500
"""The rows that are read in a second without being deleted, in all tables together."""
PAGE_ROWS = CONDITIONS_MAX - 1
"""One condition is on the setting."""

AgeOfRow = Callable[[Row], float]
"""Gives the maximum age in seconds, for a table whose rows each have their own."""

_PASSING = Busy | NotLeader | OutcomeUnknown
_log = structlog.get_logger()


@dataclass(slots=True)
class ExpiryScan:
    """The progress of the scan for expired rows in one table."""

    table: str
    limit: MaxAge | AgeOfRow
    after: str = ""
    resume_at: float = 0.0
    oldest: tuple[int, int] | None = None
    """A seq and its timestamp. No row is older, among those that the scan has passed and those written since."""
    problem: str | None = None
    """Why the last turn has failed."""

    def is_due(self, row: Row, ages: RowAges) -> bool:
        return ages.age_s(row.seq, row.timestamp) > (self.limit(row) if callable(self.limit) else self.limit.seconds)

    def may_find_rows(self, ages: RowAges) -> bool:
        if self.after or callable(self.limit) or self.oldest is None:
            return True
        return ages.age_s(*self.oldest) >= self.limit.seconds

    def conditions(self, rows: Sequence[Row]) -> list[Condition]:
        on_setting = [] if callable(self.limit) else [Condition(AGES_TABLE, self.table, self.limit.seq)]
        return on_setting + [Condition(self.table, row.key, row.seq) for row in rows]


class RowExpiry:
    """Deletes expired rows while this node leads, except in a drill. It runs on followers too, so that a new leader
    knows how long it has had each row.
    """

    def __init__(self, reader: LogReader, proposer: LogProposer, own_ages: Mapping[str, AgeOfRow]) -> None:
        self._reader, self._proposer, self._own_ages = reader, proposer, own_ages
        self._ages = RowAges(trio.current_time())
        self._scans: dict[str, ExpiryScan] = {}
        # One producer for all batches, or they would displace the idempotency keys that the log remembers.
        self._producer, self._number = b"", 0
        self._problem: str | None = None

    async def run(self) -> None:
        """Keeps track of the ages of rows, and gives each table's scan its turns, until cancelled."""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._keep_time)
            while True:
                has_more = False
                for scan in list(self._scans.values()):
                    if trio.current_time() >= scan.resume_at and scan.may_find_rows(self._ages):
                        await self._take_turn(scan)
                        has_more |= bool(scan.after)
                await trio.sleep(0 if has_more else TICK_S)

    async def _keep_time(self) -> None:
        reader = self._reader
        while True:
            self._ages.note(reader.last_seq, reader.slowest_ns(), trio.current_time())
            try:
                if self._proposer.leads and reader.may_expire:
                    self._scans = await self._wanted_scans()
                else:
                    self._scans = {}
            except LanyingError as error:
                self._warn(AGES_TABLE, error)
            reader.tables.expiry_problem = next((scan.problem for scan in self._scans.values() if scan.problem), None)
            await trio.sleep(TICK_S)

    async def _wanted_scans(self) -> dict[str, ExpiryScan]:
        tables = self._reader.tables
        limits: dict[str, MaxAge | AgeOfRow] = {**self._own_ages, **await tables.max_ages()}
        known = {(scan.table, scan.limit): scan for scan in self._scans.values()}
        return {
            table: known.get((table, limit)) or ExpiryScan(table, limit)
            for table, limit in limits.items()
            if tables.may_have_rows(table)
        }

    async def _take_turn(self, scan: ExpiryScan) -> None:
        kept, ends_at = 0, trio.current_time() + TICK_S
        try:
            while kept < PAGE_ROWS:
                kept += await self._expire_page(scan)
                scan.problem = None
                if not scan.resume_at <= trio.current_time() < ends_at:
                    break
        except Conflict:  # the next turn reads the page again
            kept += PAGE_ROWS
        except LanyingError as error:
            scan.resume_at = trio.current_time() + TICK_S
            scan.problem = None if isinstance(error, _PASSING) else f"table {scan.table}: {error.message}"
            self._warn(scan.table, error)
        await trio.sleep(kept / KEPT_ROWS_S)

    async def _expire_page(self, scan: ExpiryScan) -> int:
        """Reads the next page of ``scan``, deletes its expired rows, and returns how many stay. After an error,
        ``scan`` is as before.
        """
        machine = self._reader.machine
        oldest = scan.oldest if scan.after and scan.oldest else (machine.last_seq + 1, machine.last_timestamp)
        page = await self._reader.tables.scan(scan.table, ALL_KEYS, after=scan.after.encode(), limit=PAGE_ROWS)
        due = []
        for row in page.rows:
            if scan.is_due(row, self._ages):
                due.append(row)
            elif row.seq < oldest[0]:
                oldest = row.seq, row.timestamp
        if due:
            await self._delete(scan, due)
        scan.after, scan.oldest = page.after or "", oldest
        if page.after is None:
            pause_s = RESCAN_S_MAX if callable(scan.limit) else min(RESCAN_S_MAX, scan.limit.seconds / 4)
            scan.resume_at = trio.current_time() + pause_s
        return len(page.rows) - len(due)

    async def _delete(self, scan: ExpiryScan, rows: Sequence[Row]) -> None:
        if not self._number:
            self._producer = secrets.token_bytes(16)
        self._number += 1
        keys = [row.key.encode() for row in rows]
        run = encode_in_parts(table_topic(scan.table), [b""] * len(keys), keys, [EXPIRED] * len(keys))
        batch = encode_batch(self._producer, self._number, [run], conditions=encode_conditions(scan.conditions(rows)))
        try:
            await self._proposer.submit(parse_batch(batch), received=trio.current_time()).wait()
        except LanyingError as error:
            if not isinstance(error, Conflict):  # which alone is sure to have used up the number
                self._number = 0
            raise
        self._problem = None

    def _warn(self, table: str, error: LanyingError) -> None:
        if not isinstance(error, _PASSING) and error.code != self._problem:
            self._problem = error.code
            _log.warning("row_expiry_waits", table=table, why=error.message)
