"""A client's knowledge of the cluster's logs: the routes, and the servers of each log.

Every welcome of ``main`` tells the version of the routes. Only if that is new does the client ask for them, on the same
connection and before anything else is sent. So a client of one log never asks, and any node that is up can tell a new
client where the other logs are, even while ``main`` has no leader.

Until its first connection a client assumes that ``main`` is the only log. Calls that depend on the routes therefore run
under `Logs.routed`, which starts them again if that was wrong.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import anyio

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.network.connection import NodeConnection, OnOverdue
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.fan_out import fan_out
from lanyinglog.client.network.leader_search import HeadStart
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError, NotSent, UnknownGroup, UnknownLog, WrongLog
from lanyinglog.format.lineage import Lineage, shared_with
from lanyinglog.format.routes import MAIN, NO_ROUTES, LogRoute, Routes
from lanyinglog.net.address import Address
from lanyinglog.tasks.racing import race
from lanyinglog.tasks.shared_call import SharedCall
from lanyinglog.wire.replies import OperationReply
from lanyinglog.wire.requests import OperationRequest

T = TypeVar("T")


class Logs:
    """The logs of the cluster whose log ``main`` runs on the servers ``main``."""

    def __init__(self, main: Servers) -> None:
        self.main = main
        self.routes = NO_ROUTES
        self.on_change: Callable[[Routes], None] = lambda _: None
        self._lineage: Lineage = ()  # of the node that told the routes
        self._others: dict[str, LogServers] = {}
        self._restartable: set[anyio.CancelScope] = set()  # the calls of `routed` that a change of routes ends
        self._unsent: set[anyio.CancelScope] = set()  # the same, until the first welcome
        self._has_heard = False
        self._announced = 0  # the newest version that a connection was told of
        self._news: anyio.Event | None = None  # exists while a task waits for other routes
        self._catching_up = anyio.Lock()
        self._shared_refresh = SharedCall(partial(self.refresh, float("inf")))
        main.on_welcome = self._on_welcome

    def close(self) -> None:
        """Ends the calls that wait for routes or for a connection."""
        for servers in (self.main, *self._others.values()):
            servers.is_closed = True
        self._announce(0)

    async def wait_answered(self) -> None:
        """Returns when the short calls in flight have their replies."""
        for servers in (self.main, *self._others.values()):
            for pool in (servers.calls_to_leader, servers.calls_to_any):
                await pool.wait_answered()

    def servers(self, log: str) -> Servers:
        """The servers of ``log``. If the cluster has no such log, connecting to them raises `UnknownLog`."""
        if log == MAIN:
            return self.main
        if log not in self._others:
            self._others[log] = LogServers(self, log)
        return self._others[log]

    async def routed(self, call: Callable[[Routes], Awaitable[T]], *, timeout: float, is_read: bool = False) -> T:
        """Returns ``call(routes)``, and calls it again if the routes turn out to be others.

        A call that ``is_read`` is cancelled for that at any time. Any other is repeated only while it has had no
        effect: before the first connection, or after a node has refused it. ``timeout`` is for asking for the routes.
        """
        while True:
            routes, scope = self.routes, anyio.CancelScope()
            scopes = self._restartable if is_read else self._unsent
            if is_read or not self._has_heard:
                scopes.add(scope)
            try:
                with scope:
                    return await call(routes)
            except (WrongLog, UnknownLog, UnknownGroup) as error:
                if isinstance(error, WrongLog):
                    await self.refresh(timeout, until=partial(self._differ_from, routes))
                if self.routes is routes:
                    raise
            finally:
                scopes.discard(scope)

    async def wait_change(self, known: Routes) -> Routes:
        """Waits for other routes than ``known``. The client hears of them while it reads from any node of ``main``."""
        while self.routes is known:
            if self.main.is_closed:
                await raise_closed(NotSent)
            if self._announced <= known.version:
                self._news = self._news or anyio.Event()
                await self._news.wait()
                continue
            await anyio.sleep(self.main.timing.backoff_max_s)  # a subscription that reconnects spares the question
            async with self._catching_up:
                if await self.refresh(float("inf"), until=partial(self._differ_from, known)) is known:
                    await anyio.sleep(self.main.timing.refused_max_s)
        return self.routes

    def _announce(self, version: int) -> None:
        self._announced = max(self._announced, version)
        if self._news is not None:
            self._news.set()
            self._news = None

    def _differ_from(self, routes: Routes) -> bool:
        return self.routes is not routes

    async def newest_routes(self, timeout: float) -> Routes:
        """Asks the nodes for the routes, and returns them, as `refresh` does. It is for an application, whose
        concurrent calls share the connections that it takes.
        """
        await self.main.require_reachable(Need.ANY_NODE, NotSent)
        with anyio.move_on_after(timeout):
            return await self._shared_refresh.call()
        raise NotSent(f"no node answered within {timeout:g} s: {self.main.nodes.explain()}")

    async def refresh(self, timeout: float, *, until: Callable[[], bool] = lambda: False) -> Routes:
        """Asks all nodes for routes and addresses, until the leader has answered or ``until()`` is true.

        Raises `NotSent` if none answers.
        """
        timing = self.main.timing
        backoff = timing.refused_backoff()
        leads: list[bool] = []  # of each node that has answered

        async def ask(address: Address) -> None:
            routes, conn = self.routes, await self.main.try_open(address)
            if conn is None:
                return
            try:
                if conn.welcome.routes and self.routes is routes:  # the same routes may have new addresses
                    await self._ask(conn)
                leads.append(conn.welcome.leader_client == str(address))
            except ConnectionLost as error:
                self.main.record(address, error)
            finally:
                await conn.aclose()
            if until():
                limit.cancel()

        with anyio.move_on_after(timeout) as limit:
            while not (leads or until()):
                await fan_out(self.main.nodes.addresses, ask, is_enough=lambda: any(leads), grace_s=timing.head_start_s)
                if not leads:
                    await anyio.sleep(backoff.next_s())
        if leads or until():
            return self.routes
        raise NotSent(f"no node answered within {timeout:g} s: {self.main.nodes.explain()}")

    async def _on_welcome(self, conn: NodeConnection) -> None:
        conn.on_routes = self._announce
        if self._is_news(conn, conn.welcome.routes):
            if conn.welcome.routes:
                await self._ask(conn)
            else:
                self._learn(conn, NO_ROUTES, {})
        self._has_heard = True
        self._unsent.clear()

    def _is_news(self, conn: NodeConnection, version: int) -> bool:
        """Whether the routes of ``version`` at the node of ``conn`` are newer than the known ones.

        A lower version comes from a node that lags, unless ``main`` was restored from a backup.
        """
        lineage = conn.welcome.lineage or self._lineage
        is_restored = (
            bool(self._lineage) and lineage != self._lineage and shared_with(self._lineage, lineage) is not None
        )
        return is_restored or version > self.routes.version

    async def _ask(self, conn: NodeConnection) -> None:
        """Asks the node of ``conn`` for the routes and the logs' addresses, and learns them.

        Raises `ConnectionLost`.
        """
        ask = partial(conn.ask, OperationRequest("logs", {}, MAIN))
        within_s = max(self.main.timing.silence_s, self.main.timing_for(conn.address).connect_s)
        try:
            reply = await conn.within(f"{conn.address} did not answer", within_s, ask)
            if not isinstance(reply, OperationReply):
                raise ConnectionLost(f"{conn.address} answered logs with {reply.NAME}")
            routes = Routes.of(reply.answer)
        except LanyingError as error:
            raise ConnectionLost(f"{conn.address} did not list the logs: {error.message}") from error
        self._learn(conn, routes, {row["name"]: row.get("clients") for row in reply.answer["logs"]})

    def _learn(self, conn: NodeConnection, routes: Routes, clients: Mapping[str, Any]) -> None:
        is_news = self._is_news(conn, routes.version)
        if is_news:
            self._lineage = conn.welcome.lineage or self._lineage
        if is_news or routes == self.routes:
            for route in routes:
                self.servers(route.name)
                self._others[route.name].follow(route, clients[route.name])
        if is_news and routes != self.routes:
            self.routes = routes
            self.on_change(routes)
            self._announced = 0  # a restore lowers the version
            self._announce(routes.version)
            for scope in (*self._restartable, *self._unsent):
                scope.cancel()


class LogServers(Servers):
    """The servers of a log other than ``main``: its own processes, or the edges that the client was given."""

    def __init__(self, logs: Logs, log: str) -> None:
        main = logs.main
        super().__init__(
            [], log=log, timing=main.timing, tls=main.tls, on_silence=lambda _: None, zone=main.nodes.zones.own
        )
        self.link = main.link
        self.tracker = main.tracker
        self.watchers = main.watchers
        self.write_marks = main.write_marks
        self.tasks = main.tasks
        self.is_closed = main.is_closed
        self._logs = logs
        self._id: str | None = None
        self._forwarded: list[Address] = []
        self._refreshing = anyio.Lock()
        self._refreshed_at = 0.0

    def follow(self, route: LogRoute, clients: object) -> None:
        """Learns the log's id, and its processes' addresses by node. An edge names none."""
        if route.id != self._id:
            self._id, self.pin = route.id, ClusterPin()
            self.nodes.forget_all()
        named = []
        if isinstance(clients, dict):
            named = [text for text in clients.values() if isinstance(text, str)]
        for text in named or map(str, self._logs.main.nodes.addresses):
            self.nodes.learn(text)
        hosts = {address.host for address in self.nodes.addresses}
        self._forwarded = [
            address.shifted(route.port_offset) for address in self._logs.main.nodes.given if address.host not in hosts
        ]

    def _note_failed_dial(self, address: Address, error: ConnectionLost) -> None:
        """Records a failed dial, and adds the forwarded addresses once all known ones have failed.

        Outside the nodes' network, such as on a host of Docker, no address that they advertise works. The log is
        then sought at the addresses that the user gave, with its port offset.
        """
        super()._note_failed_dial(address, error)
        if all(map(self.nodes.failed_dials, self.nodes.addresses)):
            for forwarded in self._forwarded:
                self.nodes.learn(str(forwarded))

    async def locate(self) -> None:
        await self._logs.refresh(float("inf"), until=self._exists)
        if not self._exists():
            raise UnknownLog(f"the cluster has no log {self.log!r}, only {', '.join(self._logs.routes.names)}")

    def _exists(self) -> bool:
        return self._logs.routes.get(self.log) is not None

    async def _find_leader(self, head_start: HeadStart) -> NodeConnection:
        return await self._while_it_exists(partial(super()._find_leader, head_start))

    async def _find_any(self, failed: FailedServers, favourite: Address | None) -> NodeConnection:
        """Connects to any server that knows the log's era, and waits until one does. A position without an era would
        fit a later log of its name.
        """
        while True:
            conn = await self._while_it_exists(partial(super()._find_any, failed, favourite))
            if conn.welcome.lineage:
                return conn
            await conn.aclose()
            failed.note(conn.address)
            why = f"{conn.address} does not know the era of the log {self.log} yet"
            self.record(conn.address, ConnectionLost(why, FailureKind.REFUSED))
            await anyio.sleep(self.timing.backoff_max_s)

    async def _while_it_exists(self, connect: Callable[[], Awaitable[NodeConnection]]) -> NodeConnection:
        async def connect_again() -> NodeConnection:
            while True:
                with suppress(UnknownLog):  # from an edge that lags; `_watch_route` decides
                    return await connect()
                await anyio.sleep(self.timing.backoff_max_s)

        await self.locate()
        conn: NodeConnection = await race(connect_again, self._watch_route)
        return conn

    async def _watch_route(self) -> None:
        """Keeps asking for the routes, and raises `UnknownLog` once the log is gone.

        While no server answers, the log may have moved or been removed. All who wait share the question.
        """
        pause_s = self.timing.refused_max_s
        while True:
            await anyio.sleep(pause_s / 2)
            async with self._refreshing:
                if anyio.current_time() - self._refreshed_at >= pause_s:
                    await self._logs.refresh(float("inf"))
                    self._refreshed_at = anyio.current_time()
            await self.locate()

    async def _greet(self, address: Address, timing: Timing, on_overdue: OnOverdue | None) -> NodeConnection:
        conn = await NodeConnection.open(address, timing, self.tls, self.link, log=self.log, on_overdue=on_overdue)
        if conn.welcome.log_id == self._id:
            return conn
        await conn.aclose()
        raise ConnectionLost(f"{address} serves a different log named {self.log}: it was removed and created again")
