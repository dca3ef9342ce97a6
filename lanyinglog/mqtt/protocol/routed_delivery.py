"""Delivers the logs other than ``main`` to one MQTT connection, at QoS 0 or 1. No I/O.

Each log that the subscriptions touch has a `LogScan` of its own, and so its own position. The logs share only the
client's window, and take turns for it. So a log that is down holds up no other.

Invariants, besides those of `log_scan`

1. A subscription selects what follows its *start* in each log: the newest seq at SUBSCRIBE, or 0 in a log that was
   created later.
2. No message is sent while the session is owed retained messages, which come from ``main``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from lanyinglog.access.rights import Rights
from lanyinglog.format.batch import crc32c
from lanyinglog.format.lineage import SEQ_MAX, Era, Lineage, shared_through
from lanyinglog.format.mqtt_sessions import Acknowledged, LogPosition, NewSubscription, SessionResult
from lanyinglog.format.results import Page
from lanyinglog.format.routes import NO_ROUTES, LogRoute, Routes
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.mqtt.protocol.acknowledgements import Acknowledgements
from lanyinglog.mqtt.protocol.log_scan import LogScan
from lanyinglog.mqtt.protocol.messages import OutboundMessage
from lanyinglog.mqtt.protocol.outbound import Outbound
from lanyinglog.mqtt.protocol.routed_filters import NewFilters
from lanyinglog.mqtt.protocol.subscriptions import ActiveSubscription, ChangedSubscriptions


class LogDelivery(LogScan):
    """The scan of a log other than ``main``. The host calls `enter` before it offers a page.

    If the session was resumed, ``connected_ns`` is the timestamp of its CONNECT until the host calls `set_connected`.
    """

    def __init__(self, outbound: Outbound, route: LogRoute, stored: LogPosition, connected_ns: int | None) -> None:
        if connected_ns is None:  # No earlier connection has sent anything of this log.
            stored = stored._replace(sent_seq=0)
        super().__init__(outbound.context, stored, FilterSet())
        self.route = route
        self.connected_ns = connected_ns
        self._outbound = outbound
        self._era = stored.era
        self._starts = dict(stored.starts)  # by filter (invariant 1)
        self._starts_era = stored.era  # the era of the starts that the session has stored
        self._touching: dict[str, ActiveSubscription] = {}  # the subscriptions that touch this log, by filter
        # Without an offset, logs at similar seqs would wait for each other's packet ids.
        self._id_offset = int(crc32c(route.id.encode()))
        self._has_waited = False  # whether `offer` has left a backlog, at whose end the host must be woken

    # --------------------------------------------------------------------------------------------------- subscriptions
    @property
    def subscriptions(self) -> Iterable[ActiveSubscription]:
        """The subscriptions that touch this log."""
        return self._touching.values()

    def subscribe(self, changed: ChangedSubscriptions, starts: Mapping[str, int]) -> None:
        """Adopts a change of the subscriptions that touch this log. ``starts`` is for those that are new."""
        self.drop_backlog()
        was_wide = self.filters.is_wide
        for removed in changed.removed:
            del self._touching[removed.stored.filter]
            self.filters.discard(removed.patterns)
        for added in changed.added:
            self._touching[added.stored.filter] = added
            self.filters.add(added.patterns)
        for removed in changed.removed:
            if removed.stored.filter not in self._touching:  # A subscription that is replaced keeps its start.
                self._starts.pop(removed.stored.filter, None)
        if starts:
            self._starts.update(starts)
            self._starts_era = self._era
        # The skip looks at all subscriptions, which is too slow to repeat for each change of a wide set.
        if not (was_wide and self.filters.is_wide):
            self._skip_to_first_subscription()

    def _skip_to_first_subscription(self) -> None:
        """Moves the scan past the messages that no subscription selects."""
        starts = []
        for subscription, _ in self._touching.values():
            start = self._starts.get(subscription.filter, 0)
            if not self._subscriptions.has_backlog_of(subscription):
                start = max(start, self._connected_seq)
            starts.append(start)
        self.pass_to(min(starts, default=0))

    def enter(self, lineage: Lineage) -> None:
        """Adopts the log's era. After a restore, the scan goes back to the last seq that the two histories share."""
        if not lineage or lineage[-1].id == self._era:
            return
        if self._era:
            shared = shared_through([Era(self._era, 1)], lineage)
            self.scanned = min(self.position, shared)
            self.drop_backlog()
            self._noted_position = self.scanned
            self._gap_seq = 0
            self._starts = {name: min(seq, shared) for name, seq in self._starts.items()}
            self._connected_seq = min(self._connected_seq, shared)
        self._era = lineage[-1].id
        self._acks = Acknowledgements((), self.route.id, self._era)

    def set_connected(self, seq: int) -> None:
        """Notes the log's last seq at CONNECT. Clocks decide that seq, so it affects only QoS 0 and the DUP flag."""
        self.connected_ns = None
        self._connected_seq = seq
        self._dup_seq = min(self._dup_seq, seq)
        self.sent_seq = self._dup_seq
        self._skip_to_first_subscription()

    # --------------------------------------------------------------------------------------------------------- reading
    def offer(self, page: Page) -> None:
        """Takes the page that follows `scanned`, and sends what it can. The rest waits for acknowledgements."""
        self.add_page(page)
        if not page.items:
            self.pass_to(page.through)
        self._outbound.pump()
        self._has_waited = bool(self.backlog)

    def _skip_to(self, first_seq: int) -> None:
        super()._skip_to(first_seq)
        self.note_position()

    # --------------------------------------------------------------------------------------------------------- sending
    def step(self) -> bool:
        if not self.backlog or not self._host.can_send():
            return False
        if self._outbound.main.owes_retained:  # invariant 2
            return False
        has_skipped = self._acks.through > self.scanned and self._skip_acknowledged(SEQ_MAX)
        if not has_skipped and not self._send_next():
            return False
        if not self.backlog:
            self.pass_to(self._through)
            if self._has_waited:
                self._has_waited = False
                self._host.wake()
        return True

    def _send(self, message: OutboundMessage) -> bool:
        """Gives ``message`` to the window, if a subscription selects it. Returns False if it has to wait. Unlike in
        `MainScan`, there is no QoS 2, and nothing after an UNSUBSCRIBE.
        """
        seq = message.seq
        is_own = message.sender == self._sender
        is_from_before_connect = seq <= self._connected_seq
        qos = -1  # the highest of the subscriptions that select the message
        retain = False
        was_kept = False  # whether the session has kept the message for a client that was away
        identifiers: list[int] = []
        for subscription in self._subscriptions.of_topic(message.topic):
            if subscription.until is not None or seq <= self._starts.get(subscription.filter, 0):
                continue
            if subscription.no_local and is_own:
                continue
            qos = max(qos, subscription.qos)
            if subscription.retain_as_published and message.is_retained:
                retain = True
            if subscription.identifier:
                identifiers.append(subscription.identifier)
            if is_from_before_connect and self._subscriptions.has_backlog_of(subscription):
                # A backlog may follow the retained message of its topic, so it must end with that, whatever its QoS.
                was_kept = message.qos > 0 or message.is_retained
        if qos < 0 or (is_from_before_connect and not was_kept):
            return True

        qos = min(qos, message.qos, 1)
        dup = qos == 1 and seq <= self._dup_seq
        return self._window.send_routed(message, qos, self._id_offset + seq, retain, dup, tuple(identifiers), self)

    # ------------------------------------------------------------------------------------------------- session updates
    def stored(self, new_starts: Mapping[str, int] | None = None) -> LogPosition:
        """What the session has to store of this log. The session adds ``new_starts`` to the starts that it has."""
        starts: Mapping[str, int]
        if new_starts is None:
            starts = {}
        elif self._starts_era == self._era:
            starts = new_starts
        else:  # The session drops the starts of another era, so it needs all of them again.
            starts = {**self._starts, **new_starts}
        position = self.position
        ahead = tuple((name, seq) for name, seq in starts.items() if seq > position)
        return LogPosition(self.route.id, self._era, position, self.sent_seq, ahead)

    def _note_acknowledged(self, beyond: Acknowledged) -> None:
        # The position tells the session the era of ``beyond``, so it is stored even if it has not moved.
        self._host.note_log_position(self._epoch, self.stored())
        super()._note_acknowledged(beyond)

    def note_position(self) -> None:
        if self._is_persistent and self.position > self._noted_position:
            self._noted_position = self.position
            self._host.note_log_position(self._epoch, self.stored())


