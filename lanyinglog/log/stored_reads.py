"""Reads committed messages from the disk, through the topic index where it can, and by scanning entries elsewhere.

Every method may wait for the disk (`log.disk_reads`). Each call does a bounded amount of work and leaves no transaction
open. `CorruptEntry` names a damaged entry, and `KeyError` means that entries were trimmed during the call.

The messages of compacted entries are in blocks (`store.blocks`). An entry may be compacted at any moment, so whatever
is not found among the entries is looked for there.

The index is only a guide. Each run that it points to is checked against its own CRC32C, its posting and its entry's
record. A damaged segment is marked, and the read continues from where it was by scanning.

A search over many topics takes several calls. Each of those also scans a little, so every call advances its reader. If
most messages match, the scan is the faster of the two, and if few do, it costs no more than the search. A reader
whose last page `is_dense` scans without searching.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from lanyinglog.format.batch import is_run_of
from lanyinglog.format.results import Item
from lanyinglog.format.stored_runs import as_read
from lanyinglog.log.page import DENSE_RUNS_MIN, BackwardCount, BackwardPage, PageBuilder
from lanyinglog.log.topic_index.entry_runs import ENTRY_POSTINGS, POSTING_BYTES, stored_runs
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.search import Search
from lanyinglog.log.topic_index.segment import IndexSegment, SegmentDamaged, numbers_of, topic_of
from lanyinglog.machine.state_machine import locate_runs
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.blocks import Block
from lanyinglog.store.stored_log import EntryViews, StoredLog
from lanyinglog.store.types import Entry, EntryRecord

WORK_MAX = 4_096
"""The work of one call, in runs: about 4 ms."""
LEAF_WORK = 32
"""Searching a leaf of a segment counts as this many runs."""
SCAN_WORK = 1_024
"""What a call scans if it has used up its work on a search that is not done."""
RUN_WORK = 8
"""Reading and checking a run that the index points to counts as this many."""
BLOCK_WORK = 48
"""Reading and decompressing a block counts as this many."""
_SCAN_ENTRIES = 64
_SCAN_BYTES = 256 << 10
"""A scan takes this much from the store at a time."""
LOCATED_RUNS_MAX = 32_768
"""The runs of entries in which pages have ended are remembered up to this number, which takes 8 MB."""


class _Allowance:
    """The work that one call may still do. It ends early when ``is_late`` returns True."""

    def __init__(self, work: int, is_late: Callable[[], bool] = lambda: False) -> None:
        self.left = work
        self._is_late = is_late
        self.block: Block | None = None
        """The block that the call has read last, in which the next run is often found too."""

    def spend(self, work: int) -> bool:
        """Deducts ``work``, and returns whether the call may go on."""
        self.left = 0 if self._is_late() else self.left - work
        return self.left > 0

    def for_scan(self) -> _Allowance:
        """The allowance for a scan: this one if it has work left, or else a last one of `SCAN_WORK`."""
        return self if self.left > 0 else _Allowance(SCAN_WORK)


class History:
    """Reads one log's older messages from its ``store``, guided by its ``index``. Each call makes progress, even if it
    ``is_late`` at once.
    """

    def __init__(self, store: StoredLog, index: TopicIndex) -> None:
        self._store = store
        self._index = index
        self._located: dict[tuple[int, int, int], Sequence[RunLocation]] = {}

    def read(
        self, page: PageBuilder, is_late: Callable[[], bool] = lambda: False, *, in_memory: int | None = None
    ) -> None:
        """Adds the next matching stored messages to ``page``, at most to the last stored record. It scans nothing from
        the seq ``in_memory`` on.
        """
        segments = self._index.segments  # first, so that the transaction has all of their entries
        with self._store.entry_views() as views:
            self._read(page, segments, views, _Allowance(WORK_MAX, is_late), in_memory)

    def _read(
        self,
        page: PageBuilder,
        segments: list[IndexSegment],
        views: EntryViews,
        allowance: _Allowance,
        in_memory: int | None,
    ) -> None:
        begin, at = page.through, 0
        while (allowance.left > 0 or page.through == begin) and not page.full:
            while at < len(segments) and segments[at].head.last_seq <= page.through:
                at += 1
            segment = segments[at] if at < len(segments) else None
            last_index = self._store.applied() if segment is None else segment.head.first_index - 1
            last_seq = math.inf if segment is None else segment.head.first_seq - 1
            if segment is not None and segment.head.first_seq <= page.through + 1:
                try:
                    is_searched = _is_selective(page.filters) and not page.scans
                    if is_searched and self._read_found(segment, page, allowance, views):
                        continue
                except SegmentDamaged:
                    del segments[at]
                    continue
                last_index, last_seq = segment.head.last_index, segment.head.last_seq
            if page.through > begin and (allowance.left <= 0 or page.through + 1 >= (in_memory or math.inf)):
                return
            first_index = self._entry_with(page.through + 1)
            if first_index is not None:
                self._scan(first_index, max(first_index, last_index), page, allowance.for_scan())
            elif not self._scan_blocks(last_seq, page, allowance.for_scan()):
                return

    def _entry_with(self, seq: int) -> int | None:
        """The index of the stored entry with the message ``seq``, or None."""
        if seq <= self._store.base().last_seq:
            return None
        return self._store.index_of_seq(seq)

    def _scan_blocks(self, last_seq: float, page: PageBuilder, allowance: _Allowance) -> bool:
        """Continues ``page`` from blocks, until it has passed ``last_seq``. False if no block has its next message."""
        scans = page.scans
        with self._store.blocks() as blocks:
            if not blocks.state.start.seq <= page.through < blocks.state.base_seq:
                return False
            last_seq = min(last_seq, blocks.state.base_seq)
            while True:
                block = blocks.readable(page.through + 1)
                runs = block.locations()
                wants_more = page.add_block(runs, block.body, block.end.seq)
                may_go_on = allowance.spend(BLOCK_WORK + len(runs) + len(block.body) // POSTING_BYTES)
                if not wants_more or not may_go_on or page.through >= last_seq or page.scans != scans:
                    return True

    def _block_with(self, seq: int) -> Block:
        with self._store.blocks() as blocks:
            return blocks.readable(seq)

    def index_of_seq(self, seq: int) -> int | None:
        """The index that the entry with the message ``seq`` has or had. None if the store lacks the message."""
        index = self._entry_with(seq)
        if index is not None:
            return index
        with suppress(KeyError):
            run = self._block_with(seq).run_with(seq)
            return None if run is None else run.entry
        return None

    def _scan(self, index: int, last_index: int, page: PageBuilder, allowance: _Allowance) -> None:
        scans = page.scans
        while index <= last_index and allowance.left > 0 and page.scans == scans:
            entries = self._store.entries(index, min(last_index, index + _SCAN_ENTRIES - 1), bytes_max=_SCAN_BYTES)
            records = self._store.records(index, index + len(entries) - 1)
            if not entries or len(records) < len(entries):
                raise KeyError(index)  # the log was trimmed between the two look-ups
            work = 0
            for entry, record in zip(entries, records, strict=True):
                runs = self._located.get(_name(entry, record)) or locate_runs(entry.command, record)
                work += len(runs) + ENTRY_POSTINGS + len(entry.command) // POSTING_BYTES
                if not page.add(runs, entry.command, record.first_seq + record.count - 1):
                    self._remember(entry, record, runs)
                    return
            allowance.spend(work)
            index += len(entries)

    def _remember(self, entry: Entry, record: EntryRecord, runs: Sequence[RunLocation]) -> None:
        """Keeps the runs of a large entry, so that it is parsed once for all pages that it fills."""
        if len(runs) >= DENSE_RUNS_MIN:
            located = self._located | {_name(entry, record): runs}  # a copy, because several threads read
            total = sum(map(len, located.values()))
            while total > LOCATED_RUNS_MAX:
                total -= len(located.pop(next(iter(located))))
            self._located = located

    def _searched(self, segment: IndexSegment, search: Search, allowance: _Allowance) -> Search | None:
        return self._index.searches.advance(segment, search, partial(allowance.spend, LEAF_WORK))

    def _read_found(self, segment: IndexSegment, page: PageBuilder, allowance: _Allowance, views: EntryViews) -> bool:
        """Continues ``page`` with what a search has found. False if that search is not done yet."""
        start = page.through + 1
        new = Search(tuple(page.filters), start=start, goal=segment.head.last_seq, wanted=page.messages_left)
        if (search := self._searched(segment, new, allowance)) is None:
            return False
        for posting in search.postings(start):
            found = self._checked_run(segment, posting, views, allowance)
            if found is None:
                page.through = max(page.through, numbers_of(posting)[0])
                if not allowance.spend(RUN_WORK):
                    return True
                continue
            topic, first_seq, timestamp, count, run = found
            if not page.add([(topic, first_seq, timestamp, count, 0, len(run))], run, first_seq + count - 1):
                return True  # the page is full
            if not allowance.spend(RUN_WORK + len(run) // POSTING_BYTES):
                return True
        page.through = search.goal
        return True

    def _checked_run(
        self, segment: IndexSegment, posting: bytes, views: EntryViews, allowance: _Allowance
    ) -> tuple[str, int, int, int, bytes] | None:
        """The topic of a posting, and the first seq, timestamp, messages and bytes of its run. None if it is erased."""
        last_seq, index, count, start, stop = numbers_of(posting)
        # The store's bounds are cheaper to ask than the transaction, which may be older or newer than they are.
        if index < self._store.bounds()[0] and index < views.blocks.state.first:
            return self._compacted_run(segment, posting, views, allowance)
        try:
            record, command = views.entry(index)
        except KeyError:
            return self._compacted_run(segment, posting, views, allowance)
        topic, first_seq, run = topic_of(posting), last_seq + 1 - count, bytes(command[start:stop])
        if not is_run_of(run, topic, count) or not 0 <= first_seq - record.first_seq <= record.count - count:
            self._store.entry(index)  # raises if the entry is what is damaged
            raise segment.damage(f"a posting does not match entry {index}")
        return topic.decode(), first_seq, record.timestamp + first_seq - record.first_seq, count, run

    def _compacted_run(
        self, segment: IndexSegment, posting: bytes, views: EntryViews, allowance: _Allowance
    ) -> tuple[str, int, int, int, bytes] | None:
        last_seq, _, count, _, _ = numbers_of(posting)
        block = allowance.block
        if block is None or not block.after < last_seq <= block.end.seq:
            block = allowance.block = views.blocks.readable(last_seq)
            allowance.spend(BLOCK_WORK)
        run = block.run_with(last_seq)
        if run is None:
            return None
        if (run.topic.encode(), run.last_seq, run.messages) != (topic_of(posting), last_seq, count):
            raise segment.damage(f"a posting does not match the block with seq {last_seq}")
        return run.topic, run.first_seq, run.timestamp, count, run.encoded

    def count_back(self, count: BackwardCount, is_late: Callable[[], bool] = lambda: False) -> None:
        """Moves ``count`` further back through the stored messages. Its end must be one of them. Of the entries that
        the index covers, it reads only the runs of a `BackwardPage`.
        """
        allowance, segments = _Allowance(WORK_MAX, is_late), self._index.segments
        begin = count.end
        while (allowance.left > 0 or count.end == begin) and not count.is_done:
            if count.end <= self._store.start().seq:
                return
            at = bisect_left(segments, count.end, key=lambda candidate: candidate.head.last_seq)
            first_index = segments[at - 1].head.last_index + 1 if at else 0
            if at < len(segments) and (segment := segments[at]).head.first_seq <= count.end:
                try:
                    if _is_selective(count.filters) and self._count_found(segment, count, allowance):
                        continue
                except SegmentDamaged:
                    del segments[at]
                    continue
            if allowance.left > 0 or count.end == begin:
                last_index = self._entry_with(count.end)
                if last_index is None:
                    self._count_block(count, allowance)
                else:
                    self._scan_back(max(first_index, self._store.bounds()[0]), last_index, count, allowance.for_scan())

    def _count_block(self, count: BackwardCount, allowance: _Allowance) -> None:
        block = self._block_with(count.end)
        runs = block.locations()
        count.add(runs, block.after + 1, lambda: block.body)
        allowance.spend(BLOCK_WORK + len(runs))

    def _end_of_run(self, seq: int) -> int:
        """A seq at or soon after the end of the run with the message ``seq``."""
        index = self._entry_with(seq)
        if index is None:
            run = self._block_with(seq).run_with(seq)
            return seq if run is None else run.last_seq
        record = self._store.record(index)
        return record.first_seq + record.count - 1

    def _count_found(self, segment: IndexSegment, count: BackwardCount, allowance: _Allowance) -> bool:
        """Moves ``count`` back over the runs that a search of ``segment`` has found. False if that search is not done
        yet.
        """
        high = segment.head.last_seq
        if count.end < high:
            high = self._end_of_run(count.end)
        goal = max(count.after + 1, segment.head.first_seq)
        new = Search(tuple(count.filters), start=count.end, goal=goal, wanted=count.left + 1, high=high)
        if (search := self._searched(segment, new, allowance)) is None:
            return False
        with self._store.entry_views() as views:
            self._count_postings(segment, search, count, allowance, views)
        return True

    def _count_postings(
        self, segment: IndexSegment, search: Search, count: BackwardCount, allowance: _Allowance, views: EntryViews
    ) -> None:
        for posting in search.postings(count.end):
            last_seq, _, messages, start, stop = numbers_of(posting)
            topic, first_seq, work = topic_of(posting).decode(), last_seq + 1 - messages, 2
            if first_seq > count.end:
                continue
            if not isinstance(count, BackwardPage):
                count.add_run(topic, first_seq, messages)
            elif count.wants(topic, first_seq, messages):
                found = self._checked_run(segment, posting, views, allowance)
                if found is not None:
                    _, _, timestamp, _, run = found
                    count.add_stored(Item(first_seq, timestamp, messages, as_read(topic, memoryview(run))))
                work += RUN_WORK + (stop - start) // POSTING_BYTES
            if count.is_done:
                return
            count.end = first_seq - 1
            if count.is_done or not allowance.spend(work):
                return
        count.end = min(count.end, search.goal - 1)

    def _scan_back(self, first_index: int, last_index: int, count: BackwardCount, allowance: _Allowance) -> None:
        for index in range(last_index, min(first_index, last_index) - 1, -1):
            runs, work = stored_runs(self._store, index)
            if (runs and not count.add(runs, runs[0][1], partial(self._command, index))) or not allowance.spend(work):
                return

    def _command(self, index: int) -> bytes:
        return self._store.entry(index).command

    def seq_at_time(self, timestamp: int) -> int | None:
        """The seq of the first stored message at or after ``timestamp``, or None if all are earlier. If that
        message is erased, the result may be too low.
        """
        index = self._store.index_of_time(timestamp)
        with self._store.blocks() as blocks:  # afterwards, because entries may have been compacted meanwhile
            if blocks.state.base_seq and timestamp <= blocks.state.base_timestamp:
                return blocks.seq_at_time(timestamp)
        return None if index is None else seq_at_time(self._store.record(index), timestamp)


def _name(entry: Entry, record: EntryRecord) -> tuple[int, int, int]:
    """A key that identifies an entry. Its index would not, because erasure rewrites entries, and a restore replaces
    them.
    """
    return entry.crc, record.first_seq, record.timestamp


def _is_selective(filters: Sequence[str]) -> bool:
    return ">" not in filters


def seq_at_time(record: EntryRecord, timestamp: int) -> int:
    """The first seq at or after ``timestamp`` in this entry, else the next. Message *i* has ``timestamp + i``."""
    return record.first_seq + min(max(0, timestamp - record.timestamp), record.count)
