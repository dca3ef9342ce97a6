"""Counts the seqs of a log whose messages are purged, expired or deleted, whether or not they are erased yet.

Those are the seqs that have no readable message. So it keeps two counts for each segment of the index: of its messages,
and of the hidden ones among them.

A purge or a change of the rules' filters is rare, and makes it count the hidden ones of all segments again. A watermark
moves each minute, so for that it reads only what the watermark has passed. A deletion makes it count one segment.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.log.topic_index.entry_runs import stored_runs
from lanyinglog.log.topic_index.hidden_postings import hidden_prefixes
from lanyinglog.log.topic_index.index import gaps_between
from lanyinglog.log.topic_index.listing import LogView, Seqs, indexed
from lanyinglog.log.topic_index.segment import PAGE_ITEMS, IndexSegment, SegmentHead
from lanyinglog.log.topic_index.time_slices import Steps
from lanyinglog.machine.deleted_seqs import NONE_DELETED, DeletedSeqs
from lanyinglog.machine.purge import Purged

ENTRY_COST = 16
"""A message takes about this many times as long to count in its entry as in a segment."""


class _SegmentCount(NamedTuple):
    """The hidden ``messages`` among the ``total`` of one segment from ``first_seq`` on, as of ``purged``."""

    messages: int
    total: int
    postings: int
    """Those of the segment, which has fewer after it was cleaned."""
    first_seq: int
    purged: Purged
    deleted: int
    """How many seqs of the segment were deleted."""


class HiddenCount:
    """Counts the hidden messages of one log. It remembers one count for each of the log's segments."""

    def __init__(self) -> None:
        self._counted: dict[SegmentHead, _SegmentCount] = {}

    def update(self, view: LogView) -> Steps[int]:
        """Returns how many messages of ``view`` are hidden. If it raises, it can be called again."""
        if not view.purged:
            self._counted = {}
            return 0
        segments = view.segments_from(view.first_seq)
        for head in self._counted.keys() - {segment.head for segment in segments}:
            del self._counted[head]
        readable = 0
        for segment in segments:
            readable += yield from self._update_segment(view, segment)
        for subtotals, work in view.unindexed(view.visible):
            readable += sum(count for _, count, _, _, _ in subtotals)
            yield work
        return max(0, view.last_seq + 1 - view.first_seq - readable)

    def _update_segment(self, view: LogView, segment: IndexSegment) -> Steps[int]:
        """Returns how many messages of ``segment`` can be read."""
        head = segment.head
        first_seq = max(view.first_seq, head.first_seq)
        before = self._counted.get(head)
        deleted = view.purged.deleted.count_within(first_seq, head.last_seq + 1)
        messages = None
        if before is not None and (before.first_seq, before.postings) == (first_seq, segment.postings):
            total = before.total
            if before.deleted == deleted and has_same_filters(before.purged, view.purged):
                messages = yield from _count_again(view, before, head.last_seq)
        elif first_seq > view.store.base().last_seq:  # nothing of it is compacted, so it has every seq
            total = head.last_seq + 1 - first_seq
        else:
            total = yield from _count_indexed(segment, lambda topic: range(first_seq, head.last_seq + 1), [""])
        if messages is None and deleted:  # a deleted message may be of any topic, and may be purged too
            messages = total - (yield from _count_indexed(segment, view.visible, [""], view.purged.deleted))
        elif messages is None:
            messages = yield from _count_indexed(segment, view.hidden, hidden_prefixes(view.purged, head.first_seq))
        self._counted[head] = _SegmentCount(messages, total, segment.postings, first_seq, view.purged.of_runs, deleted)
        return total - messages


def has_same_filters(before: Purged, after: Purged) -> bool:
    """Whether the two differ only in the ages and watermarks of their rules."""
    if [rule.topics for rule in before.rules] != [rule.topics for rule in after.rules]:
        return False
    return before.filters is after.filters or before.filters == after.filters


def _count_again(view: LogView, before: _SegmentCount, last_seq: int) -> Steps[int | None]:
    """Adds to ``before`` what the watermarks have passed since, up to ``last_seq``, by reading those entries. Returns
    None if the segment is faster, or if the entries are trimmed or compacted.
    """
    pairs = zip(before.purged.rules, view.purged.rules, strict=True)
    moves = [range(old.watermark + 1, new.watermark + 1) for old, new in pairs if new.watermark > old.watermark]
    passed = _union(moves, before.first_seq, last_seq)
    if ENTRY_COST * sum(map(len, passed)) > last_seq + 1 - before.first_seq:
        return None
    messages = before.messages
    for seqs in passed:
        first_index, last_index = view.store.index_of_seq(seqs[0]), view.store.index_of_seq(seqs[-1])
        if first_index is None or last_index is None:
            return None
        for index in range(first_index, last_index + 1):
            try:
                runs, work = stored_runs(view.store, index)
            except KeyError:
                return None
            for topic, seq, _, count, _, _ in runs:
                if seq in seqs and view.purged.hides(topic, seq) and not before.purged.hides(topic, seq):
                    messages += count - view.purged.deleted.count_within(seq, seq + count)
            yield work
    return messages


def _union(ranges: Sequence[range], first: int, last: int) -> list[range]:
    """The numbers from ``first`` to ``last`` that are in one of ``ranges``, each once."""
    return list(gaps_between(gaps_between(ranges, first, last), first, last))


def _count_indexed(
    segment: IndexSegment, seqs: Seqs, prefixes: Sequence[str], deleted: DeletedSeqs = NONE_DELETED
) -> Steps[int]:
    messages = 0
    for prefix in prefixes:
        for subtotals, _ in indexed(segment, seqs, prefix, deleted=deleted):
            messages += sum(count for _, count, _, _, _ in subtotals)
            yield PAGE_ITEMS
    return messages
