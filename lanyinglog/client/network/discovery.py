"""Server discovery: tracks a cluster's addresses and finds its leader.

A client starts with the servers that the user gave, and learns others from the nodes. To find the leader it polls all
of them concurrently. A hung server delays no other, so writes resume as soon as a leader is elected (P9). A node that
lacks the log ends the search. Each log has its own `Servers` (`logs`).

Nodes may return with new addresses, so the client keeps learning. At `SERVERS_MAX` it evicts the server that has been
failing longest, then untried ones, then reachable ones. It never evicts those that the user gave.
"""

from __future__ import annotations

import logging
import math
import ssl
import weakref
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import groupby

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.network.connection import ConnectionLost, NodeConnection, ask_status
from lanyinglog.client.network.fan_out import fan_out
from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.network.pool import LeaderPool, SpareConnections
from lanyinglog.client.network.subscription_pool import SubscriptionPool
from lanyinglog.client.network.zones import Zones
from lanyinglog.client.read_your_writes import SeenSeqs
from lanyinglog.client.shared_pings import SharedPings
from lanyinglog.client.timing import Timing
from lanyinglog.errors import ConfigError, LanyingError, Unavailable, UnknownLog, UnsupportedVersion
from lanyinglog.format.lineage import Lineage, continues, has_split, shared_with
from lanyinglog.format.routes import MAIN
from lanyinglog.limits import says_full
from lanyinglog.net.address import Address, parse_address
from lanyinglog.net.dialler import expected_cluster
from lanyinglog.wire.replies import Welcome

NO_PROBLEM = "a node has answered earlier requests, but not this one"
ENDED_ERA = "is in an era that a takeover has ended"
RIVAL_ERA = "has another history of this cluster, from a second takeover or restore"
SILENCE_S = 2.0
"""After this long without any answer, ``on_silence`` tells the user why."""
TIMEOUT_FACTOR_MAX = 4
"""The largest multiplier of the connect timeout for a server that keeps failing."""
CONNECTING_MAX = 64
"""Concurrent connection attempts per server. With 1,000 at once, all would time out."""
SERVERS_MAX = 64
"""Far more than any cluster has. It bounds what a faulty node can make the client remember."""
welcome_observers: list[Callable[[Address, Welcome], None]] = []
"""They get each welcome to ``main`` that any client of this process accepts, in that client's thread."""


class FailedServers:
    """The servers that were unreachable or refused service since the last success, oldest failure first.

    All are kept: a client that avoided only the latest would alternate between two bad servers.
    """

    def __init__(self) -> None:
        self._order: dict[Address, None] = {}

    def note(self, address: Address) -> None:
        """Records a failure of ``address``, so that it is tried last."""
        self._order.pop(address, None)
        self._order[address] = None

    def clear(self) -> None:
        self._order.clear()

    def ranks(self, addresses: Sequence[Address]) -> dict[Address, int]:
        """Ranks ``addresses``: 0 without a failure, highest for the latest failure. Forgets all other addresses."""
        known = set(addresses)
        self._order = {address: None for address in self._order if address in known}
        return dict.fromkeys(addresses, 0) | {address: rank for rank, address in enumerate(self._order, 1)}


