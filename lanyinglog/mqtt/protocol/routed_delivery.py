"""Delivers the logs other than ``main`` to one MQTT connection, at QoS 0 or 1. No I/O.

Each log that the subscriptions touch has a scan and a position of its own, which the host feeds as it does `Outbound`.
The logs share only the client's window, and take turns for it. So one that is down holds up no other.

Invariants

1. A log's position is below every message of that log that is not acknowledged. What is acknowledged beyond
   it is not sent again (`acknowledgements`).
2. A subscription selects what follows its *start* in each log: the newest seq at SUBSCRIBE, or 0 in a log that was
   created later.
3. The packet id of a message depends only on its log and seq, so every server resends it under the same id.
4. No message is sent while the session is owed retained messages, which come from ``main``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import crc32c
from lanyinglog.format.lineage import SEQ_MAX, Era, Lineage, shared_through
from lanyinglog.format.mqtt_sessions import Acknowledged, LogPosition, NewSubscription, SessionResult
from lanyinglog.format.results import Item, Page
from lanyinglog.format.routes import NO_ROUTES, LogRoute, Routes
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.mqtt.protocol.acknowledgements import Acknowledgements
from lanyinglog.mqtt.protocol.host import ConnectionHost
from lanyinglog.mqtt.protocol.messages import MessageCache, OutboundMessage
from lanyinglog.mqtt.protocol.outbound import LogRead, Outbound
from lanyinglog.mqtt.protocol.routed_filters import NewFilters
from lanyinglog.mqtt.protocol.subscriptions import ActiveSubscription, ChangedSubscriptions


class LogDelivery:
    """The scan of one log, from its ``stored`` position. The host calls `enter` before it offers a page.

    If the session was resumed, ``connected_ns`` is the timestamp of its CONNECT until the host calls `set_connected`.
    """

    def __init__(
        self, session: RoutedDeliveries, route: LogRoute, stored: LogPosition, connected_ns: int | None
    ) -> None:
        self.route = route
        self.connected_ns = connected_ns
        self.filters = FilterSet()
        self.scanned = self._through = self._noted_position = stored.position
        self._session, self._outbound = session, session.outbound
        self._era = self._starts_era = stored.era  # the log has the starts of the second
        self._starts = dict(stored.starts)
        self._dup_seq = self._sent_seq = 0 if connected_ns is None else stored.sent_seq
        self._connected_seq = 0
        self._id_offset = int(crc32c(route.id.encode()))  # or logs at similar seqs would wait for each other's ids
        self._subscriptions: dict[str, ActiveSubscription] = {}  # by filter
        self._backlog: deque[Item] = deque()
        self._acks = Acknowledgements(session.stored_acks, route.id, stored.era)
        self._has_waited = False

    # --------------------------------------------------------------------------------------------------- subscriptions
    @property
    def subscriptions(self) -> Iterable[ActiveSubscription]:
        return self._subscriptions.values()

    def subscribe(self, changed: ChangedSubscriptions, starts: Mapping[str, int]) -> None:
        """Adopts a change of the subscriptions that touch this log. ``starts`` is for those that are new."""
        self.drop_backlog()
        was_wide = self.filters.is_wide
        for stored, patterns in changed.removed:
            del self._subscriptions[stored.filter]
            self.filters.discard(patterns)
        for one in changed.added:
            self._subscriptions[one.stored.filter] = one
            self.filters.add(one.patterns)
        for stored, _ in changed.removed:
            if stored.filter not in self._subscriptions:
                self._starts.pop(stored.filter, None)
        if starts:
            self._starts.update(starts)
            self._starts_era = self._era
        if not (was_wide and self.filters.is_wide):  # it looks at all subscriptions
            self._skip_to_first_subscription()

    def _skip_to_first_subscription(self) -> None:
        starts = [
            max(self._starts.get(one.filter, 0), 0 if self._outbound.has_backlog_of(one) else self._connected_seq)
            for one, _ in self._subscriptions.values()
        ]
        self.pass_to(min(starts, default=0))

    def enter(self, lineage: Lineage) -> None:
        """Adopts the log's era. After a restore it goes back to the last seq that the two histories share."""
        if not lineage or lineage[-1].id == self._era:
            return
        if self._era:
            shared = shared_through([Era(self._era, 1)], lineage)
            self.drop_backlog()
            self.scanned = self._through = self._noted_position = min(self.position, shared)
            self._starts = {name: min(seq, shared) for name, seq in self._starts.items()}
            self._connected_seq = min(self._connected_seq, shared)
        self._era = lineage[-1].id
        self._acks = Acknowledgements((), self.route.id, self._era)

    def set_connected(self, seq: int) -> None:
        """Notes the log's last seq at CONNECT. Clocks decide it, so it affects only QoS 0 and the DUP flag."""
        self.connected_ns, self._connected_seq = None, seq
        self._dup_seq = self._sent_seq = min(self._dup_seq, seq)
        self._skip_to_first_subscription()

    # --------------------------------------------------------------------------------------------------------- reading
    @property
    def is_following(self) -> bool:
        return bool(self.filters) and not (self._backlog or self._outbound.is_stopped)

    @property
    def has_backlog(self) -> bool:
        return bool(self._backlog)

    @property
    def in_flight(self) -> int:
        return len(self._acks.waiting)

    def has_filter_for(self, topic: str) -> bool:
        return self._outbound.has_filter_for(topic)

    def next_read(self) -> LogRead | None:
        return LogRead(self.scanned, self.filters.for_reads) if self.is_following else None

    def offer(self, page: Page) -> None:
        self._backlog += page.items
        self._through = page.through
        if not page.items:
            self.pass_to(page.through)
        self._outbound.pump()
        self._has_waited = bool(self._backlog)

    def pass_to(self, seq: int) -> None:
        self._through = self.scanned = max(self.scanned, seq)

    def skip_to(self, first_seq: int) -> None:
        """Goes on at the log's first message, because retention has passed the scan."""
        if self.scanned + 1 < first_seq:
            self.drop_backlog()
            self.pass_to(first_seq - 1)
            self._outbound.window.note_gap()
            self.note_position()

    def drop_backlog(self) -> None:
        self._backlog.clear()
        self._through = self.scanned

    # --------------------------------------------------------------------------------------------------------- sending
    def step(self) -> bool:
        """Deals with the next message. False if there is none, or it has to wait."""
        host = self._session.host
        if not self._backlog or not host.can_send() or self._outbound.owes_retained:
            return False
        item = self._backlog[0]
        seq = max(item.first_seq, self.scanned + 1)
        if seq <= self._acks.through and (passed := self._acks.skip(seq, SEQ_MAX, self._backlog)) >= seq:
            self.scanned = passed
        elif not self._step_item(item, seq):
            return False
        if not self._backlog:
            self.pass_to(self._through)
            if self._has_waited:
                self._has_waited = False
                host.wake()
        return True

    def _step_item(self, item: Item, seq: int) -> bool:
        last_seq = item.first_seq + item.count - 1
        try:
            if not self._send(self._session.cache.message(item, seq - item.first_seq, self.route.id)):
                return False
        except BadBatch:  # nodes store headers unread, so a faulty producer's may be invalid
            self._session.host.counts.passed_over += last_seq + 1 - seq
            seq = last_seq
        self.scanned = seq
        if seq == last_seq:
            self._backlog.popleft()
        return True

    def _send(self, message: OutboundMessage) -> bool:
        seq, is_own = message.seq, message.sender == self._session.sender
        selected = [
            one
            for one in self._outbound.subscriptions.of_topic(message.topic)
            if one.until is None and self._starts.get(one.filter, 0) < seq and not (one.no_local and is_own)
        ]
        qos = min(max([one.qos for one in selected], default=-1), message.qos, 1)
        # A backlog may follow the retained message of its topic, so it must end with that, whatever its QoS.
        was_kept = (message.qos or message.is_retained) and any(map(self._outbound.has_backlog_of, selected))
        if qos < 0 or (seq <= self._connected_seq and not was_kept):
            return True
        identifiers, in_flight = tuple(one.identifier for one in selected if one.identifier), self._outbound.in_flight
        dup = qos == 1 and seq <= self._dup_seq
        retain = message.is_retained and any(one.retain_as_published for one in selected)
        if not self._outbound.window.send_routed(message, qos, self._id_offset + seq, retain, dup, identifiers, self):
            return False
        if self._outbound.in_flight > in_flight:
            self._acks.waiting[seq], self._sent_seq = None, max(self._sent_seq, seq)
        return True

    # ------------------------------------------------------------------------------------------------ acknowledgements
    @property
    def position(self) -> int:
        """The seq up to which everything is acknowledged (invariant 1)."""
        return self._acks.position(self.scanned)

    def acknowledged(self) -> list[Acknowledged]:
        """What is acknowledged beyond `position`."""
        return self._acks.beyond(self.scanned)

    def stored(self, new_starts: Mapping[str, int] | None = None) -> LogPosition:
        """What the session has to store of this log. It adds ``new_starts`` to the starts that it has."""
        position = self.position
        starts = new_starts or {}
        if new_starts is not None and self._starts_era != self._era:  # the log drops those of another era
            starts = {**self._starts, **new_starts}
        ahead = tuple((name, seq) for name, seq in starts.items() if seq > position)
        return LogPosition(self.route.id, self._era, position, self._sent_seq, ahead)

    def acknowledge(self, seq: int) -> None:
        session, beyond = self._session, self._acks.acknowledge(seq, self.scanned)
        if beyond is not None and session.is_persistent:
            session.host.note_log_position(session.epoch, self.stored())  # it has the era, even if it has not moved
            session.host.note_acknowledged(session.epoch, beyond)
        self.note_position()

    def note_position(self) -> None:
        """Has the position stored soon, if it has moved."""
        if self._session.is_persistent and self.position > self._noted_position:
            self._noted_position = self.position
            self._session.host.note_log_position(self._session.epoch, self.stored())


