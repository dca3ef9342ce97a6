"""A live list of the users who subscribe to a topic (docs/presence.md). `presence` has the list that is polled.

A task of the client applies the node's updates to a `PresenceState`. The reader gets the differences between that and
what it was last told, so neither a slow reader nor a new connection needs a queue.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Self

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client import redirection
from lanyinglog.client.closing import require_running
from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.errors import BadRequest, LanyingError, Unavailable, UnsupportedVersion
from lanyinglog.format.topics import check_filter, refuse_mqtt_wildcards
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.presence import PresenceUpdate, WatchPresence
from lanyinglog.wire.replies import Error


@dataclass(frozen=True, slots=True)
class PresenceChange:
    """A change of who is online, as `Presence` yields it."""

    user: str | None
    """The user who has come or gone. It is None above 1,000 users, or without the right to names."""
    online: bool
    """Whether the user has come online. If ``user`` is None, it says whether the count has risen."""
    count: int
    """The number of users in the newest list of who is online."""


class PresenceState:
    """The newest list of online users, and what the reader was last told. It lasts across connections. No I/O."""

    def __init__(self) -> None:
        self.users: frozenset[str] | None = frozenset()
        self.count = 0
        self._listed: frozenset[str] = frozenset()  # by the present connection
        self._told: frozenset[str] = frozenset()
        self._told_count = 0

    def reconnected(self) -> None:
        self._listed = frozenset()

    def apply(self, update: PresenceUpdate) -> None:
        """Applies a node's ``update`` to the list. Nobody leaves before the node's list is settled: it may lack users
        who are in their grace period.
        """
        joined, left = update.changes
        self._listed = self._listed.union(joined).difference(left)
        if update.settled:
            self.users, self.count = None if update.count_only else self._listed, update.count
        elif update.count_only or self.users is None:
            self.users, self.count = None, max(self.count, update.count)
        else:
            self.users |= self._listed
            self.count = len(self.users)

    def take_changes(self) -> list[PresenceChange]:
        changes = []
        if self.users is not None:
            changes = [PresenceChange(user, user in self.users, self.count) for user in sorted(self.users ^ self._told)]
            self._told = self.users
        if not changes and self.count != self._told_count:
            changes = [PresenceChange(None, self.count > self._told_count, self.count)]
        self._told_count = self.count
        return changes


class Presence(AsyncWithOnly):
    """Who is online, and then each change, as `PresenceChange` values. Created by `Client.presence`.

    Use it in an ``async with`` block. Cancelling a wait loses nothing. After an error it may be iterated again, and
    continues with the differences.
    """

    USAGE = "async with client.presence(...) as changes:"

    def __init__(self, servers: Servers, tasks: TaskGroup, topic: str, timeout: float) -> None:
        refuse_mqtt_wildcards(check_filter(topic))
        self._servers, self._tasks, self._topic, self._timeout = servers, tasks, topic, timeout
        self._state = PresenceState()
        self._changes: deque[PresenceChange] = deque()
        self._backoff = servers.timing.refused_backoff()
        self._following: anyio.CancelScope | None = None
        self._error: LanyingError | None = None
        self._updated: anyio.Event
        self._is_open = False

    @property
    def users(self) -> frozenset[str] | None:
        """Who is online, whether or not the changes were read. None above 1,000 users, or without the right."""
        return self._state.users

    @property
    def count(self) -> int:
        """How many users are online."""
        return self._state.count

    async def __aenter__(self) -> Self:
        if self._is_open:
            raise BadRequest("this presence is open already: create another with client.presence()")
        self._is_open, self._updated = True, anyio.Event()
        try:
            await self._wait_update()
            if not self._state.count:  # otherwise the changes that came before the error are read first
                self._raise_error()
        except BaseException:
            self._close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()

    def _close(self) -> None:
        self._is_open = False
        self._changes.clear()
        if self._following is not None:
            self._following.cancel()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> PresenceChange:
        await self._wait_changes()
        return self._changes.popleft()

    async def _wait_changes(self) -> None:
        await anyio.lowlevel.checkpoint()
        await redirection.require_consumer_unblocked(self._tasks)
        while not self._changes:
            if not self._is_open:
                raise BadRequest(f"this presence is not open: write `{self.USAGE}`")
            self._changes.extend(self._state.take_changes())
            if not self._changes:
                self._raise_error()
                await self._wait_update()

    def _raise_error(self) -> None:
        error, self._error = self._error, None
        if error is not None:
            raise error

    async def _wait_update(self) -> None:
        if self._following is None:
            await require_running(self._tasks)
            self._following = anyio.CancelScope(deadline=anyio.current_time() + self._timeout)
            self._tasks.start_soon(self._follow, self._following)
        await self._updated.wait()

    def _wake(self) -> None:
        self._updated.set()
        self._updated = anyio.Event()

    async def _follow(self, scope: anyio.CancelScope) -> None:
        servers, failed = self._servers, FailedServers()
        connect, use = partial(servers.open_any, failed), partial(self._read, scope)
        try:
            with scope:
                await with_reconnects(servers, connect, use, self._backoff, is_final=_is_final, failed=failed)
            if self._is_open:
                raise Unavailable(f"no node could serve it within {self._timeout:g} s: {servers.nodes.explain()}")
        except LanyingError as error:
            self._error = error
        finally:
            self._following = None
            self._wake()

    async def _read(self, scope: anyio.CancelScope, conn: NodeConnection) -> None:
        await self._servers.learn_members_later(conn)
        shared = Multiplexer(self._servers, conn, Need.ANY_NODE, awaits_pushes=lambda: True)
        shared.watcher.give_up_within(self._timeout)
        shared.send(WatchPresence(self._topic), shared.open_stream(partial(self._on_frame, scope)))
        self._state.reconnected()
        try:
            await shared.run()
        finally:
            lost_at = conn.silent_at or anyio.current_time()
            scope.deadline = min(scope.deadline, lost_at + self._timeout)

    def _on_frame(self, scope: anyio.CancelScope, frame: WireMessage | None) -> None:
        if isinstance(frame, Error):
            raise frame.exception()
        if isinstance(frame, PresenceUpdate):
            scope.deadline = math.inf
            self._backoff.reset()
            self._servers.note_served(Need.ANY_NODE)
            self._state.apply(frame)
            self._wake()


def _is_final(error: LanyingError) -> bool:
    return isinstance(error, BadRequest | UnsupportedVersion)
