"""Checks a node's blocks against the committed log, which is never compacted.

| rule | meaning |
|---|---|
| blocks keep messages | a block has each run of its range as it was committed, unless it is hidden or trimmed |
| hidden messages are erased | after a request for compaction, no block, entry or index has a message that was hidden |
"""

from __future__ import annotations

from collections.abc import Iterator

from lanyinglog.log.topic_index.segment import numbers_of, topic_of
from lanyinglog.store.blocks import CorruptBlock, KeptRun
from simulator.checkers.committed_log import CommittedLog
from simulator.checkers.topic_index import IndexedNode
from simulator.history import Violation


def check_blocks(node: IndexedNode, committed_log: CommittedLog) -> None:
    """Checks that the blocks of ``node`` lack only what its last checkpoint, or that of a peer, does not keep."""
    with node.store.blocks() as blocks:
        state = blocks.state
        try:
            found = {run for block in blocks.following(state.start.seq, state.blocks_end) for run in block.runs()}
        except CorruptBlock:
            if node.disk.has_damaged_blocks:
                return
            raise
    applied = max(state.applied, state.peer_applied)
    committed = set(_runs(committed_log, state.start.seq, state.blocks_end))
    for run in sorted(found - committed):
        raise _violation(node, "blocks keep messages", f"the run at seq {run.first_seq} was never committed like that")
    for run in sorted(committed - found):
        is_trimmed = run.last_seq < committed_log.first_seq_as_of(applied)
        if not is_trimmed and not committed_log.is_purged(run.topic, run.last_seq, applied=applied):
            raise _violation(node, "blocks keep messages", f"message {run.first_seq} of {run.topic} is missing")


def check_erased(node: IndexedNode, committed_log: CommittedLog, hidden_by: int) -> None:
    """Checks that ``node`` has nothing that was hidden up to the entry ``hidden_by``."""
    with node.store.blocks() as blocks:
        state = blocks.state
        stored = [run for block in blocks.following(state.start.seq, state.blocks_end) for run in block.runs()]
    stored += _runs(committed_log, state.base_seq, len(committed_log.messages))
    places = [(run.topic, run.last_seq) for run in stored]
    for segment in node.index.segments:
        postings = (posting for leaf in segment.leaves() for posting in leaf)
        places += [(topic_of(posting).decode(), numbers_of(posting)[0]) for posting in postings]
    for topic, seq in places:
        if seq > state.start.seq and committed_log.is_purged(topic, seq, applied=hidden_by):
            raise _violation(node, "hidden messages are erased", f"message {seq} of {topic} is still stored")


def _runs(committed_log: CommittedLog, after: int, last_seq: int) -> Iterator[KeptRun]:
    for index, entry in enumerate(committed_log.entries, 1):
        for topic, seq, timestamp, count, start, stop in entry.applied.runs:
            if after < seq <= last_seq:
                yield KeptRun(topic, seq, seq + count - 1, timestamp, index, entry.command[start:stop])


def _violation(node: IndexedNode, rule: str, detail: str) -> Violation:
    return Violation(rule, f"{node.name}: {detail}", ("node", node.name))
