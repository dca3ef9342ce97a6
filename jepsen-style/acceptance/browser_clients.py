"""Emulates thousands of browser subscribers, each with its own WebSocket, in one process.

They reconnect as the JavaScript client does (`lanyinglog/web/sdk/network/discovery.ts`): at once at the next address,
and with randomized exponential backoff when all have failed. The product's `Cursor` checks each push, so a gap or a
duplicate is an error. Real browsers would need more of the machine than the nodes.
"""

from __future__ import annotations

import errno
import heapq
import itertools
import os
import random
import selectors
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path

from acceptance.assertions import limit_wait, require
from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.errors import LanyingError
from lanyinglog.net.websocket import SUBPROTOCOL
from lanyinglog.wire.codec import from_frame, to_frame
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.replies import FRAME_BYTES_MAX, Error, Push, Subscribed, Welcome
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe

TOPIC = "check.pages"
CREDIT = 1 << 30
HANDSHAKE_S_MAX = 10.0
"""How long a client waits for its subscription before it tries another node."""
PAUSE_S_FIRST, PAUSE_S_MAX = 0.02, 30.0
OPENED_S_MAX = 120.0
OPENING_MAX = 200
"""How many clients connect at a time at the start. Only the reconnection is meant to be a storm."""
UNOPENED = -1
"""The number of the last message of a client that has no subscription yet. Then it is 0, and messages begin with 1."""
_READ_BYTES = 1 << 16
_NO_MASK = bytes(4)
_PING, _PONG, _CLOSE = 9, 10, 8


class BrowserClients:
    """The progress of the clients. ``moments`` maps a message's number to when all had it (`time.monotonic`)."""

    def __init__(self, channel: Connection) -> None:
        self._channel = channel
        self.moments: dict[int, float] = {}

    def newest(self) -> int:
        """The newest message that all clients have: 0 before the first one, and `UNOPENED` until all are subscribed."""
        while self._channel.poll():
            number, moment, wrong = self._channel.recv()
            require(not wrong, wrong)
            self.moments[number] = moment
        return max(self.moments, default=UNOPENED)

    def wait_for(self, number: int, *, seconds_max: float) -> None:
        """Returns when all clients have this message."""
        began = time.monotonic()
        while self.newest() < number:
            self._channel.poll(seconds_max)
            limit_wait(time.monotonic() - began, seconds_max, f"message {number} has not reached all clients")


@contextmanager
def browser_clients(count: int, ports: Sequence[int], *, low_priority: bool) -> Iterator[BrowserClients]:
    """Starts ``count`` clients in another process. All are subscribed when the block begins."""
    context = get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_run_clients, args=(count, ports, theirs, low_priority), daemon=True)
    process.start()
    theirs.close()
    try:
        opened = BrowserClients(ours)
        opened.wait_for(0, seconds_max=OPENED_S_MAX)
        yield opened
    finally:
        process.kill()
        process.join()


def _run_clients(count: int, ports: Sequence[int], channel: Connection, low_priority: bool) -> None:
    os.setsid()
    if low_priority:  # real browsers take no CPU time from the nodes
        with suppress(OSError):
            Path("/proc/self/autogroup").write_text("10")
    with suppress(BrokenPipeError, EOFError):
        try:
            _EventLoop(count, ports, lambda number: channel.send((number, time.monotonic(), ""))).run()
        except (LanyingError, AssertionError) as error:
            channel.send((0, 0.0, f"a client found: {error!r}"))


