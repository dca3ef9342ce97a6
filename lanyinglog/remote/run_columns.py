"""The body of a `FeedRuns` frame, from which a follower picks runs by topic without reading the others. No I/O.

Most messages at an edge are for users of other processes. So nothing here makes an object for a run, apart from its
topic, until a reader asks for it. Integers are little-endian, and the layout for N runs is::

    8N  the timestamp of each run
    4N  its number of messages
    4N  its length
    ..  the topics in UTF-8, with a line feed between two (``topic_bytes``)
    ..  the runs, as their producers made them
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import accumulate
from typing import Any

from lanyinglog.errors import BadBatch, ProtocolError
from lanyinglog.format.batch import RUN_HEADER_BYTES, encoded_topic
from lanyinglog.format.deletions import targets_of_run
from lanyinglog.format.results import Item
from lanyinglog.format.topics import DELETED_PREFIX, is_deletion
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.wire.feed import FeedRuns

_TIMESTAMP = struct.Struct("<Q")
_NUMBERS_BYTES = _TIMESTAMP.size + 4 + 4


def in_columns(prev: int, items: Sequence[Item]) -> FeedRuns:
    """The frame for ``items``, which are the consecutive runs after the seq ``prev``."""
    runs, counts = [item.run for item in items], [item.count for item in items]
    timestamps = [item.timestamp for item in items]
    numbers = struct.pack(f"<{len(runs)}Q{2 * len(runs)}I", *timestamps, *counts, *map(len, runs))
    topics = b"\n".join(map(encoded_topic, runs))
    return FeedRuns(prev, prev + sum(counts), len(runs), len(topics), b"".join([numbers, topics, *runs]))


class RunColumns(Sequence[RunLocation]):
    """The runs of ``frame``, located in its body. Raises `ProtocolError` unless the columns fit the frame."""

    def __init__(self, frame: FeedRuns) -> None:
        self.frame = frame
        runs, body = frame.runs, frame.columns
        self._runs_at = _NUMBERS_BYTES * runs + frame.topic_bytes
        try:
            self._counts = struct.unpack_from(f"<{runs}I", body, _TIMESTAMP.size * runs)
            self._lengths = struct.unpack_from(f"<{runs}I", body, (_TIMESTAMP.size + 4) * runs)
            self._topics = body[_NUMBERS_BYTES * runs : self._runs_at].decode()
        except (struct.error, UnicodeDecodeError) as error:
            raise ProtocolError(f"{frame.NAME} has malformed columns: {error}") from error
        if sum(self._counts) != frame.through - frame.prev or 0 in self._counts:
            raise ProtocolError(f"the runs of {frame.NAME} are not the messages {frame.prev + 1} to {frame.through}")
        if self._runs_at + sum(self._lengths) != len(body) or min(self._lengths) < RUN_HEADER_BYTES:
            raise ProtocolError(f"the runs of {frame.NAME} do not fit its body of {len(body)} bytes")
        if self._topics.count("\n") + 1 != runs:
            raise ProtocolError(f"{frame.NAME} does not have a topic for each of its {runs} runs")

    def topics(self) -> list[str]:
        return self._topics.split("\n")

    def deleted_seqs(self) -> list[int]:
        """The seqs that the deletions among the runs name. Raises `ProtocolError` if one is malformed."""
        if DELETED_PREFIX not in self._topics:
            return []
        try:
            return [
                target.seq
                for topic, _, _, count, start, stop in self
                if is_deletion(topic)
                for target in targets_of_run(topic, self.frame.columns, start, stop, count)
            ]
        except BadBatch as error:
            raise ProtocolError(f"{self.frame.NAME} has a malformed deletion: {error.message}") from error

    def timestamp(self, position: int) -> int:
        return int(_TIMESTAMP.unpack_from(self.frame.columns, _TIMESTAMP.size * position)[0])

    def item(self, position: int) -> Item:
        seqs, starts = self._beginnings
        run = memoryview(self.frame.columns)[starts[position] : starts[position + 1]]
        return Item(seqs[position], self.timestamp(position), self._counts[position], run)

    @cached_property
    def _beginnings(self) -> tuple[list[int], list[int]]:
        """The first seq and the offset of each run, and of the one that would follow the last."""
        seqs = accumulate(self._counts, initial=self.frame.prev + 1)
        return list(seqs), list(accumulate(self._lengths, initial=self._runs_at))

    @cached_property
    def _locations(self) -> list[RunLocation]:
        seqs, starts = self._beginnings
        timestamps = struct.unpack_from(f"<{len(self)}Q", self.frame.columns)
        return list(zip(self.topics(), seqs, timestamps, self._counts, starts, starts[1:], strict=False))

    def __len__(self) -> int:
        return self.frame.runs

    def __getitem__(self, position: Any) -> Any:
        return self._locations[position]

    def __iter__(self) -> Iterator[RunLocation]:
        return iter(self._locations)

    def __reversed__(self) -> Iterator[RunLocation]:
        return reversed(self._locations)


class RunsByTopic(Mapping[str, Sequence[Item]]):
    """The runs of consecutive ``frames``. It makes the items of a topic when they are first asked for."""

    def __init__(self, frames: Sequence[RunColumns]) -> None:
        self._frames = frames
        self._firsts = list(accumulate(map(len, frames), initial=0))  # runs are numbered across the frames
        self._items: dict[str, list[Item]] = {}
        # The runs of a topic are chained by number. A list for each topic would cost as much as all else together.
        newest: dict[str, int] = {}
        previous: list[int | None] = []
        for frame in frames:
            for number, topic in enumerate(frame.topics(), len(previous)):
                previous.append(newest.get(topic))
                newest[topic] = number
        self._newest, self._previous = newest, previous

    def __getitem__(self, topic: str) -> Sequence[Item]:
        if (items := self._items.get(topic)) is None:
            number: int | None = self._newest[topic]
            items = self._items[topic] = []
            while number is not None:
                at = bisect_right(self._firsts, number) - 1
                items.append(self._frames[at].item(number - self._firsts[at]))
                number = self._previous[number]
            items.reverse()
        return items

    def __iter__(self) -> Iterator[str]:
        return iter(self._newest)

    def __len__(self) -> int:
        return len(self._newest)
