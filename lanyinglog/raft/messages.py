"""The peer protocol: the messages between nodes, and their encoding.

Each carries the sender's term. `Append` and its response `Appended` also carry a number, by which the leader recognises
stale responses (audit 4, 7). Entries are raw bytes in a frame's body. Each has the CRC32C that the leader computed, and
the receiver checks it first.

The body of an append frame has these fields for each entry, little-endian: u64 index, u64 term, u32 CRC32C, u32 length,
command.

The body of a chunk or copy frame begins with a u32 number of rows. Each row has u16 length of its key, u32 length of
the row, u32 CRC32C of key and row, key, row. Entries follow, as in an append. A frame with blocks has only rows.

The body of a forward frame has these fields for each update: u32 length, u32 CRC32C, the body of its command.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import google_crc32c
import msgspec

from lanyinglog.errors import ProtocolError
from lanyinglog.store.layout import KEY_BYTES_MAX
from lanyinglog.store.types import ENTRY_BYTES_MAX, Entry, entry_crc

PEER_FRAME_BYTES_MAX = 12 << 20
"""The last entry of an append may exceed `engine.APPEND_BYTES_MAX`. That makes 5 MiB + 4 MiB, and headers."""
UPDATE_BYTES_MAX = 5 << 19
"""An update in `Forward`: the largest message and its retained row, and half a MiB for the session's changes."""
NAMES_MAX = 1_024
"""The most nodes in one message: twice as many as a log may have."""
Names = tuple[str, ...]
_ENTRY = struct.Struct("<QQII")
_COUNT = struct.Struct("<I")
_ROW = struct.Struct("<HII")
_UPDATE = struct.Struct("<II")
_U63_MAX = (1 << 63) - 1


class PeerMessage(msgspec.Struct, frozen=True):
    """The base of all messages. ``kind`` is that of the frame. Peers before version ``since`` don't get it."""

    kind: ClassVar[int]
    since: ClassVar[int] = 0
    term: int


class Append(PeerMessage, frozen=True):
    """Leader to follower: the entries after ``(prev_index, prev_term)``, perhaps none, and the commit index."""

    kind = 130
    number: int
    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[Entry, ...] = ()

    @property
    def bytes(self) -> int:
        """The bytes of all commands, which are almost the whole message."""
        return sum([len(entry.command) for entry in self.entries])


class Appended(PeerMessage, frozen=True):
    """The response to `Append`. Success means that the log matches and is durable up to ``match``. Otherwise the leader
    must resend from ``next``. ``watched`` means that readers on the sender are waiting for the next commit.
    """

    kind = 131
    number: int
    success: bool
    match: int
    next: int
    watched: bool = True


class Committed(PeerMessage, frozen=True):
    """Leader to follower: the commit index has advanced. It needs no response, and saves an empty append per commit."""

    kind = 132
    commit: int


class Heartbeat(PeerMessage, frozen=True):
    """Leader to a follower that must get no more entries now: the leader is still there."""

    kind = 133
    commit: int


class Alive(PeerMessage, frozen=True):
    """The response to `Heartbeat`, and to a request of an older term, whose sender then steps down (audit 16)."""

    kind = 134


class VoteRequest(PeerMessage, frozen=True):
    kind = 135
    last_index: int
    last_term: int


class Vote(PeerMessage, frozen=True):
    """Grants the sender's vote to a candidate. A refusal has no message."""

    kind = 136


class PreVoteRequest(PeerMessage, frozen=True):
    """Asks whether a node would vote for the sender in ``next_term``. It changes nothing (Raft dissertation, 9.6)."""

    kind = 137
    next_term: int
    last_index: int
    last_term: int


class PreVote(PeerMessage, frozen=True):
    kind = 138
    next_term: int
    granted: bool


class TimeoutNow(PeerMessage, frozen=True):
    """Leader to the follower that should take over: start an election at once (Raft dissertation, 3.10)."""

    kind = 139


