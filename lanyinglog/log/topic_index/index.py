"""The segments of one log on one node: builds them from committed entries, merges them and drops them.

The index is derived from the log and belongs to the node. It is in no snapshot or backup, and is never synced: what a
crash loses, or a disk damages, is built again. Building is not part of any write to the log, so it delays no commit.

Invariants

1. A segment has exactly the runs of its entries. It covers only entries whose records are on disk.
2. Segments do not overlap. Entries between them are *gaps*, which readers scan. So the index decides how fast a read
   is, and never what it returns.
3. `segments` is replaced, never changed, and a removed file stays readable. So readers need no lock.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from lanyinglog.errors import CorruptEntry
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
from lanyinglog.machine.state_machine import locate_runs
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.stored_log import StoredLog

RecentRuns = Mapping[int, Sequence[RunLocation]]
"""Entry index -> its runs, for consecutive entries that are in memory, in order."""

BUILD_POSTINGS_MAX = 16_384
BUILD_ENTRIES_MAX = 16_384
"""A segment that is built from the disk ends at the entry that reaches one of these."""
MERGE_SHARE = 4
"""Postings merged for each new one. Each is merged about three times, so merges keep up with any load."""
ENTRY_POSTINGS = 16
POSTING_BYTES = 2_048
"""Reading an entry counts as this many postings of work, and one more for this many of its bytes."""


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


def stored_runs(store: StoredLog, index: int) -> tuple[Sequence[RunLocation], int]:
    """The runs of a stored entry, and the work of reading them. `KeyError` if it was trimmed, or `CorruptEntry`."""
    record = store.record(index)
    command = store.entry(index).command if record.count else b""
    runs = locate_runs(command, record)
    return runs, len(runs) + ENTRY_POSTINGS + len(command) // POSTING_BYTES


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
        self.wants_cut = False
        """Set it to have the oldest segment rewritten without the topics of trimmed entries. `step` resets it."""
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

    def has_trimmed(self, first: int) -> bool:
        """Whether a segment has entries before ``first``."""
        return any(segment.head.first_index < first for segment in self._segments[:1])

    def gaps(self) -> list[range]:
        """The stored and applied entries that no segment covers."""
        return list(gaps_between(map(entries_of, self.segments), self._store.bounds()[0], self._store.applied()))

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
            if head.name == name and head == self._head(head.first_index, head.first_seq, head.last_index):
                return segment
        return None

    def _head(self, first_index: int, first_seq: int, last_index: int) -> SegmentHead:
        last = self._store.record(last_index)
        last_seq = last.first_seq + last.count - 1
        return SegmentHead(first_index, last_index, first_seq, last_seq, last.timestamp, last.end_bytes)

    # --------------------------------------------------------------------------------------------------- maintenance
    def step(self, recent: RecentRuns) -> bool:
        """Indexes what is new among ``recent``, and does a slice of a merge or of a gap. Returns whether there may be
        more to do. Raises `OSError` if a file can't be written, and can be called again afterwards.
        """
        first, stored = self._store.bounds()[0], self._store.applied()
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
        if self.wants_cut and self.has_trimmed(first) and self._segments[0] not in merging:
            # At the bottom of the stack, because it may take as long as the largest merge.
            self._merges.insert(0, (self._segments[:1], self._guarded(self._cut(self._segments[0], first))))
            self.wants_cut = False
        if self._merges:
            merge = self._merges.pop()
            if advance(merge[1], budget) is None:
                self._merges.append(merge)
            return True
        if self._backfill is None and (gaps := self._open_gaps(first, stored)):
            entries = gaps[-1][:BUILD_ENTRIES_MAX]
            self._backfill = entries, self._guarded(self._build(entries, {}))
        backfill, self._backfill = self._backfill, None
        if backfill is not None and advance(backfill[1], budget) is None:
            self._backfill = backfill
        return backfill is not None

    def _open_gaps(self, first: int, stored: int) -> list[range]:
        taken = [*map(entries_of, self._segments), *(range(index, index + 1) for index in self.unreadable)]
        return list(gaps_between([*taken, self._backfill[0]] if self._backfill else taken, first, stored))

    def _guarded(self, steps: Steps[None]) -> Steps[None]:
        """Ends ``steps`` early if what they read is trimmed or damaged. The next step plans anew."""
        try:
            yield from steps
        except CorruptEntry as damage:
            self.unreadable[int(damage.hint or 0)] = damage
        except (KeyError, SegmentDamaged):
            return

    def _build(self, entries: range, recent: RecentRuns) -> Steps[None]:
        """Adds a segment for ``entries``, or for the first of them if they have to be read from the disk."""
        first_seq = self._store.record(entries[0]).first_seq
        postings: list[bytes] = []
        for index in entries:
            runs, work = (recent[index], len(recent[index])) if recent else stored_runs(self._store, index)
            postings += encode_postings(index, runs)
            yield work
            if not recent and len(postings) >= BUILD_POSTINGS_MAX:
                break
        postings.sort()
        segment = yield from self._write(self._head(entries[0], first_seq, index), [postings])
        self._replace((), segment)

    def _merge(self, inputs: Sequence[IndexSegment]) -> Steps[None]:
        oldest = inputs[0].head
        head = inputs[-1].head._replace(first_index=oldest.first_index, first_seq=oldest.first_seq)
        yield from self._rewrite(inputs, head, merged(inputs))

    def _cut(self, old: IndexSegment, first: int) -> Steps[None]:
        """Replaces ``old`` by a segment that begins at entry ``first``. The name of a topic may be personal data."""
        head = old.head._replace(first_index=first, first_seq=self._store.record(first).first_seq)
        kept = ([posting for posting in leaf if numbers_of(posting)[1] >= first] for leaf in old.leaves())
        for work in self._rewrite([old], head, kept):
            yield max(work, PAGE_ITEMS // 2)  # a page that was read for nothing is work too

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
            self._files.remove(segment.head.name)
