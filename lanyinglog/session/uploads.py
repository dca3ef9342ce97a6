"""Keeps the parts of batches that arrive over slow links (`wire.parts`), so that an upload outlasts its connection.

A batch keeps its bytes and its number however often it is sent, so a client can't replace one that is too large for
its link with smaller ones. It continues the upload on the next connection instead.

Nothing here is durable or promised. If an upload is forgotten, or the client reaches another process, it begins again.

Bounds (P8): `UPLOADS_MAX` and `BYTES_MAX` for a process. Beyond them, the owner who holds most loses an upload.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable

from lanyinglog.errors import BadRequest
from lanyinglog.wire.parts import PublishPart

BYTES_MAX = 32 << 20
UPLOADS_MAX = 1_024
IDLE_S_MAX = 600.0
"""An upload that has got no part for this long is dropped, when the next part of any upload arrives."""

_Key = tuple[Hashable, str, int]


class Uploads:
    """The incomplete batches of one process. ``now`` is monotonic seconds."""

    def __init__(self) -> None:
        self._uploads: dict[_Key, tuple[bytearray, float]] = {}  # with the time of its last part, the oldest first
        self._held: Counter[Hashable] = Counter()

    def add(self, owner: Hashable, part: PublishPart, now: float) -> bytes | int:
        """Adds ``part`` to its upload. Returns the batch if that is now complete, and otherwise how many of its bytes
        are here.

        Raises `BadRequest` if the part ends beyond its batch.
        """
        if part.offset + len(part.part) > part.total:
            raise BadRequest(f"a part of {len(part.part)} bytes at {part.offset} exceeds its batch of {part.total}")
        while self._uploads and now - self._uploads[oldest := next(iter(self._uploads))][1] > IDLE_S_MAX:
            self._take(oldest)
        key = owner, part.upload, part.total
        received = self._take(key) if key in self._uploads else bytearray()
        if part.offset == len(received):
            received += part.part
        if len(received) == part.total:
            return bytes(received)
        if received:
            self._uploads[key] = received, now
            self._held[owner] += _cost(received)
        while self._held.total() > BYTES_MAX:
            largest = self._held.most_common(1)[0][0]
            self._take(next(key for key in self._uploads if key[0] == largest))
        return len(received) if key in self._uploads else 0

    def _take(self, key: _Key) -> bytearray:
        received, _ = self._uploads.pop(key)
        self._held[key[0]] -= _cost(received)
        if not self._held[key[0]]:
            del self._held[key[0]]
        return received


def _cost(received: bytearray) -> int:
    """Returns how much an upload counts towards `BYTES_MAX`. A small upload counts for more than its bytes, so that one
    sum bounds both their size and their number.
    """
    return max(len(received), BYTES_MAX // UPLOADS_MAX)