class _EventLoop:
    """Runs the clients' sockets and timers, and tracks the newest message that all of them have."""

    def __init__(self, count: int, ports: Sequence[int], report: Callable[[int], None]) -> None:
        self.selector = selectors.DefaultSelector()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        first, *others = ports
        self._unopened = [_Client(self, [first, *random.sample(others, len(others))]) for _ in range(count)]
        self._all_have = UNOPENED
        self._pages_at = Counter({UNOPENED: count})
        self._report = report

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Calls ``action`` then."""
        heapq.heappush(self._timers, (time.monotonic() + seconds, next(self._order), action))

    def advanced(self, number: int) -> None:
        """One more client has this message."""
        self._pages_at[number] += 1
        self._pages_at[number - 1] -= 1
        if number == 0 and self._unopened:
            self._unopened.pop().connect()
        while not self._pages_at[self._all_have]:
            self._all_have += 1
            self._report(self._all_have)

    def run(self) -> None:
        """Runs until the process is killed."""
        for _ in range(min(OPENING_MAX, len(self._unopened))):
            self._unopened.pop().connect()
        while True:
            while self._timers and self._timers[0][0] <= time.monotonic():
                heapq.heappop(self._timers)[2]()
            wait_s = self._timers[0][0] - time.monotonic() if self._timers else None
            for key, _ in self.selector.select(wait_s):
                key.data()


class _Client:
    """One subscription."""

    def __init__(self, loop: _EventLoop, ports: list[int]) -> None:
        self._loop = loop
        self._ports = ports  # the one that failed last is at the end
        self._refused = 0  # addresses in a row
        self._pause_s = PAUSE_S_FIRST
        self._cursor = Cursor((TOPIC,), Start(Origin.NEW))
        self._last = UNOPENED

    def connect(self) -> None:
        """Opens a WebSocket at the first address."""
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._wire = b""  # from the beginning of a message of the WebSocket on
        self._is_open = False
        self._decoder = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX)
        self._is_subscribed = False
        mine = self._socket
        if self._socket.connect_ex(("127.0.0.1", self._ports[0])) not in (0, errno.EINPROGRESS):
            self._lost()
            return
        self._loop.selector.register(self._socket, selectors.EVENT_WRITE, self._connected)
        self._loop.after(HANDSHAKE_S_MAX, lambda: self._check_timeout(mine))

    def _check_timeout(self, mine: socket.socket) -> None:
        if mine is self._socket and not self._is_subscribed:
            self._lost()

    def _connected(self) -> None:
        if self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self._lost()
            return
        self._loop.selector.modify(self._socket, selectors.EVENT_READ, self._read)
        self._send(
            f"GET /ws HTTP/1.1\r\nHost: 127.0.0.1:{self._ports[0]}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
            f"Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n".encode()
        )

    def _lost(self) -> None:
        """Goes to the next address, or waits if all have failed."""
        with suppress(KeyError):
            self._loop.selector.unregister(self._socket)
        self._socket.close()
        self._ports.append(self._ports.pop(0))
        self._refused += 1
        if self._refused % len(self._ports):
            self.connect()
            return
        self._loop.after(self._pause_s * random.uniform(0.5, 1), self.connect)
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)

    def _send(self, data: bytes) -> None:
        try:
            sent = self._socket.send(data)
            assert sent == len(data), "a few bytes fit into a new socket"
        except OSError:
            pass  # the socket has ended, which the next read reports

    def _send_frame(self, data: bytes, opcode: int = 2) -> None:
        longer = len(data).to_bytes(2, "big") if len(data) >= 126 else b""
        self._send(bytes([0x80 | opcode, 0x80 | min(len(data), 126)]) + longer + _NO_MASK + data)

    def _read(self) -> None:
        try:
            data = self._socket.recv(_READ_BYTES)
        except OSError:
            data = b""
        self._wire += data
        if not data or not self._upgraded():
            self._lost()
            return
        while (message := self._next_message()) is not None:
            opcode, payload = message
            if opcode == _PING:
                self._send_frame(payload, _PONG)
            elif opcode == _CLOSE or not self._receive(payload):
                self._lost()
                return

    def _upgraded(self) -> bool:
        """Takes the answer to the request. False if the node refuses."""
        if self._is_open:
            return True
        head, end, rest = self._wire.partition(b"\r\n\r\n")
        if end:
            self._is_open, self._wire = True, rest
            self._send_frame(to_frame(Hello(client="page"), 0))
        return head.startswith(b"HTTP/1.1 101"[: len(head)])

    def _next_message(self) -> tuple[int, bytes] | None:
        """Opcode and content of the next whole message of the WebSocket."""
        wire = self._wire
        if not self._is_open or len(wire) < 2:
            return None
        begin, size = 2, wire[1]
        if size >= 126:
            begin = 4 if size == 126 else 10
            size = int.from_bytes(wire[2:begin], "big")
        if len(wire) < begin + size:
            return None
        self._wire = wire[begin + size :]
        return wire[0] & 15, wire[begin : begin + size]

    def _receive(self, data: bytes) -> bool:
        """Handles the bytes of one WebSocket message. Returns False if the node turns the client away."""
        self._decoder.feed(data)
        while (frame := self._decoder.next_frame()) is not None:
            message = from_frame(frame)
            if isinstance(message, Welcome):
                self._send_frame(to_frame(Subscribe((TOPIC,), self._cursor.start, CREDIT, CREDIT), 1))
            elif isinstance(message, Subscribed):
                self._cursor.subscribed(message)
                self._is_subscribed, self._refused, self._pause_s = True, 0, PAUSE_S_FIRST
                if self._last == UNOPENED:
                    self._advance()
            elif isinstance(message, Push):
                self._cursor.pushed(message)
                for one in self._cursor.take():
                    assert int(one.payload) == self._last + 1, f"message {one.payload!r} came after {self._last}"
                    self._advance()
            elif isinstance(message, Error):
                assert message.code in ("busy", "no_leader", "shutting_down"), str(message)
                return False
        return True

    def _advance(self) -> None:
        self._last += 1
        self._loop.advanced(self._last)
