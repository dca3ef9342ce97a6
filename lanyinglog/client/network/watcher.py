"""Applies the rule of `liveness` to a connection: it pings, dials the spare connection, and ends the silent one.

A connection on which nobody waits has no timer. Those of subscriptions ping in turns (`ping_turns`), and each at least
once in `Timing.idle_s`.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NoReturn, Protocol

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.eventloop import Alarm, clock
from lanyinglog.client.network.client_state import Need, StateTracker
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.link_quality import QUEUE_BYTES
from lanyinglog.client.network.liveness import STEPS, CheckResult, Liveness, Observation, Spare, State
from lanyinglog.client.network.node_table import NodeTable
from lanyinglog.client.network.ping_turns import Pinger, PingGroup
from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError
from lanyinglog.net.address import Address

QUIET_STEPS = 5
"""A node that pushes nothing is pinged after this many `STEPS`. A worker's heartbeat comes sooner, and spares that."""
REDIAL_S = 2.5
"""A spare connection that is no better is given up after this long, because another node may lead by then."""
PROVING_SILENCES = 2
"""After this many `Timing.silence_s`, an acknowledgement on a spare shows that replacing has helped. An earlier
acknowledgement on a spare proves nothing: a late server has had the resent write for longer."""
FAST_GREETING_S = 0.15
"""A connection whose greeting took less is not on a slow link. No slow link carries a hello and its welcome in less."""


class Watchers:
    """All running watchers of one client."""

    def __init__(self) -> None:
        self.running: dict[Watcher, None] = {}

    def connections(self, need: Need) -> list[NodeConnection]:
        return [watcher._conn for watcher in self.running if watcher._need is need]

    def has_answering(self, need: Need, nodes: NodeTable) -> bool:
        """Whether a connection to one of ``nodes`` meets ``need``, and is not silent.

        That of an unread subscription does not count: it takes no call, and so its silence would never be noticed.
        """
        for watcher in self.running:
            if watcher._need is not need or watcher._servers.nodes is not nodes:
                continue
            is_unread = watcher.has_streams and not watcher._is_waiting()
            if watcher._conn.silent_at is None and not is_unread:
                return True
        return False

    @property
    def may_fill_link(self) -> bool:
        """Whether a suspect connection has so much unconfirmed that new connections may wait behind it."""
        for watcher in self.running:
            may_be_slow = watcher._conn.greeting_s >= FAST_GREETING_S
            if may_be_slow and watcher._state >= State.SUSPECT and watcher._unconfirmed_bytes() > QUEUE_BYTES:
                return True
        return False


class WatchedServers(Protocol):
    """What a watcher needs of `discovery.Servers`."""

    nodes: NodeTable
    timing: Timing
    watchers: Watchers
    tracker: StateTracker

    async def open_spare(self, need: Need, suspect: NodeConnection) -> NodeConnection: ...

    def offer_spare(self, need: Need, spare: NodeConnection) -> bool: ...

    def note_loss(self, address: Address, need: Need | None, error: ConnectionLost) -> None: ...


