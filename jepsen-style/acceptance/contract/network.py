"""The network of one cell: TCP relays that fail on command, while the node and all other cells are undisturbed.

Three relays stand for three nodes. All lead to the same real node, so each looks like the leader, and a failover takes
only the client's time. Only for an election, each has a real node of its own. Behind a reverse proxy, a fourth
relay is the link between the client and that proxy.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import google_crc32c

from lanyinglog.wire.frames import HEAD_BYTES, LENGTH_BYTES
from lanyinglog.wire.requests import Publish

NODES = 3
SLOW_BYTES_S, SLOW_PIECE_BYTES, SLOW_DELAY_S = 2_500, 500, 0.2
"""20 kbit/s, and 0.4 s for a round trip."""
GOODBYE_BYTES = 8
"""A WebSocket's close frame. It shows no use of a connection."""


@dataclass(eq=False)
class Connection:
    """One connection through ``relay``. While ``is_dead``, the client's end stays open, and nothing passes.
    While it ``drops_replies``, only what the client sends passes.
    """

    relay: Relay
    near: asyncio.StreamWriter
    far: asyncio.StreamWriter | None = None
    is_dead: bool = False
    drops_replies: bool = False
    is_health_check: bool = False
    awaits_reply: bool = False

    def kill(self) -> None:
        self.is_dead = True
        if self.far is not None:
            self.far.transport.abort()  # a dead node holds no jobs for this client

    def cut(self) -> None:
        self.kill()
        self.near.transport.abort()


