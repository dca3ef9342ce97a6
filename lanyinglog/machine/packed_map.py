"""Maps many short keys to short values in little memory.

Each pair is one `bytes` object, a *record*: the length of its key, its key and its value. That is about 100 bytes for a
producer, a third of what objects in a dict take. The garbage collector does not track bytes.

Records are divided into buckets by the hash of their key, and each bucket is a sorted list. So a look-up is one binary
search, and no change stalls the process as the resizing of a large dict does. Hashes differ between processes, so the
map has no iteration, whose order could make the states of nodes differ.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable

BUCKETS = 1_024
"""With a million records, each bucket has about a thousand."""
_LENGTHS = [bytes([length]) for length in range(256)]


def record_of(key: bytes, value: bytes) -> bytes:
    """Packs a pair. ``key`` has at most 255 bytes."""
    return _LENGTHS[len(key)] + key + value


def key_in(record: bytes) -> bytes:
    return record[1 : 1 + record[0]]


def value_in(record: bytes) -> bytes:
    return record[1 + record[0] :]


class PackedMap:
    """A compact mapping of keys to values. It keeps the very objects of its ``records``, which others may share."""

    def __init__(self, records: Iterable[bytes] = ()) -> None:
        self._buckets: defaultdict[int, list[bytes]] = defaultdict(list)
        self._count = 0
        for record in records:
            self._bucket_of(key_in(record)).append(record)
        for bucket in self._buckets.values():
            bucket.sort()
            self._count += len(bucket)

    def __len__(self) -> int:
        return self._count

    def _bucket_of(self, key: bytes) -> list[bytes]:
        return self._buckets[hash(key) % BUCKETS]

    def add(self, key: bytes, value: bytes) -> bytes:
        """Adds a pair whose ``key`` is new, and returns its record."""
        record = record_of(key, value)
        insort(self._bucket_of(key), record)
        self._count += 1
        return record

    def get(self, key: bytes) -> bytes | None:
        bucket = self._bucket_of(key)
        start = _LENGTHS[len(key)] + key
        at = bisect_left(bucket, start)
        if at == len(bucket) or not bucket[at].startswith(start):
            return None
        return bucket[at][len(start) :]

    def remove(self, key: bytes, value: bytes) -> bytes:
        """Removes a pair that is in the map, and returns its record."""
        bucket = self._bucket_of(key)
        record = record_of(key, value)
        removed = bucket.pop(bisect_left(bucket, record))
        assert removed == record
        self._count -= 1
        return record
