"""The on-disk format of a log: the keys and values of its LMDB environment, as pure functions.

A data directory has ``data.mdb`` (all data), ``wal`` (the newest small entries, see `wal`), ``lock.mdb`` (LMDB's table
of readers) and ``owner.lock``, which the one process that uses the directory locks. A new data file is prepared in
``new``. The environment has nine named databases:

==========  ===================================  ====================================================================
database    key                                  value
==========  ===================================  ====================================================================
entries     index u64 BE                         term u64, length u32, entry CRC u32, header CRC u32, command
records     index u64 BE                         CRC u32, first_seq u64, count u32, timestamp u64, end_bytes u64,
                                                 dropped u32 each
rows        the state machine's, 1 to 511 bytes  CRC u32, the state machine's bytes
postings    topic id u32 BE, block u32 BE        CRC u32
base        the state machine's                  like rows: the state as of the entry before the first
staged      the state machine's                  like rows: of a snapshot that is arriving
arrivals    index u64 BE                         like entries: the first two after that snapshot
blocks      last seq u64 BE                      the messages that remain of compacted entries (`blocks`)
meta        ``cleaned``                          CRC u32, how far the blocks are cleaned (`machine.compaction`)
meta        ``format``                           CRC u32, format version u32
meta        ``identity``                         CRC u32, msgpack map: log, node, cluster
meta        ``state``                            CRC u32, 19 u64 and flags u8 (see `encode_state`), vote: length
                                                 u16, with blocks 7 more u64, UTF-8
==========  ===================================  ====================================================================

``rows`` and ``base`` end with the rows of users' tables (`table_rows`).

Keys are big-endian, so LMDB sorts them by number, and entries and records are always appended. Values are
little-endian.

The *entry CRC* is `entry_crc`, which the leader made. The *header CRC* covers the key and the 16 bytes before it, so
that a term can be read and checked without the command. Every other *CRC* is CRC32C over the key and the rest of the
value. LMDB has no checksums, and a value under the wrong key is as bad as a flipped bit.

Every change here raises `FORMAT_VERSION`. The value under ``format`` itself never changes its shape, so any version can
recognise any other. While a node runs, it is `FORMAT_WITH_WAL`. After a kill, the WAL belongs to the log, and an older
program must not start without it.

A log has the formats with blocks only while it has some. Until then the previous release can open it, and ignores the
empty database. A log of an earlier release gets that database with its next transaction.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass

import google_crc32c

from lanyinglog.errors import CorruptEntry, ProtocolError, StoreError
from lanyinglog.format import codec
from lanyinglog.store.state import Compacted, LogState
from lanyinglog.store.types import ENTRY_BYTES_MAX, Boundary, Entry, EntryRecord, HardState, SnapshotHead, entry_crc

FORMAT_VERSION = 6
"""The format of a data file that is complete by itself."""
FORMAT_WITH_WAL = 5
FORMAT_WITH_BLOCKS = 7
FORMAT_WITH_BLOCKS_AND_WAL = 8
_FORMATS_WITH_WAL = (4, FORMAT_WITH_WAL, FORMAT_WITH_BLOCKS_AND_WAL)
"""In format 4, the WAL has no votes."""
_FORMATS = (3, *_FORMATS_WITH_WAL, FORMAT_VERSION, FORMAT_WITH_BLOCKS)
"""Format 3 has the same bytes as 6, and a feature level up to 8."""

LMDB_VERSION = 0
"""The file format of LMDB 0.9. Unless it is named, py-lmdb chooses one by ``LMDB_DEFAULT_LIB_VERSION``."""

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
WAL_FILE = "wal"
OWNER_FILE = "owner.lock"
ERASURE_FILE = "erasure"
NEW_DIRECTORY = "new"

ENTRIES = b"entries"
RECORDS = b"records"
ROWS = b"rows"
POSTINGS = b"postings"
BASE = b"base"
STAGED = b"staged"
ARRIVALS = b"arrivals"
BLOCKS = b"blocks"
META = b"meta"
DATABASES = (ENTRIES, RECORDS, ROWS, POSTINGS, BASE, STAGED, ARRIVALS, BLOCKS, META)

FORMAT_KEY = b"format"
IDENTITY_KEY = b"identity"
STATE_KEY = b"state"
CLEANED_KEY = b"cleaned"

KEY_BYTES_MAX = 511
"""LMDB's limit, which is compiled in. Empty keys are not allowed either."""