class Offer(PeerMessage, frozen=True):
    """Leader to a follower that needs trimmed entries: the snapshot that it can fetch instead (`snapshots`)."""

    kind = 144
    first: int
    last_seq: int
    last_timestamp: int
    rows: int
    has_blocks: bool = False
    """Whether the follower must first fetch the blocks up to ``last_seq``."""


class FetchChunk(PeerMessage, frozen=True):
    """Follower to leader: asks for the rows after the key ``after``. It has ``received`` rows on disk."""

    kind = 145
    first: int
    received: int
    after: bytes


class Chunk(PeerMessage, frozen=True):
    """The response to `FetchChunk`. The last chunk (``done``) also has the entries ``first`` and ``first + 1``."""

    kind = 146
    first: int
    after: bytes
    done: bool
    rows: tuple[tuple[bytes, bytes], ...] = ()
    entries: tuple[Entry, ...] = ()

    @property
    def bytes(self) -> int:
        """The bytes of rows and commands, which are almost the whole message."""
        rows = sum(len(key) + len(row) for key, row in self.rows)
        return rows + sum(len(entry.command) for entry in self.entries)


class Join(PeerMessage, frozen=True):
    """From a node with an empty directory, which asks ``peers`` for their terms (`joining`)."""

    kind = 147
    number: int
    peers: Names = ()


class Joined(PeerMessage, frozen=True):
    """The response to `Join`: the sender's term, whether its log is empty, and its last entry if it leads. It also says
    whether the requester is a voter in the sender's log, lists the other voters, and says which of the requester's
    peers were removed by a committed entry.
    """

    kind = 148
    number: int
    blank: bool
    leads: bool
    last: int
    votes: bool
    voters: Names = ()
    departed: Names = ()


class Wanted(PeerMessage, frozen=True):
    """Asks for the stored entry ``index``, because the sender can't read its own (`repair`)."""

    kind = 149
    index: int


class Copy(PeerMessage, frozen=True):
    """The response to `Wanted`: the stored entry, and its record as one row, or neither."""

    kind = 150
    index: int
    rows: tuple[tuple[bytes, bytes], ...] = ()
    entries: tuple[Entry, ...] = ()


class Full(PeerMessage, frozen=True):
    """Follower to leader, periodically: the sender's disk is full."""

    kind = 151


class WallClock(PeerMessage, frozen=True):
    """To all other members, periodically: the sender's wall clock, in ns since the epoch (`log.cluster_clock`)."""

    kind = 152
    wall_ns: int


class Admitted(PeerMessage, frozen=True):
    """To the leader, until the log has it: the sender has admitted a token before its ``iat``
    (`log.tokens.revocations`)."""

    kind = 153
    admission: bytes


class Forward(PeerMessage, frozen=True):
    """To the leader: updates of the sender's MQTT sessions, numbered from ``first`` in its ``incarnation``. Without any
    it is a heartbeat. The sender has applied those up to ``answered``, and its state has ``previous`` as its newest
    incarnation (`log.mqtt.link`).
    """

    kind = 154
    incarnation: int
    previous: int
    answered: int
    first: int
    updates: tuple[bytes, ...] = ()

    @property
    def bytes(self) -> int:
        return sum(map(len, self.updates))


class NoSpace(PeerMessage, frozen=True):
    """The response to `Forward` while the leader declines publishes. The node then refuses them without an entry."""

    kind = 155


class Reminder(PeerMessage, frozen=True):
    """Leader to a follower that asks for entries again: in this term it has acknowledged all up to ``index``, whose
    term is ``index_term``, or 0 if that is trimmed. If it lacks that entry, its directory is an older copy (`joining`).
    """

    kind = 156
    index: int
    index_term: int


class LogsBegun(PeerMessage, frozen=True):
    """To the leader of ``main``, until it has recorded that: the logs with these ``ids`` have committed an entry."""

    kind = 157
    ids: Names


class ChecksumRequest(PeerMessage, frozen=True):
    """Asks a voter for the checksum of the entries ``first`` to ``last`` (`node.divergence`)."""

    kind = 160
    first: int
    last: int


