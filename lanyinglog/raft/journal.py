"""The Raft log as the engine sees it: a list of entries, the newest cached in memory and the rest in the store.

The engine uses it like a list, and never waits for a write. Changes accumulate here and go to disk as one `Writes`: one
transaction with one sync. `begin_write` takes them, and `end_write` reports them durable. Each change that must be
durable before a message reflects it increments `version`, and `durable_version` follows. The replica holds messages
back until then (audit 10).

Invariants

1. ``durable_index <= last_index``. Entries above it exist only in memory, and are never evicted.
2. The commit index for the engine is never beyond the last entry (audit 9).
3. Slices are lazy, so no message loads the whole log into memory (audit 21).
4. ``first_index`` advances when a trim is taken for writing, before the store deletes anything. So nobody reads entries
   that are being deleted.
5. Writes are taken one at a time, and reach the store in the order of the changes.

The engine decides what changes, the guard whether that is allowed, and the loop when it is written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import overload

from lanyinglog.machine.eras import is_same_era
from lanyinglog.raft.membership import Membership
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Checkpoint, Entry, HardState, Writes, entry_crc

EngineEntry = tuple[bytes, int, int]
"""Command, index and term, in the engine's order."""

ENTRY_OVERHEAD_BYTES = 280
"""What a cached entry takes besides its command: its objects, and its place in the cache. Most commands are smaller."""


