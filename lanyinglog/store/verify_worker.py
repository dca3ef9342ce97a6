"""The scanner of an offline check, which runs in its own process because corruption may crash it.

`verify` runs it as ``python -m lanyinglog.store.verify_worker DIRECTORY DESCRIPTOR``. The scan goes through each
`Phase` in order, and prints one JSON line per problem. It keeps its position and its counts in a `ScanPosition`, which
is memory shared with the supervisor. If corruption inside LMDB's own pages kills the scan (SIGSEGV, SIGBUS, or an
assertion in liblmdb), a new one resumes after that position.

Entries and records are fetched one by one, by the indexes that the state names, not with a cursor. So a missing one is
detected, and a damaged one does not hide others. The file is opened read-only and without a lock, because the
supervisor holds the directory.
"""

from __future__ import annotations

import json
import mmap
import os
import resource
import sys
from collections.abc import Callable
from dataclasses import asdict
from enum import IntEnum
from functools import partial
from typing import Any

import lmdb
import lmdb.verify

from lanyinglog.errors import CorruptEntry, StoreError
from lanyinglog.store import layout, wal
from lanyinglog.store.blocks import Block
from lanyinglog.store.layout import Damaged
from lanyinglog.store.meta_pages import find_problem
from lanyinglog.store.state import LogState, StoredStart, at_base, discontinuity, follow
from lanyinglog.store.types import BLOCK_ENTRIES

_verify_structure: Callable[[str], list[str]] = lmdb.verify.verify


class Phase(IntEnum):
    """The order of the scan. Entries and records can be resumed at an index. Other phases can only be skipped."""

    PAGES = 0
    META = 1
    ENTRIES = 2
    RECORDS = 3
    ROWS = 4
    POSTINGS = 5
    BASE = 6
    DONE = 7


class Cell(IntEnum):
    """The values in a `ScanPosition`, each a u64: where the scan is, and how many intact values it has found."""

    PHASE = 0
    INDEX = 1
    ENTRIES = 2
    RECORDS = 3
    MESSAGES = 4
    LAST_SEQ = 5
    LAST_TIMESTAMP = 6
    ROWS = 7
    POSTINGS = 8
    BASE_ROWS = 9
    BLOCKS = 10


class ScanPosition:
    """The position and counts of a scan (`Cell`), in a file that both the scanner and its supervisor map."""

    def __init__(self, descriptor: int) -> None:
        size = 8 * len(Cell)
        if os.fstat(descriptor).st_size < size:
            os.ftruncate(descriptor, size)
        self._map = mmap.mmap(descriptor, size)
        self.cells = memoryview(self._map).cast("Q")

    def close(self) -> None:
        self.cells.release()
        self._map.close()


