"""A task-free stand-in for the product's `session` package, used in runs without trio.

Requests are answered in order. Publishes go to `LogCore.submit`, and their tickets are answered in order as they
resolve, except that none waits for a batch at the gate of conditions. A subscription reads the next page from memory or
disk, and pushes it as an encoded frame. Each acknowledgement is checked before it is sent: the batch must be on the
disks of a majority.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from lanyinglog.errors import Busy, CorruptEntry, LanyingError, NoLeader, Trimmed
from lanyinglog.format.batch import BatchView, parse_batch, with_owner
from lanyinglog.format.lineage import SEQ_MAX, Lineage, shared_with
from lanyinglog.format.owners import token_owner
from lanyinglog.format.results import Page, Stored
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.conditions.gate import ConditionalTicket
from lanyinglog.log.page import PageBuilder
from lanyinglog.log.stored_reads import History
from lanyinglog.session.subscription import ANOTHER_ERA
from lanyinglog.wire.replies import Acked, ConnectionLimits, Error, Pong, Subscribed, Welcome, encode_push
from lanyinglog.wire.requests import Credit, Hello, Origin, Ping, Publish, Subscribe
from simulator.cluster.condition_reads import ConditionReads
from simulator.cluster.node import Node
from simulator.history import Violation
from simulator.virtual_io.network import Connection

IN_FLIGHT_MAX = 64
"""Unacknowledged batches of one connection."""
PAGE_BYTES_MAX = 400
"""Pages are small, so that subscribers cross many page boundaries."""
LIMITS = ConnectionLimits(producer_window=16, subscriptions_max=8)


@dataclass(slots=True)
class Subscription:
    """A subscription of one connection, with its position."""

    session: Session
    request: int
    filters: tuple[str, ...]
    cursor: int
    credit: int
    reading: bool = False


class Session:
    """The requests of one connection."""

    def __init__(self, connection: Connection, settle: Callable[[Session], None]) -> None:
        self.connection = connection
        self.owner = partial(settle, self)
        """Called when tickets of this connection are resolved."""
        self.requests: deque[tuple[int, Any]] = deque()
        self.unacknowledged: deque[tuple[int, Ticket, BatchView]] = deque()
        self.subscriptions: dict[int, Subscription] = {}
        self.eras: Lineage = ()
        """The eras that were announced in `Welcome`."""


class SessionServerStub:
    """All client connections to one process of a node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._condition_reads = ConditionReads(node)
        self.sessions: dict[Connection, Session] = {}

    # ------------------------------------------------------------------------------------------------ connections
    def deliver(self, connection: Connection, message: tuple[int, Any]) -> None:
        """Delivers a client's message."""
        if self._node.alive:
            self._node.post(0.0, self._take, connection, message)

    def peer_closed(self, connection: Connection) -> None:
        """Notes that the client is gone. Its publishes may still be committed."""
        if self._node.alive:
            self._node.post(0.0, self._forget, connection)

    def _forget(self, connection: Connection) -> None:
        self.sessions.pop(connection, None)

    def break_all(self) -> None:
        """Breaks every connection, because the process has died."""
        for connection in self.sessions:
            connection.broken()
        self.sessions.clear()

    def _take(self, connection: Connection, message: tuple[int, Any]) -> None:
        session = self.sessions.setdefault(connection, Session(connection, self._settle))
        session.requests.append(message)
        self._work(session)

    def moved(self) -> None:
        """Continues all connections, because there is more to read, or capacity for publishes."""
        for session in self.sessions.values():
            self._node.post(0.0, self._go_on, session)

    def _go_on(self, session: Session) -> None:
        self._work(session)
        for subscription in list(session.subscriptions.values()):
            self._read(subscription)

    # --------------------------------------------------------------------------------------------------- requests
    def _work(self, session: Session) -> None:
        core = self._node.core
        while session.requests:
            request, message = session.requests[0]
            is_publish = isinstance(message, Publish)
            if is_publish and len(session.unacknowledged) >= IN_FLIGHT_MAX:
                return
            if is_publish and not core.batcher.has_capacity:
                self._node.loop.somebody_waits()
                return
            session.requests.popleft()
            try:
                self._answer(session, request, message)
            except LanyingError as error:
                session.connection.to_client((request, Error.of(error)))

    def _answer(self, session: Session, request: int, message: Any) -> None:
        core = self._node.core
        if isinstance(message, Hello):
            session.eras = core.announced_eras
            cluster = self._node.committed_log.cluster
            welcome = Welcome(1, self._node.name, cluster, core.hooks.leader_hint(), LIMITS, lineage=session.eras)
            session.connection.to_client((request, welcome))
        elif isinstance(message, Publish):
            batch = parse_batch(message.batch, idempotency_key=message.idempotency_key, alias=message.alias)
            core.hooks.wants_read = self._condition_reads.wake
            # Two of three producers are users.
            is_user = self._node.env.plan.tables and (user := sum(batch.producer) % 3)
            ticket = core.submit(with_owner(batch, token_owner("app", f"u{user}") if is_user else ""), self._node.now)
            session.unacknowledged.append((request, ticket, batch))
            ticket.notify(session.owner)
            self._node.submitted()
        elif isinstance(message, Subscribe):
            next_seq = max(
                message.start.value if message.start.origin is Origin.SEQ else 1, core.applier.trimmer.first_seq
            )
            subscription = Subscription(session, request, message.filters, next_seq - 1, message.credit_messages)
            session.subscriptions[request] = subscription
            session.connection.to_client((request, Subscribed(next_seq, core.applier.tail.last_seq)))
            self._read(subscription)
        elif isinstance(message, Credit):
            subscription = session.subscriptions.get(request)
            if subscription is not None:
                subscription.credit += message.credit_messages
                self._read(subscription)
        elif isinstance(message, Ping):
            session.connection.to_client((request, Pong()))

    def _settle(self, session: Session) -> None:
        """Answers the leading resolved tickets, and continues the requests that waited for them."""
        env = self._node.env
        if any(isinstance(ticket, ConditionalTicket) for _, ticket, _ in session.unacknowledged):
            session.unacknowledged = deque(sorted(session.unacknowledged, key=lambda one: one[1].result is None))
        while session.unacknowledged and session.unacknowledged[0][1].result is not None:
            request, ticket, batch = session.unacknowledged.popleft()
            result = ticket.result
            if isinstance(result, Stored):
                self._node.invariants.check_acknowledged(self._node, batch, result)
                env.record("ack", ("node", self._node.name), ("client", session.connection.client), f"#{batch.number}")
                session.connection.to_client((request, Acked.of(result)))
            else:
                assert result is not None
                detail = f"#{batch.number} {result.code} {result.outcome}"
                env.record("refuse", ("node", self._node.name), ("client", session.connection.client), detail)
                session.connection.to_client((request, Error.of(result)))
        self._node.post(0.0, self._work, session)

    def check_tickets(self) -> None:
        """Audit 19: a node that does not lead owes no answers, and no batch waits for one beyond its deadline."""
        if not self.sessions:
            return
        waiting = [session for session in self.sessions.values() if session.unacknowledged]
        if not waiting:
            return
        node = self._node
        leads = node.core.replica.leads
        expired = node.now - 2 * node.env.plan.timing.election_timeout_s
        for session in waiting:
            for _, ticket, batch in session.unacknowledged:
                if ticket.result is None and (not leads or ticket.expires_at < expired):
                    detail = f"{node.name} leaves batch {batch.number} of {session.connection.client} without an answer"
                    raise Violation("P7 replies", detail, ("client", session.connection.client), ("node", node.name))

    # ---------------------------------------------------------------------------------------------- subscriptions
    def _read(self, subscription: Subscription) -> None:
        node = self._node
        tail = node.core.applier.tail
        if (
            self._node.installing
            or subscription.reading
            or subscription.credit <= 0
            or tail.last_seq <= subscription.cursor
        ):
            return
        subscription.reading = True
        hot = tail.holds(subscription.cursor + 1)
        delay = 0.0 if hot else node.env.rng.uniform(*node.env.plan.disk_s)
        node.post(delay, self._read_page, subscription, hot)

    def _read_page(self, subscription: Subscription, hot: bool) -> None:
        """Does what `LogReader.read` does. A read from disk runs in a thread, so the loop may have gone on since."""
        subscription.reading = False
        core = self._node.core
        after = subscription.cursor
        if self._node.installing or after + 1 < core.applier.trimmer.first_seq:
            self._end(
                subscription, Trimmed(f"message {after + 1} was removed", hint=str(core.applier.trimmer.first_seq))
            )
            return
        if shared_with(subscription.session.eras, core.applier.machine.lineage) != SEQ_MAX:
            self._end(subscription, NoLeader(ANOTHER_ERA))
            return
        page = PageBuilder(
            after=after,
            filters=subscription.filters,
            purged=core.applier.machine.purges.purged,
            messages_max=subscription.credit,
            bytes_max=PAGE_BYTES_MAX,
        )
        if hot and core.applier.tail.holds(after + 1):
            core.applier.tail.read(page)
        elif core.applier.trimmer.awaits_peer_state:
            self._end(subscription, Busy("this node is catching up with the log"))
            return
        else:
            try:
                History(self._node.store, self._node.index).read(page)
            except CorruptEntry as damage:
                if not core.want_repair(damage) and not self._node.disk.has_damaged_blocks:
                    raise
                self._node.wake()
                subscription.reading = True
                self._node.post(core.replica.timing.election_timeout_s, self._read_page, subscription, False)
                return
        self._push(subscription, page.page())
        self._read(subscription)

    def _end(self, subscription: Subscription, error: LanyingError) -> None:
        session = subscription.session
        session.subscriptions.pop(subscription.request, None)
        session.connection.to_client((subscription.request, Error.of(error)))

    def _push(self, subscription: Subscription, page: Page) -> None:
        if page.through < subscription.cursor:
            detail = f"{self._node.name} returns a page from {subscription.cursor} to {page.through}, which goes back"
            raise Violation("P2 continuity", detail, ("node", self._node.name))
        if page.through == subscription.cursor:
            detail = f"{self._node.name} has nothing after seq {page.through}, in memory or on its disk"
            raise Violation("P2 continuity", detail, ("node", self._node.name))
        frame, messages, _ = encode_push(
            subscription.request, prev=subscription.cursor, through=page.through, items=page.items, purged=page.purged
        )
        subscription.cursor = page.through
        subscription.credit -= messages
        subscription.session.connection.to_client((subscription.request, frame))
