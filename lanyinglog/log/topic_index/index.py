"""The segments of one log on one node: builds them from committed entries, merges them and drops them.

The index is derived from the log and belongs to the node. It is in no snapshot or backup, and is never synced: what a
crash loses, or a disk damages, is built again. Building is not part of any write to the log, so it delays no commit.

Invariants

1. A segment has exactly the runs of its entries, except that it may lack hidden runs of compacted ones. It covers only
   entries whose records are on disk, or that were compacted. Its postings lie within the seqs of its head.
2. Segments do not overlap. Entries between them are *gaps*, which readers scan. So the index decides how fast a read
   is, and never what it returns.
3. `segments` is replaced, never changed, and a removed file stays readable. So readers need no lock.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from lanyinglog.errors import CorruptEntry
from lanyinglog.log.topic_index.entry_runs import runs_of, start_of_entry
from lanyinglog.log.topic_index.hidden_postings import SegmentCleaning
from lanyinglog.log.topic_index.merge import choose_merge, merged
from lanyinglog.log.topic_index.search_cache import SearchCache
from lanyinglog.log.topic_index.segment import (
    PAGE_ITEMS,
    IndexSegment,
    SegmentDamaged,
    SegmentHead,
    SegmentWriter,
    encode_postings,
    numbers_of,
)
from lanyinglog.log.topic_index.time_slices import SLICE_POSTINGS, Steps, advance
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.blocks import CorruptBlock
from lanyinglog.store.stored_log import StoredLog

RecentRuns = Mapping[int, Sequence[RunLocation]]
"""Entry index -> its runs, for consecutive entries that are in memory, in order."""

BUILD_POSTINGS_MAX = 16_384
BUILD_ENTRIES_MAX = 16_384
"""A segment that is built from the disk ends at the entry that reaches one of these."""
MERGE_SHARE = 4
"""Postings merged for each new one. Each is merged about three times, so merges keep up with any load."""


def gaps_between(covered: Iterable[range], first: int, last: int) -> Iterator[range]:
    """The entries from ``first`` to ``last`` that are in none of ``covered``."""
    for taken in sorted(covered, key=lambda entries: entries.start):
        if first < min(taken.start, last + 1):
            yield range(first, min(taken.start, last + 1))
        first = max(first, taken.stop)
    if first <= last:
        yield range(first, last + 1)


def entries_of(segment: IndexSegment) -> range:
    return range(segment.head.first_index, segment.head.last_index + 1)


class TopicIndex:
    """Builds, merges and drops the index segments of ``store``, beginning with those that it has. `step` blocks, and
    only one thread at a time may call it.
    """

    def __init__(self, store: StoredLog) -> None:
        self._store = store
        self._files = store.index_files
        self._segments: tuple[IndexSegment, ...] = ()
        self._merges: list[
            tuple[Sequence[IndexSegment], Steps[None]]
        ] = []  # a stack: small merges interrupt large ones
        self._backfill: tuple[range, Steps[None]] | None = None
        self.searches = SearchCache()
        self.unreadable: dict[int, CorruptEntry] = {}
        """Damaged entries, which stay gaps until the caller has had them repaired and removes them here."""
        self.rebuilt = 0
        """How many segments were dropped as damaged since this index was opened."""
        self.steps = 0
        """How many slices of merges, cleanings and gaps it has done."""
        self.wants_cut = False
        """Set it to have the oldest segment rewritten without the topics of trimmed entries. `step` resets it."""
        self.damaged_block: CorruptBlock | None = None
        """No gap is indexed until the caller has had this block repaired, and resets this."""
        self.cleaning = SegmentCleaning()
        self._open()

    @property
    def segments(self) -> list[IndexSegment]:
        """The usable segments, in log order."""
        return [segment for segment in self._segments if not segment.damaged]

    @property
    def has_damage(self) -> bool:
        """Whether a reader has found a segment damaged, which the next `step` drops."""
        return any(segment.damaged for segment in self._segments)

    @property
    def last_index(self) -> int:
        """The last entry in a segment, or 0."""
        return self._segments[-1].head.last_index if self._segments else 0

    @property
    def first_index(self) -> int:
        """The first entry of which the log may have messages."""
        return self._store.start().entry + 1

    def has_trimmed(self, first: int) -> bool:
        """Whether a segment has entries before ``first``."""
        return any(segment.head.first_index < first for segment in self._segments[:1])

    def gaps(self) -> list[range]:
        """The stored and applied entries that no segment covers."""
        return list(gaps_between(map(entries_of, self.segments), self.first_index, self._store.applied()))

    def _open(self) -> None:
        """Opens the segment files that are whole and of this log, and removes all others. A crash during a merge can
        leave its result beside its inputs, and then the result wins.
        """
        found = [segment for segment in map(self._open_segment, self._files.names()) if segment is not None]
        kept: list[IndexSegment] = []
        for segment in sorted(found, key=lambda segment: (segment.head.first_index, -segment.head.last_index)):
            if not kept or segment.head.first_index > kept[-1].head.last_index:
                kept.append(segment)
        self._segments = tuple(kept)
        for name in set(self._files.names()) - {segment.head.name for segment in kept}:
            self._files.remove(name)

    def _open_segment(self, name: str) -> IndexSegment | None:
        with suppress(SegmentDamaged, OSError, KeyError, CorruptEntry):
            segment = IndexSegment(self._files.open(name))
            head = segment.head
            if head.name == name and self._is_of_this_log(head):
                return segment
        return None

    def _is_of_this_log(self, head: SegmentHead) -> bool:
        if head.last_index >= self._store.bounds()[0]:
            return head == self._head(head.first_index, head.first_seq, head.last_index)
        if head.last_index < self.first_index:
            return False
        # The record is gone. But the runs around the segment's end must fall on the same sides by seq, index and time.
        with self._store.blocks() as blocks:
            runs = blocks.readable(max(head.last_seq, blocks.state.start.seq + 1)).runs()
        inside = [run for run in runs if run.last_seq <= head.last_seq]
        return all(run.entry <= head.last_index for run in inside) and all(
            run.entry > head.last_index and run.timestamp > head.last_timestamp for run in runs[len(inside) :]
        )

    def _head(self, first_index: int, first_seq: int, last_index: int) -> SegmentHead:
        try:
            last = self._store.record(last_index)
        except KeyError:  # it was compacted
            end = start_of_entry(self._store, last_index + 1)
            return SegmentHead(first_index, last_index, first_seq, end.seq, end.timestamp, 0)
        last_seq = last.first_seq + last.count - 1
        return SegmentHead(first_index, last_index, first_seq, last_seq, last.timestamp, last.end_bytes)

    # --------------------------------------------------------------------------------------------------- maintenance
    def step(self, recent: RecentRuns) -> bool:
        """Indexes what is new among ``recent``, and does a slice of a merge or of a gap. Returns whether there may be
        more to do. Raises `OSError` if a file can't be written, and can be called again afterwards.
        """
        first, stored = self.first_index, self._store.applied()
        self.rebuilt += sum(segment.damaged for segment in self._segments)
        self._replace(
            [segment for segment in self._segments if segment.damaged or segment.head.last_index < first], None
        )
        budget = SLICE_POSTINGS
        newest = self._open_gaps(first, stored)[-1:]
        if newest and newest[0][-1] == stored and stored in recent:
            fresh = range(max(newest[0].start, next(iter(recent))), stored + 1)
            budget += MERGE_SHARE * sum(self._guarded(self._build(fresh, recent)))
        merging = {segment for inputs, _ in self._merges for segment in inputs}
        # A segment that begins with trimmed entries is not merged, so that it will be dropped.
        inputs = choose_merge(
            [segment for segment in self._segments if segment not in merging and segment.head.first_index >= first]
        )
        if inputs:
            self._merges.append((inputs, self._guarded(self._merge(inputs))))
        self.wants_cut = self.wants_cut and self.has_trimmed(first)
        if self.wants_cut and self._segments[0] not in merging:
            # At the bottom of the stack, because it may take as long as the largest merge.
            self._merges.insert(0, (self._segments[:1], self._guarded(self._cut(self._segments[0], first))))
            self.wants_cut = False
        if not self._merges and self._backfill is None:
            due = self.cleaning.next_due(self.segments)
            if due is not None:
                self._merges.append(([due], self._guarded(self._clean(due))))
        if self._merges:
            self.steps += 1
            merge = self._merges.pop()
            if advance(merge[1], budget) is None:
                self._merges.append(merge)
            return True
        if self._backfill is None and self.damaged_block is None and (gaps := self._open_gaps(first, stored)):
            entries = gaps[-1][:BUILD_ENTRIES_MAX]
            self._backfill = entries, self._guarded(self._build(entries, {}))
        backfill, self._backfill = self._backfill, None
        if backfill is None:
            return False
        self.steps += 1
        if advance(backfill[1], budget) is None:
            self._backfill = backfill
        return True

    def _open_gaps(self, first: int, stored: int) -> list[range]:
        taken = [*map(entries_of, self._segments), *(range(index, index + 1) for index in self.unreadable)]
        return list(gaps_between([*taken, self._backfill[0]] if self._backfill else taken, first, stored))

    def _guarded(self, steps: Steps[None]) -> Steps[None]:
        """Ends ``steps`` early if what they read is trimmed or damaged. The next step plans anew."""
        try:
            yield from steps
        except CorruptBlock as damage:
            self.damaged_block = damage
        except CorruptEntry as damage:
            self.unreadable[int(damage.hint or 0)] = damage
        except (KeyError, SegmentDamaged):
            return

    def _build(self, entries: range, recent: RecentRuns) -> Steps[None]:
        """Adds a segment for ``entries``, or for the first of them if they have to be read from the disk."""
        first_seq = start_of_entry(self._store, entries[0]).seq + 1
        postings: list[bytes] = []
        if recent:
            found: Iterable[tuple[int, Sequence[RunLocation], int]] = (
                (index, recent[index], len(recent[index])) for index in entries
            )
        else:
            found = runs_of(self._store, entries)
        last_index = entries[-1]
        for index, runs, work in found:
            if index > last_index:
                break
            if runs and runs[0][1] < first_seq:  # memory still has runs that compaction has left out
                runs = [run for run in runs if run[1] >= first_seq]
            postings += encode_postings(index, runs)
            yield work
            if not recent and len(postings) >= BUILD_POSTINGS_MAX:
                last_index = index  # it may go on in the next block
        postings.sort()
        segment = yield from self._write(self._head(entries[0], first_seq, last_index), [postings])
        self._replace((), segment)

    def _merge(self, inputs: Sequence[IndexSegment]) -> Steps[None]:
        # A segment that was built from blocks begins after their gap, of which the next one may have postings.
        first_seq = min(segment.head.first_seq for segment in inputs)
        head = inputs[-1].head._replace(first_index=inputs[0].head.first_index, first_seq=first_seq)
        yield from self._rewrite(inputs, head, merged(inputs))

    def _cut(self, old: IndexSegment, first: int) -> Steps[None]:
        """Replaces ``old`` by a segment that begins at entry ``first``. The name of a topic may be personal data."""
        head = old.head._replace(first_index=first, first_seq=max(old.head.first_seq, self._store.start().seq + 1))
        kept = ([posting for posting in leaf if numbers_of(posting)[0] >= head.first_seq] for leaf in old.leaves())
        for work in self._rewrite([old], head, kept):
            yield max(work, PAGE_ITEMS // 2)  # a page that was read for nothing is work too

    def _clean(self, old: IndexSegment) -> Steps[None]:
        """Replaces ``old`` by a segment without the hidden runs of compacted entries, if it has any."""
        cleaning, goal = self.cleaning, self.cleaning.goal
        assert goal is not None
        if (yield from goal.has_hidden(old)):
            for work in self._rewrite([old], old.head, map(goal.without_hidden, old.leaves())):
                yield max(work, PAGE_ITEMS)
        cleaning.note_clean([segment for segment in self._segments if segment.head == old.head], goal)

    def _rewrite(self, inputs: Sequence[IndexSegment], head: SegmentHead, chunks: Iterable[list[bytes]]) -> Steps[None]:
        segment = yield from self._write(head, chunks)
        if all(source in self._segments for source in inputs):
            self._replace(inputs, segment)
        else:  # an input was dropped meanwhile, and another segment may have its entries by now
            self._files.remove(head.name)

    def _write(self, head: SegmentHead, chunks: Iterable[list[bytes]]) -> Steps[IndexSegment]:
        self._files.remove(head.name)
        writer = SegmentWriter(partial(self._files.append, head.name))
        try:
            for postings in chunks:
                writer.add(postings)
                yield len(postings)
            writer.finish(head)
            return IndexSegment(self._files.open(head.name))
        except Exception:
            self._files.remove(head.name)
            raise

    def _replace(self, old: Sequence[IndexSegment], new: IndexSegment | None) -> None:
        kept = [segment for segment in (*self._segments, new) if segment is not None and segment not in old]
        self._segments = tuple(sorted(kept, key=lambda segment: segment.head.first_index))
        for segment in old:
            if new is None or segment.head.name != new.head.name:
                self._files.remove(segment.head.name)
