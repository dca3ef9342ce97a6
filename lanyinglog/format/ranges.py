"""Sets of integers stored as ranges, such as the seqs that a consumer group has acknowledged.

Ranges are half-open, and adjacent ones are merged. So a billion consecutive numbers cost as much as one, and an update
takes time in proportion to the ranges that it changes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import sub

ENDLESS = 1 << 63
"""A ``stop`` greater than every seq."""
Range = tuple[int, int]


class RangeSet:
    """A mutable set of integers, stored as sorted half-open ranges. Iteration and `len` refer to the ranges."""

    __slots__ = ("_starts", "_stops")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        self._starts: list[int] = []
        self._stops: list[int] = []
        for start, stop in ranges:
            self.add(start, stop)

    def __iter__(self) -> Iterator[Range]:
        return zip(self._starts, self._stops, strict=True)

    def __len__(self) -> int:
        return len(self._starts)

    def __contains__(self, number: int) -> bool:
        at = bisect_right(self._starts, number)
        return at > 0 and number < self._stops[at - 1]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RangeSet) and list(self) == list(other)

    def __repr__(self) -> str:
        return f"RangeSet({list(self)})"

    @property
    def first(self) -> int:
        """The smallest member. The set must not be empty."""
        return self._starts[0]

    @property
    def stop_before_last(self) -> int:
        """The end of the last range but one. The set must have two."""
        return self._stops[-2]

    @property
    def first_missing(self) -> int:
        """The smallest non-negative integer that is not a member."""
        if self._starts and self._starts[0] == 0:
            return self._stops[0]
        return 0

    def next_missing(self, number: int) -> int:
        """The smallest integer from ``number`` on that is not a member."""
        at = bisect_right(self._starts, number)
        if at == 0:
            return number
        return max(number, self._stops[at - 1])

    def next_member(self, number: int) -> int | None:
        """The first member from ``number`` on, if there is one."""
        index = bisect_right(self._stops, number)
        if index == len(self._starts):
            return None
        return max(number, self._starts[index])

    def among(self, numbers: Collection[int]) -> list[int]:
        """The sorted intersection with ``numbers``, which should be a set or mapping: the smaller side is iterated."""
        if self.count < len(numbers):
            return [number for start, stop in self for number in range(start, stop) if number in numbers]
        return sorted([number for number in numbers if number in self])

    def ranges_before(self, number: int) -> int:
        return bisect_left(self._starts, number)

    @property
    def count(self) -> int:
        """The number of members."""
        return sum(self._stops) - sum(self._starts)

    def add(self, start: int, stop: int) -> None:
        if start >= stop:
            return
        if not self._stops or self._stops[-1] < start:  # the usual case, at a third of the cost
            self._starts.append(start)
            self._stops.append(stop)
            return
        low, high = bisect_left(self._stops, start), bisect_right(self._starts, stop)
        if low < high:
            start, stop = min(start, self._starts[low]), max(stop, self._stops[high - 1])
        self._starts[low:high] = [start]
        self._stops[low:high] = [stop]

    def remove(self, start: int, stop: int) -> None:
        low, high = bisect_right(self._stops, start), bisect_left(self._starts, stop)
        if start >= stop or low >= high:
            return
        first, last = self._starts[low], self._stops[high - 1]
        rest = [span for span in ((first, start), (stop, last)) if span[0] < span[1]]
        self._starts[low:high] = [span[0] for span in rest]
        self._stops[low:high] = [span[1] for span in rest]

    def within(self, start: int, stop: int) -> list[Range]:
        """The ranges of members between ``start`` and ``stop``."""
        low, high = bisect_right(self._stops, start), bisect_left(self._starts, stop)
        return [(max(start, self._starts[at]), min(stop, self._stops[at])) for at in range(low, high)]

    def missing(self, start: int, stop: int) -> list[Range]:
        """The gaps between ``start`` and ``stop``."""
        found = []
        for first, last in self.within(start, stop):
            if start < first:
                found.append((start, first))
            start = last
        if start < stop:
            found.append((start, stop))
        return found

    def flat(self) -> list[int]:
        """All starts and stops as one delta-encoded list, which keeps the numbers small."""
        bounds = self._starts + self._stops
        bounds[::2], bounds[1::2] = self._starts, self._stops
        return list(map(sub, bounds, [0, *bounds]))

    @classmethod
    def of_numbers(cls, numbers: Iterable[int]) -> RangeSet:
        result = cls()
        ascending = sorted(numbers)
        if not ascending:
            return result
        stop = ascending[0]
        result._starts.append(stop)
        for number in ascending:
            if number > stop:
                result._stops.append(stop)
                result._starts.append(number)
            stop = number + 1
        result._stops.append(stop)
        return result

    @classmethod
    def of_flat(cls, numbers: object) -> RangeSet:
        """Builds a set from the delta-encoded list that `flat` returns. Raises `ValueError` for invalid input."""
        if type(numbers) is not list or len(numbers) % 2:
            raise ValueError("ranges must be a list of pairs")
        result = cls()
        last = 0
        for index, number in enumerate(numbers):
            least = 1 if index else 0  # only the first range may start at 0
            if type(number) is not int or number < least or last + number > ENDLESS:
                raise ValueError(f"{number!r} is not a valid gap between ranges")
            last += number
            if index % 2:
                result._stops.append(last)
            else:
                result._starts.append(last)
        return result


def ranges_of(seqs: Sequence[int]) -> list[Range]:
    """Sorted ``seqs`` as ranges."""
    has_gaps = seqs[-1] - seqs[0] >= len(seqs)
    if has_gaps:
        return list(RangeSet.of_numbers(seqs))
    return [(seqs[0], seqs[-1] + 1)]
