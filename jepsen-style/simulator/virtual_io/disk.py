"""A node's simulated data directory. It outlives the node's processes, and durability is checked against it.

`synced` is the simulator's own record of what survives a power cut: ``index -> (term, CRC)``. It is independent of the
store under test. Entries that were trimmed or are covered by a snapshot count as present. If a process dies during a
transaction, the disk has all of it or none, at random, as with LMDB. If a disk is replaced by an empty one, `lost`
keeps what it had, because other nodes may still rely on that.
"""

from __future__ import annotations

import errno
import random
import shutil
from collections.abc import Callable
from pathlib import Path

from lanyinglog.errors import CorruptEntry, StorageFull
from lanyinglog.store import layout
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.state import LogState
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import HardState, RepairedEntry, Writes
from simulator.history import Violation
from simulator.memory_store import MemoryDisk, MemoryStore

MAP_BYTES = 1 << 28


class Disk:
    """The disk of ``node``. It uses LMDB if there is a ``directory``, and otherwise memory."""

    skips_sync = False  # a planted defect
    about_to_install: Callable[[int], None]
    """Called with the first index of a snapshot before it replaces the log."""

    def __init__(self, node: str, rng: random.Random, directory: Path | None = None) -> None:
        self.node = node
        self.synced: dict[int, tuple[int, int]] = {}
        self.first = 1
        self.last = 0
        """The first and last entry in ``synced``."""
        self.lost: dict[int, tuple[int, int]] = {}
        """The content of ``synced`` when the disk was replaced."""
        self.trimmed: dict[int, tuple[int, int]] = {}
        """The entries in ``synced`` that retention has removed."""
        self.wipes = 0
        self.hard = HardState()
        """Term and vote in ``synced``."""
        self.full = self.low_on_space = False
        self.broken = False
        """Whether the next write, and every later one of that process, fails with EIO."""
        self.slow = 1.0
        self.extra_s = 0.0
        """Added to the time of each write."""
        self.hangs = False
        """While this is set, no write returns."""
        self.damaged: set[int] = set()
        """Entries with flipped bits, in themselves or in their records."""
        self.has_damaged_blocks = False
        self.repaired = 0
        self.just_repaired = False
        """Whether the last transaction repaired an entry. A reader may have hit the damage while it was running."""
        self._rng = rng
        self._directory = directory
        self._content = _empty()
        self._store: StoredLog | None = None
        self._pending_write: Writes | None = None
        self._joined = False
        self.unsynced: tuple[MemoryDisk, dict[int, tuple[int, int]], int] | None = None
        """The state after a power cut, if a planted defect leaves out the sync."""

    # ------------------------------------------------------------------------------------------------ the process
    def open(self) -> StoredLog:
        """Opens the directory for a new process. `CorruptEntry`, `StoreError`."""
        self._pending_write = None
        if self._directory is None:
            self._store = MemoryStore(self._content)
        else:
            self._store = LmdbStore.open(self._directory, node=self.node, cluster="sim", map_bytes=MAP_BYTES)
        while self._store.install_step():
            pass  # as `node._finish_installation`
        return self._store

    @property
    def joined(self) -> bool:
        """Whether the node has joined the cluster (`raft.joining`), as last written to this disk."""
        return self._joined

    def begin(self, writes: Writes) -> None:
        """Starts a transaction of the process."""
        self._pending_write = writes

    def finish(self) -> None:
        """Commits the transaction. After `StorageFull` it has no effect, and after `OSError` the outcome is unknown."""
        writes = self._pending_write
        assert writes is not None and self._store is not None
        if self.full:
            raise StorageFull("the simulated disk is full")
        self._pending_write = None
        if self.broken:
            if self._rng.random() < 0.5:
                self._persist(writes)
            raise OSError(errno.EIO, "the simulated disk failed")
        self._persist(writes)

    def _persist(self, writes: Writes) -> None:
        assert self._store is not None
        if self.skips_sync and self.unsynced is None:
            self.unsynced = (self._content.copy(), dict(self.synced), self.first)
        if writes.install is not None:
            self.about_to_install(writes.install[0].index)
        self._store.write(writes)
        self._note_synced(writes)

    def _note_synced(self, writes: Writes) -> None:
        self.just_repaired = bool(writes.repairs)
        for repair in writes.repairs:
            self._check_repair(repair)
        if writes.truncate_from is not None:
            for index in range(writes.truncate_from, self.last + 1):
                self.synced.pop(index, None)
                self.damaged.discard(index)
            self.last = min(self.last, writes.truncate_from - 1)
        for entry in writes.entries:
            self.synced[entry.index] = (entry.term, entry.crc)
            self.last = entry.index
        if writes.hard_state is not None:
            self.hard = writes.hard_state
        self._joined = (self._joined and not writes.rejoins) or writes.joined
        if writes.trim is not None:
            self._forget_below(writes.trim.first)
        if writes.install is not None:
            self._forget_below(writes.install[0].index)
            self.synced = {entry.index: (entry.term, entry.crc) for entry in writes.install}
            self.last = writes.install[-1].index
            self.damaged.clear()

    def _check_repair(self, repair: RepairedEntry) -> None:
        entry = repair.entry
        if self.synced.get(entry.index) != (entry.term, entry.crc):
            detail = f"{self.node} replaces entry {entry.index} with one that it never had"
            raise Violation("repair restores the original", detail, ("node", self.node), ("entry", entry.index))
        if entry.index in self.damaged:
            self.damaged.discard(entry.index)
            self.repaired += 1

    def _forget_below(self, first: int) -> None:
        for index in range(self.first, first):
            lost_by_restore = self.synced.pop(index, None)
            if lost_by_restore is not None:
                self.trimmed[index] = lost_by_restore
            self.damaged.discard(index)
        self.first = first

    def has_capacity(self) -> bool:
        """Whether the disk has its reserve. It may lack that while writes still succeed."""
        return not (self.full or self.low_on_space)

    def install_step(self) -> bool:
        """Does a step of the installation. True if there are more. `StorageFull`, `OSError` as `finish`."""
        assert self._store is not None
        if self.full:
            raise StorageFull("the simulated disk is full")
        if self.broken:
            raise OSError(errno.EIO, "the simulated disk failed")
        return self._store.install_step()

    def holds(self, index: int, entry: tuple[int, int]) -> bool:
        """Whether ``entry`` (term, CRC) is here at ``index``, or is part of a state that is here."""
        synced, first = (self.unsynced[1], self.unsynced[2]) if self.unsynced is not None else (self.synced, self.first)
        return index < first or synced.get(index) == entry

    def held(self, index: int, entry: tuple[int, int]) -> bool:
        """Whether it is here, or was here when the disk was lost."""
        return self.holds(index, entry) or self.lost.get(index) == entry

    def wipe(self) -> None:
        """Replaces the disk with an empty one. No process may use it."""
        assert self._store is None
        self.lost.update(self.synced)
        self.lost.update(self.trimmed)
        self.synced, self.first, self.last, self.hard = {}, 1, 0, HardState()
        self.damaged.clear()
        self.unsynced, self._joined = None, False
        self.wipes += 1
        self._content = _empty()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    @property
    def content(self) -> MemoryDisk:
        """The data, if it is in memory. A copy of it is what another process finds between two transactions."""
        return self._content

    def replace(self, content: MemoryDisk, synced: dict[int, tuple[int, int]]) -> None:
        """Puts a disk with ``content`` in its place, which belongs to another cluster. No process may use it."""
        self.wipe()
        self.lost.clear()
        self.trimmed.clear()
        self._content, self.synced = content, synced
        self.first, self.last, self.hard = content.state.first, max(synced), content.state.hard
        self._joined = True

    def process_died(self, *, power: bool) -> None:
        """Notes that the process has died. With ``power``, everything that was not synced is lost."""
        if self._pending_write is not None and not self.full:
            if self._rng.random() < 0.5:
                self._persist(self._pending_write)
            elif isinstance(self._store, MemoryStore) and not self._store.installing():
                completed = self._store.tear(self._pending_write, self._rng)
                if completed is not None:
                    self._note_synced(completed)
        self._pending_write = None
        self.broken = False
        if self._store is not None:
            self._store.close()
            self._store = None
        if power:
            self._content.index.tear(self._rng)
        if power and self.unsynced is not None:
            content, synced, first = self.unsynced
            self._content, self.synced, self.first, self.unsynced = content, synced, first, None
            self.last = max(synced, default=0)

    def sync(self) -> None:
        """Writes what a defect left unsynced, as a disk does some time later."""
        self.unsynced = None

    # ----------------------------------------------------------------------------------------------------- damage
    def flip(self) -> int | None:
        """Damages a byte of some entry or of its record. Returns its index, or None if there is nothing to damage."""
        entries = self._content.tables[layout.ENTRIES]
        if self._directory is not None or not entries:
            return None
        key = self._rng.choice(list(entries))
        index = int.from_bytes(key, "big")
        if index == 1:
            return None
        byte, mask = self._rng.randrange(1 << 16), 1 << self._rng.randrange(8)
        of_record = byte % 3 == 0 and key in self._content.tables[layout.RECORDS]
        self._content.flip(index, byte, mask, table=layout.RECORDS if of_record else layout.ENTRIES)
        self.damaged.add(index)
        return index

    def has_intact(self, index: int) -> bool:
        """Whether entry ``index`` is there and passes its checks. Its record may be damaged."""
        try:
            return self._directory is None and MemoryStore(self._content).entry(index).index == index
        except (KeyError, CorruptEntry):
            return False

    def remove(self) -> None:
        """Removes the directory at the end of the run."""
        if self._store is not None:
            self._store.close()
            self._store = None
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


def _empty() -> MemoryDisk:
    """An empty directory, whose node has not joined yet."""
    return MemoryDisk(LogState(joined=False))
