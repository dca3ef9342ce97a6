"""The LMDB implementation of `StoredLog`: each write is one atomic, synced transaction, or a `wal` record if small.

Opening locks the directory with an flock on ``owner.lock``, because LMDB's own locks do not help if one process opens
an environment twice. Then format, log, node and cluster are checked, and the `LogState` is read. From then on only
`write` and `install_step` change anything. `erase` overwrites only bytes that no value uses.

LMDB runs in its default mode: it writes changed pages copy-on-write, syncs them, and then writes and syncs the meta
page that points to them. ``metasync=False`` may lose the last transaction in a power cut, and ``writemap`` turns a full
disk into SIGBUS. Neither is used.

Every read but `hot_copy` and `long_read` is a short transaction that ends with the call, because an open reader pins
all pages that were freed since it began. `stored_log` reads and writes the log, and checks what it reads.

A full disk or map aborts the transaction and leaves the store unchanged (`StorageFull`). Any other write error is a
fatal `OSError`, because after a failed sync the next one can succeed although data is missing. So every later `write`
raises it again, and the caller ends the process.

An I/O error while a mapped page is read is not handled here: the kernel ends the process with SIGBUS.
"""

from __future__ import annotations

import errno
import os
import shutil
import struct
import sys
import threading
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import lmdb

from lanyinglog.errors import StorageFull, StoreError
from lanyinglog.store import erasure, hot_copy, layout, wal
from lanyinglog.store.direct_io import BlockFile
from lanyinglog.store.directory import make_directory, sync_directory, take_directory
from lanyinglog.store.durability import flush_drive
from lanyinglog.store.durability import sync_data as _sync
from lanyinglog.store.external_readers import is_pid_taken
from lanyinglog.store.index_files import IndexDirectory
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_tables import Tables
from lanyinglog.store.meta_pages import KNOWN_LAYOUT, check_pages
from lanyinglog.store.pages import PageFile
from lanyinglog.store.reserve import (
    COPIED_PAGES,
    FULL,
    PAGES_PER_TRANSACTION,
    RESERVE_BYTES,
    REUSE_BYTES,
    SpaceReserve,
    Usage,
    longest_run,
    pages_at_most,
)
from lanyinglog.store.snapshot_install import step_pages
from lanyinglog.store.state import LogState
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Writes
from lanyinglog.store.wal import Wal

MAP_BYTES = (1 << 40) if sys.maxsize > 1 << 32 else (1 << 30)
"""The address space to reserve, and so the maximum size of a log: 1 TiB, or 1 GiB on a 32-bit machine. It takes no disk
space until it is used. To enlarge it while a node runs, `set_mapsize` would have to stop every reader.
"""

_MAP_BYTES_MIN = 1 << 28
_MAP_BYTES_NEW = 1 << 20
_WAL_STEP_BYTES = 256 << 10


