"""One connection to the leader on which many independent publishes are in flight, each retried on its own.

A gateway can't merge the batches of different owners, and a connection for each would cost more than the batch. The
pool hands every caller the same connection, so that `calls.store` retries and reports outcomes as usual.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import cast

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.network.connection import SEND_BYTES, ConnectionLost, NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.pool import LINGER_S, LeaderPool
from lanyinglog.errors import NotLeader
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.fetch import Fetch
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Publish, Unsubscribe

OnReply = Callable[[WireMessage | None], None]
"""Gets None if the connection ends first. It must not raise."""


class _PipelinedConnection:
    """The part of `NodeConnection` that a request uses, for concurrent callers. Their number bounds its queue."""

    def __init__(self, conn: NodeConnection) -> None:
        self._conn = conn
        self.address, self.welcome = conn.address, conn.welcome
        self.is_open = True
        self._why_ended = f"the connection to {self.address} has ended"
        self._unsent: dict[int, WireMessage] = {}
        self._pending: dict[int, OnReply] = {}
        self._has_unsent = anyio.Event()

    def submit(self, message: WireMessage, on_reply: OnReply) -> int:
        """Queues a request while the connection is open. Returns its id, for `forget`."""
        request = self._conn.new_request()
        self._unsent[request], self._pending[request] = message, on_reply
        self._has_unsent.set()
        return request

    def forget(self, request: int) -> None:
        self._unsent.pop(request, None)
        self._pending.pop(request, None)

    def _abandon(self, request: int, message: WireMessage) -> None:
        """`forget`. It also cancels a fetch that waits at the node, which would take messages that nobody gets."""
        is_at_node = request in self._pending and request not in self._unsent
        self.forget(request)
        if is_at_node and isinstance(message, Fetch):
            self._unsent[request] = Unsubscribe()
            self._has_unsent.set()

    async def ask(self, message: WireMessage, *, silence_s: float) -> WireMessage:
        reply: WireMessage | None = None
        has_ended = anyio.Event()

        def on_reply(received: WireMessage | None) -> None:
            nonlocal reply
            reply = received
            has_ended.set()

        if self.is_open:
            request = self.submit(message, on_reply)
            try:
                await has_ended.wait()
            finally:
                self._abandon(request, message)
        if reply is None:
            raise ConnectionLost(self._why_ended)
        if isinstance(reply, Error):
            raise reply.exception()
        return reply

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
            for on_reply in self._pending.values():
                on_reply(None)
            await self._conn.aclose()

    async def _wait_idle(self) -> None:
        """Counts from the last reply, so that callers who give up early keep no connection to a frozen node."""
        while True:
            left_s = self._conn.heard_at + LINGER_S - anyio.current_time()
            if left_s <= 0 and not self._pending:
                break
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
            request = next(iter(self._unsent))
            message = self._unsent.pop(request)
            taken.append((message, request))
            if isinstance(message, Publish):
                size += len(message.batch)
        return taken

    async def _receive(self) -> None:
        while self.is_open:
            for request, reply in await self._conn.receive():
                on_reply = self._pending.pop(request, None)
                if on_reply is not None:
                    on_reply(reply)
                if isinstance(reply, Error) and reply.code == NotLeader.code:
                    self.is_open = False


class PipelinedPool(LeaderPool):
    """The connection to the leader of ``servers`` runs in ``tasks``."""

    def __init__(self, servers: Servers, tasks: TaskGroup) -> None:
        super().__init__(servers.open_leader)
        self.servers = servers
        self._tasks = tasks
        self._opening = anyio.Lock()
        self._shared: _PipelinedConnection | None = None

    def _needs_connection(self) -> bool:
        """A connection that is replaced finishes its requests, and closes when it is idle."""
        if self._shared is None or not self._shared.is_open:
            return True
        if self.servers.leader is None:  # after any refusal: a busy leader is still the only one, unlike an edge
            return bool(self._shared.welcome.edge)
        return self.servers.leader != self._shared.address

    @property
    def connection(self) -> _PipelinedConnection | None:
        """The connection to the leader, unless `take` would have to open one."""
        if self._needs_connection():
            return None
        return self._shared

    async def take(self) -> NodeConnection:
        if self._needs_connection():
            async with self._opening:
                if self._needs_connection():
                    conn = await self._connect()
                    if self.servers.is_closed:
                        await conn.aclose()
                        await raise_closed()
                    self._shared = _PipelinedConnection(conn)
                    self._tasks.start_soon(self._shared.run, self.servers.timing.silence_s)
        return cast(NodeConnection, self._shared)

    async def give(self, conn: NodeConnection) -> None:
        """Does nothing: the connection stays open."""
