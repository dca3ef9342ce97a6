"""Keeps a remote log's feed open: chooses a node, pings it, and changes to another when it fails or falls behind.

It dials the nodes one after another without waiting for the earlier ones, and takes the first that answers, so a frozen
node delays it only briefly. It prefers a node that has not failed lately, and then a follower, which has less to do.

A silent feed stays open while a spare connection is dialled. Its node may only be busy, and then it answers a ping
sooner than any node completes a handshake.

An edge serves nothing without the feed of ``main``. That feed has `StandbyLinks`, so it pings instead of dialling.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import structlog
import trio

from lanyinglog.errors import BadToken, ConfigError, LanyingError, NoLeader
from lanyinglog.format.routes import MAIN
from lanyinglog.net import slow_link
from lanyinglog.net.address import Address, parse_address
from lanyinglog.remote.follower import FeedFollower
from lanyinglog.remote.node_link import NodeLink, Silence, keep_connected
from lanyinglog.remote.standby_links import Dial, StandbyLinks
from lanyinglog.tasks.backoff import Backoff
from lanyinglog.wire.replies import Error

PINGS, PINGS_WITHOUT_MESSAGES = 10, 4
"""Pings per election timeout. Changes of rows that come with no message wait for one. A node has a feed without
messages for each of up to 31 logs, and a ping takes as much time as a publish.
"""
SILENT_TIMEOUTS, SLOW_SILENT_TIMEOUTS = 0.6, 2
"""After this much silence, the nodes are dialled. `Silence` multiplies the second by `slow_link.PATIENCE`."""
STAGGER_S, SLOW_STAGGER_S = 0.1, 5.0
"""How long a node may take to answer before the next is dialled too. On a slow link, handshakes delay each other."""
PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 0.25
"""The pause between two attempts doubles while none brings a state."""
REFUSED_PAUSE_S = 1.0
FAILED_S = 30.0
"""For this long, a node that has failed comes last."""
REPORT_S = 10.0
"""The least time between two log events about a feed that can't be opened, for each kind of error."""
_REQUEST = 1

log = structlog.get_logger()