class ClusterPin:
    """Pins a client to the cluster of the first server that answers."""

    def __init__(self) -> None:
        self.cluster: str | None = None
        self._lineage: Lineage = ()
        self._holders: set[tuple[Address, str]] = set()  # up to `SERVERS_MAX` nodes that have answered with it
        self.own_lineage: Callable[[], Lineage] = tuple
        """That of the node in which this client runs. Other clients may follow a cluster that was set up anew."""

    def accepts(self, welcome: Welcome, address: Address | None = None) -> bool:
        """Whether the server that sent ``welcome`` belongs to the pinned cluster.

        The user's list may mix two clusters by mistake. A cluster restored from a backup of the pinned one replaces it
        permanently. So does a takeover, although it keeps the name. Of two takeovers of one era, the first seen stays.
        But a node that had the known history at this ``address``, and now has another, was restored again. Its name
        counts too, because one address may lead to both sites of two takeovers.
        """
        lineage = welcome.lineage or ()
        node = None
        if address and lineage:
            node = (address, welcome.node)
        if node in self._holders and has_split(lineage, self._lineage):
            self.cluster, self._lineage = welcome.cluster, ()
        if self.cluster is None or continues(self._lineage or lineage[:1], lineage):
            self.cluster = welcome.cluster
        if welcome.cluster != self.cluster or continues(lineage, self._lineage) or has_split(lineage, self._lineage):
            return False
        if lineage and lineage != self._lineage:
            self._lineage, self._holders = lineage, set()
        if node and len(self._holders) < SERVERS_MAX:
            self._holders.add(node)
        return True

    def is_unrelated(self, welcome: Welcome) -> bool:
        """Whether ``welcome`` is of another cluster. Names alone can't tell: staging may have that of production."""
        if self._lineage and welcome.lineage and self._lineage[0] != welcome.lineage[0]:
            return True
        return welcome.cluster != self.cluster

    def refusal(self, welcome: Welcome, address: Address | None = None) -> str | None:
        """Says why the server that sent ``welcome`` is not accepted. None if it is."""
        own = {era.id for era in self.own_lineage()}
        if own and welcome.lineage and own.isdisjoint(era.id for era in welcome.lineage):
            return "keeps another log than this node"
        if self.accepts(welcome, address):
            return None
        if welcome.cluster != self.cluster:
            return f"belongs to cluster {welcome.cluster}, not to {self.cluster}"
        if continues(welcome.lineage or (), self._lineage):
            return ENDED_ERA
        return RIVAL_ERA


