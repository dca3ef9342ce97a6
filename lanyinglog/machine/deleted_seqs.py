"""The set of the seqs whose messages are deleted. It takes 8 bytes for each seq, however far apart they are.

It is immutable, so that threads can read it and a checkpoint can keep its own version. The seqs are sorted, and cut
into *leaves*. A change copies the leaves that it touches and the list of all leaves, and shares the rest.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter

from lanyinglog.format.lineage import SEQ_MAX

LEAF_SEQS_MAX = 500
"""A leaf is one row of the state, and this many seqs fit into one page of the store."""
SEQ_BYTES = 8
_FIRST, _LAST = itemgetter(0), itemgetter(-1)


class DeletedSeqs:
    """``leaves`` are sorted, and none is empty. Nobody may change them afterwards."""

    __slots__ = ("_count", "leaves")

    def __init__(self, leaves: Sequence[array[int]] = (), count: int | None = None) -> None:
        self.leaves = leaves
        self._count = sum(map(len, leaves)) if count is None else count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[int]:
        for leaf in self.leaves:
            yield from leaf

    def __contains__(self, seq: int) -> bool:
        return self.first_from(seq) == seq

    def first_from(self, seq: int) -> int:
        """The lowest deleted seq that is at least ``seq``, or `SEQ_MAX` if there is none."""
        leaves = self.leaves
        if not leaves or seq > leaves[-1][-1]:  # the usual case for new messages
            return SEQ_MAX
        leaf = leaves[bisect_left(leaves, seq, key=_LAST)]
        return leaf[bisect_left(leaf, seq)]

    def last_before(self, stop: int) -> int:
        """The highest deleted seq below ``stop``, or 0 if there is none."""
        at = bisect_left(self.leaves, stop, key=_FIRST)
        if not at:
            return 0
        leaf = self.leaves[at - 1]
        return leaf[bisect_left(leaf, stop) - 1]

    def within(self, start: int, stop: int) -> list[int]:
        """The deleted seqs from ``start`` to before ``stop``, in order."""
        seqs: list[int] = []
        for leaf in self._leaves_within(start, stop):
            seqs += leaf[bisect_left(leaf, start) : bisect_left(leaf, stop)]
        return seqs

    def count_within(self, start: int, stop: int) -> int:
        """How many seqs from ``start`` to before ``stop`` are deleted."""
        leaves = self._leaves_within(start, stop)
        if not leaves:
            return 0
        before = bisect_left(leaves[0], start)
        after = len(leaves[-1]) - bisect_left(leaves[-1], stop)
        return sum(map(len, leaves)) - before - after

    def _leaves_within(self, start: int, stop: int) -> Sequence[array[int]]:
        leaves = self.leaves
        if not leaves or start >= stop:
            return ()
        return leaves[bisect_left(leaves, start, key=_LAST) : bisect_left(leaves, stop, key=_FIRST)]

    def remaining(self, start: int, stop: int) -> list[range]:
        """The seqs from ``start`` to before ``stop`` that are not deleted, as consecutive ranges."""
        ranges = []
        for seq in (*self.within(start, stop), stop):
            if start < seq:
                ranges.append(range(start, seq))
            start = seq + 1
        return ranges

    def with_seqs(self, seqs: Iterable[int]) -> DeletedSeqs:
        """Returns the set that has ``seqs`` too. That is this set itself if it has them all."""
        new = sorted({seq for seq in seqs if seq not in self})
        if not new:
            return self
        leaves = list(self.leaves) or [array("Q", new[:1])]
        for seq in new[0 if self.leaves else 1 :]:
            at = max(0, bisect_right(leaves, seq, key=_FIRST) - 1)
            leaf = leaves[at][:]
            insort(leaf, seq)
            if len(leaf) <= LEAF_SEQS_MAX:
                leaves[at] = leaf[:]  # an array that has grown has spare room
            else:
                leaves[at : at + 1] = leaf[: len(leaf) // 2], leaf[len(leaf) // 2 :]
        return DeletedSeqs(leaves, self._count + len(new))

    def without_before(self, first_seq: int) -> DeletedSeqs:
        """Returns the set without the seqs below ``first_seq``. That is this set itself if it has none."""
        if not self.leaves or self.leaves[0][0] >= first_seq:
            return self
        leaves = list(self.leaves[bisect_left(self.leaves, first_seq, key=_LAST) :])
        if leaves and leaves[0][0] < first_seq:
            leaves[0] = leaves[0][bisect_left(leaves[0], first_seq) :]
        return DeletedSeqs(leaves)

    def leaves_not_in(self, other: DeletedSeqs) -> list[array[int]]:
        """The leaves that this set does not share with ``other``."""
        shared = set(map(id, other.leaves))
        return [leaf for leaf in self.leaves if id(leaf) not in shared]

    def ranges_since(self, earlier: DeletedSeqs) -> list[range]:
        """Sorted ranges that include every seq which was added since the version ``earlier``."""
        ranges = []
        for leaf in self.leaves_not_in(earlier):
            new = set(leaf).difference(earlier.within(leaf[0], leaf[-1] + 1))
            if new:
                ranges.append(range(min(new), max(new) + 1))
        return ranges


NONE_DELETED = DeletedSeqs()