class FeedClient:
    """Feeds ``follower`` from the nodes that ``servers`` returns and the members that they name, or from ``relay``.

    ``changed`` is called after the frames of each read.
    """

    def __init__(
        self,
        follower: FeedFollower,
        servers: Callable[[], Sequence[Address]],
        dial: Dial,
        *,
        relay: Path | None,
        changed: Callable[[], None],
    ) -> None:
        self.cluster = ""
        """The cluster's name, once a node has told it."""
        self.problem: LanyingError | None = None
        """Why there is no feed, or that it is silent. None while it answers, and until the first attempt has failed."""
        self.feeds = 0
        """How many feeds have brought a state."""
        self._follower, self._servers, self._relay, self._changed = follower, servers, relay, changed
        self._standby = StandbyLinks(dial)
        self._link: NodeLink | None = None
        self._is_refused = False  # whether the node has ended the feed, and left its link open
        self._nursery: trio.Nursery
        self._spare: NodeLink | None = None  # the next attempt's link, opened while the feed was silent
        self._spare_dialled = trio.Event()  # it is set unless a spare link is being dialled
        self._spare_dialled.set()
        self._backoff = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
        self._backoff.next_s()  # only a feed that has brought a state gets the shortest pause
        self._dialled: Address | None = None
        self._failed_at: dict[Address | Path, float] = {}
        self._reported_at: dict[str, float] = {}  # by error code
        self._next_ping = trio.CancelScope()
        self._wants_ping = False

    @property
    def address(self) -> Address | None:
        """The client address of the node that the newest state came from."""
        return self._dialled if self._relay is None else address_in(self._follower.view.client)

    @property
    def nodes(self) -> list[Address]:
        """The client addresses of the log's nodes: those that were given, and then those that were learnt."""
        learnt = filter(None, map(address_in, self._follower.view.clients.values()))
        return list(dict.fromkeys((*self._servers(), *learnt)))

    def ping_now(self) -> None:
        self._wants_ping = True
        self._next_ping.cancel()

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as self._nursery:
                if self._needs_standby():
                    self._nursery.start_soon(self._standby.run, self._unused_nodes)
                await keep_connected(self._attempt, self._recover)
        finally:
            with trio.CancelScope(shield=True):
                await self._disconnect()
                await self._close_spare()

    def _needs_standby(self) -> bool:
        follower = self._follower
        if self._relay is not None or follower.is_slow:  # behind a slow link, an edge serves for long without a feed
            return False
        return follower.name == MAIN and follower.has_messages

    def _unused_nodes(self) -> list[Address]:
        if self._link is None:
            return self.nodes
        return [node for node in self.nodes if node != self._link.address]

    async def _attempt(self) -> None:
        if not self._spare_dialled.is_set():
            await self._spare_dialled.wait()
        self._link = self._spare or await self._connect()
        self._spare = None
        self._is_refused = False
        await self._follow(self._link)

    async def _disconnect(self) -> None:
        link, self._link = self._link, None
        if link is None:
            return
        if self._is_refused:
            await self._standby.release(link)
        else:
            await link.aclose()

    async def _recover(self, error: LanyingError) -> None:
        now, self.problem = trio.current_time(), error
        if self._link is not None:
            self._failed_at[self._link.address] = now
        if now - self._reported_at.get(error.code, -math.inf) >= REPORT_S:
            self._reported_at[error.code] = now
            log.warning("feed_down", log=self._follower.name, why=error.message)
        self._changed()
        await self._disconnect()
        pause_s = self._backoff.next_s()
        if isinstance(error, BadToken):
            pause_s = REFUSED_PAUSE_S
        await trio.sleep(pause_s)

    def _candidates(self) -> Sequence[Address | Path]:
        if self._relay is not None:
            return [self._relay]
        now, nodes, view = trio.current_time(), self.nodes, self._follower.view
        self._failed_at = {node: at for node, at in self._failed_at.items() if now - at < FAILED_S}
        leader = None
        if self._follower.has_messages:  # a feed without them costs next to nothing, so the given order counts
            random.shuffle(nodes)
            leader = address_in(view.leader_client)
        return sorted(nodes, key=lambda node: (self._failed_at.get(node, -math.inf), node == leader))

    async def _connect(self) -> NodeLink:
        links: list[NodeLink] = []
        errors: dict[Address | Path, LanyingError] = {}
        attempts: list[trio.Event] = []
        waiting = deque(self._candidates())

        async def attempt(address: Address | Path, has_ended: trio.Event) -> None:
            try:
                link = await self._standby.take(address)
            except LanyingError as error:
                errors[address] = error
                self._failed_at[address] = trio.current_time()
            else:
                links.append(link)
                leads = self._follower.has_messages and link.welcome.leader_client == str(address)
                if not (leads and waiting and waiting[0] not in self._failed_at):
                    nursery.cancel_scope.cancel()
            has_ended.set()

        try:
            async with trio.open_nursery() as nursery:
                while waiting and not (links and waiting[0] in self._failed_at):
                    nursery.start_soon(attempt, waiting.popleft(), has_ended := trio.Event())
                    attempts.append(has_ended)
                    with trio.move_on_after(SLOW_STAGGER_S if self._follower.is_slow else STAGGER_S):
                        await has_ended.wait()
                if links:
                    nursery.cancel_scope.cancel()
                # A frozen node must not keep the others from being tried again. But it may only be busy with the
                # clients of a node that is down, and a new handshake would begin at the end of its queue.
                while not await self._end_soon(attempts):
                    while errors:
                        nursery.start_soon(attempt, errors.popitem()[0], trio.Event())
            if links:
                return links.pop()
        finally:
            with trio.CancelScope(shield=True):  # a cancellation here would leave the other links open
                for link in links:
                    await self._standby.release(link)
        if refusals := [error for error in errors.values() if not isinstance(error, NoLeader)]:
            raise refusals[0]
        raise NoLeader("; ".join(error.message for error in errors.values()) or "no node is known")

    async def _end_soon(self, attempts: Sequence[trio.Event]) -> bool:
        """Waits for up to an election timeout, and returns whether all ``attempts`` have ended."""
        timeouts = slow_link.PATIENCE if self._follower.is_slow else 1
        with trio.move_on_after(timeouts * self._follower.view.election_timeout_s):
            for has_ended in attempts:
                if not has_ended.is_set():
                    await has_ended.wait()
        return all(has_ended.is_set() for has_ended in attempts)

    async def _follow(self, link: NodeLink) -> None:
        if self.cluster not in ("", link.welcome.cluster):
            raise ConfigError(
                f"{link.address} belongs to the cluster {link.welcome.cluster}, not to {self.cluster}: to change the"
                " cluster, restart this process"
            )
        follower = self._follower
        await link.send(follower.follow(trio.current_time()), _REQUEST)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._ping, link, nursery)
            while True:
                received = await link.receive()
                was_following, now = follower.is_following, trio.current_time()
                if was_following:
                    self.problem = None
                try:
                    for request, message in received:
                        if request == _REQUEST:
                            self._is_refused = isinstance(message, Error)
                            follower.receive(message, now)
                finally:
                    if follower.is_following and not was_following:
                        self._note_feed(link)
                self._changed()

    def _note_feed(self, link: NodeLink) -> None:
        self.cluster, self.problem = link.welcome.cluster, None
        self.feeds += 1
        self._backoff.reset()
        self._reported_at.clear()
        self._dialled = link.address if isinstance(link.address, Address) else None
        if self._relay is None:
            log.info("feed_up", log=self._follower.name, node=self._follower.view.node, at=str(link.address))

    async def _ping(self, link: NodeLink, feed_tasks: trio.Nursery) -> NoReturn:
        follower = self._follower
        pings = PINGS if follower.has_messages else PINGS_WITHOUT_MESSAGES
        silent_timeouts = SILENT_TIMEOUTS
        if follower.is_slow:
            pings, silent_timeouts = 1, SLOW_SILENT_TIMEOUTS
        silence = Silence(link, math.ceil(silent_timeouts * pings))
        while True:
            interval_s = follower.view.election_timeout_s / pings
            due_at = trio.current_time() + interval_s
            while trio.current_time() < due_at:
                with trio.CancelScope(deadline=due_at) as self._next_ping:
                    if not self._wants_ping:
                        await trio.sleep_forever()
                self._wants_ping = False
                await link.send(follower.ping(trio.current_time()), _REQUEST)
            try:
                silence.count_tick(interval_s)
            except NoLeader as silent:
                if self._spare_dialled.is_set():
                    self._spare_dialled = trio.Event()
                    self._failed_at[link.address] = trio.current_time()
                    self.problem = NoLeader(silent.message)
                    self._nursery.start_soon(self._dial_spare)
                    feed_tasks.start_soon(self._leave_if_silent, link, silent.message)

    async def _dial_spare(self) -> None:
        """Opens a spare link while the feed is silent. This task outlasts the feed, because a node that wakes from a
        pause may end its feeds.
        """
        with suppress(LanyingError):  # the next attempt reports why no node can be reached
            self._spare = await self._connect()
        self._spare_dialled.set()

    async def _leave_if_silent(self, link: NodeLink, why: str) -> None:
        """Ends the feed if ``link`` brings nothing until the dialling has succeeded or failed."""
        reads = link.reads
        await self._spare_dialled.wait()
        if link.reads == reads:
            raise NoLeader(why)
        await self._close_spare()

    async def _close_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is not None:
            await self._standby.release(spare)


def address_in(text: str | None) -> Address | None:
    """The address that a node has reported, or None if there is none."""
    with suppress(ConfigError):
        return parse_address("client", text) if text else None
    return None
