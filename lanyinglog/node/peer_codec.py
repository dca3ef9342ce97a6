"""Encodes and decodes peer messages, with a fast path for the three most common ones.

They are an append with one small entry, its reply, and the commit notice, and they determine the latency of a single
publish. Their integers are encoded at a fixed size, so that one `struct` packs or unpacks each. The result is still an
ordinary frame with a msgpack header, which `raft.messages.from_parts` and nodes of any version can read.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from lanyinglog.raft.messages import Append, Appended, Committed, PeerMessage, to_parts
from lanyinglog.store.types import Entry, entry_crc
from lanyinglog.wire.frames import HEAD_BYTES, encode_frame_head, encode_packed_head

PARTS_MAX = 64
"""Roughly how many buffers go into one ``writev``. The kernel accepts about 1,000."""
LARGE_BYTES = 64 << 10
"""With at least this many bytes in the body of an append, copying them costs more than sending them as parts."""

_APPEND = struct.Struct(">7sQ8sQ12sQ11sQ8sQ")
_APPEND_KEYS = (b"\x85\xa4term\xcf", b"\xa6number\xcf", b"\xaaprev_index\xcf", b"\xa9prev_term\xcf", b"\xa6commit\xcf")
_APPENDED = struct.Struct(">16sQ8sQ7sQ6sQ8sB")
_APPENDED_KEYS = (
    b"\x86\xa7success\xc3\xa4term\xcf",
    b"\xa6number\xcf",
    b"\xa5match\xcf",
    b"\xa4next\xcf",
    b"\xa7watched",
)
_COMMITTED = struct.Struct(">7sQ8sQ")
_COMMITTED_KEYS = (b"\x82\xa4term\xcf", b"\xa6commit\xcf")
_TRUE, _FALSE = 0xC3, 0xC2
_ENTRY = struct.Struct("<QQII")  # as in `raft.messages`
_ENTRY_AT = HEAD_BYTES + _APPEND.size
_COMMAND_AT = _ENTRY_AT + _ENTRY.size
_APPENDED_BYTES = HEAD_BYTES + _APPENDED.size
_COMMITTED_BYTES = HEAD_BYTES + _COMMITTED.size


class Encoder:
    """Makes frames of messages. A small one that goes to several peers in a row is encoded once."""

    def __init__(self) -> None:
        self._last: tuple[PeerMessage | None, Sequence[bytes]] = (None, ())

    def __call__(self, message: PeerMessage) -> Sequence[bytes]:
        if message is self._last[0]:
            return self._last[1]
        parts = _encoded(message)
        if len(parts) == 1:
            self._last = message, parts
        return parts


def _encoded(message: PeerMessage) -> Sequence[bytes]:
    """Encodes a message as a frame. A few large entries stay separate buffers, which saves a copy."""
    if type(message) is Appended and message.success:
        return (_encode_appended(message),)
    if type(message) is Append and len(message.entries) == 1 and len(message.entries[0].command) < LARGE_BYTES:
        return (_encode_append(message),)
    if type(message) is Committed:
        return (_encode_committed(message),)
    kind, header, body = to_parts(message)
    size = sum(map(len, body))
    head = encode_frame_head(kind, 0, header, size)
    if size >= LARGE_BYTES and len(body) <= PARTS_MAX and isinstance(message, Append):
        return head, *body
    return (b"".join((head, *body)),)


def _encode_append(append: Append) -> bytes:
    (entry,), (a, b, c, d, e) = append.entries, _APPEND_KEYS
    header = _APPEND.pack(a, append.term, b, append.number, c, append.prev_index, d, append.prev_term, e, append.commit)
    body = _ENTRY.pack(entry.index, entry.term, entry.crc, len(entry.command)) + entry.command
    return encode_packed_head(Append.kind, 0, header, len(body)) + body


def _encode_appended(reply: Appended) -> bytes:
    a, b, c, d, e = _APPENDED_KEYS
    header = _APPENDED.pack(
        a, reply.term, b, reply.number, c, reply.match, d, reply.next, e, _TRUE if reply.watched else _FALSE
    )
    return encode_packed_head(Appended.kind, 0, header, 0)


def _encode_committed(notice: Committed) -> bytes:
    a, b = _COMMITTED_KEYS
    return encode_packed_head(Committed.kind, 0, _COMMITTED.pack(a, notice.term, b, notice.commit), 0)


def decode_usual(received: bytes) -> PeerMessage | None:
    """The decoding fast path: returns the message if ``received`` is exactly one valid frame of a common kind.
    Otherwise it returns None, and the general decoder reads the frame and reports any error.
    """
    if len(received) == _APPENDED_BYTES:
        return _decode_appended(received)
    if len(received) == _COMMITTED_BYTES:
        return _decode_committed(received)
    return _decode_append(received) if 0 < len(received) - _COMMAND_AT < LARGE_BYTES else None


def _decode_append(frame: bytes) -> Append | None:
    header, command = frame[HEAD_BYTES:_ENTRY_AT], frame[_COMMAND_AT:]
    fields = _APPEND.unpack(header)
    term, number, prev_index, prev_term, commit = fields[1::2]
    index, entry_term, crc, length = _ENTRY.unpack_from(frame, _ENTRY_AT)
    if (
        fields[::2] != _APPEND_KEYS
        or (index, length) != (prev_index + 1, len(command))
        or (term | number | index | prev_term | commit | entry_term) >> 63
        or not frame.startswith(encode_packed_head(Append.kind, 0, header, _ENTRY.size + length))
        or entry_crc(index, entry_term, command) != crc
    ):
        return None
    return Append(term, number, prev_index, prev_term, commit, (Entry(index, entry_term, command, crc),))


def _decode_appended(frame: bytes) -> Appended | None:
    header = frame[HEAD_BYTES:]
    fields = _APPENDED.unpack(header)
    term, number, match, next_index, watched = fields[1::2]
    if (
        fields[::2] != _APPENDED_KEYS
        or watched not in (_TRUE, _FALSE)
        or (term | number | match | next_index) >> 63
        or frame != encode_packed_head(Appended.kind, 0, header, 0)
    ):
        return None
    return Appended(term, number, True, match, next_index, watched == _TRUE)


def _decode_committed(frame: bytes) -> Committed | None:
    _, term, _, commit = _COMMITTED.unpack_from(frame, HEAD_BYTES)
    notice = Committed(term, commit)
    return notice if not (term | commit) >> 63 and frame == _encode_committed(notice) else None
