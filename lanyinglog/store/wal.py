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

The last sector of a record's last block is its *parity*: the XOR of all its other sectors. A last record that the disk
has damaged looks like one whose write was cut off, but it may have been acknowledged. So recovery (`read`) does not
guess. It rebuilds a record of which any one sector is wrong, and the CRC32C shows that the result is whole. Releases
up to 0.4.0 take the parity for padding, and write none.

Recovery stops at the first record that it can't rebuild, and takes that for torn. But each sync completes before the
next write begins, so an intact record after a torn one means that the disk has lost data. That is an error.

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
SECTOR_BYTES = 512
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
    """Appends the records that follow ``state`` to a WAL file of ``size`` bytes. ``write(at, data)`` changes the file
    and syncs it before it returns. ``at`` is where the next record goes, and ``number`` how many there are.
    """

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
        data = _encode(self._mark, self._number, entries, hard, votes=votes)
        if data is None or self._at + len(data) > self._size:
            return False
        self._write(self._at, data)
        self._at += len(data)
        self._number += 1
        return True

    def restart(self, state: LogState) -> None:
        """Starts the WAL anew, after an LMDB transaction has written ``state``, and with it all the WAL's entries."""
        self._mark, self._at, self._number = WalPosition.of(state), 0, 0


def _encode(mark: WalPosition, number: int, entries: Sequence[Entry], hard: HardState, *, votes: bool) -> bytes | None:
    """A record with its parity, in whole blocks, or None if that would have more than `RECORD_BYTES_MAX`."""
    parts = [_COMMIT.pack(hard.commit), _vote(hard) if votes else b""]
    for entry in entries:
        parts += (_ENTRY.pack(entry.index, entry.term, entry.crc, len(entry.command)), entry.command)
    body = b"".join(parts)
    if _HEAD.size + len(body) + SECTOR_BYTES > RECORD_BYTES_MAX:
        return None
    # The next record begins in the block after this one's end, where released readers look for it. So a record that
    # leaves no room for its parity must reach into a further block. Repeating the vote does that, and changes nothing.
    if (room := -(_HEAD.size + len(body)) % BLOCK_BYTES) < SECTOR_BYTES:
        vote = _vote(hard)
        body += vote * (room // len(vote) + 1)
    covered = _COVERED.pack(*mark, number, len(body))
    crc = google_crc32c.extend(google_crc32c.value(covered), body)
    record = _HEAD.pack(*mark, number, len(body), crc) + body
    parity = _parity(record).to_bytes(SECTOR_BYTES, "little")
    return record.ljust(_in_blocks(len(record)) - SECTOR_BYTES, b"\0") + parity


def _vote(hard: HardState) -> bytes:
    command = codec.pack(hard.vote)
    return _ENTRY.pack(_VOTE_INDEX, hard.term, 0, len(command)) + command


def _in_blocks(size: int) -> int:
    return -(-size // BLOCK_BYTES) * BLOCK_BYTES


def _parity(sectors: bytes) -> int:
    parity = 0
    for at in range(0, len(sectors), SECTOR_BYTES):
        parity ^= int.from_bytes(sectors[at : at + SECTOR_BYTES], "little")
    return parity


class _WalRecord(NamedTuple):
    """A whole record. ``size`` counts its head and its body, but not its padding and parity."""

    number: int
    size: int
    body: bytes


class RecoveredWal(NamedTuple):
    """The log's state including the WAL, the entries that are only there, and where the next record goes."""

    state: LogState
    entries: dict[int, Entry]
    at: int
    number: int
    rebuilt: tuple[int, ...] = ()
    """The numbers of the records that had a wrong sector. Only in the last one can a power cut be the cause."""
    discarded_bytes: int = 0
    """The length of a torn record at ``at``, if its head is there."""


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
    """The result of recovering an empty WAL, for a log whose entries are all in LMDB."""
    return RecoveredWal(stored, {}, 0, 0)


def read(directory: str, content: bytes | None, stored: LogState) -> RecoveredWal:
    """Replays the records in ``content`` that follow the LMDB transaction of ``stored``, and returns the resulting
    state and entries. `StoreError` if one of them is lost.
    """
    if content is None:
        raise StoreError(
            f"{directory} is damaged: the wal, which holds the newest entries after a crash, is missing or truncated"
        )
    mark = WalPosition.of(stored)
    state = stored
    entries: dict[int, Entry] = {}
    rebuilt: list[int] = []
    at = number = 0
    while True:
        intact = _record(content, at, mark)
        record = intact or _rebuild(content, at, mark)
        if record is None:  # this is the end of the WAL, or a record whose write a power cut has torn
            break
        if record.number != number:  # only a disk that has lost data leaves that, which the check below reports
            break
        if intact is None:
            rebuilt.append(number)
        state = _replayed(directory, record, state, entries)
        at += _in_blocks(record.size)
        number += 1
    _check_none_follows(directory, content, mark, at=at, number=number)
    return RecoveredWal(state, entries, at, number, tuple(rebuilt), _torn_bytes(content, mark, at=at, number=number))


def _replayed(directory: str, record: _WalRecord, state: LogState, entries: dict[int, Entry]) -> LogState:
    """Returns the state after ``record``, and adds its entries to ``entries``."""
    for entry in _entries(record.body):
        if entry.index == _VOTE_INDEX:
            state = state._replace(hard=HardState(entry.term, codec.unpack(entry.command)))
            continue
        if entry.index != state.last + 1:  # the WAL only appends, because a truncation goes straight to LMDB
            raise StoreError(f"{directory} is damaged: in its wal, entry {entry.index} follows entry {state.last}")
        entries[entry.index] = entry
        state = state._replace(last=entry.index)
    (commit,) = _COMMIT.unpack_from(record.body)
    return state._replace(hard=HardState(state.hard.term, state.hard.vote, commit))


def _check_none_follows(directory: str, content: bytes, mark: WalPosition, *, at: int, number: int) -> None:
    """Raises `StoreError` if a record follows the missing record ``number``, whose place is ``at``."""
    for offset in range(at, len(content), BLOCK_BYTES):
        later = _record(content, offset, mark)
        # A record is written only after the one before it was synced. So that one was whole once, and the node may
        # have acknowledged its entries.
        if later is not None and later.number > number:
            raise StoreError(f"{directory} is damaged: its wal has record {later.number}, but not record {number}")


def _torn_bytes(content: bytes, mark: WalPosition, *, at: int, number: int) -> int:
    """The length of the torn record ``number`` at ``at``, or 0 if its head is not there."""
    *head, length, _ = _HEAD.unpack(content[at : at + _HEAD.size].ljust(_HEAD.size, b"\0"))
    if head != [*mark, number]:  # these are the bytes of an obsolete record, or zeros
        return 0
    return int(length)


def _rebuild(content: bytes, at: int, mark: WalPosition) -> _WalRecord | None:
    """Rebuilds the record at ``at`` from its parity if one sector is wrong, or returns None. The wrong sector
    may be the head, so it tries each size that a record can have.
    """
    for size in range(BLOCK_BYTES, RECORD_BYTES_MAX + 1, BLOCK_BYTES):
        blocks = content[at : at + size]
        error = _parity(blocks)
        if not error:  # the parity is right, so no single sector is wrong
            continue
        # The parity does not tell which sector is wrong. The CRC32C does, by passing once that one is corrected.
        for start in range(0, len(blocks), SECTOR_BYTES):
            stop = start + SECTOR_BYTES
            sector = (_parity(blocks[start:stop]) ^ error).to_bytes(SECTOR_BYTES, "little")
            if (record := _record(blocks[:start] + sector + blocks[stop:], 0, mark)) is not None:
                return record
    return None


def _record(content: bytes, at: int, mark: WalPosition) -> _WalRecord | None:
    """The record at ``at``, if a whole one with this mark is there."""
    if at + _HEAD.size > len(content):
        return None
    transaction, state, number, length, crc = _HEAD.unpack_from(content, at)
    body = content[at + _HEAD.size : at + _HEAD.size + length]
    if (transaction, state) != mark:  # LMDB has its entries already
        return None
    if not _COMMIT.size <= len(body) == length:
        return None
    covered = content[at : at + _COVERED.size]
    if google_crc32c.extend(google_crc32c.value(covered), body) != crc:
        return None
    return _WalRecord(number, _HEAD.size + length, body)


def _entries(body: bytes) -> Iterator[Entry]:
    at = _COMMIT.size
    while at < len(body):
        index, term, crc, length = _ENTRY.unpack_from(body, at)
        at += _ENTRY.size
        yield Entry(index, term, body[at : at + length], crc)
        at += length