class Watcher:
    """Watches ``conn`` while `run` runs and another task receives. A spare connection must meet ``need``.

    Without a ``need``, only this node will do, and the connection ends as soon as it is silent.
    """

    def __init__(
        self,
        servers: WatchedServers,
        conn: NodeConnection,
        need: Need | None,
        *,
        is_reply_due: Callable[[], bool] = lambda: False,
        awaits_pushes: Callable[[], bool] = lambda: False,
        unconfirmed_bytes: Callable[[], int] = lambda: 0,
        on_recovery: Callable[[], None] = lambda: None,
        silence_s: float | None = None,
    ) -> None:
        self._servers = servers
        self._conn = conn
        self._node = (conn.address, conn.welcome.node)  # one address may be that of a balancer
        self._need = need
        self._is_reply_due = is_reply_due
        self._awaits_pushes = awaits_pushes
        self._unconfirmed_bytes = unconfirmed_bytes
        self._on_recovery = on_recovery
        self._silence_s = silence_s or servers.timing.silence_s
        self._liveness = Liveness(self._silence_s, conn.greeting_s)
        self._now = clock()
        self._state = State.ANSWERING
        self._check_due = Alarm()
        self._ping_due = Alarm()
        self._is_parked = False
        self._began_at = self._reply_due_since = self._checked_at = self._now()
        self._kept_s_max = 0.0 if need is None else math.inf
        self._search: anyio.CancelScope | None = None
        self._spare: NodeConnection | None = None
        self._group: PingGroup | None = None
        self._pinged_at = math.inf
        self._died_with_another = False
        self.has_streams = False
        """Whether the connection is in use even while nobody waits, as that of an unread subscription is."""

    def expect_reply(self) -> None:
        """Starts the timer for a reply, unless one is due already. Call it before a request is counted by
        ``is_reply_due``.
        """
        if not self._is_reply_due():
            self._reply_due_since = self._now()
            self.expect_pushes()

    def expect_pushes(self) -> None:
        """Wakes the watcher if it has no timer. Call it whenever ``awaits_pushes`` turns true."""
        if self._is_parked:
            self._check_due.ring()

    def give_up_within(self, timeout: float) -> None:
        """Keeps a silent connection no longer than a user's ``timeout``, which counts from `conn.silent_at`."""
        self._kept_s_max = min(self._kept_s_max, timeout)

    async def run(self) -> NoReturn:
        """Watches the connection, and raises `ConnectionLost` when it is replaced or gone. Its user then connects as
        after any loss.
        """
        self._servers.watchers.running[self] = None
        try:
            with self._servers.tracker.connected():
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._send_pings)
                    await self._check_until_lost(tasks)
                    tasks.cancel_scope.cancel()
        finally:
            del self._servers.watchers.running[self]
            self._leave_group()
            self._conn.on_heard = None
            self._conn.unconfirmed_bytes = self._unconfirmed_bytes()
            self._release_user()
            await self._hand_over_spare()
        if self._died_with_another:
            raise ConnectionLost(f"the idle connection to {self._conn.address} may have died with another")
        raise self._silence()

    def _release_user(self) -> None:
        """Drops the callbacks. They form a cycle with the connection's user, and a node may never free a cycle."""
        self._is_reply_due = self._awaits_pushes = self._unconfirmed_bytes = lambda: False
        self._on_recovery = lambda: None

    def _silence(self) -> ConnectionLost:
        return ConnectionLost(f"{self._conn.address} was silent for {self._silence_s:g} s", FailureKind.SILENT)

    async def _send_pings(self) -> NoReturn:
        """Sends a ping whenever one is due. This is a task of its own, because a frozen node can block a write."""
        while True:
            await self._ping_due.wait(math.inf)
            while not await self._conn.ping():  # noqa: ASYNC110  # an event would slow down every write
                await anyio.sleep(self._silence_s / STEPS)

    async def _check_until_lost(self, tasks: TaskGroup) -> None:
        while not self._died_with_another:
            verdict = self._check(tasks)
            if verdict.state >= State.REPLACED:
                return
            self._is_parked = verdict.check_at == math.inf
            await self._check_due.wait(verdict.check_at)

    def _check(self, tasks: TaskGroup) -> CheckResult:
        now = self._now()
        verdict = self._liveness.check(now, self._observe())
        before, self._state = self._state, verdict.state
        if verdict.must_ping:
            self._pinged_at = now
            self._ping_due.ring()
        if before < State.LATE <= verdict.state:
            self._conn.on_heard = self._check_due.ring
            self._alert_siblings()
        if before < State.SUSPECT <= verdict.state and self._need is not None:
            self._search = anyio.CancelScope()
            tasks.start_soon(self._dial_spare, self._need, self._search)
        if before < State.SILENT <= verdict.state:
            self._note_silence()
        if verdict.state is State.GONE and self._search is not None and self._conn.welcome.edge:
            self._conn.link.replacements.reset()  # at a leader, further resends would only add to its load
        if before >= State.LATE:
            self._conn.extend_limits(now - self._checked_at)
        if verdict.state < before:
            self._note_recovery(tasks)
        self._checked_at = now
        return verdict

    def _observe(self) -> Observation:
        link = self._conn.link
        reply_due_since = self._reply_due_since if self._is_reply_due() else None
        return Observation(
            self._conn.heard_at,
            reply_due_since,
            self._quiet_s_max(),
            link.queue_s,
            self._unconfirmed_bytes(),
            link.wants_small_frames,
            self._kind_of_spare(),
            self._kept_s_max,
            link.replacements.are_futile,
        )

    def _note_silence(self) -> None:
        self._conn.proven_after = math.inf
        self._conn.silent_at = self._liveness.silent_at
        self._servers.note_loss(self._conn.address, self._need, self._silence())
        # Idle connections may have died too, as after a change of network. Each would cost its next user a wait.
        silence_began_at = self._conn.silent_at - self._silence_s
        for other in self._servers.watchers.running:
            is_unheard = other._node == self._node or other._conn.heard_at < silence_began_at
            if other is not self and is_unheard and not other._is_waiting():
                other._end_if_idle()

    def _end_if_idle(self) -> None:
        if not self.has_streams:
            self._died_with_another = True
            self._check_due.ring()

    def _note_recovery(self, tasks: TaskGroup) -> None:
        self._conn.on_heard = self._conn.silent_at = None
        has_other_edges = self._conn.welcome.edge and len(self._servers.nodes.addresses) > 1
        if has_other_edges and self._conn.link.replacements.are_futile:
            self._liveness.forget_round_trip()
            self._conn.link.replacements.note_late_edge()
        if self._search is not None:
            self._search.cancel()
        spare, self._spare = self._spare, None
        if spare is not None:
            tasks.start_soon(spare.aclose)
        self._on_recovery()

    # ------------------------------------------------------------------------------------------------ the spare
    async def _dial_spare(self, need: Need, search: anyio.CancelScope) -> None:
        with search:
            try:
                await self._offer_spares(need, search)
            except LanyingError:
                self._kept_s_max = 0.0  # no node will do, and the connection's user learns why when it connects
                self._check_due.ring()
        if search.cancel_called:
            self._servers.tracker.note_served()

    async def _offer_spares(self, need: Need, search: anyio.CancelScope) -> None:
        link = self._conn.link
        while True:
            spare = await self._servers.open_spare(need, self._conn)
            if search.cancel_called:
                await spare.aclose()
                return
            if spare.welcome.edge or spare.welcome.node == self._conn.welcome.node:
                link.replacements.note_spare(self._began_at, link.queue_s)
            spare.proven_after = self._now() + PROVING_SILENCES * self._silence_s
            self._spare = spare
            self._check_due.ring()
            if not link.replacements.are_futile or self._kind_of_spare() is Spare.OTHER_NODE:
                return
            await anyio.sleep(REDIAL_S + link.queue_s)
            self._spare = None
            await spare.aclose()

    def _kind_of_spare(self) -> Spare:
        if self._spare is None:
            return Spare.NONE
        if self._spare.welcome.node == self._conn.welcome.node:
            return Spare.SAME_NODE
        is_behind_balancer = self._spare.address == self._conn.address
        if self._spare.welcome.edge and is_behind_balancer and self._conn.link.replacements.are_futile:
            return Spare.SAME_NODE  # both forward to one leader, and the client can't ask for its own edge
        return Spare.OTHER_NODE

    async def _hand_over_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is None or self._need is None:
            return
        if not self._servers.offer_spare(self._need, spare):
            await spare.aclose()

    # --------------------------------------------------------------------------- other connections to the node
    def _is_waiting(self) -> bool:
        return self._is_reply_due() or self._awaits_pushes()

    def check_soon(self) -> None:
        self._check_due.ring()

    def doubt(self, silent_at: float) -> None:
        """Has a connection that waits ping at once, because its node may be silent at ``silent_at``. See
        `Liveness.doubt`.
        """
        if self._is_waiting() and self._state is State.ANSWERING:
            self._liveness.doubt(silent_at)
            self.check_soon()

    def _alert_siblings(self) -> None:
        siblings: list[Pinger] = [other for other in self._servers.watchers.running if other._node == self._node]
        if self._group is not None:
            siblings += self._group.members
        for sibling in siblings:
            sibling.doubt(self._liveness.silent_at)

    def _quiet_s_max(self) -> float:
        if not self._awaits_pushes():
            self._leave_group()
            return math.inf
        quiet_s = self._silence_s * QUIET_STEPS / STEPS
        if self._need is not Need.ANY_NODE:
            return quiet_s
        heard_at = self._conn.heard_at
        if self._group is None:
            node = (self._node, self._silence_s)
            self._group = PingGroup.join(self, node=node, client=self._servers.watchers, heard_at=heard_at)
        if heard_at >= self._pinged_at:
            self._pinged_at = math.inf
            if self._group.in_turn is self:
                self._group.pass_turn(heard_at)
        if self._group.in_turn is not self:
            return self._servers.timing.idle_s
        return quiet_s + max(0.0, self._group.heard_at - heard_at)

    def _leave_group(self) -> None:
        group, self._group = self._group, None
        if group is not None:
            group.leave(self)