class ChecksumReply(PeerMessage, frozen=True):
    """The range of a `ChecksumRequest`, and the fields of its `format.comparison.RangeChecksum`."""

    kind = 161
    first: int
    last: int
    first_index: int
    commit: int
    checksum: int
    seq: int
    diverged: bool = False
    """Whether the sender knows that it differs from the majority."""


class FetchBlocks(PeerMessage, frozen=True):
    """Asks for the blocks with the seqs after ``after``, up to ``last_seq`` (`block_copies`)."""

    kind = 162
    after: int
    last_seq: int


class Blocks(PeerMessage, frozen=True):
    """The response to `FetchBlocks`: the first of those blocks as ``rows``, cleaned as of the entry ``applied``."""

    kind = 163
    after: int
    applied: int
    rows: tuple[tuple[bytes, bytes], ...] = ()

    @property
    def bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self.rows)


ELECTORAL = (VoteRequest, Vote, PreVoteRequest, PreVote, TimeoutNow)
LOG_TRAFFIC = (Append, Appended, Committed, Heartbeat, Alive)
"""For these messages, the engine alone decides whether there is anything to do."""
_BY_KIND: dict[int, type[Any]] = {cls.kind: cls for cls in PeerMessage.__subclasses__()}
_HEADER_TYPES: dict[str, type] = {"int": int, "bool": bool, "bytes": bytes, "Names": tuple}
"""Types of header fields. Everything else in a message is in the body."""
_TYPES: dict[int, dict[str, type]] = {
    kind: {"term": int}
    | {name: _HEADER_TYPES[hint] for name, hint in cls.__annotations__.items() if hint in _HEADER_TYPES}
    for kind, cls in _BY_KIND.items()
}


NEVER_WAITS = 0
"""The journal version of messages that need not wait for a sync."""


class Outgoing(msgspec.Struct, frozen=True):
    """A message for ``to``, to be sent once the journal's durable version reaches ``version``."""

    to: str
    message: PeerMessage
    version: int

    def is_superseded_by(self, message: PeerMessage) -> bool:
        """Whether ``message`` supersedes this one. Both wait for the same sync."""
        other = self.message
        if isinstance(message, Appended) and isinstance(other, Appended):
            newer = message.number >= other.number and message.match >= other.match
            return newer and (message.term, message.success) == (other.term, other.success)
        return message == other


def to_parts(message: PeerMessage) -> tuple[int, dict[str, Any], Sequence[bytes]]:
    header = {name: getattr(message, name) for name in _TYPES[message.kind]}
    if isinstance(message, Forward):
        parts = [_UPDATE.pack(len(update), google_crc32c.value(update)) + update for update in message.updates]
        return message.kind, header, parts
    if not isinstance(message, Append | Chunk | Copy | Blocks):
        return message.kind, header, ()
    body: list[bytes] = []
    if isinstance(message, Chunk | Copy | Blocks):
        body.append(_COUNT.pack(len(message.rows)))
        for key, row in message.rows:
            body += (_ROW.pack(len(key), len(row), google_crc32c.value(key + row)), key, row)
    if isinstance(message, Blocks):
        return message.kind, header, body
    for entry in message.entries:
        body += (_ENTRY.pack(entry.index, entry.term, entry.crc, len(entry.command)), entry.command)
    return message.kind, header, body


def from_parts(kind: int, header: Mapping[str, Any], body: bytes) -> PeerMessage:
    """The message in a frame. `ProtocolError` for an unknown kind, a wrong field, or an entry that fails its CRC32C."""
    cls = _BY_KIND.get(kind)
    if cls is None:
        raise ProtocolError(f"a peer frame of unknown kind {kind}")
    if cls is Offer:
        header = {"has_blocks": False, **header}  # a leader of the previous release does not say
    values: dict[str, Any] = {}
    for name, wanted in _TYPES[kind].items():
        value: Any = header.get(name)
        is_plain = type(value) is wanted and (wanted is bool or (type(value) is int and 0 <= value <= _U63_MAX))
        if is_plain:  # most fields are, and need no further check
            values[name] = value
        else:
            values[name] = _field(cls, header, name, wanted)
    if cls is Append:
        return Append(**values, entries=_entries(body, after=values["prev_index"]))
    if cls in (Chunk, Copy):
        values["rows"], at = _rows(body)
        first_field = "first" if cls is Chunk else "index"
        values["entries"] = _entries(body[at:], after=values[first_field] - 1)
    elif cls is Blocks:
        values["rows"], at = _rows(body)
        if at != len(body):
            raise ProtocolError("a frame with blocks has more than rows")
    elif cls is Forward:
        values["updates"] = _updates(body)
    elif body:
        raise ProtocolError(f"a {cls.__name__} frame with a body")
    message: PeerMessage = cls(**values)
    return message