_INDEX = struct.Struct(">Q")
_POSTING = struct.Struct(">II")
_ENTRY = struct.Struct("<QII")
_U32 = struct.Struct("<I")
_RECORD = struct.Struct("<QIQQ")
_STATE = struct.Struct("<19QBH")
_COMPACTED = struct.Struct("<7Q")
_JOINED, _STAGING, _INSTALLING, _HAS_BLOCKS = 1, 2, 4, 8
ENTRY_HEADER_BYTES = _ENTRY.size + _U32.size
SEAL_BYTES = _U32.size
_NO_VOTE = 0xFFFF
_NO_HEAD = SnapshotHead(0, 0, 0, 0)


class Damaged(Exception):
    """A value fails its CRC32C or is malformed. The caller adds which value it was."""


class UnknownFormat(StoreError):
    """A data directory is intact, but has the format of another release."""


def seal(key: bytes, body: bytes) -> bytes:
    """``body`` with a CRC32C over key and body in front."""
    crc: int = google_crc32c.value(key + body)
    return _U32.pack(crc) + body


def unseal(key: bytes, value: bytes) -> bytes:
    """The body of a sealed value; `Damaged` if the CRC32C does not match it and its key."""
    body = value[4:]
    if _U32.pack(google_crc32c.value(key + body)) != value[:4]:
        raise Damaged("fails its CRC32C")
    return body


def index_key(index: int) -> bytes:
    """The key of an entry and of its record."""
    return _INDEX.pack(index)


def encode_entry(entry: Entry) -> bytes:
    """The stored form of an entry: a header and the command. ``entry.crc`` is stored as received, so that corruption in
    transit is detected.
    """
    assert len(entry.command) <= ENTRY_BYTES_MAX, f"entry {entry.index} has {len(entry.command)} bytes"
    head = _ENTRY.pack(entry.term, len(entry.command), entry.crc)
    crc = google_crc32c.value(_INDEX.pack(entry.index) + head)
    return b"".join((head, _U32.pack(crc), entry.command))


def _entry_header(index: int, value: bytes | memoryview) -> tuple[int, int, int]:
    """``(term, command bytes, entry CRC)`` from the checked header; `CorruptEntry` otherwise."""
    if len(value) < ENTRY_HEADER_BYTES:
        raise corrupt_entry(index, "is cut off inside its header")
    head = bytes(value[: _ENTRY.size])
    if google_crc32c.value(_INDEX.pack(index) + head) != _U32.unpack_from(value, _ENTRY.size)[0]:
        raise corrupt_entry(index, "has a header that fails its CRC32C")
    term, length, crc = _ENTRY.unpack(head)
    if len(value) != ENTRY_HEADER_BYTES + length:
        raise corrupt_entry(index, f"has {len(value) - ENTRY_HEADER_BYTES} bytes, its header says {length}")
    return term, length, crc


def decode_entry(index: int, value: bytes | memoryview) -> Entry:
    """The entry stored as ``value`` under ``index``; `CorruptEntry` if header or command fails its check."""
    term, _, crc = _entry_header(index, value)
    return checked_entry(Entry(index, term, bytes(value[ENTRY_HEADER_BYTES:]), crc))


def checked_entry(entry: Entry) -> Entry:
    """``entry``, or `CorruptEntry` if it fails its CRC32C."""
    if entry_crc(entry.index, entry.term, entry.command) != entry.crc:
        raise corrupt_entry(entry.index, "fails its CRC32C")
    return entry


def decode_term(index: int, value: bytes | memoryview) -> int:
    """The entry's term. It checks only the header, not the command; `CorruptEntry`."""
    return _entry_header(index, value)[0]


def decode_crc(index: int, value: bytes | memoryview) -> int:
    """The entry's stored CRC32C. It checks only the header, like `decode_term`."""
    return _entry_header(index, value)[2]


