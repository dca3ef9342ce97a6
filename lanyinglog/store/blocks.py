"""Blocks: the messages that remain of compacted entries, as pure functions and values.

A block covers a range of seqs, and has those runs of the range that were still readable when it was written. The ranges
of a log's blocks follow each other without a hole, so a missing block is noticed. A seq that has no run lies in a
*gap*: its message was purged, or has expired. Each node cuts its own blocks, but every range ends where a run does.

The key is the last seq of the range, as u64 big-endian. The value is little-endian::

    0   4   CRC32C of the key and all that follows
    4   8   the seq before the range
    12  8   an entry index: no message of the range is in a later entry, and no later message in an earlier one
    20  8   a timestamp (ns): no message of the range is younger, and all later ones are
    28  4   number of runs N
    32  4   length of the body
    36  4   length of the zstd frame
    40  ..  the body as a zstd frame
    ..  ..  zeros, with which a value of half a page or more fills its pages, so that erasure need not read them

The body begins with four columns of N u64: each run's last seq, first timestamp, entry index, and end in the body. They
are stored as the lowest byte of all 4N numbers, then the next byte of all, and so on, which compresses far better. The
runs follow, as their producers made them (`format.batch`).
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate
from typing import NamedTuple

from lanyinglog.errors import CorruptEntry
from lanyinglog.format.batch import topic_and_count
from lanyinglog.format.compression import CODEC_ZSTD, compress, decompress
from lanyinglog.store import layout
from lanyinglog.store.types import Boundary

PAGE_BYTES = 4_096
_PAGE_HEADER_BYTES = 16
BLOCK_EXTRA_BYTES = 32
"""What a block takes beside its value: its key, its node on a leaf, and the header of its page."""
BODY_BYTES_MAX = 32 << 10
"""A block takes no more runs once its body has this size, because a read of one message decompresses all of it."""
_FULL_SHARE = 7 / 8
"""A block gets more pages until it fills this share of them."""
_USUAL_RATIO = 3
"""The first guess of how much a body shrinks."""
_FITTING_TRIES = 4
_HEAD = struct.Struct("<QQQIII")
_HEAD_BYTES = layout.SEAL_BYTES + _HEAD.size
_COLUMNS, _NUMBER_BYTES = 4, 8
RUN_EXTRA_BYTES = _COLUMNS * _NUMBER_BYTES


class CorruptBlock(CorruptEntry):
    """The block with the seqs after ``after`` and up to ``last_seq`` is damaged or missing."""

    def __init__(self, after: int, last_seq: int, what: str) -> None:
        super().__init__(f"the block with the seqs {after + 1} to {last_seq} {what}")
        self.after = after
        self.last_seq = last_seq


class KeptRun(NamedTuple):
    """A run in a block. ``timestamp`` is that of its first message, and ``entry`` the index that its entry had."""

    topic: str
    first_seq: int
    last_seq: int
    timestamp: int
    entry: int
    encoded: bytes

    @property
    def messages(self) -> int:
        return self.last_seq + 1 - self.first_seq

    @property
    def end(self) -> Boundary:
        return Boundary(self.last_seq, self.entry, self.timestamp + self.last_seq - self.first_seq)


class Block:
    """The block that is stored as ``value`` under ``key``. It covers the seqs after ``after``, up to ``end``.

    The constructor checks the CRC32C, and raises `layout.Damaged`. The body is decompressed when it is first needed.
    """

    def __init__(self, key: bytes, value: bytes) -> None:
        sealed = layout.unseal(key, value)
        if len(key) != _NUMBER_BYTES or len(sealed) < _HEAD.size:
            raise layout.Damaged("is no block")
        self.key = key
        self.value = value
        self.after: int
        self.after, entry, timestamp, self._runs, self._body_bytes, self._frame_bytes = _HEAD.unpack_from(sealed)
        self.end = Boundary(int.from_bytes(key), entry, timestamp)

    @property
    def has_room(self) -> bool:
        """Whether it is so small that it should be merged with the runs after it."""
        return bool(self._frame_bytes < 3 * PAGE_BYTES // 4 and self._body_bytes < BODY_BYTES_MAX)

    @cached_property
    def body(self) -> bytes:
        return decompress(CODEC_ZSTD, self.value[_HEAD_BYTES : _HEAD_BYTES + self._frame_bytes], self._body_bytes)

    @cached_property
    def _numbers(self) -> tuple[int, ...]:
        """The four columns, one after the other."""
        count = _COLUMNS * self._runs
        numbers = bytearray(_NUMBER_BYTES * count)
        for place in range(_NUMBER_BYTES):
            numbers[place::_NUMBER_BYTES] = self.body[place * count : (place + 1) * count]
        return struct.unpack(f"<{count}Q", numbers)

    def _number(self, position: int) -> int:
        """One of `_numbers`, for a read that needs too few of them to unpack them all."""
        count = _COLUMNS * self._runs
        return int.from_bytes(self.body[position : _NUMBER_BYTES * count : count], "little")

    def _columns(self) -> Iterator[tuple[int, int, int, int]]:
        count, numbers = self._runs, self._numbers
        return zip(*(numbers[column * count : (column + 1) * count] for column in range(_COLUMNS)), strict=True)

    def locations(self) -> list[tuple[str, int, int, int, int, int]]:
        """The topic, first seq, timestamp and messages of each run, and its start and stop in `body`."""
        body, start = self.body, RUN_EXTRA_BYTES * self._runs
        found = []
        for last_seq, timestamp, _, stop in self._columns():
            topic, messages = topic_and_count(body, start)
            found.append((topic, last_seq + 1 - messages, timestamp, messages, start, stop))
            start = stop
        return found

    def runs(self) -> list[KeptRun]:
        body, start = self.body, RUN_EXTRA_BYTES * self._runs
        found = []
        for last_seq, timestamp, entry, stop in self._columns():
            topic, messages = topic_and_count(body, start)
            found.append(KeptRun(topic, last_seq + 1 - messages, last_seq, timestamp, entry, body[start:stop]))
            start = stop
        return found

    def run_with(self, seq: int) -> KeptRun | None:
        """The run that has the message ``seq``, or None if that lies in a gap."""
        count = self._runs
        position = bisect_left(range(count), seq, key=self._number)
        if position == count:
            return None
        last_seq, timestamp, entry, stop = map(self._number, range(position, _COLUMNS * count, count))
        start = RUN_EXTRA_BYTES * count
        if position:
            start = self._number((_COLUMNS - 1) * count + position - 1)
        topic, messages = topic_and_count(self.body, start)
        if last_seq - messages >= seq:
            return None
        return KeptRun(topic, last_seq + 1 - messages, last_seq, timestamp, entry, self.body[start:stop])

    def cut(self, after: int, last_seq: int) -> Block:
        """The part of this block after the seq ``after`` and up to ``last_seq``. Neither may lie inside a run."""
        after, last_seq = max(after, self.after), min(last_seq, self.end.seq)
        if (after, last_seq) == (self.after, self.end.seq):
            return self
        runs = self.runs()
        end = self.end._replace(seq=last_seq)
        following = next((run for run in runs if run.first_seq > last_seq), None)
        # The new end must still separate the entries and the times of its two sides, which the first dropped run does.
        if following is not None:
            end = Boundary(last_seq, following.entry, following.timestamp - 1)
        kept = [run for run in runs if after < run.last_seq <= last_seq]
        return _block(after, end, kept, _frame(kept))


def pack_blocks(after: int, end: Boundary, runs: Sequence[KeptRun]) -> list[Block]:
    """Makes blocks of ``runs`` for the seqs after ``after``, up to ``end``. All but the last fill their pages."""
    blocks: list[Block] = []
    totals = [0, *accumulate(len(run.encoded) + RUN_EXTRA_BYTES for run in runs)]
    start, ratio = 0, float(_USUAL_RATIO)
    while True:
        stop, frame = _fill_pages(runs, totals, start, ratio)
        if stop == len(runs):
            return [*blocks, _block(after, end, runs[start:], frame)]
        blocks.append(_block(after, runs[stop - 1].end, runs[start:stop], frame))
        ratio = (totals[stop] - totals[start]) / len(frame)
        after, start = runs[stop - 1].last_seq, stop


def _fill_pages(runs: Sequence[KeptRun], totals: Sequence[int], start: int, ratio: float) -> tuple[int, bytes]:
    """Chooses the runs from ``start`` on for one block, and returns where they stop and their frame.

    ``totals`` are the sizes of all runs before each, and ``ratio`` is a guess of how much they shrink.
    """
    if start == len(runs):
        return start, _frame(())
    stop_max = min(len(runs), bisect_left(totals, totals[start] + BODY_BYTES_MAX))
    pages = 1
    while True:
        room = pages * PAGE_BYTES - _PAGE_HEADER_BYTES - _HEAD_BYTES
        stop, frame = _fit(runs, totals, range(start, stop_max), room, ratio)
        if stop == stop_max or _FULL_SHARE * room <= len(frame) <= room:
            return stop, frame
        # LMDB gives a large value whole pages. The runs leave too much of these empty, or the first run exceeds them.
        pages = max(pages + 1, len(frame) // PAGE_BYTES + 1)
        ratio = (totals[stop] - totals[start]) / len(frame)


def _fit(runs: Sequence[KeptRun], totals: Sequence[int], among: range, room: int, ratio: float) -> tuple[int, bytes]:
    """Finds about the most of the first runs ``among`` whose frame fits into ``room``, but at least one."""
    start = among.start
    fitting, too_many = start, among.stop + 1
    frame = b""
    tries = 0
    # Only compressing shows a frame's size. That is slow, so each try corrects the ratio, and a few tries suffice.
    while fitting + 1 < too_many and (tries < _FITTING_TRIES or not frame):
        # The guess aims a little low, because a frame that is one byte too large wastes the try.
        guess = bisect_left(totals, totals[start] + 0.98 * room * ratio) - 1
        stop = max(fitting + 1, min(guess, too_many - 1))
        tried = _frame(runs[start:stop])
        ratio = (totals[stop] - totals[start]) / len(tried)
        tries += 1
        if len(tried) > room and stop > start + 1:
            too_many = stop
            continue
        fitting, frame = stop, tried
        if len(frame) >= 0.93 * room:
            break  # another try would gain too little
    return fitting, frame


def _frame(runs: Sequence[KeptRun]) -> bytes:
    """The compressed body of a block with ``runs``."""
    _, *stops = accumulate((len(run.encoded) for run in runs), initial=RUN_EXTRA_BYTES * len(runs))
    _, _, last_seqs, timestamps, entries, encoded = zip(*runs, strict=True) if runs else [()] * len(KeptRun._fields)
    numbers = struct.pack(f"<{_COLUMNS * len(runs)}Q", *last_seqs, *timestamps, *entries, *stops)
    places = [numbers[place::_NUMBER_BYTES] for place in range(_NUMBER_BYTES)]
    return compress(CODEC_ZSTD, b"".join([*places, *encoded]))


def _block(after: int, end: Boundary, runs: Sequence[KeptRun], frame: bytes) -> Block:
    body_bytes = sum(len(run.encoded) + RUN_EXTRA_BYTES for run in runs)
    content = _HEAD.pack(after, end.entry, end.timestamp, len(runs), body_bytes, len(frame)) + frame
    taken = _PAGE_HEADER_BYTES + layout.SEAL_BYTES + len(content)
    # Such a value gets pages of its own. It fills them, so that erasure need not read them.
    if taken >= PAGE_BYTES // 2:
        content += bytes(-taken % PAGE_BYTES)
    key = layout.index_key(end.seq)
    block = Block(key, layout.seal(key, content))
    # Readers take every missing seq for a purged one, so nobody would notice a run that was lost here.
    assert after < end.seq and block.runs() == list(runs), f"the block after seq {after} differs from its runs"
    return block
