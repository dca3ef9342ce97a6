"""Checks a node's blocks against the committed log, which is never compacted.

| rule | meaning |
|---|---|
| blocks keep messages | a block has each message of its range as it was committed, unless it is hidden or trimmed |
| hidden messages are erased | after a request for compaction, no block, entry or index has a message that was hidden |
"""

from __future__ import annotations

from collections.abc import Iterator

from lanyinglog.format.batch import Message, decode_run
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
    rewritten = {run._replace(encoded=b""): run for run in found - committed}
    for run in sorted(committed - found):
        stored = rewritten.pop(run._replace(encoded=b""), None)
        kept = () if stored is None else _messages(stored)
        for message in _messages(run):
            is_trimmed = message.seq < committed_log.first_seq_as_of(applied)
            if stored is None:
                may_be_gone = is_trimmed or committed_log.is_purged(run.topic, message.seq, applied=applied)
            else:
                may_be_gone = committed_log.is_deleted(message.seq, applied=applied)
            if message not in kept and not may_be_gone:
                raise _violation(node, "blocks keep messages", f"message {message.seq} of {run.topic} is missing")
    for run in sorted(rewritten):
        raise _violation(node, "blocks keep messages", f"the run at seq {run.first_seq} was never committed like that")


def _messages(run: KeptRun) -> list[Message]:
    return decode_run(run.encoded, first_seq=run.first_seq, timestamp=run.timestamp)


def check_erased(node: IndexedNode, committed_log: CommittedLog, hidden_by: int) -> None:
    """Checks that ``node`` has nothing that was hidden up to the entry ``hidden_by``."""
    with node.store.blocks() as blocks:
        state = blocks.state
        stored = [run for block in blocks.following(state.start.seq, state.blocks_end) for run in block.runs()]
    stored += _runs(committed_log, state.base_seq, len(committed_log.messages))
    for run in stored:
        for message in _messages(run):
            has_content = message.payload or message.key or message.headers
            if (
                has_content
                and run.last_seq > state.start.seq
                and committed_log.is_deleted(message.seq, applied=hidden_by)
            ):
                raise _violation(node, "hidden messages are erased", f"the deleted message {message.seq} is stored")
    places = [(run.topic, run.last_seq, run.messages) for run in stored]
    for segment in node.index.segments:
        for posting in (posting for leaf in segment.leaves() for posting in leaf):
            last_seq, _, count, _, _ = numbers_of(posting)
            places.append((topic_of(posting).decode(), last_seq, count))
    for topic, seq, count in places:
        seqs = range(seq + 1 - count, seq + 1)
        if seq > state.start.seq and all(committed_log.is_purged(topic, one, applied=hidden_by) for one in seqs):
            raise _violation(node, "hidden messages are erased", f"message {seq} of {topic} is still stored")


def _runs(committed_log: CommittedLog, after: int, last_seq: int) -> Iterator[KeptRun]:
    for index, entry in enumerate(committed_log.entries, 1):
        for topic, seq, timestamp, count, start, stop in entry.applied.runs:
            if after < seq <= last_seq:
                yield KeptRun(topic, seq, seq + count - 1, timestamp, index, entry.command[start:stop])


def _violation(node: IndexedNode, rule: str, detail: str) -> Violation:
    return Violation(rule, f"{node.name}: {detail}", ("node", node.name))
