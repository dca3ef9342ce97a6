"""A process's connection to the `relay` at the leader of ``main``. The leader's own process has one too.

It opens once the process has had a user or a watcher, so a cluster without tokens has none.
"""

from __future__ import annotations

from contextlib import aclosing

import trio

from lanyinglog.errors import LanyingError, NoLeader
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.address import parse_address
from lanyinglog.remote.node_link import NodeLink, PeerCredentials, Silence, keep_connected
from lanyinglog.session.presence.lists import PresenceLists
from lanyinglog.session.presence.local_users import LocalUsers
from lanyinglog.session.presence.relay import HEARTBEAT_TICKS, SILENT_TICKS, TICK_S
from lanyinglog.wire.presence import PresenceRelayed, PresenceReport, PresenceStep
from lanyinglog.wire.replies import Error

RETRY_S = 0.25
UNLINKED_S_MAX = 5.0
"""After this long without a link, watchers are sent to another process: an election, and a try at the old leader."""
TICK_S_MAX = 0.5
"""A longer tick counts as this long, because the rows that have arrived meanwhile are not read yet."""
_REQUEST = 1


class PresenceLink:
    def __init__(
        self, main: ReadableLog, credentials: PeerCredentials, users: LocalUsers, lists: PresenceLists
    ) -> None:
        self._main, self._credentials, self._users, self._lists = main, credentials, users, lists
        self._unlinked_at: float | None = trio.current_time()

    async def run(self) -> None:
        """Keeps a link to the relay open, and exchanges presence over it, until cancelled."""
        await keep_connected(self._attempt, self._recover)

    async def _attempt(self) -> None:
        if (leader := self._main.leader_client) is None:
            raise NoLeader("no leader is known")
        link = await NodeLink.open(parse_address("leader_client", leader), self._credentials)
        async with aclosing(link), trio.open_nursery() as nursery:
            nursery.start_soon(self._receive, link)
            nursery.start_soon(self._report, link)
            await self._keep_time(link, leader)

    async def _recover(self, error: LanyingError) -> None:
        self._users.unwatch_all()
        self._lists.start_over()
        if self._unlinked_at is None:
            self._unlinked_at = trio.current_time()
        if trio.current_time() - self._unlinked_at >= UNLINKED_S_MAX * self._credentials.patience:
            self._lists.end_all(NoLeader(f"this process can't learn who is present: {error.message}"))
        await trio.sleep(RETRY_S)

    async def _receive(self, link: NodeLink) -> None:
        while True:
            for _, message in await link.receive():
                if isinstance(message, Error):
                    raise message.exception()
                if isinstance(message, PresenceRelayed):
                    self._apply(message)
            await trio.lowlevel.checkpoint()

    def _apply(self, relayed: PresenceRelayed) -> None:
        self._unlinked_at = None
        self._lists.receive(relayed.rows)
        for step, topic, _ in relayed.rows:
            if step == PresenceStep.WATCH:
                self._users.watch(topic)
            elif step == PresenceStep.UNWATCH:
                self._users.unwatch(topic)

    async def _report(self, link: NodeLink) -> None:
        due_at = trio.current_time()
        while True:
            rows = self._lists.take() or self._users.take()
            if rows or trio.current_time() >= due_at:
                await link.send(PresenceReport(rows, link.patience), _REQUEST)
                due_at = trio.current_time() + HEARTBEAT_TICKS * TICK_S
            await trio.sleep(0 if self._users.has_more else TICK_S)

    async def _keep_time(self, link: NodeLink, leader: str) -> None:
        silence, ticks = Silence(link, SILENT_TICKS), 0
        while True:
            began = trio.current_time()
            await trio.sleep(TICK_S)
            if self._main.leader_client != leader:
                raise NoLeader("the leader has changed")
            # A silent relay may be frozen, and can't tell of users who have returned.
            if silence.count_tick(TICK_S) <= 3 * HEARTBEAT_TICKS // 2 * link.patience:
                self._lists.advance(min(trio.current_time() - began, TICK_S_MAX))
            if (ticks := ticks + 1) % HEARTBEAT_TICKS == 0:
                self._lists.drop_unwatched()
                self._lists.enforce_limits()
