"""TCP connections for the product's client, as anyio streams over the simulated network."""

from __future__ import annotations

from collections import deque
from contextvars import ContextVar
from typing import TypeVar

import anyio
import trio

from simulator.virtual_io.network import Connection, Network, Tap

_current_host: ContextVar[Host] = ContextVar("host")
"""The host on which the current task runs."""
Stream = TypeVar("Stream", bound="TcpStream")


def current_host() -> Host:
    """The host of the running task."""
    return _current_host.get()


def host_of(task: trio.lowlevel.Task) -> Host | None:
    return task.context.get(_current_host)


class TcpStream(anyio.abc.ByteStream):
    """A TCP connection from a host to a node."""

    def __init__(self, host: Host, node: str) -> None:
        self._host = host
        self._arrived: deque[bytes] = deque()
        self._ended = self._is_closing = False
        self._readers = trio.lowlevel.ParkingLot()
        self._connection = Connection(host.network, host.name, node, self._on_message, self.end)
        self._connection.speaks_http, self._connection.tap = host.speaks_http, host.tap(node)
        if not host.network.servers[node].alive:
            self._connection.broken()

    def _on_message(self, data: bytes) -> None:
        self._arrived.append(data)
        self._readers.unpark_all()

    def end(self) -> None:
        """The node or the network has ended it."""
        self._ended = True
        self._readers.unpark_all()

    async def receive(self, max_bytes: int = 65536) -> bytes:
        await trio.lowlevel.checkpoint()
        while not self._arrived or self._host.is_stopped:
            if self._ended and not self._host.is_stopped:
                raise anyio.EndOfStream
            await self._readers.park()
        return self._arrived.popleft()

    async def send(self, item: bytes) -> None:
        await trio.lowlevel.checkpoint()
        await self._host.while_stopped()
        if self._ended:
            raise anyio.BrokenResourceError
        self._connection.to_node(bytes(item))

    async def send_eof(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        # The timers of a frozen process still run here, but the node must not see what they do.
        self._is_closing = True
        if self._host.is_stopped:
            self.end()
        else:
            self.close()
        await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Closes the connection from the host's side."""
        self._connection.close()
        self.end()

    def wake(self) -> None:
        """Wakes readers, after the host's process was resumed."""
        if self._is_closing:
            self.close()
        self._readers.unpark_all()


class Host:
    """A process that opens connections. Its name is its address in the network."""

    is_stopped = False
    speaks_http = False

    def __init__(self, network: Network, name: str) -> None:
        self.network = network
        self.name = name
        self._connections: list[TcpStream] = []

    def tap(self, node: str) -> Tap | None:
        """The observer of a new connection to ``node``, if there is one."""
        return None

    def enter(self) -> None:
        """Makes this the host of the current task and its children."""
        _current_host.set(self)

    def open(self, node: str) -> TcpStream:
        """A new connection."""
        return self.adopt(TcpStream(self, node))

    def adopt(self, stream: Stream) -> Stream:
        """Makes ``stream`` one of the connections that `close` closes."""
        self._connections.append(stream)
        return stream

    def close(self) -> None:
        """Closes all connections, as the kernel does when a process dies."""
        for stream in self._connections:
            stream.close()
        self._connections = []

    async def while_stopped(self) -> None:
        """Returns when the process runs."""
