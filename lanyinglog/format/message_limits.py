"""Checks the bodies of a published batch against the limits of a message, before the batch is proposed.

`format.batch.parse_batch` checks headers and checksums, but the headers of a compressed run say little: 2 kB may hold
one message of 64 MiB, or a frame that no subscriber can decompress. Here each run is expanded, one at a time, and its
columns of lengths are added up. Payloads and keys are not read, except in changes to tables and in deletions.

Only new batches are checked. Stored ones are applied and read whatever their messages' size.
"""

from __future__ import annotations

import struct
import sys
from array import array
from io import BytesIO
from itertools import accumulate, pairwise

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import (
    BATCH_HEADER_BYTES,
    CODEC_AT,
    COLUMN_HEADERS,
    COLUMN_KEYS,
    MESSAGE_BYTES_MAX,
    NO_KEY,
    RUN_HEADER_BYTES,
    RUNS_MAX,
    SINGLE_HEADS,
    BatchView,
    column_lengths,
    decode_headers,
)
from lanyinglog.format.codec import MAP_KEYS_MAX
from lanyinglog.format.compression import CODEC_NONE, decompress
from lanyinglog.format.deletions import has_deletions, targets_of
from lanyinglog.format.tables import check_changes, split_run, table_of

_SIZES = struct.Struct("<I5xBH4xI")  # from a run's header: its length, codec, length of the topic, decompressed length
_MAP_16, _MAP_32 = 0xDE, 0xDF  # the msgpack maps that can have more than 15 keys


def expanded_bytes(batch: bytes) -> int:
    """How many bytes `check_messages` decompresses at most. ``batch`` need not be valid."""
    total, at = 0, BATCH_HEADER_BYTES
    for _ in range(min(RUNS_MAX, int.from_bytes(batch[2:4], "little"))):
        if at + RUN_HEADER_BYTES > len(batch):
            break
        length, codec, _, size = _SIZES.unpack_from(batch, at)
        if codec != CODEC_NONE:
            total += size
        at += 4 + length
    return total


def check_messages(batch: BatchView, reads_headers: bool = False) -> None:
    """Raises `BadBatch` if a message exceeds a limit, or a run's body does not match its header.

    With ``reads_headers``, even for headers that are no text. That may cost as much as storing a small message, so it
    is only for clients with limited rights.
    """
    encoded = batch.encoded
    for run in batch.unchecked:
        _, codec, topic_bytes, size = _SIZES.unpack_from(encoded, run.start)
        at = run.start + RUN_HEADER_BYTES + topic_bytes
        if run.topic[0] == "$" and (table := table_of(run.topic)) is not None:
            check_changes(split_run(table, encoded, run.start, run.stop, run.count))
        if codec != CODEC_NONE:
            least = topic_bytes + (size - 1) // run.count - 3 * 4
            if least > MESSAGE_BYTES_MAX:  # even the average is too large, so nothing needs to be expanded
                raise _too_large(run.topic, f"at least {least}")
            body = memoryview(decompress(codec, encoded[at : run.stop], size))
        elif size != run.stop - at:
            raise BadBatch(f"a run's body has {run.stop - at} bytes, its header says {size}")
        else:
            body = memoryview(encoded)[at : run.stop]
        _check_body(body, run.topic, run.count, topic_bytes, reads_headers)
    if has_deletions(batch):
        targets_of(batch)
    if reads_headers:
        _read_single_headers(batch)


def _read_single_headers(batch: BatchView) -> None:
    encoded, valid = batch.encoded, b""
    for run in batch.runs:
        at = run.start + RUN_HEADER_BYTES + _SIZES.unpack_from(encoded, run.start)[2]
        if run.count == 1 and not encoded[run.start + CODEC_AT] and encoded[at] & COLUMN_HEADERS:
            packed = encoded[run.stop - SINGLE_HEADS[encoded[at]].unpack_from(encoded, at)[-1] : run.stop]
            if packed and packed != valid:
                decode_headers(valid := packed)


def _read_headers(body: memoryview, lengths: array[int]) -> None:
    column = bytes(body[len(body) - sum(lengths) :])
    is_even = lengths.tobytes() == lengths[:1].tobytes() * len(lengths)
    if is_even and column == column[: lengths[0]] * len(lengths):  # as when each has only its content type
        lengths = lengths[:1]
    for packed in filter(None, map(BytesIO(column).read, lengths)):
        decode_headers(packed)


def _check_body(body: memoryview, topic: str, count: int, topic_bytes: int, reads_headers: bool) -> None:
    lengths = column_lengths(body, count)
    values_at = 1 + 4 * len(lengths)
    without_key = lengths[count : 2 * count].count(NO_KEY) if body[0] & COLUMN_KEYS else 0
    values_bytes = sum(lengths) - without_key * NO_KEY
    if values_at + values_bytes != len(body):
        raise BadBatch(f"a run's columns add up to {values_at + values_bytes} bytes, its body has {len(body)}")
    if topic_bytes + values_bytes > MESSAGE_BYTES_MAX and not _are_short(lengths, without_key):
        columns = [lengths[at : at + count] for at in range(0, len(lengths), count)]
        largest = max(map(sum, zip(*([length % NO_KEY for length in column] for column in columns), strict=True)))
        if topic_bytes + largest > MESSAGE_BYTES_MAX:
            raise _too_large(topic, topic_bytes + largest)
    if body[0] & COLUMN_HEADERS:
        _check_header_counts(body, lengths[-count:])
        if reads_headers:
            _read_headers(body, lengths[-count:])


def _are_short(lengths: array[int], without_key: int) -> bool:
    """Whether all lengths are below 64 KiB, so that three of them can't reach the limit. It counts bytes, which takes
    a tenth of the time of `max`."""
    packed = lengths.tobytes()
    high = (2, 3) if sys.byteorder == "little" else (0, 1)
    return all(packed[at::4].count(0) + without_key == len(lengths) for at in high)


def _check_header_counts(body: memoryview, lengths: array[int]) -> None:
    if max(lengths) <= 2 * MAP_KEYS_MAX:  # a name and a value take a byte each at least
        return
    for start, stop in pairwise(accumulate(lengths, initial=len(body) - sum(lengths))):
        if stop - start > 2 * MAP_KEYS_MAX and body[start] in (_MAP_16, _MAP_32):
            keys = int.from_bytes(body[start + 1 : start + (3 if body[start] == _MAP_16 else 5)], "big")
            if keys > MAP_KEYS_MAX:
                raise BadBatch(f"{keys} headers; at most {MAP_KEYS_MAX} are allowed")


def _too_large(topic: str, size: int | str) -> BadBatch:
    return BadBatch(
        f"a message to {topic!r} has {size} bytes, with its topic, key and headers and before compression;"
        f" at most {MESSAGE_BYTES_MAX} are allowed"
    )
