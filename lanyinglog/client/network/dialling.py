"""Connects to one server of a log, checks that it belongs to the client's cluster, and records the outcome."""

from __future__ import annotations

import logging
import math
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from weakref import WeakValueDictionary

import anyio

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.network.client_state import StateTracker
from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.network.connection import Channel, NodeConnection, OnOverdue, ask_status
from lanyinglog.client.network.failures import ConnectionLost, FailureKind, NodeFailure, failure_of, refusal_by
from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.network.node_table import NodeTable
from lanyinglog.client.network.watcher import Watchers
from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError, UnsupportedVersion
from lanyinglog.format.lineage import Lineage, shared_with
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address
from lanyinglog.net.dialler import expected_cluster
from lanyinglog.tasks.racing import race
from lanyinglog.wire.replies import Welcome

SILENCE_S = 2.0
"""After this long without any answer, ``on_silence`` tells the user why."""
TIMEOUT_FACTOR_MAX = 4
"""The largest multiplier of the connect timeout for a server that keeps failing."""
CONNECTING_MAX = 64
"""Concurrent connection attempts per server. With 1,000 at once, all would time out."""
welcome_observers: list[Callable[[Address, Welcome], None]] = []
"""They get each welcome to ``main`` that any client of this process accepts, in that client's thread."""


