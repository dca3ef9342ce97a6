"""A pool of connections to the leader, passed directly from one request to the next.

Connecting takes longer than a request, so thousands of delayed publishes would time out if each opened its own
connection. One that no request is waiting for is kept for `LINGER_S`, and then closed.

Only connection attempts are limited, not requests in flight. So no request waits for another's reply, which is slow if
the leader is distant or dead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.net.address import Address

OPENING_MAX = 8
"""Concurrent connection attempts. More would open needless connections to a nearby leader; with fewer, 1,000 requests
to a distant leader time out.
"""
LINGER_S = 10.0
"""A new connection costs three round trips, and an unused one counts towards the node's limit."""
SPARE_MAX = 64


class SpareConnections:
    """Unused connections to the node that ``leader`` names. It keeps none until it has ``tasks`` to close them in."""

    def __init__(self, leader: Callable[[], Address | None]) -> None:
        self.tasks: TaskGroup | None = None
        self._leader = leader
        self._kept: deque[tuple[float, NodeConnection]] = deque()  # with their expiry, the earliest first
        self._is_watched = False

    async def take(self) -> NodeConnection | None:
        """Returns the one that was used last, so that those of a burst expire."""
        while self._kept:
            expires_at, conn = self._kept.pop()
            if conn.address == self._leader() and anyio.current_time() < expires_at and conn.is_reusable:
                return conn
            await conn.aclose()
        return None

    def keep(self, conn: NodeConnection) -> bool:
        """Returns False if the caller must close ``conn`` instead."""
        if self.tasks is None or self.tasks.cancel_scope.cancel_called or len(self._kept) >= SPARE_MAX:
            return False
        self._kept.append((anyio.current_time() + LINGER_S, conn))
        if not self._is_watched:
            self._is_watched = True
            self.tasks.start_soon(self._close_expired)
        return True

    async def _close_expired(self) -> None:
        try:
            while self._kept:
                if self._kept[0][0] <= anyio.current_time():
                    await self._kept.popleft()[1].aclose()
                else:
                    await anyio.sleep_until(self._kept[0][0])
        finally:
            with anyio.CancelScope(shield=True):
                while self._kept:
                    await self._kept.pop()[1].aclose()
            self._is_watched = False


class LeaderPool:
    """Shares connections to the leader among concurrent requests. ``keep`` may take those that are left over."""

    def __init__(
        self, connect: Callable[[], Awaitable[NodeConnection]], keep: Callable[[NodeConnection], bool] = lambda _: False
    ) -> None:
        self._connect = connect
        self._keep = keep
        self._permits = anyio.Semaphore(OPENING_MAX)  # plus one permit per idle connection
        self._idle: list[NodeConnection] = []  # idle connections, kept for waiting callers

    async def take(self) -> NodeConnection:
        """Returns a connection, which the caller must close, or return with `give`."""
        try:
            await self._permits.acquire()
        except BaseException:
            while self._idle and self._permits.value:  # it may have been kept for this caller
                self._permits.acquire_nowait()
                await self._idle.pop().aclose()
            raise
        if self._idle:
            return self._idle.pop()
        try:
            return await self._connect()
        finally:
            self._permits.release()

    async def give(self, conn: NodeConnection) -> None:
        """Passes a healthy connection to the next waiting caller, or else keeps or closes it."""
        if self._permits.statistics().tasks_waiting:
            self._idle.append(conn)
            self._permits.release()
        elif not self._keep(conn):
            await conn.aclose()
