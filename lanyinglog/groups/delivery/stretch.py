"""Joins small runs into a *stretch*, which passes through a consumer group as if it were one run.

Where topics alternate, each message is a run, and the bookkeeping for a run would cost more than all the rest. A
stretch may have gaps, where the log has other topics. Members still get each of its messages as a run of its own.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate

from lanyinglog.format import decoded_run
from lanyinglog.format.batch import (
    CODEC_AT,
    Message,
    decode_run,
    decode_single,
    decoded_size,
    encode_single_run,
    pack_headers,
)
from lanyinglog.format.results import Item
from lanyinglog.wire.groups import DeliveredRun

JOINED_BYTES_MAX = 4 << 10
"""A larger run stays on its own."""
SPLIT_MESSAGES_MAX = 4
"""An uncompressed run of up to this many messages is split, which costs less than ending the stretch."""

Single = tuple[int, int, bytes, bytes | None, int]
"""The seq, timestamp, run, key and decoded size of one message."""


def singles_of(item: Item) -> Sequence[Single]:
    """The messages of a run for a stretch, or none if the run is too large. Raises `BadBatch` if it is malformed."""
    if (size := decoded_size(item.run)) > JOINED_BYTES_MAX:
        return ()
    run = item.run.tobytes()  # a view would keep its whole entry in memory
    if (message := decode_single(run, 0, 0, Message)) is not None:
        return ((item.first_seq, item.timestamp, run, message.key, size),)
    if item.count > SPLIT_MESSAGES_MAX or run[CODEC_AT]:
        return ()
    return [_alone(part) for part in decode_run(run, first_seq=item.first_seq, timestamp=item.timestamp)]


def _alone(message: Message) -> Single:
    seq, timestamp, topic, key, headers, payload = message
    run = b"".join(encode_single_run(topic, payload, key, pack_headers(headers) if headers else b""))
    return seq, timestamp, run, key, len(run)


class Stretch:
    """Messages in log order, indexed from 0. Its methods do what those of `DecodedRun` do."""

    __slots__ = ("_ends", "_singles", "count", "seqs")
    topic = ""
    """No topic comes on top of `size`, which counts whole runs."""

    def __init__(self, singles: Sequence[Single]) -> None:
        self._singles, self.count = singles, len(singles)
        self.seqs = [single[0] for single in singles]
        self._ends = [0, *accumulate([single[4] for single in singles])]

    def key(self, index: int) -> bytes | None:
        return self._singles[index][3]

    def payload_view(self, index: int) -> memoryview:
        return memoryview(decode_run(self._singles[index][2], first_seq=0, timestamp=0)[0].payload)

    def size(self, start: int, stop: int) -> int:
        return self._ends[stop] - self._ends[start]

    def fitting(self, start: int, stop: int, bytes_max: int) -> int:
        return max(start + 1, bisect_right(self._ends, self._ends[start] + bytes_max, start, stop + 1) - 1)

    def is_wasted_on(self, size: int) -> bool:
        return self._ends[-1] > max(decoded_run.SHARED_BYTES_MAX, 4 * size)

    def copy(self, indexes: Sequence[int]) -> Stretch:
        return Stretch([self._singles[index] for index in indexes])

    def delivered(self, indexes: Sequence[int], deliveries: int) -> list[DeliveredRun]:
        """The messages at ``indexes``, for a member."""
        return [
            DeliveredRun([(seq, seq + 1)], seq, timestamp, deliveries, run)
            for seq, timestamp, run, _, _ in map(self._singles.__getitem__, indexes)
        ]
