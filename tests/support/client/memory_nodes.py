"""Nodes without a log, which a client reaches through memory. A test says what they answer, and when."""

from __future__ import annotations

import math

import anyio
import trio

from lanyinglog.client.network import connection
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.errors import NotLeader
from lanyinglog.format.lineage import Era
from lanyinglog.net.address import Address
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Acked, ConnectionLimits, Error, NewestReply, Pong, StatusReply, Subscribed, Welcome
from lanyinglog.wire.requests import Credit, Hello, Newest, Ping, Status, Subscribe, Unsubscribe
from lanyinglog.wire.tables import RowsGet, RowsReply

PORTS = (1, 2, 3)


def at(port):
    return Address("127.0.0.1", port)


class MemoryNodes:
    """Three nodes, each known by its port. A test may replace `answer`."""

    def __init__(self, tasks, monkeypatch):
        self.tasks = tasks
        self.addresses = [at(port) for port in PORTS]
        self.leader = 1
        self.round_trip_s = 0.001
        self.greeting_s = 0.0
        self.frozen = set()
        self.down = set()
        self.streams = []
        monkeypatch.setattr(connection, "_open_stream", self._open_stream)

    async def _open_stream(self, address, *_):
        await trio.sleep(self.round_trip_s)
        if address.port in self.down:
            raise ConnectionLost(f"{address} can't be reached", FailureKind.UNREACHABLE)
        self.streams.append(NodeStream(self, address.port))
        return self.streams[-1]

    @property
    def open_streams(self):
        return [stream for stream in self.streams if not stream.is_closed]

    def kill(self, *ports):
        self.down.update(ports)
        for stream in self.streams:
            if stream.port in ports:
                stream.close()

    @property
    def _leader_client(self):
        return self.leader and str(at(self.leader))

    async def reply_to(self, stream, message):
        if isinstance(message, Hello):
            await trio.sleep(self.greeting_s)
            limits = ConnectionLimits(subscriptions_max=1)
            return Welcome(1, f"n{stream.port}", "c", self._leader_client, limits, lineage=(Era(1, 1),))
        if isinstance(message, Ping):
            return Pong()
        if isinstance(message, Status):
            return StatusReply(await self.status(stream.port))
        if isinstance(message, Credit | Unsubscribe):
            return None
        return await self.answer(stream, message)

    async def status(self, port):
        role = "leader" if port == self.leader else "follower"
        peers = {f"n{other}": {"client": str(at(other))} for other in PORTS if other != port}
        own = {"node": f"n{port}", "client": str(at(port)), "role": role, "term": 1}
        return {**own, "leader_client": self._leader_client, "peers": peers}

    async def answer(self, stream, message):
        if isinstance(message, Subscribe):
            return Subscribed(1, 0)
        if isinstance(message, RowsGet):
            return RowsReply([], 1)
        if stream.port != self.leader:
            return Error.of(NotLeader("this node is not the leader", hint=self._leader_client))
        if isinstance(message, Newest):
            return NewestReply(0)
        return Acked(1, 1, 1)


class NodeStream(anyio.abc.ByteStream):
    """The client's end of a connection."""

    def __init__(self, nodes, port):
        self.port = port
        self.is_closed = False
        self.is_cut = False
        self.closed_at = None
        self.pinged_at = []
        self.in_flight_max = 0
        self._in_flight = 0
        self._nodes = nodes
        self._wire = Connection(ConnectionRole.NODE)
        self._replies, self._unread = trio.open_memory_channel(math.inf)

    async def send(self, item):
        for request, message in self._wire.receive(item):
            if isinstance(message, Ping):
                self.pinged_at.append(trio.current_time())
            if not self.is_cut and self.port not in self._nodes.frozen:
                self._nodes.tasks.start_soon(self._serve, request, message)
        await trio.lowlevel.checkpoint()

    async def _serve(self, request, message):
        is_counted = not isinstance(message, Ping | Status)
        self._in_flight += is_counted
        self.in_flight_max = max(self.in_flight_max, self._in_flight)
        reply = await self._nodes.reply_to(self, message)
        await trio.sleep(self._nodes.round_trip_s)
        self._in_flight -= is_counted
        if reply is not None and not self.is_closed:
            self._replies.send_nowait(self._wire.send(reply, request))

    async def receive(self, max_bytes=0):
        return await anext(self._unread, b"")

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            self.closed_at = trio.current_time()
            self._replies.close()

    async def aclose(self):
        self.close()

    async def send_eof(self):
        raise NotImplementedError
