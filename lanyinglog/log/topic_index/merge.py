"""Merging of segments: which ones to merge, and how.

A reader seeks once in each segment, so there should be few. Each merge rewrites its postings, so there should be few
merges too. As in a size-tiered LSM tree, `FANOUT` neighbours of about one size become one. A log with a million runs
then has about 15 segments, and each posting has been written three or four times.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise

from lanyinglog.log.topic_index.segment import IndexSegment

FANOUT = 8
POSTINGS_MIN = 1_024
"""Smaller segments count as this large, so that they are all in one tier."""
MERGED_POSTINGS_MAX = 2 << 20
"""A larger segment is not merged any more. It would take too long to rebuild, and to be trimmed as a whole."""
_TIER_RATIO = 4


def choose_merge(segments: Sequence[IndexSegment]) -> Sequence[IndexSegment]:
    """`FANOUT` neighbours among ``segments``, which are in log order, or none if no tier has that many."""
    small = [segment for segment in segments if segment.postings <= MERGED_POSTINGS_MAX]
    breaks = [at for at, (a, b) in enumerate(pairwise(small), 1) if a.head.last_index + 1 != b.head.first_index]
    for start, stop in pairwise([0, *breaks, len(small)]):
        while stop - start >= FANOUT:
            # A tier reaches to the last segment that is nearly as large as the largest. Small ones in between belong to
            # it, or they would stay for ever.
            sizes = [max(segment.postings, POSTINGS_MIN) for segment in small[start:stop]]
            least = max(sizes) // _TIER_RATIO
            tier = max(at for at, size in enumerate(sizes, 1) if size > least)
            if tier >= FANOUT:
                return small[start : start + FANOUT]
            start += tier
    return ()


def merged(segments: Sequence[IndexSegment]) -> Iterator[list[bytes]]:
    """The postings of all ``segments`` in order, a few pages at a time."""
    sources = [segment.leaves() for segment in segments]
    heads = [(leaf, source) for source in sources if (leaf := next(source, None))]
    while heads:
        bound = min(leaf[-1] for leaf, _ in heads)  # no later leaf has anything before this
        postings: list[bytes] = []
        rest = []
        for leaf, source in heads:
            cut = bisect_right(leaf, bound)
            postings += leaf[:cut]
            if left := leaf[cut:] or next(source, []):
                rest.append((left, source))
        heads = rest
        postings.sort()
        yield postings