def _field(cls: type[Any], header: Mapping[str, Any], name: str, wanted: type) -> Any:
    value = header.get(name)
    if wanted is tuple and type(value) is list:
        value = tuple(value)
        out_of_bounds = len(value) > NAMES_MAX or not all(type(item) is str for item in value)
    elif type(value) is int:
        out_of_bounds = not 0 <= value <= _U63_MAX
    else:
        out_of_bounds = type(value) is bytes and len(value) > KEY_BYTES_MAX
    if type(value) is not wanted or out_of_bounds:
        raise ProtocolError(f"{cls.__name__}.{name} is {value!r}")
    return value


def _rows(body: bytes) -> tuple[tuple[tuple[bytes, bytes], ...], int]:
    """The rows at the start of ``body``, and where they end."""
    if len(body) < _COUNT.size:
        raise ProtocolError("a chunk without rows")
    (count,) = _COUNT.unpack_from(body)
    at = _COUNT.size
    if count * _ROW.size > len(body):
        raise ProtocolError(f"{count} rows in {len(body)} bytes")
    rows: list[tuple[bytes, bytes]] = []
    for _ in range(count):
        if at + _ROW.size > len(body):
            raise ProtocolError("a row's head is cut off")
        key_bytes, row_bytes, crc = _ROW.unpack_from(body, at)
        at += _ROW.size
        key, row = body[at : at + key_bytes], body[at + key_bytes : at + key_bytes + row_bytes]
        at += key_bytes + row_bytes
        if not 1 <= key_bytes <= KEY_BYTES_MAX or at > len(body):
            raise ProtocolError(f"a row of {key_bytes} and {row_bytes} bytes is cut off or over the limit")
        if google_crc32c.value(key + row) != crc:
            raise ProtocolError("a row fails its CRC32C")
        rows.append((key, row))
    return tuple(rows), at


def _updates(body: bytes) -> tuple[bytes, ...]:
    updates: list[bytes] = []
    at = 0
    while at < len(body):
        if at + _UPDATE.size > len(body):
            raise ProtocolError("an update's head is cut off")
        length, crc = _UPDATE.unpack_from(body, at)
        at += _UPDATE.size + length
        updates.append(body[at - length : at])
        if at > len(body) or length > UPDATE_BYTES_MAX:
            raise ProtocolError(f"an update of {length} bytes is cut off or over the limit")
        if google_crc32c.value(updates[-1]) != crc:
            raise ProtocolError("an update fails its CRC32C")
    return tuple(updates)


def _entries(body: bytes, *, after: int) -> tuple[Entry, ...]:
    entries: list[Entry] = []
    at = 0
    while at < len(body):
        if at + _ENTRY.size > len(body):
            raise ProtocolError("an entry's head is cut off")
        index, term, crc, length = _ENTRY.unpack_from(body, at)
        at += _ENTRY.size
        command = body[at : at + length]
        if len(command) != length or not 1 <= length <= ENTRY_BYTES_MAX:
            raise ProtocolError(f"entry {index} of {length} bytes is cut off or over the limit")
        if index != after + 1 + len(entries) or index > _U63_MAX or term > _U63_MAX:
            raise ProtocolError(f"entry {index} does not follow {after + len(entries)}")
        if entry_crc(index, term, command) != crc:
            raise ProtocolError(f"entry {index} fails its CRC32C")
        entries.append(Entry(index, term, command, crc))
        at += length
    return tuple(entries)
