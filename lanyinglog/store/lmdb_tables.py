"""Key-value tables within one LMDB transaction, and the code that applies `Writes` to them.

Simulated clusters keep the tables in dictionaries, and so read and write their logs with the code of real nodes.
`layout` names the tables and describes their content.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import lmdb

from lanyinglog.errors import StoreError
from lanyinglog.store import layout, table_rows
from lanyinglog.store.blocks import BLOCK_EXTRA_BYTES, Block
from lanyinglog.store.state import Compacted, LogState
from lanyinglog.store.table_rows import TableSize
from lanyinglog.store.types import Checkpoint, Entry, RepairedEntry, Splice, Trim, Writes

Pair = tuple[bytes, bytes]


class Tables:
    """All tables inside one LMDB transaction. Each is in the order of its keys."""

    def __init__(self, directory: str, txn: lmdb.Transaction[Any], databases: Mapping[bytes, Any]) -> None:
        self._directory = directory
        self.txn = txn
        self._databases = databases

    def stored_state(self) -> LogState:
        """The state that the last transaction wrote."""
        try:
            return layout.decode_state(bytes(self.txn.get(layout.STATE_KEY, b"", db=self._databases[layout.META])))
        except layout.Damaged as error:
            raise StoreError(f"{self._directory} is damaged: its state {error}") from error

    def get(self, table: bytes, key: bytes) -> bytes | None:
        """The value, or None. It may be a view, which ends with the transaction, if the caller asked for views."""
        value: bytes | None = self.txn.get(key, db=self._databases[table])
        return value

    def items(self, table: bytes, *, behind: bytes = b"") -> Iterator[Pair]:
        """All pairs whose key is larger than ``behind``. The table must not change meanwhile."""
        with self.txn.cursor(db=self._databases[table]) as cursor:
            if behind:
                has_pairs = cursor.set_range(behind + b"\0")
            else:
                has_pairs = cursor.first()
            if has_pairs:
                yield from cursor

    def values(self, table: bytes, *, behind: bytes) -> Iterator[bytes]:
        """The values of all keys that are larger than ``behind``, in the order of the keys."""
        cursor = self.txn.cursor(db=self._databases[table])
        if not cursor.set_range(behind + b"\0"):
            return iter(())
        return cursor.iternext(keys=False)

    def around(self, table: bytes, key: bytes) -> tuple[Pair | None, Pair | None]:
        """The last pair before ``key``, and the first one at or after it."""
        with self.txn.cursor(db=self._databases[table]) as cursor:
            if cursor.set_range(key):
                behind = cursor.item()
                has_before = cursor.prev()
            else:
                behind = None
                has_before = cursor.last()
            before = cursor.item() if has_before else None
            return before, behind

    def count(self, table: bytes) -> int:
        return int(self.txn.stat(self._databases[table])["entries"])

    def put(self, table: bytes, key: bytes, value: bytes) -> None:
        """Stores ``value``, even if the key has one already."""
        self.txn.put(key, value, db=self._databases[table])

    def add(self, table: bytes, key: bytes, value: bytes) -> bool:
        """Stores ``value`` if the key has none yet. True if it did."""
        return self.txn.put(key, value, db=self._databases[table], overwrite=False)

    def append(self, table: bytes, items: Iterable[Pair]) -> None:
        """Stores ``items``, which are in order, after all other keys. `StoreError` if a larger key is there."""
        with self.txn.cursor(db=self._databases[table]) as cursor:
            given, stored = cursor.putmulti(items, append=True)
        if stored != given:
            raise StoreError(f"{self._directory} is damaged: it has {table.decode()} behind the newest ones")

    def delete(self, table: bytes, key: bytes) -> bool:
        """Removes a key. True if it was there."""
        return self.txn.delete(key, db=self._databases[table])

    def clear(self, table: bytes) -> None:
        self.txn.drop(self._databases[table], delete=False)


def put_writes(tables: Tables, writes: Writes, state: LogState, after: LogState) -> LogState:
    """Changes ``tables`` from ``state`` to ``after``. Returns ``after`` with the counts that only the tables know."""
    if writes.repairs:
        _put_repairs(tables, writes.repairs, state)
    for index in range(writes.truncate_from or state.last + 1, state.last + 1):
        tables.delete(layout.ENTRIES, layout.index_key(index))
    append_entries(tables, layout.ENTRIES, writes.entries)
    if writes.checkpoint is not None:
        after = _put_checkpoint(tables, writes.checkpoint, after)
    if writes.trim is not None:
        after = _put_trim(tables, writes.trim, state, after)
    splice = writes.splice
    if writes.trim is not None:
        assert splice is None, "a trim and a splice may each be based on blocks that the other replaces"
        splice = writes.trim.splice
    if splice is not None:
        after = after._replace(compacted=_put_splice(tables, splice, state, after.base_seq))
    if writes.begins_era:
        after = after._replace(compacted=keep_own_blocks(tables, after))
    assert after.blocks_end >= after.base_seq, f"blocks up to {after.blocks_end}, and the base at {after.base_seq}"
    if writes.cleaned is not None:
        tables.put(layout.META, layout.CLEANED_KEY, layout.seal(layout.CLEANED_KEY, writes.cleaned))
    if writes.stage is not None:
        if writes.stage.restart:
            tables.clear(layout.STAGED)
        after = after._replace(staged_rows=_put_rows(tables, layout.STAGED, dict(writes.stage.rows), after.staged_rows))
    if writes.install is not None:
        tables.clear(layout.ARRIVALS)
        append_entries(tables, layout.ARRIVALS, writes.install)
        if writes.stage is not None and writes.stage.has_blocks:
            assert after.blocks_end >= writes.stage.head.last_seq, "the blocks of a snapshot come before its last part"
        else:
            after = after._replace(compacted=None)
    return after


def append_entries(tables: Tables, table: bytes, entries: Sequence[Entry]) -> None:
    tables.append(table, ((layout.index_key(entry.index), layout.encode_entry(entry)) for entry in entries))


def _put_repairs(tables: Tables, repairs: Sequence[RepairedEntry], state: LogState) -> None:
    """Replaces entries and records.

    A value can be replaced if its key is intact. If there is one more key afterwards, the old key was damaged, and with
    it a page of the tree. Then the transaction must not be committed.
    """
    for repair in repairs:
        key = layout.index_key(repair.entry.index)
        tables.put(layout.ENTRIES, key, layout.encode_entry(repair.entry))
        tables.put(layout.RECORDS, key, layout.encode_record(repair.record))
    wanted = layout.expected_counts(state)
    if any(tables.count(table) != wanted[table] for table in (layout.ENTRIES, layout.RECORDS)):
        raise StoreError("the log is damaged: a page has keys that do not belong there")


def _put_checkpoint(tables: Tables, checkpoint: Checkpoint, after: LogState) -> LogState:
    records = ((layout.index_key(record.index), layout.encode_record(record)) for record in checkpoint.records)
    tables.append(layout.RECORDS, records)
    rows = _put_state(tables, layout.ROWS, checkpoint.rows, after.rows)
    keys = [layout.posting_key(*posting) for posting in checkpoint.postings]
    new = sum(tables.add(layout.POSTINGS, key, layout.encode_posting(key)) for key in keys)
    return after._replace(rows=rows, postings=after.postings + new)


def _put_trim(tables: Tables, trim: Trim, state: LogState, after: LogState) -> LogState:
    for index in range(state.first, trim.first):
        tables.delete(layout.ENTRIES, layout.index_key(index))
        tables.delete(layout.RECORDS, layout.index_key(index))
    if state.staging is not None and after.staging is None:
        tables.clear(layout.STAGED)
    gone = sum(tables.delete(layout.POSTINGS, layout.posting_key(*posting)) for posting in trim.postings)
    base_rows = _put_state(tables, layout.BASE, trim.rows, after.base_rows)
    return after._replace(postings=after.postings - gone, base_rows=base_rows)


def _put_splice(tables: Tables, splice: Splice, before: LogState, base_seq: int) -> Compacted | None:
    """`_replace_blocks` in a log that had the state ``before``, and now has its base at ``base_seq``."""
    compacted = _replace_blocks(tables, splice, before.compacted or Compacted(before.start, before.base_seq))
    if compacted.start.seq == compacted.last_seq == base_seq:
        return None
    return compacted


def _replace_blocks(tables: Tables, splice: Splice, compacted: Compacted) -> Compacted:
    """Makes ``splice`` among the blocks that ``compacted`` describes, and returns what describes them afterwards."""
    assert compacted.start.seq <= splice.after <= compacted.last_seq, f"blocks after {splice.after} join {compacted}"
    last_key = layout.index_key(splice.last_seq)
    old = []
    for key, value in tables.items(layout.BLOCKS, behind=layout.index_key(splice.after)):
        if key > last_key:
            break
        old.append((key, len(value)))
    for key, _ in old:
        tables.delete(layout.BLOCKS, key)
    if splice.last_seq >= compacted.last_seq:
        tables.append(layout.BLOCKS, splice.blocks)  # which leaves full leaves
    else:
        for key, value in splice.blocks:
            tables.put(layout.BLOCKS, key, value)
    if splice.peer_applied is not None:
        tables.delete(layout.META, layout.CLEANED_KEY)  # the peer may have cleaned less than this node
    added = sum(len(value) + BLOCK_EXTRA_BYTES for _, value in splice.blocks)
    removed = sum(size + BLOCK_EXTRA_BYTES for _, size in old)
    return Compacted(
        start=splice.start or compacted.start,
        last_seq=max(compacted.last_seq, splice.last_seq),
        blocks=tables.count(layout.BLOCKS),
        bytes=max(0, compacted.bytes + added - removed),
        peer_applied=max(compacted.peer_applied, splice.peer_applied or 0),
    )


def keep_own_blocks(tables: Tables, state: LogState) -> Compacted | None:
    """Deletes the blocks beyond the base, which came for a snapshot, and returns what describes the others. Call it
    when a new era begins, because that may give their seqs to other messages.
    """
    compacted = state.compacted
    if compacted is None:
        return None
    if compacted.last_seq > state.base_seq:
        after, kept = state.base_seq, []
        _, found = tables.around(layout.BLOCKS, layout.index_key(state.base_seq))
        if found is not None and state.base_seq > compacted.start.seq:
            try:
                last = Block(*found).cut(0, state.base_seq)
            except layout.Damaged as error:
                raise StoreError(f"the log is damaged: the block with seq {state.base_seq} {error}") from error
            after, kept = last.after, [(last.key, last.value)]
        compacted = _replace_blocks(tables, Splice(after, compacted.last_seq, kept), compacted)
    if not compacted.blocks:
        return None
    # The entries that explain the gaps in a peer's blocks may be lost, and readers must not wait for them.
    return compacted._replace(last_seq=state.base_seq, peer_applied=min(compacted.peer_applied, state.last))


def _put_state(tables: Tables, table: bytes, rows: Mapping[bytes, bytes | None], count: int) -> int:
    """Applies the state machine's ``rows`` to ``table``, updates the sizes of the users' tables that they change
    (`table_rows`), and returns the new number of rows.
    """
    changed: dict[str, dict[bytes, bytes | None]] = {}
    for stored_key, row in rows.items():
        if stored_key >= table_rows.ROWS_FROM:
            name, _, key = stored_key[1:].partition(b"\0")
            changed.setdefault(name.decode(), {})[key] = row
    sizes: dict[bytes, TableSize] = {}
    for user_table, changes in changed.items():
        sizes |= sizes_after(tables, table, user_table, changes)
    owned = [key for key in sizes if key >= table_rows.OWNED_FROM]
    added = sum(bool(sizes[key].rows) - (tables.get(table, key) is not None) for key in owned)
    if added:
        sizes[table_rows.OWNED_FROM] = TableSize(_stored_size(tables, table, table_rows.OWNED_FROM).rows + added)
    encoded: dict[bytes, bytes | None] = {}
    for key, size in sizes.items():
        encoded[key] = table_rows.encode_size(size) if size.rows else None
    return _put_rows(tables, table, {**rows, **encoded}, count)


def sizes_after(
    tables: Tables, table: bytes, user_table: str, changes: Mapping[bytes, bytes | None]
) -> dict[bytes, TableSize]:
    """The sizes that ``changes`` to a user's table in ``table`` would lead to, by their keys: that of the table, and
    those of the owners whose rows they replace or add."""
    prefix = table_rows.key_prefix(user_table)
    rows, size = Counter[bytes](), Counter[bytes]()  # by owner
    for key, row in changes.items():
        sealed = tables.get(table, prefix + key)
        if sealed is not None:
            old = memoryview(sealed)[layout.SEAL_BYTES :]
            owner = table_rows.owner_in(old)
            rows[owner] -= 1
            size[owner] -= len(key) + len(old)
        if row is not None:
            owner = table_rows.owner_in(row)
            rows[owner] += 1
            size[owner] += len(key) + len(row)
    added = {table_rows.owned_key(owner, user_table): (rows[owner], size[owner]) for owner in rows if owner}
    added[table_rows.size_key(user_table)] = rows.total(), size.total()
    return {key: _stored_size(tables, table, key).plus(*more) for key, more in added.items()}


def _stored_size(tables: Tables, table: bytes, key: bytes) -> TableSize:
    stored = tables.get(table, key)
    if stored is None:
        return TableSize()
    try:
        return table_rows.decode_size(layout.unseal(key, stored))
    except layout.Damaged as error:
        raise StoreError(f"the log is damaged: the size of table {key[1:].decode()} {error}") from error


def _put_rows(tables: Tables, table: bytes, rows: Mapping[bytes, bytes | None], count: int) -> int:
    """Applies ``rows`` to ``table``, which had ``count`` rows. Returns how many it has now."""
    for key, row in rows.items():
        assert 1 <= len(key) <= layout.KEY_BYTES_MAX, f"a row key of {len(key)} bytes"
        if row is None:
            tables.delete(table, key)
        else:
            tables.put(table, key, layout.seal(key, row))
    return tables.count(table) if rows else count
