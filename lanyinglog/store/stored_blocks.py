"""Finds a log's blocks (`blocks`) within one transaction.

Reads raise `KeyError` for a seq that no block covers, and `CorruptBlock` if one should, but is damaged or missing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from lanyinglog.store import layout
from lanyinglog.store.blocks import Block, CorruptBlock
from lanyinglog.store.lmdb_tables import Tables
from lanyinglog.store.types import Boundary


class StoredBlocks:
    """The blocks of the transaction ``tables``."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self.state = tables.stored_state()

    def stored(self, seq: int) -> Block:
        """The block that covers ``seq``, as it is stored. It may reach beyond the base (`Compacted`)."""
        state = self.state
        if not state.start.seq < seq <= state.blocks_end:
            raise KeyError(seq)
        before, found = self._tables.around(layout.BLOCKS, layout.index_key(seq))
        # A damaged block can't tell its own range, so its neighbours' keys bound the range that has to be repaired.
        after = state.start.seq
        if before is not None:
            after = min(max(after, int.from_bytes(before[0])), seq - 1)
        if found is None:
            raise CorruptBlock(after, state.blocks_end, "is missing")
        try:
            block = Block(bytes(found[0]), bytes(found[1]))  # the transaction may give views
        except layout.Damaged as error:
            last_seq = max(seq, min(int.from_bytes(found[0]), state.blocks_end))
            raise CorruptBlock(after, last_seq, str(error)) from error
        # The ranges leave no hole, so a block that begins later shows that one is lost. It must not pass for a gap.
        if block.after >= seq:
            raise CorruptBlock(after, block.after, "is missing")
        return block

    def readable(self, seq: int) -> Block:
        """The block that covers ``seq``, without what it has beyond the base."""
        if seq > self.state.base_seq:
            raise KeyError(seq)
        return self.stored(seq).cut(0, self.state.base_seq)

    def following(self, after: int, last_seq: int) -> Iterator[Block]:
        """Yields the stored blocks that cover the seqs after ``after``, up to ``last_seq`` or the last block."""
        while after < min(last_seq, self.state.blocks_end):
            block = self.stored(after + 1)
            yield block
            after = block.end.seq

    def first_where(self, holds: Callable[[Boundary], bool]) -> Block | None:
        """The first readable block whose end ``holds``. Those of all later blocks must hold too."""
        found = None
        low, high = self.state.start.seq + 1, self.state.base_seq
        while low <= high:
            block = self.readable((low + high) // 2)
            if holds(block.end):
                found, high = block, block.after
            else:
                low = block.end.seq + 1
        return found

    def seq_at_time(self, timestamp: int) -> int:
        """The first seq whose message may be at or after ``timestamp`` (ns), or the one after the base.

        The times of a gap are not known, so this is the gap's first seq, and 1 if retention has removed the message.
        """
        start = self.state.start
        if start.seq and timestamp <= start.timestamp:
            return 1
        block = self.first_where(lambda end: end.timestamp >= timestamp)
        if block is None:
            return self.state.base_seq + 1
        older = block.after
        for run in block.runs():
            if run.timestamp >= timestamp:
                break
            older = run.first_seq + min(timestamp - run.timestamp, run.messages) - 1
        return older + 1
