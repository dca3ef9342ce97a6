"""`Servers`: the nodes of one log, as the rest of the client sees them. Each log has its own (`logs`).

It finds the leader or any node, keeps the connections that are shared, and knows since when it has found none.
"""

from __future__ import annotations

import ssl
import weakref
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.network.client_state import Need, keeps_timeouts
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.dialling import TIMEOUT_FACTOR_MAX, NodeDialler
from lanyinglog.client.network.failures import ConnectionLost, FailureKind, NodeFailure
from lanyinglog.client.network.leader_search import HeadStart, LeaderSearch
from lanyinglog.client.network.liveness import HANDSHAKE_ROUND_TRIPS
from lanyinglog.client.network.node_search import NodeSearch
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.network.pool import CallPool
from lanyinglog.client.network.subscription_pool import SubscriptionPool
from lanyinglog.client.read_your_writes import SeenSeqs
from lanyinglog.client.timing import Timing
from lanyinglog.client.write_marks import WriteMarks
from lanyinglog.errors import LanyingError, NotLeader, Outcome, Unavailable
from lanyinglog.net.address import Address

SPARE_S = 1.5
"""How long a spare connection waits for the user of the silent one, which comes after a backoff."""
PROBE_AFTER_S = 2.0
"""When a client with ``fail_fast_after`` begins searches of its own. An election is over by then (P9)."""


