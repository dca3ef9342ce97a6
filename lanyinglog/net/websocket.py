"""Adapts a WebSocket to a byte stream, so that sessions serve browsers like any other client.

Binary messages are pieces of one stream, and need not align with frames of the client protocol. A text message closes
the connection, because no client of this protocol sends one. wsproto parses incoming frames, except for a fast path:
most browsers send only a few short messages, each in its own read. Frames to browsers are not masked, so all
subscribers share one encoded push, and only the header of a few bytes is per connection.

If the kernel accepts only part of a message, its header has announced the full length, so the rest is sent without a
new header.

A browser shows a page nothing of a message until all of it has arrived, so on a slow link a large one looks like
silence. Large frames of the client protocol are therefore sent as several messages (`_in_pieces`), until a
connection has shown that it is fast.

Browsers throttle the timers of hidden pages, so the server sends the pings: `Keepalive` pings after `PING_S` of
silence, and disconnects after `SILENCE_S_MAX`. A ping waits behind data, so the time does not count while that moves.
MQTT has its own keep-alive, and paho answers a ping with an invalid frame. So its connections are not pinged.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import pairwise
from weakref import WeakSet

import trio
from trio.socket import MSG_PEEK, SHUT_RD, SHUT_RDWR
from wsproto.frame_protocol import CloseReason, FrameProtocol, Opcode, ParseFailed

from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.net.sockets import Plain, close, reader_of, unacknowledged_bytes
from lanyinglog.net.writer import Part, Sending, Wrapper, sender_of, writer_of

SUBPROTOCOL = "lanyinglog.v2"
PING_S = 25.0
SILENCE_S_MAX = 60.0
ROUND_S = 5.0
"""How often `Keepalive` checks all connections."""
CONTROL_BYTES_MAX = 1_024
"""The limit for queued pings and pongs. Beyond it, only the newest ping is answered (RFC 6455, 5.5.3)."""
FRAMES_AT_ONCE_MAX = 2_048
"""The maximum number of frames in one read. Each costs event loop time however small it is, and real clients send
larger ones.
"""
WHOLE_BYTES_MAX = 6 << 10
"""More than this is sent in pieces."""
FIRST_PIECES, FIRST_PIECE_BYTES = 5, 2 << 10
"""From the times at which the first pieces arrive, a client sees within seconds that its link is slow."""
PIECE_BYTES = 16 << 10
"""The other pieces. One takes 6.6 s at 20 kbit/s, and the JavaScript client waits for 10 s."""
PIECES_BYTES_MAX = 4 << 20
"""A connection sends this much in pieces, which cost a sixth more time. If its link turns slow later, the client
reconnects."""
_READ_BYTES = 65_536
_BINARY = 0x82
_PONG = 0x8A
_MASKED = 0x80
_MEDIUM = bytes((_BINARY, _MASKED | 126))
"""Begins a message whose length follows in two bytes."""


class WebSocket(Wrapper, trio.abc.HalfCloseableStream):
    """The server side of a WebSocket, as a trio byte stream. The web port creates it after the handshake."""

    _unacknowledged = 0  # bytes in the kernel's buffer at the last check, while a ping is unanswered
    is_pinged = True
    sends_heartbeats = False
    """Whether one that is not pinged sends a pong instead, which needs no answer (RFC 6455, 5.5.3). That keeps proxies
    from closing it, and lets TCP notice a client that has vanished."""

    def __init__(self, socket: Plain, *, in_pieces: bool = False) -> None:
        self._socket = socket
        self._pieces_bytes_left = PIECES_BYTES_MAX if in_pieces else 0
        self._silent_rounds = 0
        self._is_simple = True  # every read so far held exactly one whole message
        write_now = sender_of(socket)
        assert write_now is not None
        self._write_now = write_now
        self._control = b""  # queued ping, pong and close frames
        self._newest_bytes = 0  # size of the last frame in `_control`
        self._first = b""  # must be sent first: the rest of a header and a payload byte, or of several pieces
        self._is_partly_sent = False  # whether a message is partly sent
        self._writes = False
        self._receive_closed = False
        self._send_closed = False

    # Created lazily: for most connections the poller does the reading, and writes never block.
    @cached_property
    def _write(self) -> Callable[..., Awaitable[None]]:
        return writer_of(self._socket)

    @cached_property
    def _receive(self) -> Callable[[int], Awaitable[bytes | bytearray]]:
        return reader_of(self._socket)

    @cached_property
    def _frames(self) -> FrameProtocol:
        return FrameProtocol(client=False, extensions=[])

    def send_handshake(self, response: bytes) -> None:
        """Sends the handshake response. It is the first write, so the socket buffer has space for it."""
        while response:
            taken = self._write_now(response)
            if not taken:
                self._socket.close()
                raise trio.BrokenResourceError("the browser disconnected during the handshake")
            response = response[taken:]

    # ----------------------------------------------------------------------------------------------------- receiving
    @property
    def source(self) -> tuple[int, Callable[[bytes], bytes]]:
        """The socket's descriptor, and the function that unwraps a poller's reads of it (`net.sockets.source_of`)."""
        return self._socket.fileno(), self.unwrap

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The next bytes of the stream. Empty once the client has closed it or violated the protocol."""
        received = b""
        while not (received or self._receive_closed):
            arrived = bytes(await self._receive(max_bytes or _READ_BYTES))
            if not arrived:
                return b""
            received = self.unwrap(arrived)
        return received

    def unwrap(self, arrived: bytes) -> bytes:
        """Returns the payload of the binary messages in ``arrived``, possibly empty, and handles all other frames.
        After the close, the socket is shut down for reading.
        """
        self._silent_rounds = 0
        if self._receive_closed:
            return b""
        if self._is_simple:
            if (whole := _whole_frame(arrived)) is not None:
                return whole
            self._is_simple = False  # wsproto may buffer a partial frame from here on
        self._frames.receive_bytes(arrived)
        parts = []
        try:
            for count, (opcode, payload, *_) in enumerate(self._frames.received_frames(), 1):
                if isinstance(payload, tuple):
                    self._end(*payload)
                elif isinstance(payload, str):
                    self._end(CloseReason.UNSUPPORTED_DATA, "send binary messages")
                    break
                elif opcode is Opcode.PING:
                    self._pong(payload)
                elif opcode is Opcode.BINARY:
                    parts.append(payload)
                if count == FRAMES_AT_ONCE_MAX:
                    self._end(CloseReason.POLICY_VIOLATION, "send larger messages")
                    break
        except ParseFailed as error:
            self._end(error.code, str(error))
        self._send_control()
        return b"".join(parts)

    def _pong(self, payload: bytes) -> None:
        if len(self._control) >= CONTROL_BYTES_MAX:
            self._send_control()  # a peer that reads gets an answer to every ping
        if not self._send_closed:
            self._queue_control(self._frames.pong(payload))

    def _end(self, code: int, reason: str) -> None:
        self._receive_closed = True
        if not self._send_closed:
            self._send_closed = True
            self._control += self._frames.close(code, reason)
        with suppress(OSError):  # the other side is gone already
            self._socket.shutdown(SHUT_RD)

    def check_idle(self) -> None:
        """Pings or disconnects a silent client. `Keepalive` calls this every `ROUND_S`."""
        if self._socket.fileno() < 0:
            return  # closed, but not yet garbage collected
        self._silent_rounds += 1
        silence_s = self._silent_rounds * ROUND_S
        if not self.is_pinged:
            if self.sends_heartbeats and not silence_s % PING_S:
                self._pong(b"")
                self._send_control()
        elif silence_s == PING_S and not self._send_closed:
            self._queue_control(self._frames.ping())
            self._send_control()
        elif silence_s > PING_S and self._is_sending():
            self._silent_rounds = round(PING_S / ROUND_S)
        elif silence_s >= SILENCE_S_MAX:
            with suppress(OSError):
                try:
                    self._socket.recv(1, MSG_PEEK)  # unread data means that this node paused reading
                except BlockingIOError:
                    self.abort()

    def _is_sending(self) -> bool:
        """Whether data is waiting for a slow link, which has taken some since the last call."""
        before, self._unacknowledged = self._unacknowledged, unacknowledged_bytes(self._socket)
        return before > FIRST_PIECE_BYTES and self._unacknowledged != before

    def abort(self) -> None:
        """Shuts the socket down, which wakes any task waiting on it."""
        with suppress(OSError):  # it has ended already
            self._socket.shutdown(SHUT_RDWR)

    # ------------------------------------------------------------------------------------------------------- sending
    def _queue_control(self, frame: bytes | bytearray) -> None:
        if len(self._control) >= CONTROL_BYTES_MAX:
            self._control = self._control[: -self._newest_bytes]
        self._control += frame
        self._newest_bytes = len(frame)

    def _send_control(self) -> None:
        """Sends queued control frames, unless a message is being sent."""
        if self._control and not (self._writes or self._is_partly_sent or self._first):
            self._control = self._control[self._write_now(self._control) :]

    def send_now(self, data: Part) -> int:
        """Writes ``data`` as binary messages without blocking. Returns how many of its bytes count as sent, possibly 0
        (`net.writer.sender_of`).
        """
        if not self._is_free:
            return 0
        if self._takes_pieces(data):
            return self._end_pieces(data, wire := _in_pieces(data), self._write_now(wire))
        head = _head(len(data))
        taken = self._write_now(head, data)
        return len(data) if taken == len(head) + len(data) else self.end_send(data, taken)

    def _takes_pieces(self, data: Part | bytearray) -> bool:
        """Whether ``data`` is to be sent in pieces. If so, it counts against `PIECES_BYTES_MAX`."""
        if len(data) <= WHOLE_BYTES_MAX:
            return False
        self._pieces_bytes_left = max(0, self._pieces_bytes_left - len(data))
        return self._pieces_bytes_left > 0

    def _end_pieces(self, data: Part, wire: bytes, taken: int) -> int:
        """Keeps what the kernel has not accepted of ``wire``, but for the last byte, which the caller sends."""
        if not 0 < taken < len(wire):
            return len(data) if taken else 0
        self._first, self._is_partly_sent = wire[taken:-1], True
        return len(data) - 1

    @property
    def _is_free(self) -> bool:
        return not (self._writes or self._is_partly_sent or self._first or self._control or self._send_closed)

    def begin_send(self, data: bytes) -> Sending | None:
        """The descriptor and the framed bytes to write for ``data``, or None if nothing can be sent now (`Wrapper`)."""
        if not self._is_free:
            return None
        return self._socket.fileno(), _shared_pieces(data) if self._takes_pieces(data) else _message(data)

    def end_send(self, data: Part, taken: int) -> int:
        """Records that the kernel accepted ``taken`` framed bytes, and returns how many bytes of ``data`` count as sent
        (`Wrapper`).
        """
        if not taken:
            return 0
        if len(data) > WHOLE_BYTES_MAX and self._pieces_bytes_left:  # as `begin_send` has decided
            return self._end_pieces(data, _in_pieces(data), taken)
        head = _head(len(data))
        if taken <= len(head):
            self._first = (head + data[:1])[taken:]
            taken = len(head) + 1
        self._is_partly_sent = taken < len(head) + len(data)
        return taken - len(head)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Sends ``data``, which must be the remainder if `send_now` left one.

        No message may follow a close frame (RFC 6455, 5.5.1), so ``data`` is dropped then. The reader sees the end of
        the stream, and ends the session.
        """
        self._writes = True
        before = self._first
        if self._send_closed and not self._is_partly_sent:
            data = b""
        elif not self._is_partly_sent and self._takes_pieces(data):
            before, self._control, data = before + self._control, b"", _in_pieces(data)
        elif not self._is_partly_sent:
            before, self._control = before + self._control + _head(len(data)), b""
        await self._write(before, data)
        self._first, self._is_partly_sent = b"", False
        if self._control:
            control, self._control = self._control, b""
            await self._write(control)
        self._writes = False

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.wait_writable(self._socket)

    async def send_eof(self) -> None:
        """Sends a close frame."""
        if self._writes or self._is_partly_sent:
            return  # a message was cut off, and no frame can follow it
        if not self._send_closed:
            self._send_closed = True
            self._control += self._frames.close(CloseReason.NORMAL_CLOSURE)
        if self._control:
            await self.send_all(b"")

    async def aclose(self) -> None:
        close(self._socket)
        await trio.lowlevel.checkpoint()


def _whole_frame(arrived: bytes) -> bytes | None:
    """What ``arrived`` adds to the stream, if it is exactly one pong, or one binary message of less than 64 KiB."""
    if 0 <= (size := len(arrived) - 6) < 126 and arrived[1] == _MASKED | size and arrived[0] in (_BINARY, _PONG):
        return _unmasked(arrived[6:], arrived[2:6]) if arrived[0] == _BINARY else b""
    if 126 <= (size := len(arrived) - 8) < 1 << 16 and arrived.startswith(_MEDIUM + size.to_bytes(2, "big")):
        return _unmasked(arrived[8:], arrived[4:8])  # such as a hello with its features and token
    return None


def _unmasked(data: bytes, mask: bytes) -> bytes:
    size = len(data)
    key = (mask * (size // 4 + 1))[:size]
    return (int.from_bytes(data, "big") ^ int.from_bytes(key, "big")).to_bytes(size, "big")


@lru_cache(maxsize=1)
def _message(data: bytes) -> bytes:
    """A binary frame, cached because many clients in a row get the same one."""
    return _head(len(data)) + data


def _in_pieces(data: Part | bytearray) -> bytes:
    """``data`` as several binary frames."""
    view, first_bytes = memoryview(data), min(len(data), FIRST_PIECES * FIRST_PIECE_BYTES)
    starts = (*range(0, first_bytes, FIRST_PIECE_BYTES), *range(first_bytes, len(data), PIECE_BYTES), len(data))
    return b"".join([part for start, stop in pairwise(starts) for part in (_head(stop - start), view[start:stop])])


_shared_pieces = lru_cache(maxsize=1)(_in_pieces)


def _head(size: int) -> bytes:
    if size < 126:
        return bytes((_BINARY, size))
    return struct.pack(">BBH", _BINARY, 126, size) if size < 1 << 16 else struct.pack(">BBQ", _BINARY, 127, size)


class Keepalive:
    """Pings all WebSockets of a node from one task, so that an idle connection needs no timer."""

    def __init__(self) -> None:
        self._browsers: WeakSet[WebSocket] = WeakSet()

    def add(self, browser: WebSocket) -> None:
        """Watches ``browser`` until it is garbage collected."""
        self._browsers.add(browser)

    async def run(self) -> None:
        while True:
            await trio.sleep(ROUND_S)
            for browser in list(self._browsers):
                browser.check_idle()
                await yield_if_spent()
