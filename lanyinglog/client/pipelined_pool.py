"""One connection to the leader on which many independent publishes are in flight, each retried on its own.

A gateway can't merge the batches of different owners, and a connection for each would cost more than the batch. The
pool hands every caller the same connection, so that `calls.store` retries and reports outcomes as usual.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import cast

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.connection import SEND_BYTES, ConnectionLost, NodeConnection
from lanyinglog.client.discovery import Servers
from lanyinglog.client.pool import LINGER_S, LeaderPool
from lanyinglog.client.task_group import race
from lanyinglog.errors import NotLeader
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Publish


@dataclass(slots=True)
class _PendingReply:
    message: WireMessage
    reply: WireMessage | None = None
    has_ended: anyio.Event = field(default_factory=anyio.Event)


class _PipelinedConnection:
    """The part of `NodeConnection` that a request uses, for concurrent callers. Their number bounds its queue."""

    def __init__(self, conn: NodeConnection) -> None:
        self._conn = conn
        self.address, self.welcome = conn.address, conn.welcome
        self.is_open = True
        self._why_ended = f"the connection to {self.address} has ended"
        self._unsent: dict[int, _PendingReply] = {}
        self._pending: dict[int, _PendingReply] = {}
        self._has_unsent = anyio.Event()

    async def ask(self, message: WireMessage, *, silence_s: float) -> WireMessage:
        request, pending = self._conn.new_request(), _PendingReply(message)
        if self.is_open:
            self._unsent[request] = self._pending[request] = pending
            self._has_unsent.set()
            try:
                await pending.has_ended.wait()
            finally:
                self._unsent.pop(request, None)
                del self._pending[request]
        if pending.reply is None:
            raise ConnectionLost(self._why_ended)
        if isinstance(pending.reply, Error):
            raise pending.reply.exception()
        return pending.reply

    async def aclose(self) -> None:
        """Does nothing: one caller's error must not end the requests of the others."""

    async def run(self, silence_s: float) -> None:
        """Serves the callers until the connection fails or is idle, or its node no longer leads."""
        watch = partial(self._conn.watch, silence_s, lambda: bool(self._pending))
        try:
            await race(self._send, self._receive, watch, self._wait_idle)
        except ConnectionLost as error:
            self._why_ended = str(error)
        finally:
            self.is_open = False
            for pending in self._pending.values():
                pending.has_ended.set()
            await self._conn.aclose()

    async def _wait_idle(self) -> None:
        """Counts from the last reply, so that callers who give up early keep no connection to a frozen node."""
        while (left_s := self._conn.heard_at + LINGER_S - anyio.current_time()) > 0 or self._pending:  # noqa: ASYNC110
            await anyio.sleep(max(left_s, LINGER_S / 8))
        self.is_open = False

    async def _send(self) -> None:
        while True:
            await self._has_unsent.wait()
            self._has_unsent = anyio.Event()
            while self._unsent:
                await self._conn.send_together(self._take_unsent())

    def _take_unsent(self) -> list[tuple[WireMessage, int]]:
        """A write takes a pass of the event loop, in which a busy gateway gets many requests."""
        taken, size = list[tuple[WireMessage, int]](), 0
        while self._unsent and size < SEND_BYTES:
            message = self._unsent.pop(request := next(iter(self._unsent))).message
            taken.append((message, request))
            size += len(message.batch) if isinstance(message, Publish) else 0
        return taken

    async def _receive(self) -> None:
        while self.is_open:
            for request, reply in await self._conn.receive():
                if (pending := self._pending.get(request)) is not None:
                    pending.reply = reply
                    pending.has_ended.set()
                if isinstance(reply, Error) and reply.code == NotLeader.code:
                    self.is_open = False


class PipelinedPool(LeaderPool):
    """The connection to the leader of ``servers`` runs in ``tasks``."""

    def __init__(self, servers: Servers, tasks: TaskGroup) -> None:
        super().__init__(servers.open_leader)
        self._servers = servers
        self._tasks = tasks
        self._opening = anyio.Lock()
        self._shared: _PipelinedConnection | None = None

    def _needs_connection(self) -> bool:
        """A connection that is replaced finishes its requests, and closes when it is idle."""
        if self._shared is None or not self._shared.is_open:
            return True
        if self._servers.leader is None:  # after any refusal: a busy leader is still the only one, unlike an edge
            return bool(self._shared.welcome.edge)
        return self._servers.leader != self._shared.address

    async def take(self) -> NodeConnection:
        if self._needs_connection():
            async with self._opening:
                if self._needs_connection():
                    conn = await self._connect()
                    if self._servers.is_closed:
                        await conn.aclose()
                        await raise_closed()
                    self._shared = _PipelinedConnection(conn)
                    self._tasks.start_soon(self._shared.run, self._servers.timing.silence_s)
        return cast(NodeConnection, self._shared)

    async def give(self, conn: NodeConnection) -> None:
        """Does nothing: the connection stays open."""
