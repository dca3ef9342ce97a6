"""The connections that a client's calls share. Each call takes a slot of one, and waits in line if none is free.

A node's backpressure stops a whole connection, and a large frame holds up all behind it. So a connection carries one
`Traffic` at a time. One that is unused may carry any, unless calls of its own kind are in line. Connections open as
they are needed, in the client's tasks, so that no caller's timeout wastes a handshake for which others wait. A
connection that is *retired* gets no new calls, and closes with its last one.
"""

from __future__ import annotations

import math
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Protocol, TypeVar

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.eventloop import Alarm
from lanyinglog.client.given_jobs import next_moment
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.network.watcher import WatchedServers
from lanyinglog.client.shared_errors import raise_again
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.concurrency import SLOW_REQUESTS_MAX, SMALL_BYTES_MAX, SMALL_REQUESTS_MAX, is_small
from lanyinglog.wire.fetch import Fetch, Finish
from lanyinglog.wire.replies import Welcome
from lanyinglog.wire.requests import Delay, Ping, Publish

LINGER_S = 10.0
"""How long an unused connection to the leader stays. A new one costs three round trips."""
CONNECTIONS_STEP = 16
"""Each `Traffic` may have this many connections, and opens as many at a time."""
GROWTH_S = 1.0
CONNECTIONS_MAX = 64
"""The connections that a `Traffic` may have instead, while a call has been in line for `GROWTH_S`."""
UNWANTED_OPENING_S = 1.5
"""How long a further connection goes on opening when nobody is in line any more."""
UNHEARD_S = 0.25
"""A node that has sent nothing for this long and a round trip gets no further call before it has answered a ping."""
USUAL_CALLS_MAX = 24
"""As many calls as a connection has carried before need no ping after `UNHEARD_S`, up to this number."""
SHARED_QUIET_S = 0.7
"""How long a leader may send nothing to several calls before it is pinged, however long `Timing.silence_s` is."""
PUBLISHES_MAX = 1_024
"""The most publishes in flight on one connection. With more in flight, a node stops reading the connection."""
T = TypeVar("T")


class Traffic(Enum):
    """The kinds of calls that may share a connection. A batch is *large* if it exceeds `SMALL_BYTES_MAX`."""

    PUBLISHES = auto()
    LARGE_PUBLISHES = auto()
    FETCHES = auto()
    """The long polls of a web port's HTTP workers, and their outcomes."""
    SMALL_REQUESTS = auto()
    REQUESTS = auto()
    LARGE_REQUESTS = auto()

    @classmethod
    def of(cls, request: WireMessage) -> Traffic:
        if isinstance(request, Publish):
            if len(request.batch) > SMALL_BYTES_MAX:
                return cls.LARGE_PUBLISHES
            return cls.PUBLISHES
        if isinstance(request, Fetch | Finish):
            return cls.FETCHES
        if is_small(request):
            return cls.SMALL_REQUESTS
        if isinstance(request, Delay):
            return cls.LARGE_REQUESTS
        return cls.REQUESTS

    @property
    def is_publishing(self) -> bool:
        return self in (Traffic.PUBLISHES, Traffic.LARGE_PUBLISHES)

    def slots(self, welcome: Welcome) -> float:
        """How many calls one connection carries."""
        if self.is_publishing:
            return PUBLISHES_MAX
        if self is Traffic.FETCHES:
            return math.inf if self.allows_leaving(welcome) else 1
        if self is Traffic.SMALL_REQUESTS:
            return SMALL_REQUESTS_MAX
        return SLOW_REQUESTS_MAX

    def allows_leaving(self, welcome: Welcome) -> bool:
        """Whether a caller can leave without its reply. Otherwise only closing the connection ends the node's work."""
        if self is Traffic.FETCHES:  # an edge relays them on a connection without room for all of a web port's
            return not welcome.edge
        return self.is_publishing


class PooledServers(WatchedServers, Protocol):
    """What a pool needs of `discovery.Servers`."""

    tasks: TaskGroup | None