class NodeDialler:
    """Opens connections to the servers of one log, checks their cluster, and records how each attempt has ended.

    ``on_silence`` is called once, with the reason, if no server has answered after `SILENCE_S`.

    Invariants

    1. `open` returns only a connection that `pin` has accepted, and that `on_welcome`, if set, has seen.
    2. At most `CONNECTING_MAX` attempts run at one address, not counting those that have been reported as overdue.
    3. Once `unanswered` is None, it stays None.
    4. A call of `open` that begins after `is_closed` is set dials nothing.
    """

    def __init__(
        self,
        addresses: Sequence[Address],
        *,
        log: str,
        timing: Timing,
        tls: ssl.SSLContext | None = None,
        on_silence: Callable[[str], object] | None = None,
        zone: str | None = None,
    ) -> None:
        self.log = log
        """The name of the log whose servers it dials."""
        self.timing = timing
        """The client's timeouts. `timing_for` extends them for one server."""
        self.tls = tls
        """The context of all its connections, or None for plain TCP."""
        self.nodes = NodeTable(addresses, zone)
        """The known servers, with their failures and their leader."""
        self.link = Link(anyio.current_time)
        """What is known of the client's link. All logs of a client share it, and also `tracker` and `watchers`."""
        self.tracker = StateTracker()
        """Derives the state that the client shows to its application."""
        self.watchers = Watchers()
        """The watchers of the client's open connections."""
        self.pin = ClusterPin()
        """The cluster and the history that every server must belong to."""
        self.is_closed = False
        """Whether its client is closed. Calls of other tasks may still be running, and must not connect again."""
        self.on_welcome: Callable[[NodeConnection], Awaitable[None]] | None = None
        """Gets each new connection before its user does. It may raise `ConnectionLost`."""
        self.lineage: Lineage = ()
        """The newest eras of the log that a server has named."""
        self.unanswered: str | None = ""
        """Why no server has answered yet: empty before the first attempt, None after the first answer."""
        self._on_silence = on_silence or _warn
        """Tells the user why no server has answered."""
        self._first_tried_at: float | None = None
        """When the first attempt began: None before it, and infinite once `_on_silence` has been called."""
        self._connect_slots: WeakValueDictionary[Address, _ConnectSlots] = WeakValueDictionary()
        """The limit on concurrent attempts, for each address that is being dialled."""

    def record(self, address: Address, error: ConnectionLost | LanyingError) -> NodeFailure:
        """Keeps ``error`` as the last failure of the node at ``address``."""
        failure = failure_of(address, error)
        self.nodes.record(address, failure, anyio.current_time())
        refusal = self._refused_certificate()
        self.tracker.note_failure(refusal or self.nodes.cause or failure, is_unauthorized=refusal is not None)
        return failure

    def _refused_certificate(self) -> NodeFailure | None:
        """A node's refusal of this client, unless another node accepts it."""
        if any(map(self.nodes.is_reached, self.nodes.addresses)):
            return None
        refusals = self.nodes.failing_with(FailureKind.UNAUTHORIZED)
        if self.tls is not None:
            refusals += self.nodes.failing_with(FailureKind.NO_WELCOME)
        return next(iter(refusals), None)

    async def learn_members(self, conn: Channel, within_s: float | None = None) -> dict[str, object]:
        """Fetches the node's status, learns the members' addresses and zones from it, and returns it.

        Raises `ConnectionLost` after ``within_s``, by default `Timing.silence_s`.
        """
        ask = partial(ask_status, conn, self.log)
        status = await conn.within(f"{conn.address} did not answer", within_s or self.timing.silence_s, ask)
        self.nodes.learn_members(conn.address, status)
        return status

    async def learn_members_later(self, conn: NodeConnection) -> None:
        """Asks for the node's status, and learns the members from it when it arrives, while the connection is in use.
        That saves the round trip of `learn_members`.
        """
        await conn.request_status(self.log, partial(self.nodes.learn_members, conn.address))

    def timing_for(self, address: Address) -> Timing:
        """Returns longer timeouts for a server that has failed, which may only be overloaded, and for a slow link."""
        failures = self.nodes.failed_dials(address)
        factor = min(2**failures, TIMEOUT_FACTOR_MAX)
        connect_s = factor * self.timing.connect_s + self.link.queue_s
        lookup_s = self.timing.lookup_s if failures else self.timing.connect_s
        return replace(self.timing, connect_s=connect_s, lookup_s=lookup_s)

    async def try_open(self, address: Address) -> NodeConnection | None:
        """Connects to ``address`` as `open` does, but returns None in place of `ConnectionLost`."""
        with suppress(ConnectionLost):
            return await self.open(address)
        return None

    async def open_patiently(
        self, address: Address, on_overdue: Callable[[], None] = lambda: None
    ) -> NodeConnection | None:
        """Connects to ``address`` for a search, or returns None. If the handshake is overdue it dials again, and keeps
        the first attempt until another has succeeded.

        A node that a crowd has slowed down is about to finish it. But a balancer may have chosen a frozen node, and
        the client's network may have changed.
        """
        opened: list[NodeConnection] = []
        is_overdue = anyio.Event()
        pause_s = 0.0

        def note_overdue(_: ConnectionLost, is_accepted: bool) -> None:
            nonlocal pause_s
            pause_s = self._pause_before_redial_s(address, is_accepted=is_accepted)
            is_overdue.set()
            on_overdue()

        async def open_first() -> None:
            with suppress(ConnectionLost):
                opened.append(await self.open(address, note_overdue))

        async def open_again() -> None:
            await is_overdue.wait()
            backoff = self.timing.refused_backoff()
            while not opened:
                await anyio.sleep(pause_s + backoff.next_s())
                with suppress(ConnectionLost):
                    opened.append(await self.open(address))

        return await first_opened(opened, partial(race, open_first, open_again))

    def _pause_before_redial_s(self, address: Address, *, is_accepted: bool) -> float:
        """Returns how long to wait before dialling ``address`` again, beside an overdue handshake. If an overdue
        handshake waits at a busy node or behind an upload, another would only wait behind it.
        """
        if is_accepted and self.nodes.is_of_one_member(address):
            return TIMEOUT_FACTOR_MAX * self.timing.connect_s
        if is_accepted or not self.watchers.may_fill_link:
            return 0.0
        if address in self.nodes.given and len(self.nodes.given) == 1:  # a balancer may have chosen a dead machine
            return TIMEOUT_FACTOR_MAX * self.timing.connect_s
        return self.timing.stall_s

    async def open(self, address: Address, on_overdue: OnOverdue | None = None) -> NodeConnection:
        """Connects to ``address``, or raises `ConnectionLost`. `NodeConnection.open` explains ``on_overdue``.

        Raises `UnsupportedVersion` if every server is incompatible, and `Unavailable` if the client is closed.
        """
        if self.is_closed:
            await raise_closed()
        if self._first_tried_at is None:
            self._first_tried_at = anyio.current_time()
        failures_before = self.nodes.failed_dials(address)
        slots = self._connect_slots.setdefault(address, _ConnectSlots())
        await slots.free.acquire()
        with ExitStack() as slot:
            slot.callback(slots.free.release)
            failure = self.nodes.failure_at(address)
            if failure is not None and self.nodes.failed_dials(address) > failures_before:
                raise ConnectionLost(failure.text, failure.kind)  # an attempt ahead of this one has just failed
            if on_overdue is None:
                return await self._open_recorded(address, None)

            def note_overdue(error: ConnectionLost, is_accepted: bool) -> None:
                self._note_failed_dial(address, error)
                slot.close()
                on_overdue(error, is_accepted)

            return await self._open_recorded(address, note_overdue)

    async def _open_recorded(self, address: Address, on_overdue: OnOverdue | None) -> NodeConnection:
        try:
            conn = await self._open_pinned(address, on_overdue)
        except ConnectionLost as error:
            self._note_failed_dial(address, error)
            raise
        except UnsupportedVersion as error:
            self.unanswered = None
            self._note_failed_dial(address, refusal_by(address, error))
            if len(self.nodes.failing_with(FailureKind.INCOMPATIBLE)) == len(self.nodes.addresses):
                raise UnsupportedVersion(f"{address}: {error.message}") from error
            raise refusal_by(address, error) from error
        self.unanswered = None
        self.nodes.note_reached(address)
        self.nodes.learn(conn.welcome.leader_client)
        return conn

    def _note_failed_dial(self, address: Address, error: ConnectionLost) -> None:
        self.nodes.note_failed_dial(address)
        failure = self.record(address, error)
        if self.unanswered is None:
            return
        self.unanswered = failure.text
        if self._first_tried_at is not None and anyio.current_time() - self._first_tried_at >= SILENCE_S:
            self._first_tried_at = math.inf
            self._on_silence(failure.text)

    async def _open_pinned(self, address: Address, on_overdue: OnOverdue | None) -> NodeConnection:
        conn = await self._greet(address, self.timing_for(address), on_overdue)
        try:
            refusal = self.pin.refusal(conn.welcome, address)
            if refusal is not None:
                raise refusal.error_for(address)
            if conn.welcome.lineage and shared_with(self.lineage or None, conn.welcome.lineage) is not None:
                self.lineage = conn.welcome.lineage
            if self.log == MAIN:
                for observe in welcome_observers:
                    observe(address, conn.welcome)
            if self.on_welcome is not None:
                await self.on_welcome(conn)
        except BaseException:
            await conn.aclose()
            raise
        return conn

    async def _greet(self, address: Address, timing: Timing, on_overdue: OnOverdue | None) -> NodeConnection:
        waits_for_dns = self.pin.cluster is None  # an old address may lead to another cluster, which a pin would show
        conn = await NodeConnection.open(address, timing, self.tls, self.link, waits_for_dns, on_overdue=on_overdue)
        if expected_cluster(address, conn.welcome.cluster) != conn.welcome.cluster and self.pin.cluster is None:
            await conn.aclose()
            why = f"{address} can't be looked up, and its last IP address now leads to another cluster"
            raise ConnectionLost(why, FailureKind.OTHER_CLUSTER)
        return conn


class _ConnectSlots:
    """Limits the concurrent attempts at one server, and exists only as long as those."""

    def __init__(self) -> None:
        self.free = anyio.Semaphore(CONNECTING_MAX)


async def first_opened(
    opened: list[NodeConnection], attempts: Callable[[], Awaitable[object]]
) -> NodeConnection | None:
    """Runs ``attempts``, which add to ``opened``. Returns the first of those, and closes the others."""
    try:
        await attempts()
        with anyio.CancelScope(shield=True):
            while len(opened) > 1:
                await opened.pop().aclose()
        if opened:
            return opened.pop()
        return None
    finally:
        with anyio.CancelScope(shield=True):
            for conn in opened:
                await conn.aclose()


def _warn(why: str) -> None:
    logging.getLogger("lanyinglog").warning("no server has answered yet; still retrying: %s", why)