def corrupt_entry(index: int, what: str) -> CorruptEntry:
    """An error whose ``hint`` is the index, so that the entry can be repaired."""
    return CorruptEntry(f"entry {index} {what}", hint=str(index))


def encode_record(record: EntryRecord) -> bytes:
    body = _RECORD.pack(record.first_seq, record.count, record.timestamp, record.end_bytes)
    if record.dropped:
        body += struct.pack(f"<{len(record.dropped)}I", *record.dropped)
    return seal(_INDEX.pack(record.index), body)


def decode_record(index: int, value: bytes) -> EntryRecord:
    """The record stored as ``value`` under ``index``. Without it the entry can't be served, hence `CorruptEntry`."""
    try:
        body = unseal(_INDEX.pack(index), value)
        first_seq, count, timestamp, end_bytes = _RECORD.unpack_from(body)
        rest = body[_RECORD.size :]
        dropped = struct.unpack(f"<{len(rest) // 4}I", rest) if rest else ()
    except (Damaged, struct.error) as error:
        raise corrupt_entry(index, f"has a record that is damaged: {error}") from error
    return EntryRecord(index, first_seq, count, timestamp, dropped, end_bytes)


def posting_key(topic_id: int, block: int) -> bytes:
    return _POSTING.pack(topic_id, block)


def encode_posting(key: bytes) -> bytes:
    """The value to store under a posting's ``key``. It is only a checksum, because the key has everything."""
    return seal(key, b"")


def decode_posting(key: bytes, value: bytes) -> tuple[int, int]:
    """The ``(topic id, block)`` of a stored posting. Raises `Damaged`."""
    if len(key) != _POSTING.size or unseal(key, value):
        raise Damaged("is not a posting")
    topic_id, block = _POSTING.unpack(key)
    return topic_id, block


@dataclass(frozen=True, slots=True)
class Identity:
    """The owner of a directory. A node that starts on another's must stop before it votes or acknowledges."""

    log: str
    node: str
    cluster: str


def encode_identity(identity: Identity) -> bytes:
    body = codec.pack({"log": identity.log, "node": identity.node, "cluster": identity.cluster})
    return seal(IDENTITY_KEY, body)


def decode_identity(value: bytes) -> Identity:
    """Decodes a stored identity. Raises `Damaged` unless it is what `encode_identity` wrote."""
    try:
        fields = codec.unpack_map(unseal(IDENTITY_KEY, value))
        return Identity(**fields)
    except (ProtocolError, TypeError) as error:
        raise Damaged(str(error)) from error


def format_of(state: LogState, *, has_wal: bool) -> int:
    if state.compacted is None:
        return FORMAT_WITH_WAL if has_wal else FORMAT_VERSION
    return FORMAT_WITH_BLOCKS_AND_WAL if has_wal else FORMAT_WITH_BLOCKS


def databases_in(get: Callable[[bytes], object]) -> list[bytes]:
    """The names of a log's databases. ``get`` reads the unnamed one, which lists them."""
    return [name for name in DATABASES if name != BLOCKS or get(name) is not None]


def encode_format(version: int = FORMAT_VERSION) -> bytes:
    return seal(FORMAT_KEY, _U32.pack(version))


def decode_format(value: bytes) -> int:
    """The format version of the directory; `Damaged`."""
    body = unseal(FORMAT_KEY, value)
    if len(body) != _U32.size:
        raise Damaged("is not a format version")
    (version,) = _U32.unpack(body)
    return int(version)


