"""Thousands of client connections on one epoll loop. asyncio would take 256 KiB for each one with TLS."""

from __future__ import annotations

import select
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

from benchmarks.processes import BenchmarkError

TICK_S = 0.002
WAIT_S_MAX = 400.0
_READ_BYTES = 1 << 16


class Loop:
    def __init__(self) -> None:
        self.poll = select.epoll()
        self.connections: dict[int, Connection] = {}
        self.unflushed: set[Connection] = set()
        self.now = time.monotonic()
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._order = count()

    def after(self, seconds: float, call: Callable[[], object]) -> None:
        heappush(self._timers, (self.now + seconds, next(self._order), call))

    def step(self) -> None:
        """Takes `TICK_S` or longer, because waking for each packet would cost more than the packet."""
        while self.unflushed:
            self.unflushed.pop().advance(0)
        time.sleep(max(0.0, self.now + TICK_S - time.monotonic()))
        ready = [(self.connections[one], events) for one, events in self.poll.poll(0, len(self.connections) + 1)]
        self.now = time.monotonic()
        for connection, events in ready:
            connection.advance(events)
        while self._timers and self._timers[0][0] <= self.now:
            heappop(self._timers)[2]()

    def wait_for(self, missing: Callable[[], int], what: str) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        while missing():
            if self.now > deadline:
                raise BenchmarkError(f"after {WAIT_S_MAX:g} s, {missing():,} clients still wait for {what}")
            self.step()

    def disconnect_all(self) -> None:
        self._timers.clear()
        for connection in list(self.connections.values()):
            connection.close()

    def close(self) -> None:
        self.disconnect_all()
        self.poll.close()


class Connection(ABC):
    """Connects to a loopback port. It may be given bytes to send at once."""

    def __init__(self, loop: Loop, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.loop, self.is_open = loop, True
        self._tls = tls  # until the socket is wrapped
        self._unsent = self._unread = b""
        self._socket = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.connect_ex(("127.0.0.1", port))
        self._descriptor, self._events = self._socket.fileno(), select.EPOLLOUT
        loop.connections[self._descriptor] = self
        loop.poll.register(self._descriptor, self._events)

    @abstractmethod
    def receive(self, data: bytes) -> bytes:
        """Returns the bytes that it wants again, before the next ones. Raises `OSError` to give the connection up."""

    @abstractmethod
    def lost(self) -> None:
        """The connection has ended, and not by `close`."""

    def send(self, data: bytes) -> None:
        self._unsent += data
        if self._events == select.EPOLLIN:
            self.loop.unflushed.add(self)

    def advance(self, events: int) -> None:
        if not self.is_open:
            return
        try:
            self._transfer(events)
            is_blocked = bool(self._unsent) and self not in self.loop.unflushed
        except ssl.SSLWantReadError:
            is_blocked = False
        except (ssl.SSLWantWriteError, BlockingIOError):
            is_blocked = True
        except OSError:
            self.close()
            self.lost()
            return
        if self.is_open and (wanted := select.EPOLLIN | select.EPOLLOUT * is_blocked) != self._events:
            self._events = wanted
            self.loop.poll.modify(self._descriptor, wanted)

    def _transfer(self, events: int) -> None:
        if self._tls is not None:  # the first write performs the handshake
            self._socket, self._tls = self._tls.wrap_socket(self._socket, do_handshake_on_connect=False), None
        if self._unsent:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        if events & ~select.EPOLLOUT:
            if not (data := self._socket.recv(_READ_BYTES)):
                raise ConnectionResetError
            self._unread = self.receive(self._unread + data)

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            del self.loop.connections[self._descriptor]
            self._socket.close()
