"""The write-ahead log (WAL): small entries are synced here, and a later LMDB transaction flushes them.

An LMDB transaction syncs twice, and writes a page of every tree that it touches. A single message would bear that whole
cost. Here it costs one block and one sync. Every entry ends up in LMDB: each transaction includes all entries that are
only in the WAL, and thereby empties it.

The file's `WAL_BYTES` are written when it is created, so a sync never has to update its size or block map. Each record
begins at a `BLOCK_BYTES` boundary, because a power cut may damage the whole block that is being written.

=======  ==============================================================
u64      *transaction*: the last LMDB transaction before this record
u32      *state*: the CRC32C of the `LogState` that it wrote
u32      *number*: 0 for the first record after it
u32      length of the body
u32      CRC32C of these 20 bytes and the body
body     commit index u64; then for each entry: index u64, term u64, CRC u32, length u32, command
=======  ==============================================================

All numbers are little-endian. Records that name another transaction, or another state, are obsolete.

A record with a new term or vote has one more entry, whose index is 0. Its command is the vote in msgpack. So a vote
costs a node one sync of one block, too.

Recovery (`read`) stops at the first torn record. Its write never completed, so it was never acknowledged. But each sync
completes before the next write begins, so an intact record after a torn one means that the disk has lost data. That is
an error.

The next record takes the place of a torn one. If it is torn too, its sectors may be those that the first one lacked.
The first then counts, as if its write had completed. That is safe: its CRC32C shows that it is whole, and no write has
completed since, so nothing that the node has reported contradicts it.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

import google_crc32c

from lanyinglog.errors import StoreError
from lanyinglog.format import codec
from lanyinglog.store import layout
from lanyinglog.store.directory import sync_directory
from lanyinglog.store.durability import sync_file
from lanyinglog.store.state import LogState
from lanyinglog.store.types import Entry, HardState

WAL_BYTES = 2 << 20
"""Recovery rejects a smaller file, so a larger size needs a new storage format."""
ENTRIES_MAX = 512
"""Flushing more entries in one transaction might exceed the reserve of a full disk (`reserve`)."""
BLOCK_BYTES = 4_096
RECORD_BYTES_MAX = 4 * BLOCK_BYTES
"""Larger writes go straight to LMDB. Their cost is in their bytes, which the WAL would write twice."""

_HEAD = struct.Struct("<QIIII")
_COVERED = struct.Struct("<QIII")  # the head without its CRC32C
_COMMIT = struct.Struct("<Q")
_ENTRY = struct.Struct("<QQII")
_VOTE_INDEX = 0


class WalPosition(NamedTuple):
    """The LMDB transaction that records follow, and the CRC32C of its state. The second tells apart two data files that
    have reached the same transaction."""

    transaction: int
    state: int

    @classmethod
    def of(cls, state: LogState) -> WalPosition:
        return cls(state.transaction, google_crc32c.value(layout.encode_state(state)))


class Wal:
    """The records after ``state`` in a file of ``size`` bytes. ``write(at, data)`` changes the file and syncs it before
    it returns. ``at`` is where the next record goes, and ``number`` how many there are."""

    def __init__(
        self, write: Callable[[int, bytes], None], state: LogState, *, at: int, number: int, size: int = WAL_BYTES
    ) -> None:
        self._write = write
        self._size = size
        self._mark = WalPosition.of(state)
        self._at, self._number = at, number

    def append(self, entries: Sequence[Entry], hard: HardState, *, votes: bool) -> bool:
        """Writes and syncs ``entries`` and the commit index; ``votes`` adds term and vote. Returns False, and writes
        nothing, if they do not fit. Raises what ``write`` does.
        """
        if votes:
            entries = [Entry(_VOTE_INDEX, hard.term, codec.pack(hard.vote), 0), *entries]
        data = _encode(self._mark, self._number, entries, hard.commit)
        if data is None or self._at + len(data) > self._size:
            return False
        self._write(self._at, data)
        self._at += len(data)
        self._number += 1
        return True

    def restart(self, state: LogState) -> None:
        """Notes that an LMDB transaction has written ``state``, and with it all entries that were here."""
        self._mark, self._at, self._number = WalPosition.of(state), 0, 0


def _encode(mark: WalPosition, number: int, entries: Sequence[Entry], commit: int) -> bytes | None:
    """A record that fills its blocks, or None if it would have more than `RECORD_BYTES_MAX`."""
    parts = [_COMMIT.pack(commit)]
    for entry in entries:
        parts += (_ENTRY.pack(entry.index, entry.term, entry.crc, len(entry.command)), entry.command)
    body = b"".join(parts)
    size = _HEAD.size + len(body)
    if size > RECORD_BYTES_MAX:
        return None
    covered = _COVERED.pack(*mark, number, len(body))
    crc = google_crc32c.extend(google_crc32c.value(covered), body)
    return (_HEAD.pack(*mark, number, len(body), crc) + body).ljust(-(-size // BLOCK_BYTES) * BLOCK_BYTES, b"\0")


class RecoveredWal(NamedTuple):
    """The log's state including the WAL, the entries that are only there, and where the next record goes."""

    state: LogState
    entries: dict[int, Entry]
    at: int
    number: int


