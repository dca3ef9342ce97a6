"""Indexes the in-memory tail by topic, so that a reader skips the runs of other topics.

When a node dies, thousands of subscribers reconnect to the others, each for a few messages of its own topics. And every
reader of an inbox ends in the tail. Without the index, each of them would scan up to 65,536 runs.

Consecutive entries form a *block*, whose runs are sorted by topic when a reader first needs them. So a publish costs
nothing, and a block is dropped along with its entries.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from lanyinglog.format.topics import key_prefixes
from lanyinglog.machine.state_part import RunLocation

BLOCK_RUNS = 512
BLOCK_ENTRIES = 64
"""A block ends at the entry that reaches one of these. The entries after the last block are scanned."""
SORT_WORK = 4
"""Sorting a run counts as scanning this many."""

Found = tuple[int, Sequence[RunLocation], int]
"""A position, those of its runs that may match, and the work of finding them, in runs."""


@dataclass(slots=True)
class _Block:
    start: int
    stop: int
    by_topic: list[tuple[str, int, RunLocation]] | None = None


class TailIndex:
    """An index by topic of ``runs``, which has the runs of each entry. The owner appends to that list, and calls
    `drop`.
    """

    def __init__(self, runs: Sequence[Sequence[RunLocation]]) -> None:
        self._runs = runs
        self._blocks: list[_Block] = []
        self._dropped = 0  # blocks count positions from the first entry that there ever was

    def drop(self, entries: int) -> None:
        """Notes that the first ``entries`` were deleted from the list."""
        self._dropped += entries
        self._blocks = [block for block in self._blocks if block.stop > self._dropped]

    def find(self, filters: Sequence[str], start: int, stop: int, *, reverse: bool = False) -> Iterator[Found]:
        """The runs at the positions from ``start`` to before ``stop`` that may match ``filters``. Whenever it yields a
        position, it has yielded all matching runs up to there."""
        prefixes = key_prefixes(filters)
        blocks = (
            []
            if prefixes == [""] or start >= stop
            else self._blocks_between(start + self._dropped, stop + self._dropped)
        )
        begin = min(stop, max(start, blocks[0].start - self._dropped)) if blocks else stop
        end = min(stop, blocks[-1].stop - self._dropped) if blocks else stop
        parts: list[range | _Block] = [range(start, begin), *blocks, range(end, stop)]
        for part in reversed(parts) if reverse else parts:
            if isinstance(part, _Block):
                yield from self._in_block(part, prefixes, range(start, stop), reverse)
            else:
                for position in reversed(part) if reverse else part:
                    yield position, self._runs[position], len(self._runs[position])

    def _blocks_between(self, start: int, stop: int) -> list[_Block]:
        begin = self._blocks[-1].stop if self._blocks else self._dropped
        runs = 0
        for end, entry in enumerate(self._runs[begin - self._dropped :], begin + 1):
            runs += len(entry)
            if runs >= BLOCK_RUNS or end - begin >= BLOCK_ENTRIES:
                self._blocks.append(_Block(begin, end))
                begin, runs = end, 0
        return [block for block in self._blocks if block.start < stop and block.stop > start]

    def _in_block(self, block: _Block, prefixes: Sequence[str], wanted: range, reverse: bool) -> Iterator[Found]:
        dropped, work = self._dropped, len(prefixes)
        if block.by_topic is None:
            entries = range(max(block.start, dropped), block.stop)
            runs = [(run[0], at, run) for at in entries for run in self._runs[at - dropped]]
            block.by_topic = sorted(runs, key=itemgetter(0))
            work += SORT_WORK * len(runs)
        found = []
        for prefix in prefixes:
            # An exact prefix ends with NUL, which sorts before all else. "/" is the character after ".".
            low, high = (prefix[:-1], prefix) if prefix[-1] == "\0" else (prefix, prefix[:-1] + "/")
            found += block.by_topic[bisect_left(block.by_topic, (low,)) : bisect_left(block.by_topic, (high,))]
        found.sort(key=lambda one: one[2][1])
        grouped = [(at - dropped, [one[2] for one in group]) for at, group in groupby(found, itemgetter(1))]
        for position, matching in reversed(grouped) if reverse else grouped:
            if position in wanted:
                yield position, matching, len(matching)
        last = max(block.start - dropped, wanted.start) if reverse else min(block.stop - dropped, wanted.stop) - 1
        yield last, (), work
