"""The changes that applied entries have made to tables (`format.tables`), until a checkpoint stores them.

Unlike the other parts of the state, rows are never loaded, and applying an entry never reads one. A checkpoint writes
the changes into the current state on disk, and a trim writes them into the base (`store.table_rows`).
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice

from lanyinglog.format.batch import CODEC_AT, SkimmedRun, stored_headers
from lanyinglog.format.results import Stored
from lanyinglog.format.stored_runs import as_read
from lanyinglog.format.tables import Row, RunChanges, split_run, table_of
from lanyinglog.store.table_rows import OWNER_SHIFT, ROW_EXTRA_BYTES, ROW_HEAD, key_prefix

BatchChanges = Sequence[tuple[int, RunChanges]]
"""The runs of a batch that change tables, each with the number of messages before it."""


def decode_row(key: bytes, row: bytes) -> Row:
    """Decodes the stored bytes ``row`` of the table row with this ``key``."""
    seq, timestamp, lengths = ROW_HEAD.unpack_from(row)
    owner_bytes, header_bytes = divmod(lengths, 1 << OWNER_SHIFT)
    headers_at = ROW_HEAD.size + owner_bytes
    value_at = headers_at + header_bytes
    headers = stored_headers(row[headers_at:value_at]) if header_bytes else {}
    return Row(key.decode(errors="replace"), row[value_at:], seq, timestamp, headers)


def parse_changes(command: bytes, runs: Sequence[SkimmedRun], *, expands: bool = False) -> BatchChanges:
    """The changes in the ``runs`` of one batch in ``command``. Raises `BadBatch` if one can't be stored.

    With ``expands``, it accepts the runs that the leader has compressed.
    """
    changes = []
    before = 0
    for topic, count, start, stop in runs:
        table = table_of(topic)
        if table is not None and expands and command[start + CODEC_AT]:
            run = as_read(topic, memoryview(command)[start:stop]).tobytes()
            changes.append((before, split_run(table, run, 0, len(run), count)))
        elif table is not None:
            changes.append((before, split_run(table, command, start, stop, count)))
        before += count
    return changes


def put_bytes(changes: RunChanges, owner: str) -> int:
    """What the puts among ``changes`` add to the size of their table at most."""
    _, keys, values, headers = changes
    puts = len(values) - values.count(b"")
    return puts and puts * (ROW_EXTRA_BYTES + len(owner.encode())) + sum(map(len, (*keys, *values, *headers)))


class TableChanges:
    """The rows that changed between two checkpoints, by table and key. None stands for a deleted row.

    ``next`` has the changes after the second checkpoint. So whoever holds this object can find all later changes.
    """

    def __init__(self) -> None:
        self.rows: dict[str, dict[bytes, bytes | None]] = {}
        self.count = 0
        self.bytes = 0
        """An upper bound for what ``rows`` add to the sizes of their tables."""
        self.owned_bytes: Counter[str] = Counter()
        """The same by owner."""
        self.writers: dict[str, set[str]] = {}
        """By table, the owners that have put a row. A delete does not create a table."""
        self.next: TableChanges | None = None
        self._sorted: dict[str, list[bytes]] = {}  # the keys of the tables that have been scanned

    def apply(self, changes: BatchChanges, stored: Stored, owner: str = "") -> None:
        """Notes the ``changes`` of a batch of ``owner`` that was ``stored``."""
        name = owner.encode()
        for before, run in changes:
            table, keys, values, headers = run
            rows = self.rows.setdefault(table, {})
            self.count -= len(rows)
            seq, timestamp = stored.first_seq + before, stored.timestamp + before
            for at, (key, value, packed) in enumerate(zip(keys, values, headers, strict=True)):
                head = ROW_HEAD.pack(seq + at, timestamp + at, (len(name) << OWNER_SHIFT) + len(packed))
                rows[key] = head + name + packed + value if value else None
            self.count += len(rows)
            if added := put_bytes(run, owner):
                self.bytes += added
                self.owned_bytes[owner] += added
                self.writers.setdefault(table, set()).add(owner)

    def sorted_keys(self, table: str) -> Sequence[bytes]:
        """The changed keys of ``table``. Only those that are new since the last call are sorted in."""
        if not (rows := self.rows.get(table)):
            return ()
        keys = self._sorted.setdefault(table, [])
        for key in sorted(islice(reversed(rows), len(rows) - len(keys))):
            insort(keys, key)
        return keys

    def as_rows(self) -> Iterator[tuple[bytes, bytes | None]]:
        """The changes as rows of a checkpoint."""
        for table, rows in self.rows.items():
            prefix = key_prefix(table)
            for key, row in rows.items():
                yield prefix + key, row

    def and_later(self) -> Iterator[TableChanges]:
        """These changes and all later ones, oldest first."""
        changes: TableChanges | None = self
        while changes is not None:
            yield changes
            changes = changes.next
