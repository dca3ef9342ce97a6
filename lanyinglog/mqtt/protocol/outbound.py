"""Delivers the log to one MQTT connection: flow control, packet ids, the session's position, and QoS 2. No I/O.

The host asks `Outbound.next_read` what to read, and offers the pages. Messages leave in the log's order. The retained
messages of a subscription are sent when the scan has reached the seq of its SUBSCRIBE, so the newest value comes last.
The scan is that of ``main``. Other logs have their own (`routed_delivery`), and send through the same window.

Invariants, for a persistent session

1. `position` is below every message that is not acknowledged. Another connection scans the log again from there,
   and passes what is acknowledged beyond it (`acknowledgements`).
2. The scan stands still while the subscriptions are being changed, so it never passes the seq at which one begins.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from typing import Protocol

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadBatch
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import (
    Acknowledged,
    SessionResult,
)
from lanyinglog.format.results import Item, Page
from lanyinglog.format.tables import RowPage
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.log.subscriber_index import STEP_WORK
from lanyinglog.mqtt.protocol.acknowledgements import Acknowledgements
from lanyinglog.mqtt.protocol.host import ConnectionHost
from lanyinglog.mqtt.protocol.log_scan import LogRead, LogScan, ScanContext
from lanyinglog.mqtt.protocol.messages import MessageCache, OutboundMessage
from lanyinglog.mqtt.protocol.retained import RetainedRead, RetainedScan, RetainedScans
from lanyinglog.mqtt.protocol.send_window import ClientLimits, OutboundChanges, SendWindow, identifiers_of
from lanyinglog.mqtt.protocol.subscriptions import ActiveSubscription, ChangedSubscriptions, SubscriptionSet

SENT_AT_ONCE, SENT_BYTES_AT_ONCE = 256, 64 << 10
"""One call sends this much at most, or one message."""
SERVED_BYTES_AT_ONCE = 1 << 20
"""The same in `MessageCache.served_bytes`: about 200 kB of messages."""


class OtherLogs(Protocol):
    """The scans of the logs other than ``main``."""

    def drop_planned_starts(self) -> None: ...

    def change_subscriptions(self, changed: ChangedSubscriptions) -> None: ...


class Outbound:
    """The sending half of the connection that ``opened`` its session.

    ``scanned`` is the seq up to which every message was sent, queued or not for this session.
    """

    def __init__(
        self, host: ConnectionHost, cache: MessageCache, opened: SessionResult, rights: Rights, limits: ClientLimits
    ) -> None:
        session = opened.session
        self._host, self._counts, self._cache, self._rights = host, host.counts, cache, rights
        self._epoch, self._sender = session.epoch, str(session.number)
        self._is_persistent = session.expiry_s > 0
        self._connected_seq, self._begun_seq = session.connected_seq, session.begun_seq
        self._dup_seq = self.sent_seq = session.sent_seq
        self.scanned = self._through = self._noted_position = session.position
        self._backlog: deque[Item] = deque()  # offered up to `_through`, and not scanned yet
        self._acks = Acknowledgements(session.acknowledged)
        self._barrier_seq = 0  # see `change_subscriptions`
        self._scans: RetainedScans | None = None  # while there are any
        self.other_logs: OtherLogs | None = None
        self.subscriptions = SubscriptionSet(session.subscriptions, rights)
        self.window = SendWindow(host, cache, session, self.subscriptions, limits)
        self.context = ScanContext(host, cache, self.window, self.subscriptions, session)
        self._others: list[LogScan] = []
        self._turn = 0
        self._add_scans([*self._scan_of_resumed(), *_scans_of(self.subscriptions.plain, is_resumed=True)])
        self._skip_to_first_subscription(opened.stored.first_seq - 1)

    # --------------------------------------------------------------------------------------------------- subscriptions
    def _scan_of_resumed(self) -> list[RetainedScan]:
        if not (keys := sorted({key for key, _ in self.window.resumed if key})):
            return []
        seqs = [seq for key, seq in self.window.resumed if key]
        seqs += [one.stored.retained_seq for one in self.subscriptions.plain if one.stored.retained_after is None]
        return [RetainedScan(None, keys, max(seqs), is_resumed=True)]

    def _add_scans(self, scans: Sequence[RetainedScan]) -> None:
        if scans:
            self._scans = self._scans or RetainedScans(is_persistent=self._is_persistent)
            self._scans.add(scans)

    def _skip_to_first_subscription(self, last_seq: int) -> None:
        """Spares the scan what no subscription selects."""
        starts = [
            one.since
            if self.subscriptions.has_backlog_of(one) or self.window.resumed
            else max(one.since, self._connected_seq)
            for one, _ in self.subscriptions.plain
            if one.until is None or one.until > self.scanned
        ]
        self.pass_to(min([last_seq, *starts]))

    def pause(self) -> None:
        """Stops the scan for a change of subscriptions (invariant 2)."""
        self.window.is_paused = True
        self._leave_logs()

    def _leave_logs(self) -> None:
        self._host.leave_log()
        self._drop_backlog()
        for scan in self._others:
            scan.drop_backlog()
        if self.other_logs is not None:
            self.other_logs.drop_planned_starts()

    def unpause(self) -> None:
        self.window.is_paused = False

    def change_subscriptions(self, result: SessionResult, names: Collection[str], owed: Collection[str]) -> None:
        """Adopts the subscriptions to ``names`` in ``result``. Those to ``owed`` get the retained messages anew."""
        session, was_wide = result.session, self.filters.is_wide
        stored = [one for one in session.subscriptions if one.filter in names]
        changed = self.subscriptions.change(names, stored, session.position)
        for name in names:
            if self._scans is not None and (name in owed or name not in self.subscriptions.names):
                self._scans.discard(name)
        self._add_scans(_scans_of((one for one in changed.added if one.stored.filter in owed), is_resumed=False))
        # A message in flight at QoS 1 may now count as QoS 2. If a later one were begun at QoS 2 before it is
        # acknowledged, the next connection would take it for finished.
        self._barrier_seq = max(self._acks.waiting, default=0) if self._is_persistent else 0
        if not (was_wide and self.filters.is_wide):  # it looks at all subscriptions
            self._skip_to_first_subscription(result.stored.first_seq - 1)
        if self.other_logs is not None:
            self.other_logs.change_subscriptions(changed)

    # --------------------------------------------------------------------------------------------------------- reading
    @property
    def filters(self) -> FilterSet:
        return self.subscriptions.filters

    def has_filter_for(self, topic: str) -> bool:
        return self.subscriptions.has_filter_for(topic)

    @property
    def is_following(self) -> bool:
        """Whether it only waits for new messages."""
        is_busy = (
            self._backlog or self.window.is_paused or self.window.is_closed or (self._scans and self._scans.current)
        )
        return not is_busy and bool(self.subscriptions.filters)

    @property
    def has_backlog(self) -> bool:
        """Whether messages that were offered wait for the client."""
        return bool(self._backlog or (self._scans and (scan := self._scans.current) and scan.rows))

    @property
    def is_idle(self) -> bool:
        """Whether `pump` has nothing to do."""
        return not (self._backlog or self._scans or self.window.output or any(scan.backlog for scan in self._others))

    def next_read(self) -> LogRead | RetainedRead | None:
        """What the host should read and offer next. If this has changed after the read, it drops the page."""
        if self._backlog or self.window.is_paused or self.window.is_closed:
            return None
        if self._scans and (scan := self._scans.current) is not None and scan.seq <= self.scanned:
            return self._scans.next_read(self.scanned)
        return LogRead(self.scanned, self.filters.for_reads) if self.filters else None

    def offer(self, page: Page) -> None:
        """Takes the page that follows `scanned`, and sends what it can. The rest waits for acknowledgements."""
        self._backlog += page.items
        self._through = page.through
        self.pump()

    def offer_retained(self, page: RowPage) -> None:
        assert self._scans is not None
        self._scans.offer(page, self.scanned)
        self.pump()

    def pass_to(self, seq: int) -> None:
        """Records that no message up to ``seq`` is left for this session."""
        self._through = self.scanned = max(self.scanned, seq)
        if self.window.resumed:
            self.window.finish_missing_messages(self.scanned)

    def skip_to(self, first_seq: int) -> range:
        """Goes on at the log's first message, if retention has passed the scan. Returns the seqs that are gone."""
        gone = range(self.scanned + 1, first_seq)
        if gone:
            self._drop_backlog()
            self.pass_to(gone[-1])
            self.window.note_gap()
        return gone

    def _drop_backlog(self) -> None:
        self._backlog.clear()
        self._through = self.scanned

    # --------------------------------------------------------------------------------------------------------- sending
    def pump(self) -> None:
        """Sends what the client's window and socket allow."""
        if self.window.is_closed:
            return
        budget, others = SENT_AT_ONCE, self.other_logs
        work_max = self.subscriptions.work + STEP_WORK
        served_bytes_max = self._cache.served_bytes + SERVED_BYTES_AT_ONCE
        while not self.window.is_paused and (self._step() if others is None else self._step_in_turn()):
            budget -= 1
            if (
                not budget
                or self.window.output_bytes >= SENT_BYTES_AT_ONCE
                or self.subscriptions.work >= work_max
                or self._cache.served_bytes >= served_bytes_max
            ):
                self._host.wake()
                break
        if self.window.output:
            self.window.flush()

    def set_other_scans(self, scans: Iterable[LogScan]) -> None:
        self._others = list(scans)
        self._turn = 0

    def _step_in_turn(self) -> bool:
        steps = [self._step, *(scan.step for scan in self._others)]
        for _ in steps:
            step = steps[self._turn]
            self._turn = (self._turn + 1) % len(steps)
            if step():
                return True
        return False

    def _step(self) -> bool:
        """Deals with the next message. False if there is none, or it has to wait."""
        stop_seq = SEQ_MAX
        if self._scans and (scan := self._tidy_scans(self._scans)) is not None:
            if scan.seq <= self.scanned:
                self._drop_backlog()
                return bool(scan.rows) and self._host.can_send() and self._step_retained(scan)
            stop_seq = scan.seq
        if not self._backlog:
            if self._through > self.scanned:
                self.pass_to(min(self._through, stop_seq))
            return False
        item = self._backlog[0]
        seq = max(item.first_seq, self.scanned + 1)
        if seq > stop_seq:
            self.scanned = stop_seq
            return True
        if seq <= self._acks.through and (passed := self._acks.skip(seq, stop_seq, self._backlog)) >= seq:
            through = self._through
            self.pass_to(passed)
            self._through = max(through, passed)
            return True
        if not self._host.can_send():
            return False
        last_seq = item.first_seq + item.count - 1
        try:
            if not self._send_live(self._cache.message(item, seq - item.first_seq)):
                return False
        except BadBatch:  # an earlier release has stored it unchecked
            self._counts.passed_over += last_seq + 1 - seq
            seq = last_seq
        self.scanned = seq
        if seq == last_seq:
            self._backlog.popleft()
            if not self._backlog and not self._scans:
                self.pass_to(self._through)
                return False
        return True

    def _tidy_scans(self, scans: RetainedScans) -> RetainedScan | None:
        """Forgets the scans that are finished, and returns the current one."""
        if scans.tidy():
            self.window.finish_missing_rows()
        self._scans = scans or None
        return scans.current

    def _send_live(self, message: OutboundMessage) -> bool:
        seq, qos, retain, was_kept = message.seq, -1, False, False
        identifiers: list[int] = []
        resumed = self.window.resumed.get(("", seq)) if self.window.resumed else None
        for one in self.subscriptions.of_topic(message.topic):
            is_selected = one.since < seq and (one.until is None or seq <= one.until)
            if is_selected and not (one.no_local and message.sender == self._sender and resumed is None):
                qos, retain = max(qos, one.qos), retain or (one.retain_as_published and message.is_retained)
                identifiers += (one.identifier,) if one.identifier else ()
                was_kept = was_kept or (
                    seq <= self._connected_seq and message.qos > 0 and self.subscriptions.has_backlog_of(one)
                )
        if qos < 0:
            return True
        qos = 2 if resumed is not None else min(qos, message.qos)
        if resumed is None and ((seq <= self._connected_seq and not was_kept) or (qos == 2 and seq <= self._begun_seq)):
            return True
        if qos == 2 and resumed is None and self._barrier_seq and self.position < self._barrier_seq:
            return False
        dup = resumed is not None or (qos == 1 and seq <= self._dup_seq)
        in_flight = self.in_flight
        if not self.window.send(message, qos, retain, dup, tuple(identifiers), resumed, source=self):
            return False
        if self.in_flight > in_flight:
            self._acks.waiting[seq] = None
            self.sent_seq = max(self.sent_seq, seq)
        return True

    def _step_retained(self, scan: RetainedScan) -> bool:
        row = scan.rows[0]
        message = OutboundMessage(row.seq, row.timestamp, row.key, None, row.headers, row.value)
        subscription, resumed = scan.subscription, None
        if subscription is None and (resumed := self.window.resumed.get((row.key, row.seq))) is not None:
            subscription = next(iter(self.subscriptions.of_topic(row.key)), None)
        if (
            subscription is None
            or self.subscriptions.withholds(subscription, row.key)
            or (subscription.no_local and message.sender == self._sender and resumed is None)
        ):
            scan.take(needs_ack=False)
            return True
        qos = 2 if resumed is not None else min(subscription.qos, message.qos)
        # The update that begins a QoS 2 delivery also moves the scan past it, and so past all rows before it.
        if qos == 2 and scan.unacknowledged and self._is_persistent:
            return False
        dup, in_flight = resumed is not None or (qos == 1 and scan.is_resumed), self.in_flight
        if not self.window.send(message, qos, True, dup, identifiers_of(subscription), resumed, retained=scan):
            return False
        scan.take(needs_ack=qos == 1 and self.in_flight > in_flight)
        return True

    @property
    def in_flight(self) -> int:
        return self.window.in_flight

    @property
    def owes_retained(self) -> bool:
        """Whether retained messages are still to be sent. One must not follow a newer message of another log."""
        return bool(self._scans and self._scans.current) or bool(
            self.window.queued and any(one.key for one in self.window.queued)
        )

    # ------------------------------------------------------------------------------------------------ acknowledgements
    @property
    def position(self) -> int:
        """The seq up to which everything is acknowledged (invariant 1)."""
        return self._acks.position(self.scanned) if self._is_persistent else self.scanned

    def acknowledged(self) -> list[Acknowledged]:
        """What is acknowledged beyond `position`."""
        return self._acks.beyond(self.scanned) if self._is_persistent else []

    def acknowledge(self, seq: int) -> None:
        beyond = self._acks.acknowledge(seq, self.scanned)
        if beyond is not None and self._is_persistent:
            self._host.note_acknowledged(self._epoch, beyond)
        self.note_position()

    def note_position(self) -> None:
        """Has the position stored soon, if it has moved."""
        if self._is_persistent and not self.window.is_closed and (position := self.position) > self._noted_position:
            self._noted_position = position
            self._host.note_position(self._epoch, position)

    # ------------------------------------------------------------------------------------------------- session updates
    def changes(self) -> OutboundChanges | None:
        """What the log has to store. It is returned again until it is passed to `on_stored`."""
        return self.window.changes(self._scans.changes() if self._scans else ())

    def on_stored(self, changes: OutboundChanges) -> None:
        """Queues the packets that have waited for ``changes``. The next `pump` sends them."""
        if changes.retained_sent and self._scans:
            self._scans.on_stored(changes.retained_sent)
            self._scans = self._scans or None
            self._host.wake()  # the next read may have waited for this
        self.window.on_stored(changes)

    def close(self) -> None:
        """Sends nothing more, and returns the messages of shared subscriptions to their groups."""
        self.window.is_closed = True
        self._leave_logs()
        self.window.return_jobs()

    def release(self) -> None:
        """Drops what refers back to it, once the connection has ended."""
        self.other_logs = None
        self._others = []
        self.window.release()


def _scans_of(subscriptions: Iterable[ActiveSubscription], *, is_resumed: bool) -> list[RetainedScan]:
    return [
        RetainedScan(stored, patterns, stored.retained_seq, is_resumed=is_resumed)
        for stored, patterns in subscriptions
        if stored.until is None and stored.retained_after is not None
    ]
