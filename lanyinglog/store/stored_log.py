"""The storage interface of one log on one node: checked reads, and atomic, durable writes.

`StoredLog.write` is atomic and synced. When it returns, all of its `Writes` survive a power cut. If the process dies
during it, the disk has all of them or none. Only one write runs at a time. Reads may run concurrently from any thread,
and see the state before or after it, never in between.

Small appends, term and vote go to the `wal` first. The next transaction *folds* them into LMDB's tables. Until then
they are *unfolded*, and are read from memory.

Reads verify everything. Each value has a CRC32C over itself and its key, and a missing key inside the bounds of the
state is corruption. A key counts as absent only when both neighbours prove it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cached_property
from itertools import islice

from msgspec import structs

from lanyinglog.errors import StoreError
from lanyinglog.store import layout, snapshot_install, table_rows
from lanyinglog.store.hot_copy import Part
from lanyinglog.store.index_files import IndexFiles
from lanyinglog.store.layout import Damaged
from lanyinglog.store.lmdb_tables import Pair, Tables, put_writes, sizes_after
from lanyinglog.store.record_search import find_seq, find_time
from lanyinglog.store.state import LogState, advance
from lanyinglog.store.stored_blocks import StoredBlocks
from lanyinglog.store.table_rows import TableSize
from lanyinglog.store.types import Boundary, Entry, EntryRecord, HardState, Room, SnapshotHead, Writes
from lanyinglog.store.wal import ENTRIES_MAX, Wal


class EntryViews:
    """Reads single entries, and the blocks of compacted ones, in the transaction ``tables``."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._last: dict[int, tuple[EntryRecord, memoryview]] = {}

    def entry(self, index: int) -> tuple[EntryRecord, memoryview]:
        """The record of an entry, and a view of its command that ends with the transaction. The command is **not
        checked**, so that only the parts that are used need be read. `KeyError` if there is no such record."""
        found = self._last.get(index)
        if found is None:
            key = layout.index_key(index)
            record = self._tables.get(layout.RECORDS, key)
            value = self._tables.get(layout.ENTRIES, key)
            if record is None:
                raise _absence(self._tables, layout.RECORDS, index)
            if value is None:
                raise _absence(self._tables, layout.ENTRIES, index)
            found = layout.decode_record(index, bytes(record)), memoryview(value)[layout.ENTRY_HEADER_BYTES :]
            self._last = {index: found}
        return found

    @cached_property
    def blocks(self) -> StoredBlocks:
        return StoredBlocks(self._tables)