class Servers:
    """The servers of one log, as one client knows them."""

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
        """``on_silence`` is called once, with the reason, if no server has answered after `SILENCE_S`. Subscriptions
        prefer servers in ``zone``.
        """
        self.log = log
        self.timing = timing
        self.link = Link(anyio.current_time)
        self.is_closed = False
        """Whether its client is closed. Calls of other tasks may still be running, and must not connect again."""
        self.pin = ClusterPin()
        self.tls = tls
        self.on_welcome: Callable[[NodeConnection], Awaitable[None]] | None = None
        """Gets each new connection before its user does. It may raise `ConnectionLost`."""
        self.given = frozenset(addresses)
        """The servers that the user named. Subscriptions prefer them."""
        self.addresses = list(dict.fromkeys(addresses))
        self.zones: Zones[Address] = Zones(zone)
        self.leader: Address | None = None
        """The last known leader, or None if it may have changed."""
        self._reading_at: Address | None = None
        self.named_leader: str | None = None
        """The address to which a follower has last redirected."""
        self.last_problem = "no server has answered yet"
        """The latest problem, for error messages. It is `NO_PROBLEM` after a success."""
        self.unanswered: str | None = ""
        """Why no server has answered yet: empty before the first attempt, None after the first answer."""
        self._on_silence = on_silence or _warn
        self._first_tried_at: float | None = None
        self._reached: dict[Address, None] = {}  # servers whose last attempt succeeded, oldest first
        self._failing: dict[Address, int] = {}  # consecutive failures per server, longest failing first
        self._incompatible: dict[Address, UnsupportedVersion] = {}  # servers with another protocol version
        self._named: dict[Address, set[Address]] = {}  # the other members, as each given server has last named them
        self._connect_slots: dict[Address, anyio.Semaphore] = {}  # limit concurrent connection attempts
        servers = weakref.proxy(self)  # a node makes one for each survey, and may never free a cycle
        self.spare = SpareConnections(lambda: servers.leader)
        self.pool = LeaderPool(lambda: servers.reuse_leader(), self.spare.keep)
        """Connections for `publish_once` and `publish_later`, of which thousands may run concurrently."""
        self.subscriptions = SubscriptionPool(lambda: servers.lineage)
        self.replays = SubscriptionPool(lambda: servers.lineage)
        """Connections for the replays that would block those of `subscriptions`."""
        self.pings = SharedPings(timing)
        """The liveness check of subscriptions."""
        self.seen = SeenSeqs()
        self.lineage: Lineage = ()
        """The newest eras of the log that a server has named."""

    def learn(self, text: str | None) -> Address | None:
        """Adds a client address that a node has reported. Returns None if it is invalid or the list is full."""
        try:
            address = parse_address("leader_client", text) if text else None
        except ConfigError:
            return None
        if address is None or address in self.addresses:
            return address
        if len(self.addresses) >= SERVERS_MAX and not self._forget_one():
            return None
        self.addresses.append(address)
        return address

    def _forget_one(self) -> bool:
        """Evicts one server. Returns False if none may be evicted."""
        untried = (address for address in self.addresses if address not in self._reached)
        for address in (*self._failing, *untried, *self._reached):
            if address not in self.given and address != self.leader:
                self.addresses.remove(address)
                self.zones.forget(address)
                for known in (self._failing, self._reached, self._incompatible, self._connect_slots):
                    known.pop(address, None)
                return True
        return False

    def forget_leader(self, address: Address) -> None:
        if self.leader == address:
            self.leader = None

    async def learn_members(self, conn: NodeConnection, within_s: float | None = None) -> dict[str, object]:
        """Fetches the node's status, learns the members' addresses and zones from it, and returns it.

        Raises `ConnectionLost` after ``within_s``, by default `Timing.silence_s`.
        """
        ask = partial(ask_status, conn, self.log)
        status = await conn.within(f"{conn.address} did not answer", within_s or self.timing.silence_s, ask)
        hint, peers = status.get("leader_client"), status.get("peers")
        if isinstance(hint, str):
            self.learn(hint)
        named: set[Address] = set()
        if not isinstance(peers, dict):
            peers = {}
        for peer in peers.values():
            if not isinstance(peer, dict):
                continue
            text = peer.get("client")
            if not isinstance(text, str):
                continue
            address = self.learn(text)
            if address is not None:
                self.zones.note(address, peer.get("zone"))
                named.add(address)
        if conn.address in self.given:
            self._named[conn.address] = named
        self.zones.note(conn.address, status.get("zone"))
        return status

    def may_be_balancer(self, address: Address) -> bool:
        """Whether a new connection to ``address`` is the only hope of reaching the other members."""
        named = self._named.get(address)
        return bool(named and named <= {address, *(self._failing.keys() - self.given)})

    async def try_open(self, address: Address) -> NodeConnection | None:
        """Connects to ``address``, or returns None.

        Raises `UnsupportedVersion` if every server is incompatible, and `Unavailable` if the client is closed.
        """
        if self.is_closed:
            await raise_closed()
        if self._first_tried_at is None:
            self._first_tried_at = anyio.current_time()
        failures = self._failing.get(address, 0)
        try:
            async with self._connect_slots.setdefault(address, anyio.Semaphore(CONNECTING_MAX)):
                if self._failing.get(address, 0) > failures:
                    return None  # an attempt ahead of this one has just failed
                conn = await self._open_pinned(address, self.timing_for(address))
        except ConnectionLost as error:
            self.last_problem = str(error)
            self._note_silence()
            self._incompatible.pop(address, None)
            self._note(address, reached=False)
            return None
        except UnsupportedVersion as error:
            self.unanswered = None
            self.last_problem = f"{address}: {error.message}"
            self._incompatible[address] = error
            self._note(address, reached=False)
            if self._incompatible.keys() >= set(self.addresses):
                raise UnsupportedVersion(self.last_problem) from error
            return None
        self.unanswered = None
        self._incompatible.pop(address, None)
        self._note(address, reached=True)
        self.learn(conn.welcome.leader_client)
        return conn

    def _note_silence(self) -> None:
        if self.unanswered is None:
            return
        self.unanswered = self.last_problem
        if self._first_tried_at is not None and anyio.current_time() - self._first_tried_at >= SILENCE_S:
            self._first_tried_at = math.inf
            self._on_silence(self.last_problem)

    def timing_for(self, address: Address) -> Timing:
        """Returns longer timeouts for a server that has failed. It may only be overloaded, and clients that time out
        and reconnect would keep it so. A slow link gets longer ones too.
        """
        failures, timing = self._failing.get(address, 0), self.timing
        factor = max(min(2**failures, TIMEOUT_FACTOR_MAX), self.link.patience)
        lookup_s = timing.lookup_s if failures else timing.connect_s
        return replace(timing, connect_s=factor * timing.connect_s, lookup_s=lookup_s)

    async def _open_pinned(self, address: Address, timing: Timing) -> NodeConnection:
        conn = await self._greet(address, timing)
        try:
            why = self.pin.refusal(conn.welcome, address)
            if why:
                raise ConnectionLost(f"{address} {why}")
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

    async def _greet(self, address: Address, timing: Timing) -> NodeConnection:
        waits_for_dns = self.pin.cluster is None  # an old address may lead to another cluster, which a pin would show
        conn = await NodeConnection.open(address, timing, self.tls, self.link, waits_for_dns)
        if expected_cluster(address, conn.welcome.cluster) != conn.welcome.cluster and self.pin.cluster is None:
            await conn.aclose()
            raise ConnectionLost(f"{address} can't be looked up, and its last IP address now leads to another cluster")
        return conn

    async def locate(self) -> None:
        """Returns once `addresses` has servers of the log. It has no timeout. Raises `UnknownLog`."""

    def _note(self, address: Address, *, reached: bool) -> None:
        failures = self._failing.get(address, 0)
        if reached:
            self._failing.pop(address, None)
        else:
            self._reached.pop(address, None)
        if address not in self.addresses:
            return  # evicted meanwhile
        if reached:
            self._reached.setdefault(address)
        else:
            self._failing[address] = failures + 1

    async def open_leader(self) -> NodeConnection:
        """Connects to the leader. It has no timeout, so the caller must set one.

        Raises `UnsupportedVersion` or `UnknownLog` if no node could ever serve this client.
        """
        while True:
            conn = await _Search(self).run()
            if conn is not None:
                return conn
            await anyio.sleep(self.timing.backoff_max_s)

    async def reuse_leader(self, *, confirm: bool = False) -> NodeConnection:
        """A spare connection, or else `open_leader`. With ``confirm``, its node has just said that it still leads."""
        conn = await self.spare.take()
        if conn is not None:
            is_fit = False
            try:
                with suppress(ConnectionLost, LanyingError):
                    is_fit = not confirm or (await self.leads(conn) and not conn.routes_changed)
            finally:
                if not is_fit:
                    await conn.aclose()
            if is_fit:
                return conn
            self.forget_leader(conn.address)
        return await self.open_leader()

    async def open_for_reading(self, failed: FailedServers) -> NodeConnection:
        """`open_any`, preferring one node for subscriptions and reads.

        A read includes the messages that the client has been given (P11), and another node may have to wait for those.
        """
        conn = await self.open_any(failed, favourite=self._reading_at)
        self._reading_at = conn.address
        return conn

    async def open_any(self, failed: FailedServers, favourite: Address | None = None) -> NodeConnection:
        """Connects to any server, without a timeout, and records the servers that fail.

        Servers without a recent failure come first: those in the client's zone, then those that the user gave. The
        others follow, oldest failure first. Among equals, the ``favourite`` is tried first.
        """
        backoff = self.timing.backoff()
        for address, rank in failed.ranks(self.addresses).items():
            if not rank and self.link.was_silent(address):
                failed.note(address)  # another part of the client has paid that timeout already
        while True:
            ranks = failed.ranks(self.addresses)
            preference = {
                address: (rank, self.zones.is_remote(address), address in self.given) for address, rank in ranks.items()
            }
            # Only equals compete. Otherwise a near server that keeps refusing would always beat a distant one.
            for _, equals in groupby(self.zones.order(ranks, self.given), preference.get):
                candidates = sorted(equals, key=lambda address: address != favourite)
                conn = await self.open_first(candidates, failed)
                if conn is not None:
                    if not self.zones.knows(conn.address):
                        conn = await self._prefer_own_zone(conn, failed)
                    self.zones.warn_if_unknown()
                    return conn
            await anyio.sleep(backoff.next_s())

    async def open_first(self, addresses: Sequence[Address], failed: FailedServers) -> NodeConnection | None:
        """Connects to one of ``addresses``, preferably an early one. Returns None if all fail.

        A server that answered last time may take its whole timeout, since a burst of connections makes it slow.
        """
        opened: list[NodeConnection] = []

        async def attempt(address: Address) -> None:
            conn = await self.try_open(address)
            if conn is None:
                failed.note(address)
            else:
                opened.append(conn)

        def head_start_s(address: Address) -> float:
            if address in self._reached:
                return math.inf
            return self.timing.head_start_s * self.link.patience

        try:
            await fan_out(addresses, attempt, is_enough=lambda: bool(opened), head_start_s=head_start_s)
            if opened:
                return opened.pop(0)
            return None
        finally:
            for conn in opened:
                await conn.aclose()

    async def _prefer_own_zone(self, conn: NodeConnection, failed: FailedServers) -> NodeConnection:
        """Swaps the connection for one in the client's zone, if the connected node knows a reachable node there."""
        in_zone = None
        try:
            await self._ask_health(conn)
            ranks = failed.ranks(self.addresses)
            if self.zones.is_remote(conn.address):
                near = [
                    address
                    for address in self.zones.order(ranks)
                    if not ranks[address] and not self.zones.is_remote(address)
                ]
                in_zone = await self.open_first(near, failed)
            return in_zone or conn
        except (ConnectionLost, LanyingError):
            return conn  # the caller meets the error on first use
        except BaseException:
            await conn.aclose()
            raise
        finally:
            if in_zone is not None:
                await conn.aclose()

    async def _ask_health(self, conn: NodeConnection) -> bool:
        """Whether the node has a leader and has caught up. Also learns the members from it."""
        status = await self.learn_members(conn)
        return status.get("leader") is not None and status.get("catch_up") is None

    async def zone_is_healthy(self) -> bool:
        healthy: list[Address] = []

        async def ask(address: Address) -> None:
            conn = None
            try:
                conn = await self.try_open(address)
                if conn is not None and await self._ask_health(conn):
                    healthy.append(address)
            except (ConnectionLost, LanyingError) as error:
                self.last_problem = str(error)
            finally:
                if conn is not None:
                    await conn.aclose()

        near = [server for server in self.addresses if not self.zones.is_remote(server)]
        await fan_out(near, ask, is_enough=lambda: bool(healthy), head_start_s=lambda _: self.timing.head_start_s)
        return bool(healthy)

    async def leads(self, conn: NodeConnection) -> bool:
        """Whether the node reports that it is the leader. Also learns the members from it."""
        status = await self.learn_members(conn, self.timing_for(conn.address).connect_s / self.link.patience)
        if status.get("role") == "leader":
            return True
        if conn.welcome.edge:
            self.last_problem = f"the edge {conn.address} can't serve the log {self.log}: {status.get('catch_up')}"
            return False
        hint = status.get("leader_client")
        if isinstance(hint, str):
            self.named_leader = hint
        if hint:
            self.last_problem = f"{conn.address} redirects to {hint}"
        else:
            self.last_problem = f"{conn.address} knows no leader"
        return False