def encode_state(state: LogState) -> bytes:
    """Encodes a log's state, with a checksum.

    In this order: first, last, term, commit, applied, next_seq, record_timestamp, last_timestamp, rows, postings,
    base_seq, base_timestamp, base_rows. Then of an arriving snapshot: first, last_seq, last_timestamp, rows, and how
    many rows are here. Then transaction, flags (1 joined, 2 a snapshot is arriving, 4 it is being installed, 8 it
    has blocks), and the length of the vote. Then, with flag 8, the numbers of `Compacted`. Then the vote.
    """
    hard, head = state.hard, state.staging or _NO_HEAD
    vote = b"" if hard.vote is None else hard.vote.encode()
    assert len(vote) < _NO_VOTE, f"a vote of {len(vote)} bytes"
    flags = _JOINED * state.joined | _STAGING * (state.staging is not None) | _INSTALLING * state.installing
    of_blocks = b""
    if state.compacted is not None:
        flags |= _HAS_BLOCKS
        of_blocks = _COMPACTED.pack(*state.compacted.start, *state.compacted[1:])
    numbers = _STATE.pack(
        *(state.first, state.last, hard.term, hard.commit, state.applied),
        *(state.next_seq, state.record_timestamp, state.last_timestamp, state.rows, state.postings),
        *(state.base_seq, state.base_timestamp, state.base_rows),
        *(head.first, head.last_seq, head.last_timestamp, head.rows, state.staged_rows),
        state.transaction,
        flags,
        _NO_VOTE if hard.vote is None else len(vote),
    )
    return seal(STATE_KEY, numbers + of_blocks + vote)


def decode_state(value: bytes) -> LogState:
    """Decodes a log's stored state. Raises `Damaged` unless it is what `encode_state` wrote."""
    body = unseal(STATE_KEY, value)
    try:
        first, last, term, commit, applied, *rest, flags, length = _STATE.unpack_from(body)
        compacted, vote_at = None, _STATE.size
        if flags & _HAS_BLOCKS:
            of_blocks = _COMPACTED.unpack_from(body, vote_at)
            compacted, vote_at = Compacted(Boundary(*of_blocks[:3]), *of_blocks[3:]), vote_at + _COMPACTED.size
        vote = None if length == _NO_VOTE else body[vote_at:].decode()
    except (struct.error, UnicodeDecodeError) as error:
        raise Damaged(str(error)) from error
    *numbers, head_first, head_seq, head_timestamp, head_rows, staged_rows, transaction = rest
    state = LogState(first, last, HardState(term, vote, commit), applied, *numbers)
    return state._replace(
        joined=bool(flags & _JOINED),
        staging=SnapshotHead(head_first, head_seq, head_timestamp, head_rows) if flags & _STAGING else None,
        staged_rows=staged_rows,
        installing=bool(flags & _INSTALLING),
        transaction=transaction,
        compacted=compacted,
    )


def expected_counts(state: LogState) -> dict[bytes, int]:
    """The number of keys that each database should have. Nothing is expected while a snapshot replaces the log."""
    if state.installing:
        return {}
    return {
        ENTRIES: state.last - state.first + 1,
        RECORDS: state.applied - state.first + 1,
        ROWS: state.rows,
        POSTINGS: state.postings,
        BASE: state.base_rows,
        STAGED: state.staged_rows,
        BLOCKS: 0 if state.compacted is None else state.compacted.blocks,
    }


def read_meta(
    directory: str, get: Callable[[bytes], bytes | None], transaction: int
) -> tuple[Identity, LogState, bool]:
    """The identity and state of ``directory``, and whether its WAL may hold newer entries. ``get`` reads the table
    `META`, and `StoreError` names the first invalid value. The state must have been written by ``transaction``, because
    a corrupt page number may lead to an older tree in which every checksum is valid.
    """
    form, identity, value = map(get, (FORMAT_KEY, IDENTITY_KEY, STATE_KEY))
    if form is None:
        raise StoreError(f"{directory} holds an LMDB environment that is not a lanyinglog log")
    try:
        version = decode_format(form)
    except Damaged as error:
        raise StoreError(f"{directory} is damaged: its format version {error}") from error
    if version not in _FORMATS:
        raise UnknownFormat(
            f"{directory} has storage format {version}; this program reads {min(_FORMATS)} to"
            f" {max(_FORMATS)}: install the release that wrote it"
        )
    try:
        owner, state = decode_identity(identity or b""), decode_state(value or b"")
    except Damaged as error:
        raise StoreError(f"{directory} is damaged: its identity or state {error}") from error
    if state.transaction != transaction:
        raise StoreError(
            f"{directory} is damaged: transaction {transaction} leads to a state of transaction {state.transaction}"
        )
    return owner, state, version in _FORMATS_WITH_WAL