class Relay:
    """Listens on ``port``, and forwards to the port that ``target`` returns. With ``has_frames`` it carries the client
    protocol, in which it replaces the node's address by its own. Otherwise clients would learn a way around it."""

    def __init__(self, target: Callable[[], int], *, has_frames: bool = False) -> None:
        self._target, self._has_frames = target, has_frames
        self.connections: set[Connection] = set()
        self.is_silent = self.is_offline = self.is_slow = False
        self.on_reply: Callable[[Connection], None] = lambda _: None
        """Called before bytes go to the client. It may kill the connection."""
        self.opened = self.push_calls = self.round_trips = self.sent_in_vain = 0
        self.used_at: list[float] = []
        self.producers: set[bytes] = set()

    async def listen(self) -> Relay:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port: int = self._server.sockets[0].getsockname()[1]
        return self

    def close(self) -> None:
        self._server.close()
        self.go_offline()

    def go_silent(self) -> None:
        """Like a frozen process, it still accepts connections. That is harder to notice than a dead machine."""
        self.is_silent = True
        for connection in self.connections:
            connection.kill()

    def go_offline(self) -> None:
        self.is_offline = True
        for connection in self.connections:
            connection.cut()

    def restart(self) -> None:
        """Breaks all connections. New ones work, even if it was silent."""
        self.is_silent = False
        for connection in self.connections:
            connection.cut()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = Connection(self, writer, is_dead=self.is_silent)
        self.connections.add(connection)
        self.opened += 1
        try:
            with suppress(OSError, asyncio.CancelledError):
                if not self.is_offline:
                    far_reader, connection.far = await asyncio.open_connection("127.0.0.1", self._target())
                    replies = asyncio.create_task(self._carry(connection, far_reader, writer))
                    await self._carry(connection, reader, connection.far)
                    replies.cancel()
        finally:
            self.connections.discard(connection)
            connection.cut()

    async def _carry(self, connection: Connection, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        is_reply, last_at = sink is connection.near, 0.0
        with suppress(OSError, asyncio.IncompleteReadError):
            while data := await self._read(source, is_reply=is_reply):
                self._observe(connection, data, is_reply=is_reply)
                if is_reply and connection.drops_replies:
                    continue
                if self.is_slow and time.monotonic() - last_at > SLOW_DELAY_S:
                    await asyncio.sleep(SLOW_DELAY_S)
                size = SLOW_PIECE_BYTES if self.is_slow else len(data)
                for piece in (data[at : at + size] for at in range(0, len(data), size)):
                    if self.is_slow:
                        await asyncio.sleep(len(piece) / SLOW_BYTES_S)
                    if not (connection.is_dead or sink.is_closing()):
                        sink.write(piece)
                last_at = time.monotonic()
        if not connection.is_dead:
            sink.close()

    def _observe(self, connection: Connection, data: bytes, *, is_reply: bool) -> None:
        if not is_reply:
            connection.is_health_check = data.startswith(b"GET /ready")
            self.push_calls += data.count(b" /v1/push/")
        if connection.is_health_check:
            return
        self.used_at.append(time.monotonic())
        if connection.is_dead:
            self.sent_in_vain += not is_reply and len(data) > GOODBYE_BYTES
        elif is_reply:
            self.round_trips += connection.awaits_reply
            self.on_reply(connection)
        connection.awaits_reply = not is_reply

    async def _read(self, source: asyncio.StreamReader, *, is_reply: bool) -> bytes:
        if not self._has_frames:
            return await source.read(1 << 16)
        length = await source.readexactly(LENGTH_BYTES)
        frame = length + await source.readexactly(int.from_bytes(length, "little"))
        body_at = HEAD_BYTES + int.from_bytes(frame[6:8], "little")
        if not is_reply:
            if frame[4] == Publish.KIND:
                self.producers.add(frame[body_at + 4 : body_at + 20])
            return frame
        real, own = (b"127.0.0.1:%d" % port for port in (self._target(), self.port))
        assert len(real) == len(own)
        frame = frame.replace(real, own)
        checksum = google_crc32c.value(frame[:12] + frame[HEAD_BYTES:body_at])
        return frame[:12] + checksum.to_bytes(4, "little") + frame[HEAD_BYTES:]


class Network:
    """``nodes`` lead to the node, and the client connects to ``links``. Without a reverse proxy they are the same."""

    def __init__(self, nodes: list[Relay]) -> None:
        self.nodes = self.links = nodes

    @classmethod
    async def open(cls, port_of: Callable[[int], int], *, has_frames: bool) -> Network:
        return cls([await Relay(partial(port_of, node), has_frames=has_frames).listen() for node in range(NODES)])

    async def lead_through(self, proxy_port: int) -> None:
        self.links = [await Relay(lambda: proxy_port).listen()]

    def close(self) -> None:
        for relay in {*self.nodes, *self.links}:
            relay.close()

    def before_reply(self, fault: Callable[[Connection], None], *, skipped: int = 0) -> None:
        """Calls ``fault`` once, in place of a node's next reply or push. So it hits the node that is in use."""

        def count(connection: Connection) -> None:
            nonlocal skipped
            if (skipped := skipped - 1) == -1:
                fault(connection)

        for relay in self.nodes:
            relay.on_reply = count

    def kill_connections(self) -> None:
        """As when a phone changes its network. New connections work."""
        for relay in self.links:
            for connection in relay.connections:
                connection.kill()

    def drop_replies(self) -> None:
        """The open connections still carry requests, but nothing comes back. New connections work."""
        for relay in self.links:
            for connection in relay.connections:
                connection.drops_replies = True

    @property
    def opened(self) -> int:
        return sum(relay.opened for relay in self.links)

    def opened_in_vain(self, before: list[int]) -> int:
        """How many connections the silent nodes have got since ``opened`` of each node was ``before``."""
        return sum(relay.opened - old for relay, old in zip(self.nodes, before, strict=True) if relay.is_silent)

    @property
    def round_trips(self) -> int:
        return sum(relay.round_trips for relay in self.links)

    @property
    def sent_in_vain(self) -> int:
        """How often the client or its proxy has written to a dead connection."""
        return sum(relay.sent_in_vain for relay in {*self.nodes, *self.links})