class Scan:
    """One pass over ``directory``, starting at ``position``. Problems go to ``report(kind, index, message)``."""

    def __init__(self, directory: str, position: ScanPosition, report: Callable[..., None]) -> None:
        self._directory = directory
        self._data = os.path.join(directory, layout.DATA_FILE)
        self._cells = position.cells
        self._report = report
        self._state = LogState()
        self._trusted = False
        self._databases: dict[bytes, Any] = {}

    def run(self) -> None:
        phases: dict[Phase, Callable[[], None]] = {
            Phase.PAGES: self._walk_pages,
            Phase.META: partial(self._open, quiet=False),
            Phase.ENTRIES: self._walk_entries,
            Phase.RECORDS: self._walk_records,
            Phase.ROWS: partial(self._walk_keys, layout.ROWS, "row", Cell.ROWS, layout.unseal),
            Phase.POSTINGS: self._walk_postings,
            Phase.BASE: self._walk_base,
        }
        cells = self._cells
        if cells[Cell.PHASE] > Phase.META:
            self._open(quiet=True)
        for phase, walk in phases.items():
            if phase >= cells[Cell.PHASE]:
                cells[Cell.PHASE] = phase
                walk()
                if cells[Cell.PHASE] == Phase.DONE:
                    return
                cells[Cell.INDEX] = 0
        cells[Cell.PHASE] = Phase.DONE

    def _walk_pages(self) -> None:
        """Checks LMDB's structure with LMDB's own verifier, and whether the meta pages agree."""
        problem = find_problem(self._data)
        if problem is not None:
            self._report("pages", None, problem)
        try:
            for message in _verify_structure(self._directory):
                self._report("pages", None, message)
        except lmdb.verify.VerifyError as error:
            self._report("pages", None, str(error))

    def _open(self, *, quiet: bool) -> None:
        """Opens the environment and reads the meta values. Without them the scan ends."""
        try:
            self._env = lmdb.open(
                os.fsencode(self._directory),
                map_size=max(os.path.getsize(self._data), mmap.PAGESIZE),
                max_dbs=len(layout.DATABASES),
                readonly=True,
                lock=False,
                lib_version=layout.LMDB_VERSION,
            )
            with self._env.begin() as txn:
                names = layout.databases_in(txn.get)
            self._databases = {name: self._env.open_db(name, create=False) for name in names}
            self._txn = self._env.begin()
            get = partial(self._txn.get, db=self._databases[layout.META])
            whose, self._state, has_wal = layout.read_meta(self._directory, get, self._txn.id())
            self._trusted = True
        except lmdb.Error as error:
            self._report("meta", None, f"the environment can't be opened: {error}")
            self._cells[Cell.PHASE] = Phase.DONE
        except StoreError as error:
            self._state = self._guess_state()
            if not quiet:
                self._report("meta", None, error.message)
        else:
            if not quiet:
                self._check_state(whose, self._read_wal() if has_wal else self._state)

    def _read_wal(self) -> LogState:
        """Checks and counts the entries in the WAL, and returns the log's state including them."""
        try:
            found = wal.read(self._directory, wal.load(self._directory), self._state)
        except (StoreError, CorruptEntry) as error:
            self._report("wal", None, error.message)
            return self._state
        for number in found.rebuilt:
            if number < found.number - 1:
                self._report("wal", None, f"record {number} of the wal has a damaged sector, which a start repairs")
        self._cells[Cell.ENTRIES] += len(found.entries)
        return found.state

    def _check_state(self, whose: layout.Identity, newest: LogState) -> None:
        state = self._state
        hard = newest.hard
        print(json.dumps({**asdict(whose), "first": state.first, "last": newest.last, "applied": state.applied}))
        print(json.dumps({"term": hard.term, "vote": hard.vote, "commit": hard.commit}), flush=True)
        if hard.commit > newest.last:
            self._report("meta", None, f"the commit index is {hard.commit}, the last entry {newest.last}")
        if state.applied > state.last:
            self._report("meta", None, f"the applied index is {state.applied}, the last entry {state.last}")
        if state.installing:
            print(json.dumps({"installing": True}), flush=True)
            self._cells[Cell.PHASE] = Phase.DONE  # the old log is being removed, and the new one is not there yet
        for name, wanted in layout.expected_counts(state).items():
            count = self._count(name)
            if count != wanted:
                self._report("meta", None, f"there are {count} {name.decode()}, the state says {wanted}")

    def _guess_state(self) -> LogState:
        """Bounds for the scan when the state is lost: as many entries and records as LMDB counts."""
        return LogState(last=self._count(layout.ENTRIES), applied=self._count(layout.RECORDS))

    def _walk_entries(self) -> None:
        cells, state = self._cells, self._state
        term = 0
        for index in range(max(state.first, cells[Cell.INDEX]), state.last + 1):
            cells[Cell.INDEX] = index
            value = self._fetch(layout.ENTRIES, index, "entry")
            if value is None:
                continue
            try:
                found = layout.decode_term(index, value)
                if found < term:
                    self._report("entry", index, f"entry {index} has term {found}, the one before {term}")
                term = found
                layout.decode_entry(index, value)
            except CorruptEntry as error:
                self._report("entry", index, error.message)
                continue
            cells[Cell.ENTRIES] += 1
        if self._trusted and term > state.hard.term:
            self._report("meta", None, f"the term is {state.hard.term}, an entry has term {term}")

    def _walk_records(self) -> None:
        cells, state = self._cells, self._state
        start = max(state.first, cells[Cell.INDEX])
        before: StoredStart | None = at_base(state) if start == state.first else None
        for index in range(start, state.applied + 1):
            cells[Cell.INDEX] = index
            value = self._fetch(layout.RECORDS, index, "record")
            try:
                record = None if value is None else layout.decode_record(index, value)
            except CorruptEntry as error:
                self._report("record", index, error.message)
                record = None
            if record is None:
                before = None  # the next record has nothing to be compared with
                continue
            problem = None if before is None else discontinuity(before, record)
            if problem is not None:
                self._report("record", index, problem)
            before = follow(before or StoredStart(), record)
            cells[Cell.RECORDS] += 1
            cells[Cell.MESSAGES] += record.count
            cells[Cell.LAST_SEQ] = before.next_seq - 1
            cells[Cell.LAST_TIMESTAMP] = before.last_timestamp
        if before is not None and self._trusted and before.next_seq != state.next_seq:
            self._report("meta", None, f"the records end at seq {before.next_seq}, the state says {state.next_seq}")

    def _walk_postings(self) -> None:
        oldest, newest = (index // BLOCK_ENTRIES for index in (self._state.first, self._state.applied))

        def check(key: bytes, value: bytes) -> None:
            _, block = layout.decode_posting(key, value)
            if self._trusted and not oldest <= block <= newest:
                raise Damaged(f"is of block {block}, but the log has only blocks {oldest} to {newest}")

        self._walk_keys(layout.POSTINGS, "posting", Cell.POSTINGS, check)

    def _walk_base(self) -> None:
        """Checks what remains of the entries before the first: the base's rows, and the blocks."""
        self._walk_keys(layout.BASE, "base row", Cell.BASE_ROWS, layout.unseal)
        self._walk_blocks()

    def _walk_blocks(self) -> None:
        cells, state = self._cells, self._state
        covered = state.start.seq

        def check(key: bytes, value: bytes) -> None:
            nonlocal covered
            after, covered = covered, int.from_bytes(key)
            block = Block(key, value)
            if self._trusted and block.after != after:
                raise Damaged(f"begins after seq {block.after}, and the one before it ends at {after}")
            cells[Cell.MESSAGES] += sum(run.messages for run in block.runs() if run.last_seq <= state.base_seq)

        if layout.BLOCKS in self._databases:
            self._walk_keys(layout.BLOCKS, "block", Cell.BLOCKS, check)
        if self._trusted and covered != state.blocks_end:
            self._report("block", None, f"the blocks end at seq {covered}, the state says {state.blocks_end}")

    def _walk_keys(self, name: bytes, kind: str, cell: Cell, check: Callable[[bytes, bytes], object]) -> None:
        """Runs ``check`` on each key and value of the database ``name``, counts the intact ones, and reports the
        others.

        It uses a cursor, because only the database knows these keys. It reads no more of them than LMDB counts, because
        damaged pages may form a cycle.
        """
        before = b""
        try:
            cursor = self._txn.cursor(db=self._databases[name])
            for _, (key, value) in zip(range(self._count(name)), cursor, strict=False):
                message = f"{kind} {key.hex() if kind in ('posting', 'block') else repr(key)}"
                try:
                    check(key, value)
                    self._cells[cell] += 1
                except Damaged as error:
                    self._report(kind, None, f"{message} {error}")
                if key <= before:
                    self._report(kind, None, f"{message} is out of order")
                before = key
        except lmdb.Error as error:
            self._report(kind, None, f"the {name.decode()} behind {before!r} can't be read: {error}")
            self._renew()

    def _fetch(self, name: bytes, index: int, kind: str) -> bytes | None:
        """The value of an index. If it is missing or can't be read, that is reported, and this is None."""
        try:
            value = self._txn.get(layout.index_key(index), db=self._databases[name])
        except lmdb.Error as error:
            self._report(kind, index, f"{kind} {index} can't be read: {error}")
            self._renew()
            return None
        if value is None:
            self._report(kind, index, f"{kind} {index} is missing")
        return value

    def _count(self, name: bytes) -> int:
        if name not in self._databases:
            return 0
        return int(self._txn.stat(self._databases[name])["entries"])

    def _renew(self) -> None:
        """Replaces the read transaction, because after a damaged page LMDB refuses all further reads in the old one."""
        self._txn.abort()
        self._txn = self._env.begin()


def print_problem(kind: str, index: int | None, message: str) -> None:
    print(json.dumps([kind, index, message]), flush=True)


def main(arguments: list[str]) -> None:
    """Runs a scan, and prints its problems. The arguments are the directory, and the file descriptor of the
    `ScanPosition`.
    """
    directory, descriptor = arguments
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # this process may die as part of its work: no core dumps
    Scan(directory, ScanPosition(int(descriptor)), print_problem).run()


if __name__ == "__main__":
    main(sys.argv[1:])
