"""The checksum of a sample of the messages that compaction rewrites, by which `doctor` compares nodes' blocks.

Nodes cut and clean their blocks at their own pace. But as of one entry they all serve the same messages, wherever each
keeps them. So the sample is of seqs, and counts only the runs that can be read.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import crc32c, topic_and_count
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.stored_runs import as_read
from lanyinglog.log.applier import Applier
from lanyinglog.log.page import BoundedPage
from lanyinglog.machine.state_machine import locate_runs
from lanyinglog.store import layout
from lanyinglog.store.lmdb_tables import Tables
from lanyinglog.store.record_search import find_seq
from lanyinglog.store.stored_blocks import StoredBlocks
from lanyinglog.store.types import EntryRecord

SAMPLED_SEQS_MAX = 256
_RUN_START = struct.Struct("<QQ")


class MessageSample:
    """Samples the log as ``applier`` has it now. ``tables`` is a `StoredLog.long_read` that has just begun."""

    def __init__(self, applier: Applier, tables: Tables) -> None:
        machine = applier.machine
        self._tables = tables
        self._blocks = StoredBlocks(tables)
        self._purged = machine.purges.purged
        first_seq, last_seq = machine.log_start.first_seq, machine.compaction.hidden_seq
        seqs = range(first_seq, last_seq + 1, max(0, last_seq - first_seq) // SAMPLED_SEQS_MAX + 1)
        next_stored = self._blocks.state.next_seq
        self._stored_seqs = [seq for seq in seqs if seq < next_stored]
        # The others are only in memory, which may drop them before the sample is read.
        self._of_recent = [self._of_tail(applier, seq) for seq in seqs if seq >= next_stored]
        self.is_complete = not seqs or (
            first_seq > self._blocks.state.start.seq and not applier.trimmer.awaits_peer_state
        )
        """False while the node lacks messages that its state does not yet know to be gone, as after a snapshot."""

    def checksums(self) -> Iterator[int]:
        """Yields a number for each sampled seq. Raises `CorruptEntry`."""
        yield from self._of_recent
        for seq in self._stored_seqs:
            if seq <= self._blocks.state.base_seq:
                yield self._of_block(seq)
            else:
                yield self._of_entry(seq)

    def _of_tail(self, applier: Applier, seq: int) -> int:
        page = BoundedPage.of_all(after=seq - 1, last=seq, bytes_max=1)
        applier.tail.read(page)
        (item,) = page.page().items
        run = bytes(item.run)
        return self._checksum(topic_and_count(run, 0)[0], item.first_seq, item.timestamp, run)

    def _of_block(self, seq: int) -> int:
        run = self._blocks.stored(seq).run_with(seq)
        return 0 if run is None else self._checksum(run.topic, run.first_seq, run.timestamp, run.encoded)

    def _of_entry(self, seq: int) -> int:
        state = self._blocks.state
        index = find_seq(self._record, state.first, state.applied, seq)
        assert index is not None
        entry = layout.decode_entry(index, self._value(layout.ENTRIES, index))
        runs = locate_runs(entry.command, self._record(index))
        topic, first_seq, timestamp, _, start, stop = next(run for run in reversed(runs) if run[1] <= seq)
        return self._checksum(topic, first_seq, timestamp, entry.command[start:stop])

    def _record(self, index: int) -> EntryRecord:
        return layout.decode_record(index, self._value(layout.RECORDS, index))

    def _value(self, table: bytes, index: int) -> bytes:
        return self._tables.get(table, layout.index_key(index)) or b""

    def _checksum(self, topic: str, first_seq: int, timestamp: int, run: bytes) -> int:
        if self._purged.hides(topic, first_seq):
            return 0
        run = as_read(topic, memoryview(run)).tobytes()  # another node may have read it from its tail
        count = topic_and_count(run, 0)[1]
        deleted = [seq - first_seq for seq in self._purged.deleted.within(first_seq, first_seq + count)]
        if len(deleted) == count:
            return 0
        if deleted:  # some nodes have blanked them already
            try:
                run = DecodedRun(run).body_with_blanks(deleted)
            except BadBatch:
                return 0  # `cleaned_run` drops such a run
        return int(crc32c(_RUN_START.pack(first_seq, timestamp) + run))
