"""Framing: splits a byte stream, between client and node or between nodes, into checksummed frames.

All integers are little-endian. A frame::

    0   4   N, the length of all that follows
    4   1   kind: 1-63 from a client, 64-127 from a node to a client, 128-255 between nodes
    5   1   flags, 0
    6   2   H, the length of the header
    8   4   request id
    12  4   CRC32C of bytes 0..12 and then the header
    16  H   header: a msgpack map with string keys
    ..      body: raw bytes, N - 12 - H of them

The CRC32C covers everything that the receiver acts on, including the length. With a flipped bit in the length, a
receiver would otherwise mistake the next frames for a body, and silently wait for its end. Bodies are batches and runs,
which have end-to-end checksums: the producer computes them, and the subscriber verifies them again.

The decoder rejects bad frames as early as it can. It needs 4 bytes for a bad length and 16 for bad flags, and checks
the header before the body has arrived. It never buffers more than one frame and one read.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, NamedTuple

import google_crc32c

from lanyinglog.errors import FrameTooLarge, ProtocolError
from lanyinglog.format import codec

_HEAD = struct.Struct("<IBBHII")
_COVERED = struct.Struct("<IBBHI")  # the head without its CRC32C
_LENGTH = struct.Struct("<I")
HEAD_BYTES = _HEAD.size
LENGTH_BYTES = _LENGTH.size
CRC_AT = HEAD_BYTES - LENGTH_BYTES
HEADER_BYTES_MAX = 0xFFFF
"""The largest header, because its length is a u16."""
REQUEST_MAX = 0xFFFF_FFFF
"""The largest request id, because it is a u32."""

_CHUNK_BYTES_MIN = 4_096
"""Smaller chunks of an incomplete frame are joined on arrival, because their overhead would exceed their bytes."""

_extend = google_crc32c.extend
_value = google_crc32c.value


class Frame(NamedTuple):
    """One frame as it was received, with an unpacked ``header`` and an unread ``body``."""

    kind: int
    request: int
    header: dict[str, Any]
    body: bytes


def encode_frame_head(kind: int, request: int, header: dict[str, Any], body_bytes: int) -> bytes:
    """A frame without its body, for callers who send the same body of ``body_bytes`` to many receivers."""
    packed = codec.pack(header)
    assert len(packed) <= HEADER_BYTES_MAX, f"a header of {len(packed)} bytes: put large values into the body"
    return encode_packed_head(kind, request, packed, body_bytes)


def encode_packed_head(kind: int, request: int, packed: bytes, body_bytes: int) -> bytes:
    """Encodes a frame without its body, from a header that is already packed and has at most `HEADER_BYTES_MAX`."""
    size = len(packed)
    covered = _COVERED.pack(HEAD_BYTES - LENGTH_BYTES + size + body_bytes, kind, 0, size, request)
    return covered + _LENGTH.pack(_value(covered + packed)) + packed


def encode_frame(
    kind: int, request: int, header: dict[str, Any], body: Sequence[bytes | bytearray | memoryview] = ()
) -> bytes:
    head = encode_frame_head(kind, request, header, sum(map(len, body)))
    return b"".join((head, *body)) if body else head


class FrameDecoder:
    """Bytes in, frames out: `feed` what has arrived, then call `next_frame` until it returns None.

    Invariants
    1. After `next_frame` has returned None, the buffer holds less than one frame of ``frame_bytes_max``.
    2. Once it has raised an error, it always raises the same one, because nobody knows where the next frame begins.
    3. Each byte is copied a constant number of times, however the stream was cut. It is once for frames that come whole
       or in large chunks.
    """

    def __init__(self, *, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        """The largest accepted frame, including its head. It may change between frames."""
        self._chunks: list[bytes | bytearray] = []  # as they were fed
        self._at = 0  # offset of the next frame in the first chunk
        self.buffered_bytes = 0
        """The bytes of an incomplete frame, or 0 between frames."""
        self._head: tuple[int, int, int, int] | None = None  # kind, request, H and frame size, once checked
        self._header: dict[str, Any] | None = None  # the next frame's header, once checked
        self._needed = LENGTH_BYTES  # with fewer buffered bytes there is nothing to do
        self._error: ProtocolError | None = None
        self._repeated: tuple[bytes | None, dict[str, Any]] = (None, {})  # the last header

    @property
    def coming(self) -> tuple[int, dict[str, Any]] | None:
        """Kind and header of a frame whose body is still incomplete, or None."""
        return None if self._head is None or self._header is None else (self._head[0], self._header)

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Takes the next bytes of the stream, in chunks of any size. It never raises because of their content."""
        assert self.buffered_bytes < self._needed or self._error, "take all frames before feeding more bytes"
        if self._error is not None or not data:
            return
        if self._at:
            self._chunks[0] = self._chunks[0][self._at :]  # drops frames that were taken
            self._at = 0
        self.buffered_bytes += len(data)
        if not self._chunks or len(data) >= _CHUNK_BYTES_MIN:
            self._chunks.append(bytes(data))
            return
        last = self._chunks[-1]
        if isinstance(last, bytearray):
            last += data
        else:
            self._chunks.append(bytearray(data))

    def repeated(self, data: bytes, kind: int, header: dict[str, Any] | None) -> tuple[int, bytes] | None:
        """Fast path for a frame of ``kind`` that repeats the previous frame's ``header``.

        Returns the request id and body if ``data`` is exactly one such frame, and nothing is buffered. Otherwise it
        returns None and changes nothing, and ``data`` must be passed to `feed`.
        """
        packed, last = self._repeated
        if (
            last is not header
            or packed is None
            or self.buffered_bytes
            or self._error is not None
            or len(data) < HEAD_BYTES
        ):
            return None
        length, found, flags, header_bytes, request, crc = _HEAD.unpack_from(data)
        body_at = HEAD_BYTES + header_bytes
        if (
            found != kind
            or flags
            or not body_at <= length + LENGTH_BYTES == len(data) <= self.frame_bytes_max
            or data[HEAD_BYTES:body_at] != packed
            or _extend(_value(data[:CRC_AT]), packed) != crc
        ):
            return None
        return request, data[body_at:]

    def next_frame(self) -> Frame | None:
        """The next complete frame, or None until more is fed. Raises `FrameTooLarge` or another `ProtocolError`."""
        if self._error is not None:
            raise self._error
        if self.buffered_bytes < self._needed:
            return None
        try:
            if self._head is None and len(self._chunks) == 1 and self.buffered_bytes >= HEAD_BYTES:
                return self._take_at_once()
            return self._take()
        except ProtocolError as error:
            self._error = error
            self._chunks.clear()
            self.buffered_bytes = 0
            raise

    def _take_at_once(self) -> Frame | None:
        """Decodes the next frame in one go, if it arrived whole. Otherwise, and on any fault, it leaves that to
        `_take`.
        """
        data, at = self._chunks[0], self._at
        length, kind, flags, header_bytes, request, crc = _HEAD.unpack_from(data, at)
        body_at = at + HEAD_BYTES + header_bytes
        stop = at + LENGTH_BYTES + length
        if flags or length + LENGTH_BYTES > self.frame_bytes_max or not body_at <= stop <= len(data):
            return self._take()
        packed = bytes(data[at + HEAD_BYTES : body_at])
        if _extend(_value(bytes(data[at : at + CRC_AT])), packed) != crc:
            return self._take()
        header = self._repeated[1] if packed == self._repeated[0] else self._unpack(packed)
        self._needed = LENGTH_BYTES
        self.buffered_bytes = len(data) - stop
        if self.buffered_bytes:
            self._at = stop
        else:
            self._at = 0
            self._chunks = []
        return Frame(kind, request, header, bytes(data[body_at:stop]))

    def _unpack(self, packed: bytes) -> dict[str, Any]:
        header = codec.unpack_map(packed)
        for value in header.values():
            if isinstance(value, (dict, list)):
                return header
        self._repeated = (packed, header)  # safe to share: it has no nested containers
        return header

    def _take(self) -> Frame | None:
        """Reads as much of the next frame as there is: length, then head, then header, then body."""
        if self._head is None:
            self._check_length(_LENGTH.unpack_from(self._front(LENGTH_BYTES), self._at)[0])
            if not self._has(HEAD_BYTES):
                return None
            self._head = self._checked_head(self._front(HEAD_BYTES))
        kind, request, header_bytes, frame_bytes = self._head
        body_at = HEAD_BYTES + header_bytes
        if self._header is None:
            if not self._has(body_at):
                return None
            self._header = self._checked_header(self._front(body_at), body_at)
        if not self._has(frame_bytes):
            return None
        frame = Frame(kind, request, self._header, self._cut(body_at, frame_bytes))
        self._head = self._header = None
        self._needed = LENGTH_BYTES
        return frame

    def _has(self, needed: int) -> bool:
        self._needed = needed
        return self.buffered_bytes >= needed

    def _front(self, needed: int) -> bytes | bytearray:
        """The first chunk, after making sure that it has the next ``needed`` bytes from `_at` on."""
        first = self._chunks[0]
        if len(first) - self._at < needed:
            first = b"".join(self._chunks)
            self._chunks = [first]
        return first

    def _cut(self, begin: int, end: int) -> bytes:
        """Bytes ``begin`` to ``end`` of the next frame. The frame ends there, in the last chunk, and is dropped."""
        at, chunks = self._at, self._chunks
        last = chunks[-1]
        self.buffered_bytes -= end
        stop = len(last) - self.buffered_bytes  # where the frame ends in the last chunk
        if len(chunks) == 1:
            found = bytes(last[at + begin : stop])
        else:
            with memoryview(chunks[0]) as head, memoryview(last) as tail:
                found = b"".join((head[at + begin :], *chunks[1:-1], tail[:stop]))
        self._at = stop if self.buffered_bytes else 0
        self._chunks = [last] if self.buffered_bytes else []
        return found

    def _check_length(self, length: int) -> None:
        if length + LENGTH_BYTES > self.frame_bytes_max:
            raise FrameTooLarge(
                f"a frame announces {length + LENGTH_BYTES} bytes; at most {self.frame_bytes_max} are allowed here"
            )
        if length < HEAD_BYTES - LENGTH_BYTES:
            raise ProtocolError(f"a frame announces {length} bytes after its length, but its head alone has 12")

    def _checked_head(self, first: bytes | bytearray) -> tuple[int, int, int, int]:
        length, kind, flags, header_bytes, request, _ = _HEAD.unpack_from(first, self._at)
        if flags != 0:
            raise ProtocolError(f"a frame of kind {kind} has flags {flags:#x}, but version 1 has none")
        if HEAD_BYTES - LENGTH_BYTES + header_bytes > length:
            raise ProtocolError(f"a frame's header of {header_bytes} bytes does not fit its {length} bytes")
        return kind, request, header_bytes, length + LENGTH_BYTES

    def _checked_header(self, first: bytes | bytearray, stop: int) -> dict[str, Any]:
        at = self._at
        packed = bytes(first[at + HEAD_BYTES : at + stop])
        covered = bytes(first[at : at + CRC_AT])
        if _extend(_value(covered), packed) != _HEAD.unpack_from(first, at)[5]:
            raise ProtocolError("a frame's header fails its CRC32C")
        return codec.unpack_map(packed)
