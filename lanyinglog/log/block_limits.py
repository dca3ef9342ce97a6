"""The choice of a trim point among a log's blocks, when its own limits have not yet passed the first entry.

It follows the rules of `machine.retention`: a limit is a minimum, and the messages of one entry go together.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from lanyinglog.machine.retention import LogExtent, Retention, TrimPoint
from lanyinglog.store.blocks import BLOCK_EXTRA_BYTES, KeptRun
from lanyinglog.store.stored_blocks import StoredBlocks

COUNTED_BLOCKS_MAX = 2_048
"""One trim by bytes passes at most this many blocks, whose sizes take about 10 ms to read."""


def block_trim_point(
    retention: Retention, log: LogExtent, blocks: StoredBlocks, *, bytes_kept: int, now_ns: int
) -> TrimPoint | None:
    """Where the log should begin by its limits, if that removes a message from its ``blocks``. The log takes
    ``bytes_kept`` in all. Raises `CorruptBlock`.
    """
    # Each limit names the last seq that it gives up, and the strictest limit wins.
    passed = [0]
    if retention.messages is not None:
        passed.append(log.last_seq - retention.messages)
    if retention.age_s is not None:
        passed += [blocks.seq_at_time(now_ns - retention.age_s * 10**9) - 1, log.aged_seq]
    if retention.bytes is not None:
        passed.append(_seq_freeing(blocks, bytes_kept - retention.bytes))
    # A hold takes priority over the limits.
    last_seq = min(max(passed), log.held_seq - 1, blocks.state.base_seq)
    if last_seq < log.first_seq:
        return None
    # A batch is kept whole or not at all, so the point moves back to the end of the last entry that has no message
    # left.
    staying = _entry_after(blocks, last_seq)
    for run in _runs_back(blocks, last_seq, log.first_seq):
        if run.entry < staying:
            return TrimPoint(run.entry + 1, run.last_seq + 1)
    return None


def _seq_freeing(blocks: StoredBlocks, surplus: int) -> int:
    """The end of the oldest blocks that take at most ``surplus`` bytes together."""
    seq = blocks.state.start.seq
    if surplus <= 0:
        return seq
    for block in islice(blocks.following(seq, blocks.state.base_seq), COUNTED_BLOCKS_MAX):
        surplus -= len(block.value) + BLOCK_EXTRA_BYTES
        # A limit is a minimum, so the block that would take the log below it stays.
        if surplus < 0:
            break
        seq = block.end.seq
    return seq


def _entry_after(blocks: StoredBlocks, seq: int) -> int:
    """The index of the first entry that has a message after ``seq`` in a block, or else of the first stored entry."""
    for block in blocks.following(seq, blocks.state.base_seq):
        for run in block.runs():
            if run.last_seq > seq:
                return min(run.entry, blocks.state.first)
    return blocks.state.first


def _runs_back(blocks: StoredBlocks, last_seq: int, first_seq: int) -> Iterator[KeptRun]:
    """Yields the runs that end from ``first_seq`` to ``last_seq``, the newest first."""
    while last_seq >= max(first_seq, blocks.state.start.seq + 1):
        block = blocks.stored(last_seq)
        yield from (run for run in reversed(block.runs()) if first_seq <= run.last_seq <= last_seq)
        last_seq = block.after
