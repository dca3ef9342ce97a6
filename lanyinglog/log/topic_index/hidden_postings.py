"""Finds the segments that still have postings of erased runs. They take space, and a topic may be personal data."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lanyinglog.format.topics import key_prefixes, with_deletions
from lanyinglog.log.topic_index.segment import IndexSegment, key_after, numbers_of, topic_of
from lanyinglog.log.topic_index.time_slices import Steps
from lanyinglog.machine.compaction import Cleaned
from lanyinglog.machine.purge import Purged

PREFIXES_MAX = 64
"""With more purge filters than this, one pass over a segment is faster than a seek for each."""


def hidden_prefixes(purged: Purged, first_seq: int) -> Sequence[str]:
    """Prefixes (`key_prefixes`) of all topics that may have purged or expired messages from ``first_seq`` on."""
    if len(purged.filters) > PREFIXES_MAX:
        return [""]
    expired = [rule.topics for rule in purged.rules if rule.watermark >= first_seq]
    return key_prefixes(with_deletions([*purged.filters, *expired]))


class CleaningGoal(NamedTuple):
    """The index is to lose what ``purged`` hides up to ``last_seq``. That is at least what the blocks have lost by
    ``cleaned``. A checkpoint on disk must have ``purged``.
    """

    purged: Purged
    cleaned: Cleaned
    last_seq: int

    def _is_hidden(self, posting: bytes) -> bool:
        seq, _, count, _, _ = numbers_of(posting)
        if seq > self.last_seq:
            return False
        deleted = self.purged.deleted
        if seq in deleted and deleted.count_within(seq + 1 - count, seq + 1) == count:
            return True
        return self.purged.hides(topic_of(posting).decode(), seq)

    def deleted_in(self, segment: IndexSegment) -> int:
        """How many seqs of ``segment`` are deleted."""
        return self.purged.deleted.count_within(segment.head.first_seq, segment.head.last_seq + 1)

    def without_hidden(self, postings: Iterable[bytes]) -> list[bytes]:
        return [posting for posting in postings if not self._is_hidden(posting)]

    def has_hidden(self, segment: IndexSegment) -> Steps[bool]:
        """Whether ``segment`` has a hidden posting. If a topic has a purged or expired one, its first is."""
        if self.deleted_in(segment):
            for leaf in segment.leaves():
                if any(map(self._is_hidden, leaf)):
                    return True
                yield 2 * len(leaf)
            return False
        for prefix in map(str.encode, hidden_prefixes(self.purged, segment.head.first_seq)):
            leaf = segment.leaf_from(prefix)
            while leaf and leaf[0].startswith(prefix):
                if any(map(self._is_hidden, leaf)):
                    return True
                yield 2 * len(leaf)
                leaf = segment.leaf_from(key_after(topic_of(leaf[-1])))
        return False


class SegmentCleaning:
    """Tracks which segments meet the `goal`. After a start, each is looked at once."""

    def __init__(self) -> None:
        self.goal: CleaningGoal | None = None
        """Set it to have the segments cleaned. It is reset when they are."""
        self.requested_at = 0
        """The last request for compaction that the index has carried out."""
        self._clean: dict[IndexSegment, tuple[Cleaned, int, int]] = {}

    def next_due(self, segments: Sequence[IndexSegment]) -> IndexSegment | None:
        """The first of all ``segments`` that may not meet the goal. If there is none, the goal is reached."""
        # A reference would keep the file of a replaced segment open.
        self._clean = {segment: self._clean[segment] for segment in segments if segment in self._clean}
        goal = self.goal
        if goal is None:
            return None
        for segment in segments:
            if segment.head.first_seq <= goal.last_seq and self._is_due(segment, goal):
                return segment
        self.goal, self.requested_at = None, goal.cleaned.requested_at
        return None

    def _is_due(self, segment: IndexSegment, goal: CleaningGoal) -> bool:
        if segment not in self._clean:
            return True
        cleaned, last_seq, deleted = self._clean[segment]
        head = segment.head
        if last_seq < min(head.last_seq, goal.last_seq) or deleted != goal.deleted_in(segment):
            return True
        return any(
            seqs.start <= head.last_seq and head.first_seq < seqs.stop for seqs in cleaned.ranges_until(goal.cleaned)
        )

    def note_clean(self, segments: Iterable[IndexSegment], goal: CleaningGoal) -> None:
        self._clean.update((segment, (goal.cleaned, goal.last_seq, goal.deleted_in(segment))) for segment in segments)
