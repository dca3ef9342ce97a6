"""Reads the tables of a running log (`log.tables.applied`), and keeps long disk reads off the event loop."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any

from lanyinglog.errors import Busy
from lanyinglog.format.tables import AGES_TABLE, ALL_KEYS, TABLES_MAX, KeySet, MaxAge, RowPage, is_own_table
from lanyinglog.log.disk_reads import DiskReads
from lanyinglog.log.driver import Driver
from lanyinglog.log.tables.applied import INLINE_KEYS_MAX, AppliedTables, GetQuery, ScanQuery, StoredRows
from lanyinglog.log.tables.limits import TABLES_BYTES_MAX
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.table_rows import TableSize

INLINE_ROWS_MAX = 32
"""A scan reads this many rows from the disk in the event loop, and the rest in a thread."""
OWNED_PAGE_ROWS = 4_096
_SECONDS = re.compile(rb"[1-9][0-9]{0,9}")


class TableReader:
    """The tables of one log on this node. Reads raise `Busy` during a snapshot installation, and `StoreError`."""

    def __init__(self, driver: Driver, store: StoredLog, disk: DiskReads) -> None:
        self._driver = driver
        self._store = store
        self._disk = disk
        self.expiry_problem: str | None = None
        """Why this node, as the leader, can't delete expired rows. `RowExpiry` sets it."""

    @property
    def _view(self) -> AppliedTables:
        return self._driver.core.applier.tables

    @property
    def stored_sizes(self) -> Mapping[str, TableSize]:
        """The size of each table as of the last checkpoint. Unlike `sizes`, it needs no read."""
        return self._view.sizes

    def may_have_rows(self, table: str) -> bool:
        return self._view.may_have_rows(table)

    async def max_ages(self) -> dict[str, MaxAge]:
        """The maximum age of each table that has one. An earlier release let clients write any row to `AGES_TABLE`, so
        those that make no sense are left out.
        """
        if not self.may_have_rows(AGES_TABLE):
            return {}
        page = await self.scan(AGES_TABLE, ALL_KEYS, after=b"", limit=TABLES_MAX)
        valid = (row for row in page.rows if _SECONDS.fullmatch(row.value) and not is_own_table(row.key))
        return {row.key: MaxAge(int(row.value), row.seq) for row in valid}

    def ahead_at(self, seq: int) -> None:
        """Returns None, because a node has only the rows that it has applied."""

    def get_now(self, table: str, keys: Sequence[bytes]) -> RowPage | None:
        """The first page of the rows of the sorted ``keys``, read in the event loop. None if they are too many for
        that.
        """
        self._disk.check_available()
        return self._view.read(GetQuery(table, keys)) if len(keys) <= INLINE_KEYS_MAX else None

    def scan_now(self, table: str, keys: KeySet, *, limit: int) -> RowPage:
        """The first ``limit`` rows of ``keys``, read in the event loop. The caller keeps ``limit`` small."""
        self._disk.check_available()
        return self._view.read(ScanQuery(table, keys, b"", limit))

    async def get(self, table: str, keys: Sequence[bytes]) -> RowPage:
        """The first page of the rows of ``keys``, which are sorted."""
        return self.get_now(table, keys) or await self._read(GetQuery(table, keys))

    async def scan(self, table: str, keys: KeySet, *, after: bytes, limit: int) -> RowPage:
        """Up to ``limit`` rows of ``keys``, after the key ``after``.

        It reads the first rows in the event loop. Most scans find only a few, and a thread would cost more than those.
        """
        query = ScanQuery(table, keys, after, limit)
        if len(keys.prefixes) > INLINE_KEYS_MAX:
            return await self._read(query)
        await yield_if_spent()
        self._disk.check_available()
        view = self._view
        since = view.unwritten
        stored = query._replace(limit=min(limit, INLINE_ROWS_MAX)).read(self._store)
        if len(stored) == INLINE_ROWS_MAX < limit:
            rest = query._replace(after=stored[-1][0], limit=limit - len(stored))
            stored = [*stored, *await self._read_in_thread(rest, view)]
        return view.overlay(query, stored, since)

    async def scan_owned(self, table: str, owner: str, *, after: bytes, limit: int) -> RowPage:
        """The rows of ``owner`` among the ``limit`` rows after the key ``after``."""
        return await self._read(ScanQuery(table, ALL_KEYS, after, limit), owner.encode())

    async def _read(self, query: GetQuery | ScanQuery, owner: bytes | None = None) -> RowPage:
        self._disk.check_available()
        view = self._view
        since = view.unwritten
        return view.overlay(query, await self._read_in_thread(query, view), since, owner)

    async def _read_in_thread(self, query: GetQuery | ScanQuery, view: AppliedTables) -> StoredRows:
        return await self._disk.run(partial(query.read, self._store), partial(self._check_current, view))

    def _check_current(self, view: AppliedTables) -> None:
        self._disk.check_available()
        if view is not self._view:
            raise Busy("this node has installed a snapshot of the log during the read")

    async def sizes(self) -> dict[str, TableSize]:
        """The size of each table that has rows. It includes all changes that were applied before the call."""
        self._disk.check_available()
        view = self._view
        if not (unwritten := view.unwritten_rows()):
            return view.sizes
        return await self._disk.run(partial(self._store.table_sizes, unwritten), partial(self._check_current, view))

    async def _owned(self, owner: str | None) -> AsyncIterator[tuple[str, str, TableSize]]:
        """The size of the rows of each owner, or of ``owner``, in each table."""
        self._disk.check_available()
        check = partial(self._check_current, self._view)
        changes = await self._disk.run(partial(self._store.owned_changes, self._view.unwritten_rows()), check)
        changed = {(row_owner, table) for row_owner, table, _ in changes}
        after = (owner or "", "")
        while owner in (None, after[0]):
            if not (page := await self._disk.run(partial(self._store.owned_page, after, OWNED_PAGE_ROWS), check)):
                break
            for row_owner, table, size in page:
                if owner in (None, row_owner) and (row_owner, table) not in changed:
                    yield row_owner, table, size
            after = page[-1][:2]
        for row_owner, table, size in changes:
            if owner in (None, row_owner) and size.rows:
                yield row_owner, table, size

    async def tables_of(self, owner: str) -> list[str]:
        """The tables in which ``owner`` has rows."""
        return [table async for _, table, _ in self._owned(owner)]

    async def held(self, owner: str | None) -> tuple[Mapping[str, int], Mapping[str, int]]:
        """For all owners or for ``owner``: in how many tables each has rows, and the bytes of those rows."""
        tables, size = Counter[str](), Counter[str]()
        async for name, _, found in self._owned(owner):
            tables[name] += 1
            size[name] += found.bytes
        return tables, size

    async def listing(self, after: str | None = None) -> dict[str, Any]:
        """Lists the tables that have rows or a maximum age, for the operation ``tables``. All of them fit into one
        page.
        """
        sizes = await self.sizes()
        ages = {name: {"max_age_s": age.seconds} for name, age in (await self.max_ages()).items()}
        names = sorted(name for name in {*sizes, *ages} - {AGES_TABLE} if name > (after or ""))
        rows = [{"table": name, **sizes.get(name, TableSize())._asdict(), **ages.get(name, {})} for name in names]
        return {"rows": rows, "more": False}

    async def totals(self) -> dict[str, int]:
        """The number of tables, their rows and bytes, and the limit on those, for the operation ``log_info``."""
        sizes = (await self.sizes()).values()
        rows, size = sum(table.rows for table in sizes), sum(table.bytes for table in sizes)
        return {"tables": len(sizes), "table_rows": rows, "table_bytes": size, "max_table_bytes": TABLES_BYTES_MAX}