def open_file(directory: str) -> int:
    """A descriptor of the WAL in ``directory``, which is created if it is missing. Raises `OSError`."""
    descriptor = os.open(os.path.join(directory, layout.WAL_FILE), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        size = os.fstat(descriptor).st_size
        while size < WAL_BYTES:
            size += os.pwrite(descriptor, bytes(WAL_BYTES - size), size)
        sync_file(descriptor)
        sync_directory(directory)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def load(directory: str) -> bytes | None:
    """The content of the WAL in ``directory``, or None if it is missing or truncated, as by an incomplete copy.

    A node may be writing to it, so it is read backwards: if a record is seen, all earlier ones are seen too. Load it
    before the LMDB state, so that no entry is missing from both.
    """
    try:
        with open(os.path.join(directory, layout.WAL_FILE), "rb") as file:
            size = os.fstat(file.fileno()).st_size
            with suppress(AttributeError, OSError):  # only a hint, and macOS lacks it
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_WILLNEED)  # a disk reads slowly from the end
            blocks = [os.pread(file.fileno(), BLOCK_BYTES, at) for at in range(0, size, BLOCK_BYTES)[::-1]]
            return b"".join(reversed(blocks)) if size >= WAL_BYTES else None
    except FileNotFoundError:
        return None


def nothing(stored: LogState) -> RecoveredWal:
    """For a log whose entries are all in LMDB."""
    return RecoveredWal(stored, {}, 0, 0)


def read(directory: str, content: bytes | None, stored: LogState) -> RecoveredWal:
    """The records in ``content`` that follow the LMDB transaction of ``stored``. `StoreError` if one of them is
    lost."""
    if content is None:
        raise StoreError(
            f"{directory} is damaged: the wal, which holds the newest entries after a crash, is missing or truncated"
        )
    mark = WalPosition.of(stored)
    state, entries, at, number = nothing(stored)
    while (record := _record(content, at, mark)) is not None and record[0] == number:
        _, size, body = record
        (commit,) = _COMMIT.unpack_from(body)
        for entry in _entries(body):
            if entry.index == _VOTE_INDEX:
                state = state._replace(hard=HardState(entry.term, codec.unpack(entry.command)))
                continue
            if entry.index != state.last + 1:
                raise StoreError(f"{directory} is damaged: in its wal, entry {entry.index} follows entry {state.last}")
            entries[entry.index] = entry
            state = state._replace(last=entry.index)
        state = state._replace(hard=HardState(state.hard.term, state.hard.vote, commit))
        at, number = at + -(-size // BLOCK_BYTES) * BLOCK_BYTES, number + 1
    for offset in range(at, len(content), BLOCK_BYTES):
        later = _record(content, offset, mark)
        if later is not None and later[0] > number:
            raise StoreError(f"{directory} is damaged: its wal has record {later[0]}, but not record {number}")
    return RecoveredWal(state, entries, at, number)


def _record(content: bytes, at: int, mark: WalPosition) -> tuple[int, int, bytes] | None:
    """Number, size and body of the record at ``at``, if a whole one with this mark is there."""
    if at + _HEAD.size > len(content):
        return None
    transaction, state, number, length, crc = _HEAD.unpack_from(content, at)
    body = content[at + _HEAD.size : at + _HEAD.size + length]
    if (transaction, state) != mark or not _COMMIT.size <= len(body) == length:
        return None
    covered = content[at : at + _COVERED.size]
    return (
        (number, _HEAD.size + length, body) if google_crc32c.extend(google_crc32c.value(covered), body) == crc else None
    )


def _entries(body: bytes) -> Iterator[Entry]:
    at = _COMMIT.size
    while at < len(body):
        index, term, crc, length = _ENTRY.unpack_from(body, at)
        at += _ENTRY.size
        yield Entry(index, term, body[at : at + length], crc)
        at += length
