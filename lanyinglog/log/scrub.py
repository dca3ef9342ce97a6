"""Background scrubbing: rereads the whole log slowly, to find corruption before an entry is needed.

Otherwise a damaged entry that nobody reads might be found only when the last good copy is damaged too. Each node reads
its blocks, entries and records a few at a time, and reports damage to `raft.repair` and `raft.block_copies`.

A step blocks, so it belongs in a worker thread. It is a short read, which pins no LMDB pages (`store.lmdb_store`).
"""

from __future__ import annotations

from lanyinglog.errors import CorruptEntry
from lanyinglog.store.blocks import CorruptBlock
from lanyinglog.store.stored_log import StoredLog

STEP_BYTES = 256 << 10
STEP_ENTRIES_MAX = 128
ENTRY_BYTES = 1 << 10
"""Each entry counts for this much beside its own bytes. Small ones cost CPU time by their number, and a step holds the
interpreter's lock for that time."""
DAMAGE_BYTES = 16 << 10
"""A step that finds damage counts as this many bytes, so that many damaged entries are repaired quickly."""


class Scrub:
    """A cursor that verifies the stored log a step at a time, and wraps around at the end."""

    def __init__(self, store: StoredLog) -> None:
        self._store = store
        self._next = 0
        self._checked_seq = 0  # the end of the blocks that this pass has read

    def step(self) -> tuple[CorruptEntry | None, int]:
        """Reads the next blocks or entries. Returns the first damage, if any, and the approximate bytes read. That is 0
        at the end of the log, and the next step starts over.
        """
        store = self._store
        if not self._next and max(self._checked_seq, store.start().seq) < store.blocks_end():
            return self._step_blocks()
        first, applied = max(self._next, store.bounds()[0]), store.applied()
        if first > applied:
            self._next = self._checked_seq = 0
            return None, 0
        last = min(applied, first + STEP_ENTRIES_MAX - 1)
        try:
            entries = store.entries(first, last, bytes_max=STEP_BYTES)
            store.records(first, entries[-1].index)
        except KeyError:
            return None, 1  # the entry was trimmed, and the next step begins where the log does
        except CorruptEntry as damage:
            self._next = int(damage.hint or last) + 1
            return damage, DAMAGE_BYTES
        self._next = entries[-1].index + 1
        return None, sum(len(entry.command) + ENTRY_BYTES for entry in entries)

    def _step_blocks(self) -> tuple[CorruptEntry | None, int]:
        size = 1
        try:
            with self._store.blocks() as blocks:
                for block in blocks.following(max(self._checked_seq, blocks.state.start.seq), blocks.state.blocks_end):
                    self._checked_seq = block.end.seq
                    size += len(block.value) + ENTRY_BYTES
                    if size >= STEP_BYTES:
                        break
        except CorruptBlock as damage:
            self._checked_seq = damage.last_seq
            return damage, DAMAGE_BYTES
        return None, size
