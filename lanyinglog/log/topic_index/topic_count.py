"""Counts a log's topics, and its hidden messages, for ``log_info`` and backups.

Topics are counted exactly up to `EXACT_MAX`. Beyond that the count is an estimate from a sample of their hashes
(adaptive sampling), which is off by about 1 % at most and needs no more memory. An update reads only the segments with
new messages.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from itertools import islice

from lanyinglog.format.topics import key_prefixes, with_deletions
from lanyinglog.log.topic_index.hidden_count import HiddenCount, has_same_filters
from lanyinglog.log.topic_index.listing import LogView, indexed
from lanyinglog.log.topic_index.segment import PAGE_ITEMS
from lanyinglog.log.topic_index.time_slices import Steps

EXACT_MAX = 100_000
"""The most topics in the sample, which then takes about 12 MB."""


class TopicSample:
    """The last seq of each topic whose hash has no bit of a mask. The mask grows whenever there are too many."""

    def __init__(self) -> None:
        self.last_seqs: dict[str, int] = {}
        self._mask = 0

    @property
    def is_exact(self) -> bool:
        return not self._mask

    @property
    def count(self) -> int:
        return len(self.last_seqs) * (self._mask + 1)

    def add(self, topics: Iterable[tuple[str, int]]) -> None:
        """Notes pairs of a topic and the seq of one of its messages."""
        last_seqs, mask = self.last_seqs, self._mask
        for topic, seq in topics:
            if not hash(topic) & mask and seq > last_seqs.get(topic, 0):
                last_seqs[topic] = seq
        while len(self.last_seqs) > EXACT_MAX:
            self._mask = mask = 2 * self._mask + 1
            self.last_seqs = {topic: seq for topic, seq in self.last_seqs.items() if not hash(topic) & mask}


class LogCounts:
    """Counts a log's topics and hidden messages incrementally, and holds the results of the last `update`."""

    def __init__(self) -> None:
        self.topics = TopicSample()
        self.purged_messages = 0
        """It includes those that have expired or are deleted."""
        self._hidden = HiddenCount()
        self._counted: LogView | None = None

    def update(self, view: LogView) -> Steps[None]:
        """Brings the counts up to ``view``. If it raises, it can be called again."""
        before = self._counted
        if before is None or before.first_seq != view.first_seq or before.purged is not view.purged:
            yield from self._forget_gone(view, _changed_prefixes(before, view))
            if before is not None and before.purged.deleted is not view.purged.deleted:
                yield from self._replace_deleted(view)
            self.purged_messages = yield from self._hidden.update(view)
        if not self.topics.is_exact and self.topics.count < 0.9 * EXACT_MAX:
            self.topics, self._counted, before = TopicSample(), None, None
        for segment in view.segments_from(max(view.first_seq, before.last_seq + 1 if before else 0)):
            for subtotals, _ in indexed(segment, view.visible, deleted=view.purged.deleted):
                self.topics.add((topic, last_seq) for topic, _, _, last_seq, _ in subtotals)
                yield PAGE_ITEMS
        for subtotals, work in view.unindexed(view.visible, first_index=before.last_index + 1 if before else 0):
            self.topics.add((topic, last_seq) for topic, _, _, last_seq, _ in subtotals)
            yield work
        # Drop the segments: a reference to one would keep its file open after it is deleted.
        self._counted = replace(view, segments=(), recent={})

    def _forget_gone(self, view: LogView, prefixes: tuple[str, ...]) -> Steps[None]:
        """Forgets the topics that begin with one of ``prefixes`` and have no message left."""
        last_seqs = self.topics.last_seqs
        topics = iter([topic for topic in last_seqs if topic.startswith(prefixes)])
        while some := list(islice(topics, PAGE_ITEMS)):
            for topic in some:
                if last_seqs[topic] < view.visible(topic).start:
                    del last_seqs[topic]
            yield len(some)

    def _replace_deleted(self, view: LogView) -> Steps[None]:
        """Finds the last message of each topic again whose last one is deleted, and forgets those that have none."""
        last_seqs, deleted = self.topics.last_seqs, view.purged.deleted
        found: dict[str, int] = {}
        topics = iter(list(last_seqs))
        while some := list(islice(topics, PAGE_ITEMS)):
            found.update((topic, 0) for topic in some if last_seqs[topic] in deleted)
            yield len(some)
        if not found:
            return
        for topic in found:
            for segment in view.segments_from(view.first_seq):
                for subtotals, _ in indexed(segment, view.visible, topic + "\0", deleted=deleted):
                    found[topic] = max([found[topic], *(last_seq for _, _, _, last_seq, _ in subtotals)])
                    yield PAGE_ITEMS
        for subtotals, work in view.unindexed(view.visible):
            for topic, _, _, last_seq, _ in subtotals:
                if topic in found:
                    found[topic] = max(found[topic], last_seq)
            yield work
        for topic, last_seq in found.items():
            if last_seq:
                last_seqs[topic] = last_seq
            else:
                del last_seqs[topic]


def _changed_prefixes(before: LogView | None, view: LogView) -> tuple[str, ...]:
    """The prefixes of the topics that may have lost messages since ``before``."""
    if before is None or before.first_seq != view.first_seq or not has_same_filters(before.purged, view.purged):
        return ("",)
    pairs = zip(before.purged.rules, view.purged.rules, strict=True)
    moved = [new.topics for old, new in pairs if new.watermark > old.watermark]
    return tuple(prefix.removesuffix("\0") for prefix in key_prefixes(with_deletions(moved)))
