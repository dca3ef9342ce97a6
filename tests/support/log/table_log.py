"""A log with tables, which a test steps."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from lanyinglog.format import tables
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import ALL_KEYS, Change, KeySet, Row
from lanyinglog.log.tables import applied as applied_tables
from lanyinglog.log.tables.applied import GetQuery, ScanQuery
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.table_rows import ROW_EXTRA_BYTES
from lanyinglog.store.types import Stage, Writes
from support.log import one_log

NAMES = ("t", "t.u", "tt")
KEYS = ("a", "a.b", "a.c", "a b", "ab", "b", "é", "z" * tables.KEY_BYTES_MAX)
KEY_SETS = (ALL_KEYS, KeySet((b"a",)), KeySet((b"a\0", b"a.")), KeySet((b"a.c\0", "é".encode())))


def batch_of(changes: Sequence[Change], producer: int = 1) -> bytes:
    runs = [encode_in_parts(one.topic, [one.payload], [one.key], [one.headers]) for one in changes]
    return encode_batch(producer.to_bytes(16, "big"), 1, runs)


class TableLog(one_log.OneLog):
    """A log, and the rows that it must have."""

    def __init__(self) -> None:
        self.model: dict[str, dict[str, Row]] = {}
        super().__init__()

    @property
    def tables(self) -> applied_tables.AppliedTables:
        return self.core.applier.tables

    def change(self, *changes: Change) -> bytes:
        self.batches += 1
        batch = batch_of(changes, self.batches)
        ticket = self.core.submit(parse_batch(batch), self.now)
        self.turn()
        assert isinstance(ticket.result, Stored)
        for at, one in enumerate(changes):
            if (name := tables.table_of(one.topic)) is not None:
                key, rows = one.key.decode(), self.model.setdefault(name, {})
                rows[key] = Row(
                    key, one.payload, ticket.result.first_seq + at, ticket.result.timestamp + at, one.headers or {}
                )
                if not one.payload:
                    del rows[key]
        return batch

    def scan(self, name: str, keys: KeySet, limit: int) -> Iterator[Row]:
        after: str | None = ""
        while after is not None:
            page = self.tables.read(ScanQuery(name, keys, after.encode(), limit))
            assert len(page.rows) <= limit and page.seq == self.core.applier.tail.last_seq
            yield from page.rows
            after = page.after

    def check(self, limit: int) -> None:
        sizes = self.store.table_sizes(self.tables.unwritten_rows())
        for name in NAMES:
            rows = sorted(self.model.get(name, {}).values())
            assert self.tables.read(GetQuery(name, sorted(key.encode() for key in KEYS))).rows == rows
            for keys in KEY_SETS:
                assert list(self.scan(name, keys, limit)) == [row for row in rows if keys.has(row.key.encode())]
            size = sum(len(row.key.encode()) + len(row.value) + 5 * len(row.headers) + ROW_EXTRA_BYTES for row in rows)
            assert sizes.get(name) == ((len(rows), size) if rows else None)


def send_snapshot(source: StoredLog, target: StoredLog) -> None:
    """Gives the empty ``target`` the base of ``source``, and then its entries."""
    head, (first, last) = source.base(), source.bounds()
    entries, after = source.entries(first, last, bytes_max=1 << 40), b""
    while rows := source.base_rows(first, after=after, bytes_max=100):
        target.write(Writes(stage=Stage(head, rows, restart=not after)))
        after = rows[-1][0]
    target.write(Writes(hard_state=replace(source.hard_state(), commit=0), install=entries[:2], joined=True))
    while target.install_step():
        pass
    target.write(Writes(entries=entries[2:], hard_state=source.hard_state()))