class PooledConnection(Multiplexer):
    def __init__(
        self,
        servers: WatchedServers,
        conn: NodeConnection,
        need: Need | None,
        traffic: Traffic,
        on_recovery: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(servers, conn, need, on_recovery=on_recovery)
        self.traffic = traffic
        self.calls = 0
        self.calls_peak = 0
        self.is_retired = False
        self.used_at = anyio.current_time()
        self.led_at = next_moment()
        """When its node was last known to be the leader."""
        self.may_close = Alarm()
        self.pinged_at: float | None = None
        """When `confirm_alive` has sent a ping that has no answer yet."""

    @property
    def is_unused(self) -> bool:
        return not self.calls and not self.is_reply_due()

    def retire(self) -> None:
        self.is_retired = True
        self.may_close.ring()

    def confirm_alive(self, on_answer: Callable[[], None]) -> bool:
        """Whether a further call may be sent. If the node has frozen meanwhile, its outcome would be unknown."""
        now = anyio.current_time()
        if self.is_unused or self.traffic is Traffic.FETCHES:
            return True
        if 0 < self.calls < min(self.calls_peak, USUAL_CALLS_MAX):
            return True
        if now - self.conn.heard_at <= UNHEARD_S + self.conn.greeting_s:
            return True

        def on_pong(_: WireMessage | None) -> None:
            self.pinged_at = None
            self.may_close.ring()
            on_answer()

        if self.pinged_at is None:
            self.pinged_at = now
            self.submit(Ping(), on_pong)
        return False

    async def doubt_quiet_leader(self) -> None:
        """Pings the leader early whenever several calls wait and it has sent nothing for `SHARED_QUIET_S`. On a
        connection of its own, a new call would have found a new leader without waiting for the silent one.
        """
        while True:
            await anyio.sleep(SHARED_QUIET_S)
            now = anyio.current_time()
            if self.calls > 1 and now - self.conn.heard_at >= SHARED_QUIET_S:
                self.watcher.doubt(now)


class _CallInLine:
    def __init__(self) -> None:
        self.since = anyio.current_time()
        self.served = anyio.Event()
        self.result: PooledConnection | Exception | None = None

    def serve(self, result: PooledConnection | Exception | None) -> None:
        self.result = result
        self.served.set()


class CallPool:
    """Shares connections from ``connect``, which meet ``need``. Its errors reach all calls that have no other hope."""

    def __init__(
        self, servers: PooledServers, need: Need | None, connect: Callable[[], Awaitable[NodeConnection]]
    ) -> None:
        self._servers = servers
        self._need = need
        self._connect = connect
        self._connections: list[PooledConnection] = []
        self._lines: dict[Traffic, OrderedDict[_CallInLine, None]] = {}  # none is empty
        self._openings: dict[anyio.CancelScope, Traffic] = {}
        self._is_growing = False
        self._released: anyio.Event | None = None

    async def call(self, traffic: Traffic, use: Callable[[PooledConnection], Awaitable[T]]) -> T:
        """Returns ``use(connection)``, which may have one request in flight. It has no timeout."""
        shared = await self._take_slot(traffic)
        if shared is None:
            own = PooledConnection(self._servers, await self._connect(), self._need, traffic)
            result: T = await race(partial(use, own), partial(_serve_until_cancelled, own))
            return result
        try:
            return await use(shared)
        except anyio.get_cancelled_exc_class():
            if not traffic.allows_leaving(shared.welcome):
                shared.retire()
            raise
        except ConnectionLost:
            shared.retire()
            raise
        finally:
            self._release(shared)

    async def prepare(self, traffic: Traffic) -> None:
        """Returns when `connection_for` has a connection. It has no timeout."""
        shared = await self._take_slot(traffic)
        if shared is not None:
            self._release(shared)

    async def wait_answered(self) -> None:
        """Returns when no call is in flight, other than long polls."""
        while any(shared.calls and shared.traffic is not Traffic.FETCHES for shared in self._connections):
            self._released = anyio.Event()
            await self._released.wait()

    def connection_for(self, traffic: Traffic, *, may_be_frozen: bool = False) -> PooledConnection | None:
        """An open connection with a free slot, if there is one. The oldest come first, so that the others expire."""
        usable = [shared for shared in self._connections if self._is_usable(shared)]
        carrying = [shared for shared in usable if shared.traffic is traffic]
        unused = [shared for shared in usable if shared.is_unused and shared.traffic not in self._lines]
        for shared in carrying + unused:
            if shared.calls >= traffic.slots(shared.welcome):
                continue
            if may_be_frozen or shared.confirm_alive(self._serve_lines):
                shared.traffic = traffic
                shared.used_at = anyio.current_time()
                return shared
        return None

    def _is_usable(self, shared: PooledConnection) -> bool:
        if shared.is_retired or not shared.is_open:
            return False
        if self._is_outdated(shared):
            shared.retire()
            return False
        return shared.conn.silent_at is None

    def _is_outdated(self, shared: PooledConnection) -> bool:
        if shared.conn.routes_changed:
            return True
        if self._need is Need.LEADER and self._servers.nodes.leader not in (None, shared.address):
            return True
        return shared.is_unused and shared.conn.may_have_ended

    # ----------------------------------------------------------------------------------------------------- slots
    async def _take_slot(self, traffic: Traffic) -> PooledConnection | None:
        """Takes a slot of a connection, after waiting in line if none is free, and returns that connection.

        Returns None without running tasks for a shared connection: in a survey, or in a clean-up after a cancellation.
        """
        if self._running_tasks is None:
            return None
        if traffic not in self._lines:
            shared = self.connection_for(traffic)
            if shared is not None:
                shared.calls += 1
                return shared
        waiter = _CallInLine()
        line = self._lines.setdefault(traffic, OrderedDict())
        line[waiter] = None
        self._serve_lines()
        try:
            await waiter.served.wait()
        except BaseException:
            line.pop(waiter, None)
            if isinstance(waiter.result, PooledConnection):
                self._release(waiter.result)
            self._serve_lines()
            raise
        result = waiter.result
        if isinstance(result, ConnectionLost):
            raise ConnectionLost(str(result), result.kind)
        if isinstance(result, Exception):
            await anyio.lowlevel.checkpoint_if_cancelled()  # one cancellation often ends both the client and the call
            raise_again(result)
        return result

    @property
    def _running_tasks(self) -> TaskGroup | None:
        tasks = self._servers.tasks
        if tasks is None or tasks.cancel_scope.cancel_called:
            return None
        return tasks

    def _release(self, shared: PooledConnection) -> None:
        shared.calls_peak = max(shared.calls_peak, shared.calls)
        shared.calls -= 1
        if self._released is not None:
            self._released.set()
        shared.used_at = anyio.current_time()
        if self._lines:
            self._serve_lines()
        if not shared.calls and not self._linger_s(shared):
            shared.retire()

    def _serve_lines(self) -> None:
        for traffic, line in list(self._lines.items()):
            while line and (shared := self.connection_for(traffic)) is not None:
                shared.calls += 1
                line.popitem(last=False)[0].serve(shared)
            if not line:
                del self._lines[traffic]
        self._adjust_openings()

    def _end_line(self, traffic: Traffic, error: Exception | None) -> None:
        for waiter in self._lines.pop(traffic, ()):
            waiter.serve(error)

    # ----------------------------------------------------------------------------------------------- connections
    def _adjust_openings(self) -> None:
        tasks = self._running_tasks
        if tasks is None:
            for traffic in list(self._lines):
                self._end_line(traffic, None)
            return
        for opening, traffic in list(self._openings.items()):
            if traffic in self._lines:
                opening.deadline = math.inf
            elif self._carrying(traffic):  # the line may form again
                opening.deadline = min(opening.deadline, anyio.current_time() + UNWANTED_OPENING_S)
            else:
                del self._openings[opening]
                opening.cancel()
        openings = Counter(self._openings.values())
        for traffic in self._lines:
            for _ in range(self._connections_lacking(traffic) - openings[traffic]):
                opening = anyio.CancelScope()
                self._openings[opening] = traffic
                tasks.start_soon(self._run_connection, traffic, opening)
        if self._lines and not self._is_growing:
            self._is_growing = True
            tasks.start_soon(self._grow)

    def _carrying(self, traffic: Traffic) -> list[PooledConnection]:
        active = (shared for shared in self._connections if shared.is_open and not shared.is_retired)
        return [shared for shared in active if shared.traffic is traffic]

    def _connections_lacking(self, traffic: Traffic) -> int:
        carrying = self._carrying(traffic)
        if not carrying:
            return 1  # each search for a leader dials every node
        if any(shared.conn.silent_at is not None for shared in carrying):
            return 0  # its watcher is dialling already
        overdue_at = [
            shared.pinged_at + self._servers.timing.head_start_s + 2 * shared.conn.greeting_s + shared.conn.link.queue_s
            for shared in carrying
            if shared.pinged_at is not None
        ]
        if len(overdue_at) == len(carrying):
            may_have_new_leader = max(overdue_at) <= anyio.current_time() and len(carrying) < CONNECTIONS_STEP
            return int(may_have_new_leader)
        line = self._lines[traffic]
        wanted = min(math.ceil(len(line) / traffic.slots(carrying[0].welcome)), CONNECTIONS_STEP)
        if traffic is Traffic.FETCHES:
            return wanted  # a long poll frees no slot in time
        waited_s = anyio.current_time() - next(iter(line)).since
        allowed = CONNECTIONS_STEP
        if waited_s >= GROWTH_S:
            allowed = CONNECTIONS_MAX
        return min(wanted, allowed - len(carrying))

    async def _grow(self) -> None:
        """Serves the lines periodically while there are any, which opens further connections. Calls that wait for long
        at the node must not hold up those in line.
        """
        try:
            while self._lines:
                await anyio.sleep(GROWTH_S / 4)
                self._serve_lines()
        finally:
            self._is_growing = False

    async def _run_connection(self, traffic: Traffic, opening: anyio.CancelScope) -> None:
        shared = None
        try:
            conn = await self._open(traffic, opening)
            if conn is None:
                return
            shared = PooledConnection(self._servers, conn, self._need, traffic, self._serve_lines)
            self._connections.append(shared)
            beside: list[Callable[[], Awaitable[None]]] = [partial(self._offer_until_unused, shared)]
            if self._need is Need.LEADER and self._servers.timing.silence_s / 2 > SHARED_QUIET_S:
                beside.append(shared.doubt_quiet_leader)
            with suppress(ConnectionLost):  # its callers get the reason
                await shared.run(*beside)
        finally:
            if shared is not None:
                self._connections.remove(shared)
            self._serve_lines()

    async def _open(self, traffic: Traffic, opening: anyio.CancelScope) -> NodeConnection | None:
        try:
            with opening:
                return await self._connect()
        except Exception as error:  # also that of a user's callback, which must not end the client
            if self._carrying(traffic):
                await anyio.sleep(GROWTH_S)  # the node may be full, and the line still moves
            else:
                self._end_line(traffic, error)
        finally:
            self._openings.pop(opening, None)
        return None

    def _linger_s(self, shared: PooledConnection) -> float:
        if self._need is Need.LEADER and not shared.is_retired:
            return LINGER_S
        return 0.0

    async def _offer_until_unused(self, shared: PooledConnection) -> None:
        # Further connections dial only the leader if a watcher has just heard it, so they open once this one's runs.
        self._serve_lines()
        while True:
            now = anyio.current_time()
            closes_at = shared.used_at + self._linger_s(shared)
            if shared.calls or shared.has_callers:
                closes_at = now + LINGER_S
            if closes_at <= now:
                return
            await shared.may_close.wait(closes_at)


async def _serve_until_cancelled(own: PooledConnection) -> None:
    with suppress(ConnectionLost):  # its caller gets the reason
        await own.run()
    await anyio.sleep_forever()