class RoutedDeliveries:
    """The other logs of the connection that ``opened`` its session. It is the `OtherLogs` of ``outbound``.

    ``by_id`` has the logs that the subscriptions touch. Each change of those makes a new dictionary.
    """

    def __init__(
        self, host: ConnectionHost, cache: MessageCache, outbound: Outbound, opened: SessionResult, rights: Rights
    ) -> None:
        session = opened.session
        self.host, self.cache, self.outbound = host, cache, outbound
        self.epoch, self.sender, self.is_persistent = session.epoch, str(session.number), session.expiry_s > 0
        self.stored_acks = session.acknowledged
        self.routes = NO_ROUTES
        self.new_filters = NewFilters(host, outbound, rights)
        self.by_id: dict[str, LogDelivery] = {}
        self._connected_ns = opened.stored.timestamp if opened.is_present else None
        self._stored = {one.log: one for one in session.logs}
        self._turns: deque[LogDelivery | None] = deque([None])  # None stands for ``main``
        self._planned: dict[str, tuple[LogDelivery, Mapping[str, int]]] = {}  # the starts of a SUBSCRIBE in flight

    def follow_routes(self, routes: Routes) -> None:
        """Begins to read the logs that are new, and drops those that are removed."""
        if routes is not self.routes:
            self.routes = self.new_filters.routes = routes
            active = [one for one in self.outbound.subscriptions.plain if one.stored.until is None]
            changes = self._by_log(ChangedSubscriptions([], active))
            for id, delivery in self.by_id.items():
                changes.setdefault(id, ChangedSubscriptions([], [])).removed.extend(delivery.subscriptions)
            self._assign(changes, {})

    def _by_log(self, changed: ChangedSubscriptions) -> dict[str, ChangedSubscriptions]:
        """The parts of ``changed`` that touch each log, by its id."""
        found: dict[str, ChangedSubscriptions] = {}
        for side, subscriptions in enumerate(changed):
            for one in subscriptions:
                for route in filter(None, map(self.routes.get, self.routes.logs_of(one.patterns))):
                    found.setdefault(route.id, ChangedSubscriptions([], []))[side].append(one)
        return found

    def _assign(
        self, changes: Mapping[str, ChangedSubscriptions], planned: Mapping[str, tuple[LogDelivery, Mapping[str, int]]]
    ) -> None:
        self.host.leave_log()
        deliveries = {}
        for route in self.routes:
            delivery = self.by_id.get(route.id)
            if route.id in changes:
                if delivery is None:
                    delivery = planned[route.id][0] if route.id in planned else self._resumed(route)
                delivery.subscribe(changes[route.id], planned[route.id][1] if route.id in planned else {})
            if delivery is not None and delivery.filters:
                deliveries[route.id] = delivery
        self.by_id, self._turns = deliveries, deque([None, *deliveries.values()])
        self.host.wake()

    def _resumed(self, route: LogRoute) -> LogDelivery:
        return LogDelivery(self, route, self._stored.get(route.id) or LogPosition(route.id), self._connected_ns)

    def plan_starts(self, granted: Sequence[NewSubscription]) -> list[LogPosition]:
        """What a SUBSCRIBE has to store of other logs. The scans must be paused."""
        for route, ((lineage, last_seq), filters) in self.new_filters.take_starts(granted).items():
            delivery = self.by_id.get(route.id)
            if delivery is None:
                delivery = LogDelivery(self, route, LogPosition(route.id, position=last_seq), None)
            delivery.enter(lineage)
            self._planned[route.id] = delivery, dict.fromkeys(filters, max(last_seq, delivery.scanned))
        if not self.is_persistent and not any(one.group for one in granted):  # a new group begins there too
            return []
        return [delivery.stored(starts) for delivery, starts in self._planned.values()]

    def positions(self) -> list[LogPosition]:
        """What the end of the connection has to store."""
        return [one.stored() for one in self.by_id.values()] if self.is_persistent else []

    def acknowledged(self) -> list[Acknowledged]:
        """The same, for what is acknowledged beyond the positions."""
        return [beyond for one in self.by_id.values() for beyond in one.acknowledged()] if self.is_persistent else []

    # ------------------------------------------------------------------------------------------------------- OtherLogs
    def change_subscriptions(self, changed: ChangedSubscriptions) -> None:
        planned, self._planned = self._planned, {}
        self._assign(self._by_log(changed), planned)

    def drop_backlogs(self) -> None:
        self._planned = {}
        for one in self.by_id.values():
            one.drop_backlog()

    @property
    def has_backlog(self) -> bool:
        return any(one.has_backlog for one in self.by_id.values())

    def release(self) -> None:
        """Drops what refers back to it, once the connection has ended."""
        self.by_id, self._turns = {}, deque([None])

    def step(self, step_main: Callable[[], bool]) -> bool:
        for _ in range(len(self._turns)):
            turn = self._turns[0]
            self._turns.rotate(-1)
            if step_main() if turn is None else turn.step():
                return True
        return False