class _PlannedStarts(NamedTuple):
    """Where the new filters of a SUBSCRIBE begin in the log of ``delivery``."""

    delivery: LogDelivery
    starts: Mapping[str, int]


class RoutedDeliveries:
    """Keeps a scan for each log other than ``main`` that the subscriptions of one connection touch. It is the
    `OtherLogs` of ``outbound``.

    ``by_id`` has the logs that the subscriptions touch. Each change of those makes a new dictionary.
    """

    def __init__(self, outbound: Outbound, opened: SessionResult, rights: Rights) -> None:
        self._host = outbound.context.host
        self.routes = NO_ROUTES
        self.new_filters = NewFilters(self._host, outbound, rights)
        self.by_id: dict[str, LogDelivery] = {}
        self._outbound = outbound
        self._is_persistent = opened.session.expiry_s > 0
        self._connected_ns: int | None = None
        if opened.is_present:
            self._connected_ns = opened.stored.timestamp
        self._stored = {position.log: position for position in opened.session.logs}
        self._planned: dict[str, _PlannedStarts] = {}  # for the SUBSCRIBE in flight, by the log's id

    def follow_routes(self, routes: Routes) -> None:
        """Begins to read the logs that are new, and drops those that are removed."""
        if routes is self.routes:
            return
        self.routes = routes
        self.new_filters.routes = routes
        # Each log gives up all its subscriptions, and gets those that touch it by the new routes.
        removed = {id: list(delivery.subscriptions) for id, delivery in self.by_id.items()}
        plain = self._outbound.subscriptions.plain
        added = self._by_log(subscription for subscription in plain if subscription.stored.until is None)
        self._assign(removed, added, {})

    def _by_log(self, subscriptions: Iterable[ActiveSubscription]) -> dict[str, list[ActiveSubscription]]:
        """Those of ``subscriptions`` that touch each log, by the log's id."""
        found = defaultdict(list)
        for subscription in subscriptions:
            for name in self.routes.logs_of(subscription.patterns):
                route = self.routes.get(name)
                if route is not None:  # ``main`` has no route.
                    found[route.id].append(subscription)
        return found

    def _assign(
        self,
        removed: Mapping[str, list[ActiveSubscription]],
        added: Mapping[str, list[ActiveSubscription]],
        planned: Mapping[str, _PlannedStarts],
    ) -> None:
        """Changes the subscriptions of the logs, by their ids, and keeps the scans of the logs that then have any."""
        self._host.leave_log()
        deliveries = {}
        for route in self.routes:
            delivery = self.by_id.get(route.id)
            changed = ChangedSubscriptions(removed.get(route.id, []), added.get(route.id, []))
            if changed.removed or changed.added:
                plan = planned.get(route.id)
                if plan is None:
                    delivery = delivery or self._resumed(route)
                    delivery.subscribe(changed, {})
                else:
                    delivery = delivery or plan.delivery
                    delivery.subscribe(changed, plan.starts)
            if delivery is not None and delivery.filters:
                deliveries[route.id] = delivery
        self.by_id = deliveries
        self._outbound.set_other_scans(deliveries.values())
        self._host.wake()

    def _resumed(self, route: LogRoute) -> LogDelivery:
        """A scan from the session's position in the log, or from its first message if the session has none."""
        stored = self._stored.get(route.id) or LogPosition(route.id)
        return LogDelivery(self._outbound, route, stored, self._connected_ns)

    def plan_starts(self, granted: Sequence[NewSubscription]) -> list[LogPosition]:
        """Plans where the ``granted`` filters begin in the other logs, and returns the positions that their SUBSCRIBE
        has to store. The scans must be paused.
        """
        for route, (end, filters) in self.new_filters.take_starts(granted).items():
            delivery = self.by_id.get(route.id)
            if delivery is None:
                delivery = LogDelivery(self._outbound, route, LogPosition(route.id, position=end.last_seq), None)
            delivery.enter(end.lineage)
            start = max(end.last_seq, delivery.scanned)
            self._planned[route.id] = _PlannedStarts(delivery, dict.fromkeys(filters, start))
        # A session that ends with its connection needs no starts, but the group of a new shared subscription does.
        if not self._is_persistent and not any(subscription.group for subscription in granted):
            return []
        return [delivery.stored(starts) for delivery, starts in self._planned.values()]

    def positions(self) -> list[LogPosition]:
        """The positions that the end of the connection has to store."""
        if not self._is_persistent:
            return []
        return [delivery.stored() for delivery in self.by_id.values()]

    def acknowledged(self) -> list[Acknowledged]:
        """The acknowledgements beyond `positions`, which the end of the connection has to store too."""
        return [beyond for delivery in self.by_id.values() for beyond in delivery.acknowledged()]

    def release(self) -> None:
        """Drops the scans, once the connection has ended."""
        self.by_id = {}

    # ------------------------------------------------------------------------------------------------------- OtherLogs
    def change_subscriptions(self, changed: ChangedSubscriptions) -> None:
        planned = self._planned
        self._planned = {}
        self._assign(self._by_log(changed.removed), self._by_log(changed.added), planned)

    def drop_planned_starts(self) -> None:
        self._planned = {}
