"""A client's link, its TCP connections and their TLS, in virtual time. No packet is lost by chance."""

from __future__ import annotations

import heapq
import itertools
import math
import ssl
from collections import deque
from typing import NamedTuple

import anyio
import trio
from anyio.abc import ByteStream

PACKET_BYTES = 1_400
HEADER_BYTES = 74  # IP, TCP and a TLS record
WINDOW_PACKETS = 10
"""How many packets of one connection wait in the link's queue. The others wait in its socket."""
CLIENT_HELLO_BYTES, SERVER_HELLO_BYTES, FINISHED_BYTES, TICKETS_BYTES = 517, 1_533, 1_259, 1_678
"""The flights of TLS 1.3, with an ECDSA certificate on each side."""


class Timers:
    """Calls functions later, in one task. Those with the same time keep their order."""

    def __init__(self):
        self._due = []
        self._order = itertools.count()
        self._sleep = trio.CancelScope()

    def call_at(self, when, function, *arguments):
        heapq.heappush(self._due, (when, next(self._order), function, arguments))
        self._sleep.deadline = self._due[0][0]

    def call_later(self, seconds, function, *arguments):
        self.call_at(trio.current_time() + seconds, function, *arguments)

    async def run(self):
        while True:
            with trio.CancelScope() as self._sleep:
                if self._due:
                    self._sleep.deadline = self._due[0][0]
                await trio.sleep_forever()
            while self._due and self._due[0][0] <= trio.current_time():
                _, _, function, arguments = heapq.heappop(self._due)
                function(*arguments)


class Link(NamedTuple):
    round_trip_s: float
    bits_s: float = math.inf
    is_half_duplex: bool = False
    has_tls: bool = True


class _Queue:
    """The bottleneck of a link, which all connections share."""

    def __init__(self, link):
        self.link = link
        self._free_at = 0.0

    def add(self, packet):
        """Returns when ``packet`` will have left the queue."""
        begins_at = max(self._free_at, trio.current_time())
        self._free_at = begins_at + 8 * (HEADER_BYTES + len(packet)) / self.link.bits_s
        return self._free_at


class _Direction:
    """One direction of one connection."""

    def __init__(self, timers, queue):
        self.is_cut = False
        self.unsent = deque()
        self._timers = timers
        self._queue = queue
        self._queued = 0

    def send(self, content, receive):
        for start in range(0, len(content), PACKET_BYTES):
            self.unsent.append((content[start : start + PACKET_BYTES], receive))
        self._fill_window()

    def signal(self, notice):
        """Sends a SYN or a reset."""
        self.send(b"\0", lambda _: notice())

    def _fill_window(self):
        while self.unsent and self._queued < WINDOW_PACKETS and not self.is_cut:
            packet, receive = self.unsent.popleft()
            self._queued += 1
            self._timers.call_at(self._queue.add(packet), self._leave_queue, packet, receive)

    def _leave_queue(self, packet, receive):
        self._queued -= 1
        self._fill_window()
        self._timers.call_later(self._queue.link.round_trip_s / 2, self._arrive, packet, receive)

    def _arrive(self, packet, receive):
        if not self.is_cut:
            receive(packet)


class Socket(ByteStream):
    """The client's end of a connection. It accepts every write at once, and a close discards what it still holds."""

    def __init__(self, up, down, has_tls):
        self.has_tls = has_tls
        self.up = up
        self.down = down
        self.session = None
        self._unread = bytearray()
        self._error = None
        self._readers = trio.lowlevel.ParkingLot()

    def arrive(self, packet):
        self._unread += packet
        self._readers.unpark_all()

    def end(self, error=anyio.BrokenResourceError):
        self._error = error
        self.up.unsent.clear()
        self._readers.unpark_all()

    async def receive(self, max_bytes=65_536):
        if self._unread or self._error:
            await trio.lowlevel.checkpoint()
        else:
            await self._readers.park()
        if not self._unread:
            raise self._error
        content = bytes(self._unread[:max_bytes])
        del self._unread[:max_bytes]
        return content

    async def send(self, item):
        await trio.lowlevel.checkpoint()
        if self._error:
            raise self._error
        self.up.send(bytes(item), self.session.arrive)

    async def send_eof(self):
        raise NotImplementedError

    async def aclose(self):
        if not self._error:
            self._unread.clear()
            self.end(anyio.ClosedResourceError)
            self.up.signal(self.session.close)


class Network:
    """``route`` returns the server behind an IP address, or None if packets to it are dropped."""

    def __init__(self, timers, link, route):
        self.dialled = []
        self._timers = timers
        self._route = route
        self._has_tls = link.has_tls
        self._up = self._down = _Queue(link)
        if not link.is_half_duplex:
            self._down = _Queue(link)

    async def connect_tcp(self, ip, port):
        socket = Socket(_Direction(self._timers, self._up), _Direction(self._timers, self._down), self._has_tls)
        self.dialled.append(socket)
        answered = trio.Event()

        def answer():
            server = self._route(ip)
            if server is not None:
                socket.session = server.accept(socket)
                socket.down.signal(answered.set)

        socket.up.signal(answer)
        await answered.wait()
        if socket.session is None:
            raise ConnectionRefusedError("Connection refused")
        return socket

    def replace(self):
        """Silences all existing connections for ever, as a move to another network does."""
        for socket in self.dialled:
            socket.up.is_cut = socket.down.is_cut = True


class TlsContext:
    """An `ssl.SSLContext` with the round trip and the bytes of TLS. Real handshakes are slow, and vary in size."""

    def wrap_bio(self, incoming, outgoing, **_):
        outgoing.write(bytes(CLIENT_HELLO_BYTES))
        return _TlsObject(incoming, outgoing)


class _TlsObject:
    def __init__(self, incoming, outgoing):
        self.write = outgoing.write
        self._incoming = incoming
        self._tickets_bytes = TICKETS_BYTES

    def do_handshake(self):
        if self._incoming.pending < SERVER_HELLO_BYTES:
            raise ssl.SSLWantReadError
        self._incoming.read(SERVER_HELLO_BYTES)
        self.write(bytes(FINISHED_BYTES))

    def read(self, size):
        self._tickets_bytes -= len(self._incoming.read(self._tickets_bytes))
        if not self._incoming.pending:
            raise ssl.SSLWantReadError
        return self._incoming.read(size)
