"""Applies committed entries to the state machine, exposes them to readers, and checkpoints and trims the log.

It needs a journal, but neither a Raft engine nor a clock. `log.core` tells it what is committed and when a disk write
is about to start. A non-voting reader of a log could be built on this module alone.

Three things proceed independently:

1. `apply` updates the in-memory state and makes the entry visible to readers (`log.tail`).
2. `checkpoint` adds the changed state to the next write, so that a restart need not replay the whole log.
3. `trimmer` deletes or compacts the oldest entries, a few with every write, and `cleaner` cleans the blocks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from lanyinglog.log.cleaner import Cleaner
from lanyinglog.log.tables.applied import AppliedTables
from lanyinglog.log.tail import Tail
from lanyinglog.log.trimmer import Trimmer, load_base
from lanyinglog.machine.state_machine import Applied, StateMachine
from lanyinglog.raft.journal import Journal
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Checkpoint, Entry, EntryRecord, Writes

CHECKPOINT_ENTRIES = 512
"""Applied entries after which the next write includes a checkpoint. A restart replays about as many."""
CHECKPOINT_BYTES = 8 << 20
"""The checkpoint interval in entry bytes, because only checkpointed entries can be trimmed. If the log has a size
limit, the interval is at most that limit divided by `LIMIT_SHARE`.
"""
CHECKPOINT_ROWS = 16_384
"""The checkpoint interval in changed state rows. They are encoded on the event loop: about 40 ms for this many."""
CHECKPOINT_TABLE_ROWS = 4_096
"""The checkpoint interval in changed rows of tables. Each may cost a page, and commits wait for the write."""
CHECKPOINT_RUNS = 16_384
"""The checkpoint interval in runs. Memory holds them until then, and only checkpointed entries are indexed."""
CHECKPOINT_S = 5.0
"""The checkpoint interval in time, so that the last messages of an idle log can be trimmed when they expire."""
LIMIT_SHARE = 32
"""A trim that frees 1/`LIMIT_SHARE` of the size limit is proposed at once, so the file stays small under load."""


class LoadedState(NamedTuple):
    """The state machine as of a store's last checkpoint, and as of its base."""

    machine: StateMachine
    base: StateMachine


def load_state(store: StoredLog) -> LoadedState:
    """Loads the state machine and its base from ``store``. That takes seconds for a large state. Any thread may call
    it, while nothing writes to ``store``.
    """
    machine = StateMachine()
    machine.load(store.applied(), store.each_row())
    return LoadedState(machine, load_base(store))


class Applier:
    """Owns a log's state machine, tail and trimmer. ``now`` is seconds on a monotonic clock."""

    def __init__(
        self,
        *,
        store: StoredLog,
        journal: Journal,
        now: float,
        checkpoint_entries: int = CHECKPOINT_ENTRIES,
        state: LoadedState | None = None,
    ) -> None:
        self.machine, base = state or load_state(store)
        self.tail = Tail(journal=journal, last_seq=self.machine.last_seq)
        self.tail.stored(self.machine.applied)
        self.trimmer = Trimmer(store=store, machine=self.machine, base=base)
        self.cleaner = Cleaner(store, self.trimmer.retained)
        self._store = store
        self.tables = AppliedTables(store, self.machine)
        self.trimmer.table_bytes = self.tables.stored_bytes
        self._checkpoint_entries = checkpoint_entries
        self._has_changed_much = False
        self._checkpoint_at = now
        self.stored_end_bytes = self.machine.end_bytes
        """`disk_bytes` of all entries up to the last checkpoint, which is as far as a trim can go."""
        self._checkpoint_retained = self.machine.retained
        self.rows_being_written: Mapping[bytes, bytes | None] = {}
        """The rows of the last checkpoint, until it is on disk."""
        self.observers: list[Callable[[], None]] = []
        """The observers are called after every entry, and must not raise."""

    def apply(self, entry: Entry) -> Applied:
        """Applies a committed entry, and makes its messages visible to readers."""
        applied = self.machine.apply(entry.index, entry.command)
        self.tail.append(applied)
        self._has_changed_much = self._is_much()  # computed here, because every step asks `wants_checkpoint`
        for observe in self.observers:
            observe()
        return applied

    def record(self, index: int) -> EntryRecord:
        """The record of an applied entry that the log still has. Raises `CorruptEntry`."""
        return self.tail.record(index) or self._store.record(index)

    def _is_much(self) -> bool:
        """Whether so much has changed since the last checkpoint that the next is due."""
        machine = self.machine
        added = machine.end_bytes - self.stored_end_bytes
        return (
            machine.entries_since_checkpoint >= self._checkpoint_entries
            or machine.log_start.first_index > self._checkpoint_retained.first_index
            or machine.compaction.first_index > self._checkpoint_retained.compacted_before
            or machine.compaction.requested_at > self._checkpoint_retained.requested_at
            or machine.rows_since_checkpoint >= CHECKPOINT_ROWS
            or machine.runs_since_checkpoint >= CHECKPOINT_RUNS
            or machine.table_changes.count >= CHECKPOINT_TABLE_ROWS
            or machine.logs.changed  # a node that restarts without a leader must know all logs
            or added >= CHECKPOINT_BYTES
            or self.is_worth_a_trim(added)
        )

    def wants_checkpoint(self, now: float) -> bool:
        """Whether a checkpoint is due, with the next write or in one of its own."""
        if self._has_changed_much:
            return True
        is_old = now - self._checkpoint_at >= CHECKPOINT_S
        return is_old and self.machine.entries_since_checkpoint > 0

    def checkpoint_soon(self) -> None:
        """Makes a checkpoint due, even if nothing has changed."""
        self._has_changed_much = True

    def checkpoint(self, now: float) -> Checkpoint:
        """Takes all changes since the last checkpoint, and returns them. They must be written, and `written` must be
        called then.
        """
        self._checkpoint_retained = self.machine.retained
        self.stored_end_bytes = self.machine.end_bytes
        self._checkpoint_at = now
        self._has_changed_much = False
        checkpoint = self.machine.take_checkpoint()
        self.rows_being_written = checkpoint.rows
        return checkpoint

    def is_worth_a_trim(self, gained_bytes: int) -> bool:
        """Whether a trim that removes ``gained_bytes`` should be proposed at once."""
        limit = self.machine.log_start.retention.bytes
        return limit is not None and gained_bytes >= limit // LIMIT_SHARE

    def written(self, writes: Writes) -> None:
        """Notes that ``writes`` is on disk, so that memory may drop what its checkpoint has."""
        if writes.checkpoint is not None:
            self.rows_being_written = {}
            self.tail.stored(writes.checkpoint.applied)
            self.tables.checkpointed()
            self.trimmer.table_bytes = self.tables.stored_bytes
            self.trimmer.checkpointed(writes.checkpoint.applied, self._checkpoint_retained)
        if not writes.only_grows:
            self.cleaner.written(writes, self.trimmer.retained)
        if writes.repairs:
            self.trimmer.repaired(repair.entry.index for repair in writes.repairs)