class LmdbStore(StoredLog):
    """A `StoredLog` in a data directory. Create one with `open`; `close` only when no other call is running."""

    def __init__(
        self, directory: str, owner: int, data: int, folder: int, env: lmdb.Environment, identity: Identity, limit: int
    ) -> None:
        self.directory = directory
        self.identity = identity
        self.index_files = IndexDirectory(directory)
        self._owner = owner
        self._env = env
        self._page_bytes: int = env.stat()["psize"]
        self._data = data
        self._has_capacity = True
        self.map_bytes: int = min(limit, env.info()["map_size"])
        """Less than was asked for if the process may not have that much address space."""
        self._reserve = SpaceReserve(data, limit=self.map_bytes)
        self._state_peak = 0, 0  # the most pages that the state has had since the base, and at which entry
        self._free_run = 0  # contiguous free bytes, at least; looked for only when the file's end is used up
        self._writing = threading.Lock()
        self._changing_pages = threading.Lock()  # held by a transaction, or by a step of the eraser
        self._changing_wal = threading.Lock()
        self._folder = folder
        self._eraser = erasure.Eraser(env, data=data, folder=folder, alone=self._alone, overwrite=self._overwrite)
        self._wal_written = 0, 0  # the transaction that the newest record follows, and where that record ends
        self._wal_zero_from = wal.WAL_BYTES
        self._failure: OSError | None = None
        self._databases = self._open_databases()
        with self._reading() as tables:
            get = partial(tables.get, layout.META)
            stored, self._stored, has_wal = layout.read_meta(directory, get, tables.txn.id())
            counts = {name: tables.count(name) for name in self._databases}
        # A node on another node's directory would take over its votes and acknowledgements.
        if stored != identity:
            raise StoreError(f"{directory} belongs to {_describe(stored)}, not to {_describe(identity)}")
        _check_counts(directory, self._stored, counts)
        self._needs_wal = has_wal
        # The storage format says whether the WAL was in use. After a clean stop LMDB has every entry, so a missing WAL
        # is no loss.
        if has_wal:
            found = wal.read(directory, wal.load(directory), self._stored)
        else:
            found = wal.nothing(self._stored)
        self._state, self._unfolded = found.state, found.entries
        self.recovered_wal = found._replace(entries={})
        """What was found in the WAL when the store was opened."""
        self._wal_file: BlockFile | None = None
        self._usage = self._measure()
        self._widen_map()

    def _widen_map(self) -> None:
        """Enlarges LMDB's map if the log is opened close to its limit, so that it can exceed that in order to free
        itself. The log may have no reserve: an earlier release kept a smaller one, a follower uses it up, or the limit
        was lowered.
        """
        needed = self._end(0) + 4 * (RESERVE_BYTES + self._usage.copy + self._usage.base_lacks)
        is_close = self._reserve.limit < min(needed, 2 * self._end(0) + RESERVE_BYTES)
        if is_close and self._stored.last:
            try:
                self._env.set_mapsize(needed)
            except lmdb.Error as error:
                raise StoreError(f"{self.directory}: no address space for a map of {needed} bytes") from error
            self._databases = self._open_databases()

    @classmethod
    def open(
        cls,
        directory: str | os.PathLike[str],
        *,
        log: str = "main",
        node: str,
        cluster: str = "",
        map_bytes: int = MAP_BYTES,
        create: bool = True,
    ) -> LmdbStore:
        """Opens the store in ``directory``, or creates one if there is none and ``create`` is set. `StoreError` says
        why it can't be used.
        """
        path = os.path.abspath(os.fspath(directory))
        data = os.path.join(path, layout.DATA_FILE)
        identity = Identity(log, node, cluster)
        if not create and not os.path.exists(data):
            raise StoreError(f"{path} holds no log")
        try:
            with ExitStack() as undo:
                make_directory(path)
                owner = take_directory(path)
                undo.callback(os.close, owner)
                if not os.path.exists(data):
                    _create(path, identity)
                # Erasure may have torn a page, which must be whole again before anything reads the file.
                _recover(path)
                check_pages(data)
                folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)  # the directory may be renamed
                undo.callback(os.close, folder)
                # Must stay open until LMDB has closed its own: closing any descriptor of a file drops all its locks.
                descriptor = os.open(data, os.O_RDWR | os.O_CLOEXEC)
                undo.callback(os.close, descriptor)
                env = _open_environment(path, map_bytes)
                undo.callback(env.close)
                # A reader that was killed keeps its slot, and with it pages that could never be reused.
                env.reader_check()
                _extend_file(data, env)
                store = cls(path, owner, descriptor, folder, env, identity, map_bytes)
                undo.pop_all()
                return store
        except OSError as error:
            raise StoreError(f"{path} can't be used: {error}") from error

    def _open_databases(self) -> dict[bytes, Any]:
        try:
            # LMDB keeps the handles only if the transaction that opened them commits.
            with self._env.begin(write=True) as txn:
                return {name: self._env.open_db(name, txn=txn, create=False) for name in layout.databases_in(txn.get)}
        except lmdb.Error as error:
            raise StoreError(f"{self.directory} holds an LMDB environment that is not a lanyinglog log") from error

    @contextmanager
    def _reading(self, *, views: bool = False) -> Iterator[Tables]:
        try:
            transaction = self._env.begin(buffers=True) if views else self._env.begin()
            with transaction as txn:
                yield Tables(self.directory, txn, self._databases)
        except lmdb.Error as error:
            if is_pid_taken(error):
                message = f"a process in another container is reading it, with the same pid {os.getpid()}"
                raise StoreError(
                    f"{self.directory} can't be used: {message}; restart when that process has exited"
                ) from error
            raise StoreError(f"{self.directory}: {error}") from error

    def hot_copy(self) -> Generator[hot_copy.Part, None, None]:
        had_capacity = self._has_capacity

        def check() -> None:
            if had_capacity and not self._has_capacity:  # publishes come first: ending the copy may free pages for them
                raise StorageFull(f"the disk of {self.directory} became full during the copy")

        try:
            if not os.path.samestat(os.stat(os.path.join(self.directory, layout.DATA_FILE)), os.fstat(self._data)):
                raise StoreError(f"{self.directory} was replaced while its node was running")
            # The WAL is read before the tables, so an entry that is flushed meanwhile is in at least one of them.
            newest = wal.load(self.directory)
            with self._reading():
                yield from hot_copy.parts(newest, self._data, self._env, check)
        except OSError as error:
            raise StoreError(f"cannot read {self.directory}: {error}") from error

    def begin_wal(self) -> None:
        """Enables the WAL for small entries, unless the disk has no space for it. Raises `StorageFull` if the WAL has
        entries that may not be durable, and there is no space to rewrite them. A node that started anyway would
        acknowledge them to its leader (P1).
        """
        try:
            self._wal_file = BlockFile(wal.open_file(self.directory), wal.WAL_BYTES)
            self._needs_wal = True
            at, number = self._write_again()
        except (OSError, StorageFull) as error:
            if isinstance(error, OSError) and error.errno not in FULL:
                raise StoreError(f"{self.directory} can't be used: {error}") from error
            # The disk is full, so the log runs without a WAL. What only the WAL has must get into LMDB first.
            self._needs_wal = False
            if self._state != self._stored:
                self._fold(self._with_unfolded(Writes()))
            return
        self._wal = Wal(self._write_wal, self._stored, at=at, number=number)

    def _write_again(self) -> tuple[int, int]:
        """Makes the recovered WAL durable, and returns the position and number of the next record. The last process may
        have exited because it could not sync it. The kernel then still serves those pages, and considers them clean.
        """
        at, number = self.recovered_wal.at, self.recovered_wal.number
        try:
            super().fold()
            return 0, 0
        except StorageFull:
            # LMDB has no room for the entries. Writing the same records in their place needs none, and syncs them too.
            found = wal.load(self.directory)
            if not number or found is None:
                raise
            self._write_wal(0, found[:at])
            return at, number

    def _write_wal(self, at: int, data: bytes) -> None:
        with self._changing_wal:
            self._wal_zero_from = max(self._wal_zero_from, at + len(data))
            self._wal_written = self._stored.transaction, at + len(data)
            self._write_blocks(at, data)

    def _write_blocks(self, at: int, data: bytes) -> None:
        # After a failed sync, the kernel may report success for data that it has dropped.
        if self._failure is not None:
            raise self._failure
        file = self._wal_file
        assert file is not None
        self.check_file()  # not after the sync, when each system call costs ten times as much
        try:
            written = file.write(at, data)
            _sync(file.descriptor)
        except OSError as error:
            if error.errno in FULL:  # some file systems need free space even to overwrite
                raise StorageFull(f"the disk of {self.directory} is full: {error}") from error
            raise self._failed(error.errno or errno.EIO, str(error)) from error
        if written != len(data):
            raise StorageFull(f"the disk of {self.directory} is full: its wal could not be written")

    def write(self, writes: Writes) -> None:
        copies_pages = writes.checkpoint or writes.trim or writes.splice
        if copies_pages and (not self._has_capacity or self.room.bytes < self.room.copy_bytes):
            super().write(Writes())  # LMDB reuses the pages that a transaction frees only after the next one
        super().write(writes)

    def fold(self) -> None:
        self._needs_wal = False
        super().fold()

    def erase(self) -> erasure.ErasureSteps:
        """Overwrites the remains of deleted values in the data file and the WAL, in one pass of many steps (`erasure`).
        After it, they have nothing that was deleted before it began. Its steps may run beside reads and writes, but
        only one pass at a time. Close it before the store.

        `StoreError` or `StorageFull` ends the pass, and the store stays usable. `OSError` is fatal, as for `write`.
        """
        if not KNOWN_LAYOUT:
            raise StoreError("the pages of a data file can be erased only on a 64-bit little-endian machine")
        try:
            yield from self._erase_wal()
            yield from self._eraser.steps(self._stored.applied)
        except (OSError, lmdb.Error, struct.error) as error:
            if error is self._failure:
                raise
            raise StoreError(f"{self.directory}: {error}") from error

    def _erase_wal(self) -> erasure.ErasureSteps:
        """Clears the records that a transaction has made obsolete, from the end of the file backwards."""
        if self._wal is None:
            return
        for _ in range(wal.WAL_BYTES // _WAL_STEP_BYTES):
            with self._changing_wal:
                transaction, end = self._wal_written
                # Records that follow the newest transaction have entries that LMDB lacks, so they must stay.
                needed = end if transaction == self._stored.transaction else 0
                stop = self._wal_zero_from
                start = max(needed, stop - _WAL_STEP_BYTES)
                if start >= stop:
                    return
                self._write_blocks(start, bytes(stop - start))
                self._wal_zero_from = start
            yield erasure.ErasureNeed.NOTHING

    @contextmanager
    def _alone(self) -> Iterator[None]:
        with self._changing_pages:
            if self._failure is not None:
                raise self._failure
            yield

    def _overwrite(self, pages: Sequence[tuple[int, bytes]]) -> None:
        try:
            for number, content in pages:
                if os.pwrite(self._data, content, number * self._page_bytes) != len(content):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            _sync(self._data)
        except OSError as error:
            if error.errno in FULL:
                raise StorageFull(f"the disk of {self.directory} is full: {error}") from error
            raise self._failed(error.errno or errno.EIO, str(error)) from error

    def bytes_used(self) -> int:
        return self._end(0)

    def bytes_occupied(self) -> int:
        """The bytes of the pages in use and of the reserve. Publishes are refused when this reaches the limit, and a
        trim lowers it.
        """
        return self._end(PAGES_PER_TRANSACTION) + self._usage.shortfall + self._usage.kept

    def _transact(self, change: Callable[[Tables], LogState], writes: Writes | None) -> None:
        alone = self._writing.acquire(blocking=False)
        assert alone, "two writes at a time"
        self._changing_pages.acquire()
        is_allocated = True
        try:
            if self._failure is not None:
                raise self._failure
            if writes is None:
                pages, is_plain = step_pages(self._page_bytes), False
            else:
                pages = pages_at_most(writes, self._page_bytes, self._tree_pages)
                is_plain = writes.truncate_from is None and not writes.repairs
            is_allocated = self._prepare(pages, writes)
            self._eraser.note_transaction(pages, is_plain=is_plain)
            with self._env.begin(write=True) as txn:
                databases = self._databases
                if layout.BLOCKS not in databases:  # the log is of an earlier release
                    databases = databases | {layout.BLOCKS: self._env.open_db(layout.BLOCKS, txn=txn)}
                after = change(Tables(self.directory, txn, databases))._replace(transaction=txn.id())
                # The state changes each time, so a sync happens each time: LMDB skips it if no page has changed.
                meta, version = databases[layout.META], layout.format_of(after, has_wal=self._needs_wal)
                txn.put(layout.STATE_KEY, layout.encode_state(after), db=meta)
                txn.put(layout.FORMAT_KEY, layout.encode_format(version), db=meta)
            # A database that this transaction has created exists only now that it has committed.
            self._databases = databases
            self._flush_meta_page()
            self.check_file()
            self._stored = after
            self._free_run -= pages * self._page_bytes
            self._has_capacity = self._renew_reserve()
        except lmdb.Error as error:
            self._eraser.forget()  # it may have written into free pages
            self._has_capacity = False
            raise self._write_error(error, is_allocated=is_allocated) from error
        finally:
            self._changing_pages.release()
            self._writing.release()

    def _flush_meta_page(self) -> None:
        """Flushes the drive's cache after a commit, on systems that need it. LMDB writes the page that commits a
        transaction with ``O_DSYNC``, which is not durable on macOS.
        """
        try:
            flush_drive(self._data)
        except OSError as error:
            raise self._failed(error.errno or errno.EIO, str(error)) from error

    def check_file(self) -> None:
        """`OSError` if the data file or the WAL was deleted. Writes to them would succeed, because the kernel keeps
        them until this process ends.
        """
        if os.fstat(self._data).st_nlink == 0:
            raise self._failed(errno.ENOENT, "its data file was deleted")
        if self._wal_file is not None and self._wal_file.is_deleted():
            raise self._failed(errno.ENOENT, "its wal was deleted")

    def _end(self, pages: int) -> int:
        """The size of the file in bytes once it has ``pages`` more."""
        return int(self._env.info()["last_pgno"] + 1 + pages) * self._page_bytes

    def _tree_pages(self, table: bytes) -> int:
        """The number of branch and leaf pages of a table."""
        with self._reading() as tables:
            tree = tables.txn.stat(self._databases[table])
        return int(tree["branch_pages"] + tree["leaf_pages"])

    def _prepare(self, pages: int, writes: Writes | None) -> bool:
        """Preallocates ``pages``, and returns whether the disk had them. A transaction usually takes far fewer, and
        reuses free ones. So it is refused untried only if its entries can't fit."""
        with suppress(StorageFull):
            self._set_aside(pages)
            return True
        entry_bytes = 0
        if writes:
            entry_bytes = sum(len(entry.command) for entry in writes.entries)
        self._set_aside(max(0, entry_bytes - self._usage.free) // self._page_bytes)
        return False

    def _set_aside(self, pages: int) -> None:
        end = min(self._end(pages), self._env.info()["map_size"])
        try:
            if self._reserve.set_aside(end, shortfall=self._usage.shortfall, owed=self.owed_bytes):
                self._env.reader_check()  # the file may be growing because a killed reader still holds pages
        except OSError as error:
            if error.errno not in FULL:
                raise self._failed(error.errno or errno.EIO, str(error)) from error
            raise StorageFull(f"the disk of {self.directory} is full: {error}") from error

    def _renew_reserve(self) -> bool:
        """Refills the reserve after a transaction, updates `room`, and returns whether the reserve is complete. The
        transaction may have taken a few pages of it, above all while a backup keeps freed pages from being reused. The
        disk is full only if it refuses to replace them.
        """
        end, self._usage = self._end(PAGES_PER_TRANSACTION), self._measure()
        with suppress(StorageFull):
            self._set_aside(PAGES_PER_TRANSACTION)
        spare = self._reserve.spare(end)
        has_reserve = spare - self._usage.shortfall >= self._usage.kept
        if has_reserve and max(spare, self._free_run) < REUSE_BYTES and KNOWN_LAYOUT:
            before = self._eraser.reusable_before()
            lists = (pages for transaction, pages in PageFile(self._data).free_list() if transaction < before)
            self._free_run = longest_run(lists, RESERVE_BYTES // self._page_bytes) * self._page_bytes
        self.room = self._reserve.room(end, self._usage, self._free_run)
        return has_reserve and max(spare, self._free_run) >= REUSE_BYTES

    def bytes_max(self) -> int:
        on_disk = os.fstat(self._data).st_size + shutil.disk_usage(self.directory).free
        return min(self._reserve.limit, on_disk)

    def has_capacity(self) -> bool:
        return self._has_capacity

    def _measure(self) -> Usage:
        """Counts the file's pages. The few that list the free ones count as free."""
        with self._reading() as tables:
            trees = {b"": self._env.stat()} | {
                name: tables.txn.stat(database) for name, database in self._databases.items()
            }
        nodes = {name: tree["branch_pages"] + tree["leaf_pages"] for name, tree in trees.items()}
        used = {name: nodes[name] + tree["overflow_pages"] for name, tree in trees.items()}
        # The base goes through every size that the state has had, even if those rows are deleted by now.
        if used[layout.ROWS] >= self._state_peak[0] or self._stored.first > self._state_peak[1]:
            self._state_peak = used[layout.ROWS], self._stored.applied
        tree = max(nodes[layout.ROWS], nodes[layout.BASE])
        uncopied = 3 * max(0, tree - COPIED_PAGES) // 4
        return Usage(
            free=self._end(-sum(used.values())),
            copy=(tree - uncopied + nodes[layout.POSTINGS]) * self._page_bytes,
            base_lacks=max(0, self._state_peak[0] - used[layout.BASE]) * self._page_bytes,
            state=max(used[layout.ROWS], used[layout.BASE]) * self._page_bytes,
            uncopied=uncopied * self._page_bytes,
        )

    def _write_error(self, error: lmdb.Error, *, is_allocated: bool) -> Exception:
        if isinstance(error, lmdb.MapFullError):
            return StorageFull(f"{self.directory} has reached the {self._reserve.limit} bytes it may use")
        # LMDB reports a write that a full disk cut short as EIO. A retry is safe even if the disk has failed instead:
        # it writes all of its pages again, and after a failed write of the meta page LMDB refuses it, which is fatal.
        if error.code in FULL or (error.code == errno.EIO and not is_allocated):
            return StorageFull(f"the disk of {self.directory} is full: {error}")
        # LMDB's own codes are negative. Whatever they mean, this environment can't be written any more.
        code = error.code if error.code > 0 else errno.EIO
        return self._failed(code, str(error))

    def _failed(self, code: int, message: str) -> OSError:
        self._failure = OSError(code, f"{self.directory}: {message}")
        return self._failure

    def close(self) -> None:
        with self._writing:
            if self._owner >= 0:
                self._env.close()
                os.close(self._data)
                os.close(self._folder)
                if self._wal_file is not None:
                    self._wal_file.close()
                os.close(self._owner)
                self._owner = -1


def open_lmdb(path: str, map_bytes: int, *, lock: bool) -> lmdb.Environment:
    """Opens the LMDB environment in ``path`` for writing. Raises `lmdb.Error`."""
    databases = len(layout.DATABASES)
    return lmdb.open(
        os.fsencode(path),  # py-lmdb refuses a name that is not UTF-8, unless it gets bytes
        map_size=map_bytes,
        max_dbs=databases,
        mode=0o600,
        lock=lock,
        lib_version=layout.LMDB_VERSION,
    )


def _create(path: str, identity: Identity) -> None:
    """Creates a data file under a temporary name, and renames it once it is synced. So an empty data file is always a
    lost log. It must not be mistaken for a new one, because its node would have forgotten its votes.
    """
    aside = os.path.join(path, layout.NEW_DIRECTORY)
    shutil.rmtree(aside, ignore_errors=True)
    with suppress(FileNotFoundError):
        os.unlink(os.path.join(path, layout.WAL_FILE))  # a stale WAL could be mistaken for the new log's
    os.mkdir(aside, 0o700)
    try:
        with open_lmdb(aside, _MAP_BYTES_NEW, lock=False) as env, env.begin(write=True) as txn:
            meta = [env.open_db(name, txn=txn) for name in layout.DATABASES][-1]
            txn.put(layout.FORMAT_KEY, layout.encode_format(), db=meta)
            txn.put(layout.IDENTITY_KEY, layout.encode_identity(identity), db=meta)
            txn.put(layout.STATE_KEY, layout.encode_state(LogState(joined=False, transaction=txn.id())), db=meta)
        os.rename(os.path.join(aside, layout.DATA_FILE), os.path.join(path, layout.DATA_FILE))
        os.rmdir(aside)
        sync_directory(path)
    except lmdb.Error as error:
        raise StoreError(f"{path}: cannot create a log here: {error}") from error


def _recover(path: str) -> None:
    with suppress(struct.error):  # the meta pages are damaged, which `check_pages` reports
        erasure.recover(path)


def _open_environment(path: str, map_bytes: int) -> lmdb.Environment:
    """Opens the environment in ``path`` with ``map_bytes`` of address space, or a half, a quarter ... if the process
    may not have that much.
    """
    while True:
        try:
            return open_lmdb(path, map_bytes, lock=True)
        except lmdb.MemoryError as error:
            if map_bytes // 2 < _MAP_BYTES_MIN:
                raise StoreError(f"{path}: no address space for a map of {map_bytes} bytes") from error
            map_bytes //= 2
        except lmdb.Error as error:
            raise StoreError(f"{path} can't be opened: {error}") from error


def _extend_file(data: str, env: lmdb.Environment) -> None:
    """Extends the file to the end of its last page. Reading a mapped file beyond its end raises SIGBUS, but a hole
    reads as zeros, which fail their checks. No descriptor, because closing one drops LMDB's locks."""
    bytes_needed = (env.info()["last_pgno"] + 1) * env.stat()["psize"]
    if os.path.getsize(data) < bytes_needed:
        os.truncate(data, bytes_needed)


def _check_counts(directory: str, state: LogState, counts: Mapping[bytes, int]) -> None:
    """Compares the number of keys in each database with the state, to notice a missing subtree or an old one."""
    for name, wanted in layout.expected_counts(state).items():
        count = counts.get(name, 0)
        if count != wanted:
            raise StoreError(f"{directory} is damaged: it has {count} {name.decode()}, its state says {wanted}")


def _describe(identity: Identity) -> str:
    cluster = f" of cluster {identity.cluster!r}" if identity.cluster else ""
    return f"log {identity.log!r} on node {identity.node!r}{cluster}"