class StoredLog(ABC):
    """The base class of stores. ``_stored`` is what the last transaction wrote, and ``_state`` includes the WAL.

    Unless said otherwise, a method may raise `StoreError`, or `CorruptEntry` with the entry's index. `write` raises
    `StorageFull` if nothing was written and the store is still usable. It raises `OSError` if the caller must end the
    process, because a later sync could succeed although data is missing."""

    directory: str
    index_files: IndexFiles
    room = Room()
    """The store's free space, as of the last transaction."""
    owed_bytes = 0
    """What the log has accepted and will write later. The next transaction preallocates it, if the disk allows."""
    splices = 0
    """How many writes have had a `Writes.splice` since the store was opened."""
    _stored: LogState
    _state: LogState
    _wal: Wal | None = None
    _unfolded: dict[int, Entry]
    """The entries that are in the WAL and not in the tables. A transaction replaces the dict instead of clearing it, so
    a reader that takes it before opening the tables misses nothing.
    """
    _step_keys_max = snapshot_install.STEP_KEYS_MAX

    @abstractmethod
    def _reading(self, *, views: bool = False) -> AbstractContextManager[Tables]:
        """Opens a read transaction on the tables as they are now. With ``views``, large values need not be copied."""

    @abstractmethod
    def _transact(self, change: Callable[[Tables], LogState], writes: Writes | None) -> None:
        """Makes ``change`` one synced transaction. It returns the new state. ``writes`` is None for a step of an
        installation. Raises what `write` does."""

    @abstractmethod
    def bytes_used(self) -> int:
        """The bytes that the log takes on disk."""

    @abstractmethod
    def has_capacity(self) -> bool:
        """Whether the store still had its reserve after the last write, so that the node may accept more."""

    @abstractmethod
    def close(self) -> None:
        """Releases the directory, without writing. The store can't be used afterwards."""

    def long_read(self) -> AbstractContextManager[Tables]:
        """Opens a read transaction, which shows the tables as they are now, whatever is written later. End it soon, as
        a `hot_copy`.
        """
        return self._reading()

    def hot_copy(self) -> Generator[Part, None, None]:
        """Yields a copy of the log's files in parts, as they are when the first part is taken, which any thread may do.
        Close it soon, and before the store, because freed pages are not reused until then.
        """
        raise StoreError(f"{self.directory} has no files to copy")

    # ------------------------------------------------------------------------------------------------------- writing
    def write(self, writes: Writes) -> None:
        """Makes one synced write, from any thread, but only one at a time."""
        wal = self._wal
        # The WAL takes only appends and votes, so that recovery never has to undo anything.
        if wal is not None and writes.only_grows and len(self._unfolded) < ENTRIES_MAX:
            before = self._state.hard
            after = advance(self._state, writes)
            votes = (after.hard.term, after.hard.vote) != (before.term, before.vote)
            # An empty write probes whether a full disk has space again, which only a transaction can show.
            is_empty = not writes.entries and not votes
            if not is_empty and wal.append(writes.entries, after.hard, votes=votes):
                for entry in writes.entries:
                    self._unfolded[entry.index] = entry
                self._state = after
                return
        # The transaction makes the WAL's records obsolete, so it must include their entries.
        self._fold(self._with_unfolded(writes))

    def fold(self) -> None:
        """Flushes the WAL into the tables and disables it. It is empty during a snapshot installation. Raises what
        `write` does.
        """
        self._wal = None
        if not self._state.installing:
            self._fold(self._with_unfolded(Writes()))

    def _fold(self, writes: Writes) -> None:
        """Stores ``writes``, which includes all that the WAL has, in one transaction. The WAL then starts anew."""
        stored = self._stored
        self._transact(lambda tables: put_writes(tables, writes, stored, advance(stored, writes)), writes)
        self._folded()
        if writes.splice is not None:
            self.splices += 1

    def _folded(self) -> None:
        self._state = self._stored
        self._unfolded = {}
        if self._wal is not None:
            self._wal.restart(self._stored)

    def _with_unfolded(self, writes: Writes) -> Writes:
        """``writes`` relative to the tables: merged with everything that is only in the WAL."""
        if self._state == self._stored:
            return writes
        cut = writes.truncate_from
        kept = [entry for index, entry in self._unfolded.items() if cut is None or index < cut]
        cut_in_tables = None  # a cut after the tables' last entry concerns only the WAL
        if cut is not None and cut <= self._stored.last:
            cut_in_tables = cut
        return structs.replace(
            writes,
            truncate_from=cut_in_tables,
            entries=[*kept, *writes.entries],
            hard_state=writes.hard_state or self._state.hard,
        )

    def install_step(self) -> bool:
        """Does one small, synced step of a snapshot's installation. It returns False after the last one, and raises as
        `write` does.
        """
        state = self._state
        if state.installing:
            self._transact(lambda tables: snapshot_install.take_step(tables, state, keys_max=self._step_keys_max), None)
            self._folded()
        return self._state.installing

    # ------------------------------------------------------------------------------------------------------- numbers
    def bounds(self) -> tuple[int, int]:
        """``(first index, last index)`` of the stored entries; ``(1, 0)`` when there are none."""
        return self._state.first, self._state.last

    def hard_state(self) -> HardState:
        """The term, vote and commit index as last written. ``commit`` is never above the last index (audit 9)."""
        return self._state.hard

    def applied(self) -> int:
        """The index of the last checkpoint, or 0. It is never above the last index."""
        return self._state.applied

    def joined(self) -> bool:
        """Whether the node has finished joining, and so may vote. A new directory has not (`raft.joining`)."""
        return self._state.joined

    def installing(self) -> bool:
        """Whether a snapshot is replacing the log. Until that is done, even after a restart, only `install_step` may be
        called."""
        return self._state.installing

    # -------------------------------------------------------------------------------------------------------- blocks
    def start(self) -> Boundary:
        """The end of what the log's own limits have removed. The messages up to the base follow it in `blocks`."""
        return self._state.start

    def has_blocks(self) -> bool:
        return self._state.compacted is not None

    def blocks_end(self) -> int:
        """The seq after which the next block would begin."""
        return self._state.blocks_end

    def block_bytes(self) -> int:
        compacted = self._state.compacted
        return 0 if compacted is None else compacted.bytes

    def peer_applied(self) -> int:
        """The entry that must be applied before the blocks are read (`Compacted`), or 0."""
        return self._state.peer_applied

    @contextmanager
    def blocks(self) -> Iterator[StoredBlocks]:
        """Reads blocks in one short transaction."""
        with self._reading() as tables:
            yield StoredBlocks(tables)

    def cleaned(self) -> bytes | None:
        """The last `Writes.cleaned`. None if it is missing or damaged, or if blocks have come from a peer since."""
        with self._reading() as tables:
            value = tables.get(layout.META, layout.CLEANED_KEY)
        with suppress(Damaged):
            return value and layout.unseal(layout.CLEANED_KEY, value)
        return None

    # ------------------------------------------------------------------------------------------------------- entries
    def entry(self, index: int) -> Entry:
        """The entry, checked by its CRC32C. `KeyError` if there is none."""
        unfolded = self._unfolded.get(index)
        if unfolded is not None:
            return layout.checked_entry(unfolded)
        with self._reading(views=True) as tables:
            return layout.decode_entry(index, _entry_value(tables, index))

    def entries(self, first: int, last: int, *, bytes_max: int) -> list[Entry]:
        """Checked entries from ``first`` to ``last`` or the log's end. It stops at the one that reaches
        ``bytes_max``."""
        found: list[Entry] = []
        taken = 0
        unfolded = self._unfolded
        with self._reading(views=True) as tables:
            state = tables.stored_state()
            if first < state.first:
                raise KeyError(first)
            for index in range(first, last + 1):
                if index <= state.last:
                    entry = layout.decode_entry(index, _entry_value(tables, index))
                elif index in unfolded:
                    entry = layout.checked_entry(unfolded[index])
                else:
                    break
                found.append(entry)
                taken += len(entry.command)
                if taken >= bytes_max:
                    break
        return found

    def term(self, index: int) -> int:
        """The term of an entry, for which only its header is checked. `KeyError` if there is none."""
        unfolded = self._unfolded.get(index)
        if unfolded is not None:
            return unfolded.term
        with self._reading(views=True) as tables:
            return layout.decode_term(index, _entry_value(tables, index))

    def crc(self, index: int) -> int:
        """The CRC32C that an entry's leader computed. Only its header is checked. `KeyError` if there is none."""
        unfolded = self._unfolded.get(index)
        if unfolded is not None:
            return unfolded.crc
        with self._reading(views=True) as tables:
            return layout.decode_crc(index, _entry_value(tables, index))

    # --------------------------------------------------------------------------------------------- what apply decided
    def record(self, index: int) -> EntryRecord:
        """The record of an entry at or below `applied`. `KeyError` if there is none."""
        with self._reading() as tables:
            return _record(tables, index)

    def records(self, first: int, last: int) -> list[EntryRecord]:
        with self._reading() as tables:
            state = tables.stored_state()
            return [_record(tables, index) for index in range(max(first, state.first), min(last, state.applied) + 1)]

    @contextmanager
    def entry_views(self) -> Iterator[EntryViews]:
        """Reads the runs that the topic index points to, in one transaction."""
        with self._reading(views=True) as tables:
            yield EntryViews(tables)

    def index_of_seq(self, seq: int) -> int | None:
        """The index of the entry with the message ``seq``; None if no stored record has it."""
        with self._reading() as tables:
            state = tables.stored_state()
            return find_seq(lambda index: _record(tables, index), state.first, state.applied, seq)

    def index_of_time(self, timestamp: int) -> int | None:
        """The index of the first entry with a message at or after ``timestamp`` (ns); None if all are earlier."""
        with self._reading() as tables:
            state = tables.stored_state()
            return find_time(lambda index: _record(tables, index), state.first, state.applied, timestamp)

    def rows(self) -> list[Pair]:
        """The rows that the state machine loads, as of the last checkpoint, in key order: none of users' tables."""
        return list(self.each_row())

    def each_row(self, *, of_base: bool = False) -> Iterator[Pair]:
        """Yields the rows that the state machine loads, in key order, as of the last checkpoint or ``of_base``. Read to
        the end: only there is a missing row noticed.
        """
        with self._reading() as tables:
            state = tables.stored_state()
            if of_base:
                yield from self._all_rows(tables, layout.BASE, state.base_rows)
            else:
                yield from self._all_rows(tables, layout.ROWS, state.rows)

    def row(self, key: bytes) -> bytes | None:
        """One row of the state machine's tables, as of the last checkpoint."""
        with self._reading() as tables:
            row = tables.get(layout.ROWS, key)
            if row is None:
                return None
            return layout.unseal(key, bytes(row))

    def base(self) -> SnapshotHead:
        """The description of the base, which is the derived state as of the entry before the first stored one."""
        return self._state.base

    def base_rows(self, first: int, *, after: bytes = b"", bytes_max: int | None = None) -> list[Pair]:
        """The base's rows after the key ``after``, in order, until they reach ``bytes_max``. `KeyError` if the log no
        longer begins at ``first``, because then the base has changed. Without a bound, only those that `rows` has."""
        with self._reading() as tables:
            state = tables.stored_state()
            if first != state.first:
                raise KeyError(first)
            if bytes_max is None and not after:
                return list(self._all_rows(tables, layout.BASE, state.base_rows))
            found = []
            size = 0
            for key, row in self._rows_behind(tables, layout.BASE, after):
                found.append((key, row))
                size += len(key) + len(row)
                if bytes_max is not None and size >= bytes_max:
                    break
            return found

    def _all_rows(self, tables: Tables, table: bytes, expected: int) -> Iterator[Pair]:
        count = 0
        for key, value in tables.items(table):
            row = self._unsealed(key, value)  # first, because a damaged key must not end the range unnoticed
            if key >= table_rows.SIZES_FROM:
                break
            count += 1
            yield key, row
        count += sum(1 + size.rows for size in self._sizes(tables, table).values())
        owned = tables.get(table, table_rows.OWNED_FROM)
        if owned is not None:
            count += 1 + table_rows.decode_size(self._unsealed(table_rows.OWNED_FROM, owned)).rows
        # A checksum can't show that a row is missing, and a state without one of its rows would differ from the other
        # nodes'.
        if count != expected:
            raise self._damaged(f"it has {count} rows, its state says {expected}")

    def _rows_behind(self, tables: Tables, table: bytes, after: bytes, before: bytes = b"\xff") -> Iterator[Pair]:
        for key, value in tables.items(table, behind=after):
            row = self._unsealed(key, value)  # first, because a damaged key must not end the range unnoticed
            if key >= before:
                return
            yield key, row

    def _unsealed(self, key: bytes, value: bytes) -> bytes:
        try:
            return layout.unseal(key, value)
        except Damaged as error:
            raise self._damaged(f"row {key!r} {error}") from error

    # ------------------------------------------------------------------------- users' tables, as of the last checkpoint
    def table_get(self, name: str, keys: Iterable[bytes], *, bytes_max: int) -> list[Pair]:
        """Those of ``keys`` that table ``name`` has, with their rows. It stops on reaching ``bytes_max``."""
        prefix = table_rows.key_prefix(name)
        found = []
        with self._reading() as tables:
            for key in keys:
                value = tables.get(layout.ROWS, prefix + key)
                if value is None:
                    self._check_neighbours(tables, prefix + key)
                    continue
                row = self._unsealed(prefix + key, value)
                found.append((key, row))
                bytes_max -= len(key) + len(row)
                if bytes_max <= 0:
                    break
        return found

    def table_scan(
        self, name: str, prefixes: Sequence[bytes], after: bytes, *, rows_max: int, bytes_max: int
    ) -> list[Pair]:
        """The keys and rows of table ``name`` whose keys come after ``after``, and have one of the ``prefixes`` of a
        `KeySet`. It stops on reaching ``rows_max`` or ``bytes_max``.
        """
        start = table_rows.key_prefix(name)
        found = []
        with self._reading() as tables:
            for prefix in prefixes:
                first = start + prefix.rstrip(b"\0")
                behind = max(_just_before(first), start + after)
                self._check_neighbours(tables, behind + b"\0")
                for key, row in self._rows_behind(tables, layout.ROWS, behind, before=start + prefix + b"\xff"):
                    found.append((key[len(start) :], row))
                    bytes_max -= len(key) - len(start) + len(row)
                    if len(found) >= rows_max or bytes_max <= 0:
                        return found
        return found

    def _check_neighbours(self, tables: Tables, key: bytes) -> None:
        """Checks the rows on both sides of ``key``. A damaged key hides its row, and can misdirect a search."""
        before, behind = tables.around(layout.ROWS, key)
        for row in filter(None, (before, behind)):
            self._unsealed(*row)
        is_before_misplaced = before is not None and before[0] >= key
        is_behind_misplaced = behind is not None and behind[0] < key
        if is_before_misplaced or is_behind_misplaced:
            raise self._damaged(f"the rows around {key!r} are out of order")

    def bytes_max(self) -> int:
        """How large the store can become, by its own limit and by the free space of its disk."""
        return 1 << 62

    def table_sizes(self, changes: Mapping[str, Mapping[bytes, bytes | None]] | None = None) -> dict[str, TableSize]:
        """The size of each table that has rows, or would have some after ``changes``."""
        with self._reading() as tables:
            sizes = self._sizes(tables, layout.ROWS)
            for name, rows in (changes or {}).items():
                sizes[name] = sizes_after(tables, layout.ROWS, name, rows)[table_rows.size_key(name)]
        return {name: size for name, size in sizes.items() if size.rows}

    def _sizes(self, tables: Tables, table: bytes) -> dict[str, TableSize]:
        rows = self._rows_behind(tables, table, table_rows.SIZES_FROM, before=table_rows.OWNED_FROM)
        return {key[1:].decode(): table_rows.decode_size(row) for key, row in rows}

    def owned_sizes(self, owner: str) -> dict[str, TableSize]:
        """By table, the size of the rows of ``owner``."""
        start = table_rows.owned_key(owner.encode())
        with self._reading() as tables:
            rows = self._rows_behind(tables, layout.ROWS, start, before=start + b"\xff")
            return {key[len(start) :].decode(): table_rows.decode_size(row) for key, row in rows}

    def owned_changes(self, changes: Mapping[str, Mapping[bytes, bytes | None]]) -> list[tuple[str, str, TableSize]]:
        """The owners and tables whose sizes ``changes`` would alter, with those sizes."""
        with self._reading() as tables:
            sizes = [sizes_after(tables, layout.ROWS, name, rows) for name, rows in changes.items()]
        owned = ((key, size) for of_table in sizes for key, size in of_table.items() if key > table_rows.OWNED_FROM)
        return [(*table_rows.split_owned_key(key), size) for key, size in owned]

    def owned_page(self, after: tuple[str, str], rows_max: int) -> list[tuple[str, str, TableSize]]:
        """A page of `owned_sizes` for all owners: the owners and tables that follow ``after``, with their sizes."""
        start = table_rows.owned_key(after[0].encode(), after[1])
        with self._reading() as tables:
            rows = islice(self._rows_behind(tables, layout.ROWS, start, before=table_rows.ROWS_FROM), rows_max)
            return [(*table_rows.split_owned_key(key), table_rows.decode_size(row)) for key, row in rows]

    def _damaged(self, what: str) -> StoreError:
        return StoreError(f"{self.directory} is damaged: {what}")


def _just_before(key: bytes) -> bytes:
    """A key that is less than ``key``, with no stored key between them: no UTF-8 has the byte 0xFF."""
    if key[-1] == 0:
        return key[:-1]
    return key[:-1] + bytes([key[-1] - 1, 0xFF])


def _entry_value(tables: Tables, index: int) -> bytes:
    return _value(tables, layout.ENTRIES, index)


def _record(tables: Tables, index: int) -> EntryRecord:
    return layout.decode_record(index, bytes(_value(tables, layout.RECORDS, index)))


def _value(tables: Tables, table: bytes, index: int) -> bytes:
    value = None
    if index > 0:
        value = tables.get(table, layout.index_key(index))
    if value is None:
        raise _absence(tables, table, index)
    return value


def _absence(tables: Tables, table: bytes, index: int) -> Exception:
    """The error for an entry or record that ``table`` lacks: `CorruptEntry` if it should be there."""
    state = tables.stored_state()
    if table == layout.ENTRIES:
        last = state.last
        damage = "is missing"
    else:
        last = state.applied
        damage = "has lost its record"
    if state.first <= index <= last:
        return layout.corrupt_entry(index, damage)
    return KeyError(index)
