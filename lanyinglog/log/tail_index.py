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
from operator import itemgetter
from typing import TypeVar

from lanyinglog.format.topics import key_prefixes
from lanyinglog.machine.state_part import RunLocation

BLOCK_RUNS = 512
BLOCK_ENTRIES = 64
"""A block ends at the entry that reaches one of these. The entries after the last block are scanned."""
SORT_WORK = 4
"""Sorting a run counts as scanning this many."""

Found = tuple[int, Sequence[RunLocation], int]
"""A position, those of its runs that may match, and the work of finding them, in runs."""


_Posting = tuple[str, int, int, RunLocation]
"""Topic, first seq, entry and location of a run. A plain tuple: with named ones, a block's sort takes twice as long."""
_topic_of = itemgetter(0)
_first_seq_of = itemgetter(1)
T = TypeVar("T")


@dataclass(slots=True)
class _Block:
    start: int
    stop: int
    by_topic: list[_Posting] | None = None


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
        for part in _in_order(self._parts(prefixes, start, stop), reverse):
            if isinstance(part, _Block):
                yield from self._in_block(part, prefixes, range(start, stop), reverse)
            else:
                for position in _in_order(part, reverse):
                    runs = self._runs[position]
                    yield position, runs, len(runs)

    def _parts(self, prefixes: list[str], start: int, stop: int) -> list[range | _Block]:
        """Divides the positions from ``start`` to before ``stop`` into blocks to search, and ranges to scan."""
        if prefixes == [""] or start >= stop:
            return [range(start, stop)]
        blocks = self._blocks_between(start + self._dropped, stop + self._dropped)
        if not blocks:
            return [range(start, stop)]
        before = range(start, blocks[0].start - self._dropped)
        after = range(blocks[-1].stop - self._dropped, stop)
        return [before, *blocks, after]

    def _blocks_between(self, start: int, stop: int) -> list[_Block]:
        if self._blocks:
            begin = self._blocks[-1].stop
        else:
            begin = self._dropped
        runs = 0
        for end, entry in enumerate(self._runs[begin - self._dropped :], begin + 1):
            runs += len(entry)
            if runs >= BLOCK_RUNS or end - begin >= BLOCK_ENTRIES:
                self._blocks.append(_Block(begin, end))
                begin = end
                runs = 0
        return [block for block in self._blocks if block.start < stop and block.stop > start]

    def _in_block(self, block: _Block, prefixes: Sequence[str], wanted: range, reverse: bool) -> Iterator[Found]:
        dropped = self._dropped
        work = len(prefixes)
        if block.by_topic is None:
            block.by_topic = self._sorted_postings(block)
            work += SORT_WORK * len(block.by_topic)
        found: list[_Posting] = []
        for prefix in prefixes:
            found += _with_prefix(block.by_topic, prefix)
        found.sort(key=_first_seq_of)
        by_position: dict[int, list[RunLocation]] = {}
        for _, _, entry, run in found:
            by_position.setdefault(entry - dropped, []).append(run)
        for position, matching in _in_order(list(by_position.items()), reverse):
            if position in wanted:
                yield position, matching, len(matching)
        if reverse:
            last = max(block.start - dropped, wanted.start)
        else:
            last = min(block.stop - dropped, wanted.stop) - 1
        yield last, (), work

    def _sorted_postings(self, block: _Block) -> list[_Posting]:
        """The runs of ``block`` that are not dropped, sorted by topic."""
        postings = []
        for entry in range(max(block.start, self._dropped), block.stop):
            for run in self._runs[entry - self._dropped]:
                topic, first_seq, _, _, _, _ = run
                postings.append((topic, first_seq, entry, run))
        postings.sort(key=_topic_of)
        return postings


def _with_prefix(by_topic: list[_Posting], prefix: str) -> list[_Posting]:
    """Those of the sorted postings whose topics fall under ``prefix``, which is from `key_prefixes`."""
    if prefix[-1] == "\0":  # an exact prefix ends with NUL, which sorts before all else
        low, high = prefix[:-1], prefix
    else:
        low, high = prefix, prefix[:-1] + "/"  # the character after "."
    first = bisect_left(by_topic, (low,))
    stop = bisect_left(by_topic, (high,))
    return by_topic[first:stop]


def _in_order(items: Sequence[T], reverse: bool) -> Iterator[T]:
    if reverse:
        return reversed(items)
    return iter(items)
