"""Holds many small rows in little memory, by key and in the order of a time that each row contains.

Each row is one record of a `packed_map`. By time, the same records are only divided into *parts*. A part is sorted when
it is read, which keeps a start short.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator

from lanyinglog.machine.packed_map import PackedMap, key_in, record_of, value_in

PART_ROWS = 1_024


class PackedRows:
    """A compact mapping of keys to values, which iterates in the order of time. ``rows`` are time, key and value, and
    ``time_of`` gives the time of a value. A key has at most 255 bytes.
    """

    def __init__(self, time_of: Callable[[bytes], int], rows: Iterable[tuple[int, bytes, bytes]] = ()) -> None:
        self._time_of = time_of
        records, times = [], array("d")  # rounding keeps the order, which is all that parts need
        for time, key, value in rows:
            records.append(record_of(key, value))
            times.append(time)
        self._newest = max(times, default=-math.inf)
        self._bounds = bounds = sorted(times[::PART_ROWS])  # the times at which all parts but the first begin
        self._parts: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
        for rounded, record in zip(times, records, strict=True):
            self._parts[bisect_right(bounds, rounded)].append(record)
        self._sorted_part: list[bytes] | None = None
        self._by_key = PackedMap(records)

    def __len__(self) -> int:
        return len(self._by_key)

    def __iter__(self) -> Iterator[bytes]:
        """The keys, earliest first."""
        for part in filter(None, self._parts):
            if part is not self._sorted_part:
                part.sort(key=lambda record: self._time_of(value_in(record)))
                self._sorted_part = part
            for record in part:
                yield key_in(record)

    def add(self, time: int, key: bytes, value: bytes) -> None:
        """Adds a row. ``key`` must be new, and ``time`` should be the latest."""
        rounded = float(time)
        if rounded > self._newest:
            self._newest = rounded
            if len(self._parts[-1]) >= PART_ROWS:
                self._bounds.append(rounded)
                self._parts.append([])
        self._parts[bisect_right(self._bounds, rounded)].append(self._by_key.add(key, value))

    def get(self, key: bytes) -> bytes | None:
        return self._by_key.get(key)

    def pop(self, key: bytes) -> bytes | None:
        if (value := self._by_key.get(key)) is not None:
            at = bisect_right(self._bounds, float(self._time_of(value)))
            self._parts[at].remove(self._by_key.remove(key, value))
            if not self._parts[at] and at < len(self._bounds):
                del self._parts[at], self._bounds[at]
        return value
