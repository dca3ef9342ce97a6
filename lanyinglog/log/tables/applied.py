"""Tables as of the last applied entry: the rows on disk, overlaid with the changes that are not written yet.

A read has two steps. The first reads the disk, in any thread. The second overlays, on the event loop, all changes that
were unwritten when the read began, and all later ones. The disk may have got some of them in between, which does no
harm. So the result is exact as of the second step, and neither step waits for a write.

Memory holds the changes of about two checkpoints, whatever the size of the tables.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lanyinglog.format.tables import PAGE_BYTES, KeySet, Row, RowPage
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.tables import TableChanges, decode_row
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.table_rows import owner_in

INLINE_KEYS_MAX = 8
"""A get of this many keys takes less time than handing it to a thread."""
_SHARING_BYTES_MAX = 2 * PAGE_BYTES
"""A larger row, which is a retained message, has a page of its own. With others it might not fit into a frame."""

StoredRows = Sequence[tuple[bytes, bytes]]


class GetQuery(NamedTuple):
    """A read of some ``keys``, which are sorted."""

    table: str
    keys: Sequence[bytes]

    @property
    def limit(self) -> int:
        return len(self.keys) + 1

    def read(self, store: StoredLog) -> StoredRows:
        return store.table_get(self.table, self.keys, bytes_max=PAGE_BYTES)

    def among(self, changes: TableChanges) -> Iterable[bytes]:
        return filter(changes.rows.get(self.table, {}).__contains__, self.keys)


class ScanQuery(NamedTuple):
    """A read of up to ``limit`` of ``keys``, after the key ``after``."""

    table: str
    keys: KeySet
    after: bytes
    limit: int

    def read(self, store: StoredLog) -> StoredRows:
        return store.table_scan(self.table, self.keys.prefixes, self.after, rows_max=self.limit, bytes_max=PAGE_BYTES)

    def among(self, changes: TableChanges) -> Iterable[bytes]:
        """Yields the keys in ``changes`` that this scan covers. It uses binary search, because each wildcard filter of
        each MQTT client that connects is a scan.
        """
        changed = changes.sorted_keys(self.table)
        first = bisect_right(changed, self.after)
        for prefix in self.keys.prefixes if changed else ():
            at = bisect_left(changed, prefix.removesuffix(b"\0"), first)
            while at < len(changed) and (changed[at] + b"\0").startswith(prefix):
                yield changed[at]
                at += 1


class AppliedTables:
    """The tables of ``machine``, which was loaded from ``store``."""

    def __init__(self, store: StoredLog, machine: StateMachine) -> None:
        self._store = store
        self._machine = machine
        self._load()

    def _load(self) -> None:
        self.unwritten = self._machine.table_changes
        """The oldest changes that the disk may lack."""
        self.sizes = self._store.table_sizes()
        """By table, as of the last checkpoint."""
        self.stored_bytes = sum(size.bytes for size in self.sizes.values())

    def checkpointed(self) -> None:
        """Notes that the machine's last checkpoint is on disk."""
        if self.unwritten is not self._machine.table_changes:
            self._load()

    def may_have_rows(self, table: str) -> bool:
        """False if ``table`` is surely empty. It needs no read."""
        return table in self.sizes or any(table in changes.writers for changes in self.unwritten.and_later())

    def read(self, query: GetQuery | ScanQuery) -> RowPage:
        """Reads the rows of ``query`` from the disk, and overlays the unwritten changes, in one call."""
        return self.overlay(query, query.read(self._store), self.unwritten)

    def overlay(
        self, query: GetQuery | ScanQuery, stored: StoredRows, since: TableChanges, owner: bytes | None = None
    ) -> RowPage:
        """Overlays the ``stored`` rows with all changes from ``since`` on, and returns the page. ``since`` is what
        `unwritten` was before ``stored`` was read. With an ``owner``, the page has only its rows.
        """
        is_cut = len(stored) >= query.limit or sum(len(key) + len(row) for key, row in stored) >= PAGE_BYTES
        end = stored[-1][0] if is_cut else None  # what the disk has after it is not known
        found: dict[bytes, bytes | None] = dict(stored)
        for changes in since.and_later():
            changed = changes.rows.get(query.table, {})
            found.update((key, changed[key]) for key in query.among(changes) if end is None or key <= end)
        rows: list[Row] = []
        size, last = 0, b""
        for key in sorted(found):
            if (row := found[key]) is not None and (owner is None or owner_in(row) == owner):
                if len(rows) >= query.limit or size >= PAGE_BYTES or (rows and len(row) > _SHARING_BYTES_MAX):
                    end = last
                    break
                rows.append(decode_row(key, row))
                size, last = size + len(key) + len(row), key
        return RowPage(rows, self._machine.last_seq, None if end is None else end.decode(errors="replace"))

    def unwritten_rows(self) -> dict[str, dict[bytes, bytes | None]]:
        """A copy of the changes that the disk may lack, for `StoredLog.table_sizes`."""
        merged: dict[str, dict[bytes, bytes | None]] = {}
        for changes in self.unwritten.and_later():
            for table, rows in changes.rows.items():
                merged.setdefault(table, {}).update(rows)
        return merged