def _warn(why: str) -> None:
    logging.getLogger("lanyinglog").warning("no server has answered yet; still retrying: %s", why)


class _Search:
    """One search for the leader. There is a task for each server, and the first success ends all."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._watched: set[Address] = set()
        self._refusals: dict[str, str] = {}  # what each full server has said, by its address
        self._found: NodeConnection | None = None
        self._error: LanyingError | None = None
        self._tasks: TaskGroup

    async def run(self) -> NodeConnection | None:
        """None if all its addresses have been replaced meanwhile, as those of a log that is created again are."""
        leader = self._servers.leader
        try:
            async with anyio.create_task_group() as self._tasks:
                if leader is not None:
                    self._watch(leader, 0.0)
                for address in list(self._servers.addresses):
                    head_start_s = 0.0 if leader is None else self._servers.timing.head_start_s
                    self._watch(address, head_start_s)
        except BaseException:
            if self._found is not None:
                await self._found.aclose()
            raise
        if self._error is not None:
            raise self._error
        if self._found is None:
            return None
        self._servers.leader = self._found.address
        name = str(self._found.address)
        if not self._servers.last_problem.startswith(name):  # otherwise the problem is about this server already
            self._servers.last_problem = f"the leader, {name}, has not answered"
        return self._found

    def _watch(self, address: Address, delay_s: float) -> None:
        if address not in self._watched and len(self._watched) < SERVERS_MAX:
            self._watched.add(address)
            self._tasks.start_soon(self._poll, address, delay_s)

    async def _poll(self, address: Address, delay_s: float) -> None:
        """Polls one server, keeping the connection while there is no leader. A new connection costs a node far more
        than a status request, and all clients of a cluster search at the same time.
        """
        await anyio.sleep(delay_s)
        timing = self._servers.timing
        backoff = timing.backoff()
        backoff_unreachable = timing.refused_backoff()  # a cluster may name many servers that are gone
        conn: NodeConnection | None = None
        try:
            while self._found is None and address in self._servers.addresses:
                if conn is not None and self._servers.is_closed:
                    await raise_closed()
                is_new = conn is None
                conn = conn or await self._servers.try_open(address)
                leads = None
                if conn is not None:
                    leads = await self._leads(conn)
                self._keep_leaders_refusal(address, is_connected=conn is not None)
                for learnt in list(self._servers.addresses):
                    head_start_s = 0.0 if self._servers.leader is None else self._servers.timing.head_start_s
                    self._watch(learnt, head_start_s)
                if leads and is_new and self._found is None and self._error is None:
                    self._found, conn = conn, None
                    self._tasks.cancel_scope.cancel()
                    return
                if leads is False and self._servers.may_be_balancer(address):
                    leads = None  # with the longer pauses, because it may also be the last node that is up
                # It failed, its welcome is too stale to publish with, or a load balancer may have a better edge.
                if conn is not None and (leads is not False or conn.welcome.edge):
                    await conn.aclose()
                    conn = None
                if leads is None:
                    await anyio.sleep(backoff_unreachable.next_s())
                elif not leads:
                    await anyio.sleep(backoff.next_s())
            self._watched.discard(address)  # it may have been evicted, and may be learnt again
        except (UnsupportedVersion, UnknownLog, Unavailable) as error:
            self._error = error if self._found is None else None
            self._tasks.cancel_scope.cancel()
        finally:
            if conn is not None:
                await conn.aclose()

    def _keep_leaders_refusal(self, address: Address, *, is_connected: bool) -> None:
        """Called after each poll. Otherwise an error would name whichever server was polled last, and not the cause."""
        servers = self._servers
        self._refusals.pop(str(address), None)
        if not is_connected and says_full(servers.last_problem):
            self._refusals[str(address)] = servers.last_problem
        for refuser, refusal in self._refusals.items():
            if servers.named_leader in (None, refuser):
                servers.last_problem = refusal

    async def _leads(self, conn: NodeConnection) -> bool | None:
        """Whether the node is the leader. None if it did not answer."""
        try:
            return await self._servers.leads(conn)
        except UnknownLog:
            raise
        except (ConnectionLost, LanyingError) as error:
            self._servers.last_problem = str(error)
        return None