class Journal:
    """The Raft log of one replica, with the list interface that the engine expects. It keeps the newest
    ``cache_bytes_max`` bytes of entries in memory, besides those that are not on disk yet.
    """

    def __init__(self, store: StoredLog, *, cache_bytes_max: int) -> None:
        self._store = store
        self.watcher: Membership | None = None  # notified of each change, in the middle of the engine's step
        self._cache_bytes_max = cache_bytes_max
        first, last = store.bounds()
        self.first_index = first
        self.last_index = last
        self.last_term = store.term(last) if last >= first else 0
        self._first_term = store.term(first) if last >= first else 0
        stored = store.hard_state()
        self.hard_state = HardState(stored.term, stored.vote, min(stored.commit, last))
        self.durable_index = last
        self.version = 0
        self.durable_version = 0
        self.term_version = 0  # the version at which term or vote last changed
        self._cache: dict[int, Entry] = {}
        self._cache_first = last + 1
        self._cache_bytes = 0
        self.unwritten_bytes = 0  # commands of entries that are not on disk yet
        self._last_read: Entry | None = None
        # Changes since the last `begin_write`:
        self._truncate_from: int | None = None
        self._append_from = last + 1
        self._hard_state_changed = False
        # The write in progress:
        self.writing = False
        self.writing_version = 0
        self._writing_last = 0

    # ------------------------------------------------------------------------------------ called by the engine
    def __len__(self) -> int:
        return self.last_index - self.first_index + 1

    @overload
    def __getitem__(self, position: int) -> EngineEntry: ...
    @overload
    def __getitem__(self, position: slice) -> Sequence[EngineEntry]: ...
    def __getitem__(self, position: int | slice) -> EngineEntry | Sequence[EngineEntry]:
        if position == -1:
            return b"", self.last_index, self.last_term  # the engine needs only index and term, at every tick
        if position == 0:
            return b"", self.first_index, self._first_term  # the same
        found = range(self.first_index, self.last_index + 1)[position]
        if not isinstance(found, range):
            return self._engine_entry(found)
        return (self._engine_entry(found[0]),) if len(found) == 1 else LazySlice(self._engine_entry, found)

    def add(self, command: bytes, idx: int, term: int) -> None:
        self.append(Entry(idx, term, command, entry_crc(idx, term, command)))

    def deleteEntriesFrom(self, position: int) -> None:  # the engine's name
        index = self.first_index + position
        if index > self.last_index:
            return
        assert index > self.hard_state.commit, f"entry {index} is committed and can't be removed"
        for gone in range(max(index, self._cache_first), self.last_index + 1):
            dropped = len(self._cache.pop(gone).command)
            self._cache_bytes -= dropped + ENTRY_OVERHEAD_BYTES
            self.unwritten_bytes -= dropped if gone > self.durable_index else 0
        self._last_read = None
        self.last_index = index - 1
        self.last_term = self._term(self.last_index)
        self._cache_first = min(self._cache_first, index)
        if index <= self.durable_index or (self.writing and index <= self._writing_last):
            # The removed entries are on disk, or about to be, so the next write must remove them there.
            self._truncate_from = index if self._truncate_from is None else min(index, self._truncate_from)
        self._append_from = min(self._append_from, index)
        self.durable_index = min(self.durable_index, index - 1)
        self._writing_last = min(self._writing_last, index - 1)
        self.version += 1
        if self.watcher is not None:
            self.watcher.cut(index)

    def deleteEntriesTo(self, position: int) -> None:  # the engine's name
        raise AssertionError("the engine must not compact the log, which removes entries itself")

    def clear(self) -> None:
        raise AssertionError("the engine must not clear the journal (audit 3)")

    def setRaftCommitIndex(self, commit: int) -> None:  # the engine's name
        state = self.hard_state
        if commit != state.commit:
            assert commit > state.commit, f"commit index falls from {state.commit} to {commit}"
            self.hard_state = HardState(state.term, state.vote, commit)
            self._hard_state_changed = True  # written with the next transaction, because Raft may forget it

    def getRaftCommitIndex(self) -> int:  # the engine's name
        return max(1, self.hard_state.commit)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # the engine's name
        state = self.hard_state
        if (term, vote) != (state.term, state.vote):
            assert term >= state.term, f"term falls from {state.term} to {term}"
            self.hard_state = HardState(term, vote, state.commit)
            self._hard_state_changed = True
            self.version += 1
            self.term_version = self.version

    def getCurrentTerm(self) -> int:  # the engine's name
        return self.hard_state.term

    def getVotedForNodeId(self) -> str | None:  # the engine's name
        return self.hard_state.vote

    def onOneSecondTimer(self) -> None:  # the engine's name
        """Does nothing. The engine would do lazy work here."""

    def _destroy(self) -> None:
        """Does nothing. The store is closed by its owner."""

    def append(self, entry: Entry) -> None:
        """Adds the next entry, with the CRC32C that the leader made."""
        index, size = entry.index, len(entry.command)
        assert index == self.last_index + 1, f"entry {index} added behind {self.last_index}"
        self._cache[index] = entry
        self._cache_bytes += size + ENTRY_OVERHEAD_BYTES
        self.unwritten_bytes += size
        self.last_index, self.last_term = index, entry.term
        if index == self.first_index:
            self._first_term = entry.term
        self.version += 1
        if self._cache_bytes > self._cache_bytes_max:
            self._evict()
        self.announce(entry)

    def announce(self, entry: Entry) -> None:
        """Shows ``entry`` to the watcher, unless a restore or a takeover has replaced the members of its era."""
        term = self.hard_state.term
        if self.watcher is not None and (entry.term == term or is_same_era(entry.term, term)):
            self.watcher.added(entry.index, entry.command)

    # ------------------------------------------------------------------------------------ called by guard and log
    def entry(self, index: int) -> Entry:
        """The entry, from memory or the store. `KeyError` if there is none, `CorruptEntry` if it is damaged."""
        cached = self._cache.get(index)
        if cached is not None:
            return cached
        if self._last_read is not None and self._last_read.index == index:
            return self._last_read
        if not self.first_index <= index <= self.last_index:
            raise KeyError(index)
        self._last_read = self._store.entry(index)
        return self._last_read

    def cached(self, index: int) -> Entry | None:
        return self._cache.get(index)

    def term(self, index: int) -> int:
        """The term of an entry. `KeyError` if there is none."""
        if not self.first_index <= index <= self.last_index:
            raise KeyError(index)
        return self.last_term if index == self.last_index else self._term(index)

    @property
    def dirty(self) -> bool:
        """Whether there are unwritten changes that messages have to wait for."""
        return self.version > (self.writing_version if self.writing else self.durable_version)

    @property
    def unsaved_bytes(self) -> int:
        """Bytes of the commands that the next `begin_write` takes."""
        return sum(len(self._cache[index].command) for index in range(self._append_from, self.last_index + 1))

    def trim(self, first: int) -> None:
        """Makes the log begin at ``first``. The write that is being taken removes everything before."""
        assert self.first_index <= first < self.last_index, f"{first} of {self.first_index} to {self.last_index}"
        for index in range(max(self.first_index, self._cache_first), first):
            self._cache_bytes -= len(self._cache.pop(index).command) + ENTRY_OVERHEAD_BYTES
        self._cache_first = max(self._cache_first, first)
        self._last_read = None
        self._first_term = self.term(first)
        self.first_index = first

    def drop_cache(self) -> None:
        """Drops all cached entries, once a snapshot has replaced the log."""
        self._cache.clear()
        self._cache_first, self._cache_bytes = self.last_index + 1, 0

    def begin_write(self, checkpoint: Checkpoint | None = None) -> Writes:
        """Takes all changes until now, and returns them as one transaction. The caller writes it, and then calls
        `end_write`.
        """
        assert not self.writing, "one write at a time"
        writes = Writes(
            truncate_from=self._truncate_from,
            entries=[self._cache[index] for index in range(self._append_from, self.last_index + 1)],
            hard_state=self.hard_state if self._hard_state_changed else None,
            checkpoint=checkpoint,
        )
        self._truncate_from = None
        self._append_from = self.last_index + 1
        self._hard_state_changed = False
        self.writing = True
        self.writing_version = self.version
        self._writing_last = self.last_index
        return writes

    def end_write(self) -> None:
        assert self.writing
        self.writing = False
        self.durable_version = self.writing_version
        for index in range(self.durable_index + 1, self._writing_last + 1):
            self.unwritten_bytes -= len(self._cache[index].command)
        self.durable_index = max(self.durable_index, self._writing_last)
        if self._cache_bytes > self._cache_bytes_max:
            self._evict()

    # ------------------------------------------------------------------------------------------------- inside
    def _engine_entry(self, index: int) -> EngineEntry:
        entry = self.entry(index)
        return entry.command, entry.index, entry.term

    def _term(self, index: int) -> int:
        cached = self._cache.get(index)
        return cached.term if cached is not None else self._store.term(index)

    def _evict(self) -> None:
        while self._cache_bytes > self._cache_bytes_max and self._cache_first <= self.durable_index:
            gone = self._cache.pop(self._cache_first)
            self._cache_bytes -= len(gone.command) + ENTRY_OVERHEAD_BYTES
            self._cache_first += 1


class LazySlice(Sequence[EngineEntry]):
    """The entries from ``start`` to ``stop`` (exclusive) of a journal, which are read only when they are needed."""

    def __init__(self, read: Callable[[int], EngineEntry], indexes: range) -> None:
        self._read = read
        self._indexes = indexes

    def __len__(self) -> int:
        return len(self._indexes)

    @overload
    def __getitem__(self, position: int) -> EngineEntry: ...
    @overload
    def __getitem__(self, position: slice) -> LazySlice: ...
    def __getitem__(self, position: int | slice) -> EngineEntry | LazySlice:
        found = self._indexes[position]
        return LazySlice(self._read, found) if isinstance(found, range) else self._read(found)

    def __iter__(self) -> Iterator[EngineEntry]:
        return map(self._read, self._indexes)