class Servers(NodeDialler):
    """Finds the leader or any node of one log, and keeps the connections that calls and subscriptions share.

    Subscriptions prefer the servers in ``zone``.

    Invariants, beside those of `NodeDialler`

    1. A spare connection goes to one caller with the need that it meets, or is closed after `SPARE_S` at the latest.
    2. Each need in `_lacking_since` is in `_probed`, and no need has more than one `_probe`.
    3. Without running `tasks`, it accepts no spare and starts no probe.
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
        super().__init__(addresses, log=log, timing=timing, tls=tls, on_silence=on_silence, zone=zone)
        self.tasks: TaskGroup | None = None
        """The task group of its client. Without it, no connection outlasts its call."""
        self.seen = SeenSeqs()
        """The newest seqs that the client has seen in this log, which its reads must include (P11)."""
        self.write_marks = WriteMarks()
        self._reading_at: Address | None = None
        """The server that `open_for_reading` has last reached, and prefers the next time."""
        self._spares: dict[NodeConnection, Need] = {}
        """The spare connections that nobody has taken yet, each with the need that it meets."""
        self._lacking_since: dict[Need, float] = {}
        """Since when no node has met each need. It is kept only with ``fail_fast_after``."""
        self._probed: set[Need] = set()
        """The needs for which a `_probe` runs."""
        servers = weakref.proxy(self)  # a node makes one for each survey, and may never free a cycle
        self.failed_calls = FailedServers()
        """The servers that `calls_to_any` avoids."""
        self.calls_to_leader = CallPool(servers, Need.LEADER, lambda: servers.open_leader())
        """The shared connections for calls that only the leader can answer."""
        self.calls_to_any = CallPool(servers, Need.ANY_NODE, lambda: servers.open_any(servers.failed_calls))
        """The shared connections for calls that any node can answer."""
        self._calls_by_node: weakref.WeakValueDictionary[Address, CallPool] = weakref.WeakValueDictionary()
        """The pools of `calls_to`, each for as long as it is in use."""
        self.subscriptions = SubscriptionPool(lambda: servers.lineage)
        """The connections that subscriptions share."""
        self.replays = SubscriptionPool(lambda: servers.lineage)
        """Connections for the replays that would block those of `subscriptions`."""

    def calls_to(self, address: Address) -> CallPool:
        """The pool for questions to one node. Its calls raise `ConnectionLost` if that can't be reached."""
        return self._calls_by_node.setdefault(address, CallPool(self, None, partial(self.open, address)))

    async def locate(self) -> None:
        """Returns once `nodes` has servers of the log. It has no timeout. Raises `UnknownLog`."""

    # ------------------------------------------------------------------------------------------------ connecting
    async def open_leader(self) -> NodeConnection:
        """Connects to the leader. It has no timeout, so the caller must set one.

        Raises `UnsupportedVersion` or `UnknownLog` if no node could ever serve this client.
        """
        spare = self._take_spare(Need.LEADER)
        if spare is not None:
            self.nodes.note_leader(spare.address)
            return spare
        return await self._search(Need.LEADER, partial(self._find_leader, self._leaders_head_start()))

    def _leaders_head_start(self) -> HeadStart:
        """Returns the head start of the last known leader in a search, if one is known. A leader that has just answered
        gets the time of its handshake, or each further connection would dial all.
        """
        leader = self.nodes.leader
        if leader is None:
            return HeadStart()
        heard_since = anyio.current_time() - self.timing.head_start_s
        for conn in self.watchers.connections(Need.LEADER):
            if conn.address == leader and conn.heard_at >= heard_since - conn.greeting_s:
                return HeadStart((leader,), self.timing.connect_s + TIMEOUT_FACTOR_MAX * conn.greeting_s)
        return HeadStart((leader,), self.timing.head_start_s)

    async def open_any(self, failed: FailedServers, favourite: Address | None = None) -> NodeConnection:
        """Connects to any server, without a timeout. See `NodeTable.candidates`."""
        spare = self._take_spare(Need.ANY_NODE)
        if spare is not None:
            return spare
        return await self._search(Need.ANY_NODE, partial(self._find_any, failed, favourite))

    async def open_for_reading(self, failed: FailedServers) -> NodeConnection:
        """Connects to any server, as `open_any` does, but prefers the one that subscriptions and reads have last used.

        A read includes the messages that the client has been given (P11), and another node may have to wait for those.
        """
        conn = await self.open_any(failed, favourite=self._reading_at)
        self._reading_at = conn.address
        return conn

    async def _search(self, need: Need, find: Callable[[], Awaitable[NodeConnection]]) -> NodeConnection:
        self._note_lacking(need, anyio.current_time())
        with self.tracker.searching():
            if self.tracker.has_searched_in_vain:  # a frozen node causes no failure within a short call
                self.tracker.note_failure(self.nodes.cause or self._no_answer(), is_unauthorized=False)
            conn = await find()
        self._lacking_since.pop(need, None)
        return conn

    def _no_answer(self) -> NodeFailure:
        address = self.nodes.leader or next(iter(self.nodes.addresses), "")
        return NodeFailure(str(address), FailureKind.TIMEOUT, "no node has accepted a connection in time")

    async def _find_leader(self, head_start: HeadStart) -> NodeConnection:
        while True:
            conn = await LeaderSearch(self, head_start).run()
            if conn is not None:
                return conn
            await anyio.sleep(self.timing.backoff_max_s)

    async def _find_any(self, failed: FailedServers, favourite: Address | None) -> NodeConnection:
        return await NodeSearch(self, failed, favourite).run()

    # ----------------------------------------------------------------------------------------- spare connections
    async def open_spare(self, need: Need, suspect: NodeConnection | None) -> NodeConnection:
        """Opens a spare connection that meets ``need``, beside the late connection ``suspect``. It may lead to another
        server, or to the same.
        """
        if need is Need.LEADER:
            return await self._search(need, partial(self._find_leader, self._spares_head_start(suspect)))
        failed = FailedServers()
        if suspect is not None:
            failed.note(suspect.address)
        return await self._search(need, partial(self._find_any, failed, self._reading_at))

    def _spares_head_start(self, suspect: NodeConnection | None) -> HeadStart:
        if suspect is None:
            return HeadStart()
        untried = self.nodes.without_recent_failure(anyio.current_time()) - {suspect.address}
        if suspect.welcome.edge and untried:  # an edge greets even if its own link to the leader is stalled
            return HeadStart(tuple(untried), self.timing.head_start_s)
        if self.link.replacements.are_frequent(self.link.queue_s):
            # If the suspect's server still greets, it is only late, like those before it.
            handshake_s = HANDSHAKE_ROUND_TRIPS * suspect.greeting_s
            return HeadStart((suspect.address,), self.timing.head_start_s + handshake_s)
        if suspect.welcome.edge:
            others = tuple(address for address in self.nodes.addresses if address != suspect.address)
            return HeadStart(others, self.timing.head_start_s)
        return HeadStart()

    def offer_spare(self, need: Need, spare: NodeConnection) -> bool:
        """Keeps ``spare`` for the next who connects. Returns False if the caller must close it instead."""
        if self.tasks is None or self.tasks.cancel_scope.cancel_called:
            return False
        self._spares[spare] = need
        self.tasks.start_soon(self._close_unless_taken, spare)
        return True

    def _take_spare(self, need: Need) -> NodeConnection | None:
        for spare, met in self._spares.items():
            if met is need:
                del self._spares[spare]
                with self.tracker.searching():  # its own search may have ended before the loss was known
                    return spare
        return None

    async def _close_unless_taken(self, spare: NodeConnection) -> None:
        try:
            await anyio.sleep(SPARE_S)
        finally:
            if self._spares.pop(spare, None) is not None:
                await spare.aclose()

    # -------------------------------------------------------------------------------------------------- outcomes
    def note_loss(self, address: Address, need: Need | None, error: ConnectionLost | LanyingError) -> None:
        """Records that a connection that met ``need`` has ended or is silent, or that its node has refused to serve."""
        failure = self.record(address, error)
        if need is not None:
            self.tracker.note_loss(failure)
        if failure.kind is FailureKind.NO_LEADER:
            self._note_lacking(Need.LEADER, anyio.current_time())
        if need is not Need.LEADER:
            return
        if isinstance(error, NotLeader):
            self.nodes.leader = self.nodes.learn(error.hint)
        else:
            self.nodes.forget_leader(address)

    def note_served(self, need: Need) -> None:
        self.nodes.note_served()
        self.tracker.note_served()
        if self._lacking_since:
            self._lacking_since.pop(need, None)
            self._lacking_since.pop(Need.ANY_NODE, None)  # the leader is a node too

    # ---------------------------------------------------------------------------------------------- failing fast
    def check_reachable(self, need: Need, kind: type[Unavailable] = Unavailable, *, suffix: str = "") -> None:
        """Raises ``kind`` if no node has met ``need`` for ``fail_fast_after``. It comes first in a call.

        An open connection still meets it, although the client may be unable to open another.
        """
        fail_fast_s = self.tracker.fail_fast_s
        if fail_fast_s is None or need not in self._lacking_since or keeps_timeouts.get():
            return
        lacking_s = anyio.current_time() - self._lacking_since[need]
        if lacking_s >= fail_fast_s and not self.watchers.has_answering(need, self.nodes):
            error = kind(f"no {need.value} has answered for {lacking_s:.0f} s: {self.nodes.explain()}{suffix}")
            error.outcome = Outcome.DEFINITE
            raise error

    async def require_reachable(self, need: Need, kind: type[Unavailable] = Unavailable) -> None:
        """Raises ``kind`` if no node has met ``need`` for ``fail_fast_after``, as `check_reachable` does, in a task.

        It suspends only before it raises, so that a loop of retries blocks nothing.
        """
        try:
            self.check_reachable(need, kind)
        except Unavailable:
            await anyio.lowlevel.checkpoint()
            raise

    def _note_lacking(self, need: Need, since: float) -> None:
        if self.tracker.fail_fast_s is None or self.tasks is None or self.tasks.cancel_scope.cancel_called:
            return
        self._lacking_since.setdefault(need, since)
        if need not in self._probed:
            self._probed.add(need)
            self.tasks.start_soon(self._probe, need)

    async def _probe(self, need: Need) -> None:
        """Searches for a node that meets ``need`` until an outage is over. Calls that fail at once search for nothing,
        so they would never find that out.
        """
        while need in self._lacking_since:
            since = self._lacking_since[need]
            await anyio.sleep_until(since + PROBE_AFTER_S)
            if self._lacking_since.get(need) != since:
                continue
            if not any(map(self.nodes.is_reached, self.nodes.addresses)):
                for other in Need:  # calls of the other kind need not find that out for themselves
                    self._note_lacking(other, since)
            with suppress(LanyingError):  # the next call gets that error, which says more
                conn = await self.open_spare(need, None)
                self.tracker.note_served()
                await conn.aclose()
            self._lacking_since.pop(need, None)
        self._probed.remove(need)
