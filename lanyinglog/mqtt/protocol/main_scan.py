"""The scan of ``main`` for one MQTT connection, with its retained messages and QoS 2. No I/O.

The retained messages of a subscription are sent when the scan has reached the seq of its SUBSCRIBE, so the newest value
of a topic comes last. The scan stands still there until they are sent.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import LogPosition
from lanyinglog.format.tables import RowPage
from lanyinglog.mqtt.protocol.log_scan import LogRead, LogScan, ScanContext
from lanyinglog.mqtt.protocol.messages import OutboundMessage
from lanyinglog.mqtt.protocol.retained import RetainedRead, RetainedScan, RetainedScans
from lanyinglog.mqtt.protocol.send_window import identifiers_of
from lanyinglog.mqtt.protocol.subscriptions import ActiveSubscription


class MainScan(LogScan):
    """The scan of ``main`` for one connection. It goes on from the session's position, and with the retained messages
    that the session is still owed.
    """

    def __init__(self, context: ScanContext) -> None:
        session = context.session
        stored = LogPosition("", position=session.position, sent_seq=session.sent_seq)
        super().__init__(context, stored, context.subscriptions.filters)
        self.retained: RetainedScans | None = None
        """The scans of retained rows, while there are any."""
        self._connected_seq = session.connected_seq
        self._begun_seq = session.begun_seq  # earlier connections have begun all QoS 2 deliveries up to this seq
        self._barrier_seq = 0  # see `change_subscriptions`
        owed = _retained_scans(self._subscriptions.plain, is_resumed=True)
        self._add_retained([*self._scan_of_resumed_rows(), *owed])

    # --------------------------------------------------------------------------------------------------- subscriptions
    def _scan_of_resumed_rows(self) -> list[RetainedScan]:
        """The scan of the rows whose QoS 2 delivery an earlier connection has begun, if there are any."""
        transfers = [transfer for transfer in self._window.resumed.values() if transfer.key]
        if not transfers:
            return []
        keys = sorted({transfer.key for transfer in transfers})
        seqs = [transfer.seq for transfer in transfers]
        for subscription, _ in self._subscriptions.plain:
            if subscription.retained_after is None:
                seqs.append(subscription.retained_seq)
        return [RetainedScan(None, keys, max(seqs), is_resumed=True)]

    def _add_retained(self, scans: Sequence[RetainedScan]) -> None:
        if not scans:
            return
        if not self.retained:
            self.retained = RetainedScans(is_persistent=self._is_persistent)
        self.retained.add(scans)

    def change_subscriptions(
        self, names: Collection[str], owed: Collection[str], added: Iterable[ActiveSubscription]
    ) -> None:
        """Follows a change of the subscriptions to ``names``. The ``added`` ones in ``owed`` get retained messages."""
        if self.retained is not None:
            for name in names:
                if name in owed or name not in self._subscriptions.names:
                    self.retained.discard(name)
        owed_anew = (subscription for subscription in added if subscription.stored.filter in owed)
        self._add_retained(_retained_scans(owed_anew, is_resumed=False))
        # A message in flight at QoS 1 may now count as QoS 2. If a later one were begun at QoS 2 before it is
        # acknowledged, the next connection would take it for finished.
        if self._is_persistent:
            self._barrier_seq = max(self._acks.waiting, default=0)

    def skip_to_first_subscription(self, last_seq: int) -> None:
        """Moves the scan past the messages that no subscription selects. ``last_seq`` is that of the log."""
        first_start = last_seq
        for subscription, _ in self._subscriptions.plain:
            if subscription.until is not None and subscription.until <= self.scanned:
                continue
            start = subscription.since
            if not (self._subscriptions.has_backlog_of(subscription) or self._window.resumed):
                start = max(start, self._connected_seq)
            first_start = min(first_start, start)
        self.pass_to(first_start)

    # --------------------------------------------------------------------------------------------------------- reading
    @property
    def is_following(self) -> bool:
        if self.backlog or self._window.is_paused or self._window.is_closed:
            return False
        if self.retained and self.retained.current:
            return False
        return bool(self.filters)

    @property
    def has_backlog(self) -> bool:
        if self.backlog:
            return True
        if not self.retained:
            return False
        scan = self.retained.current
        return scan is not None and bool(scan.rows)

    @property
    def owes_retained(self) -> bool:
        """Whether retained messages are still to be sent. None of them may follow a newer message of another log."""
        if self.retained and self.retained.current:
            return True
        if not self._window.queued:
            return False
        return any(transfer.key for transfer in self._window.queued)

    def next_read(self) -> LogRead | RetainedRead | None:
        if self.retained:
            scan = self.retained.current
            if scan is not None and scan.seq <= self.scanned:
                if self.backlog or self._window.is_paused or self._window.is_closed:
                    return None
                return self.retained.next_read(self.scanned)
        return super().next_read()

    def add_rows(self, page: RowPage) -> None:
        """Takes the retained rows that `next_read` has asked for."""
        assert self.retained is not None
        self.retained.offer(page, self.scanned)

    def read_again(self) -> None:
        if self.retained:
            self.retained.drop_rows()
        super().read_again()

    def pass_to(self, seq: int) -> None:
        # This repeats `LogScan.pass_to`, to save a call for each new message and subscriber.
        if seq > self.scanned:
            self.scanned = seq
        self._through = self.scanned
        if self._window.resumed:
            self._window.finish_missing_messages(self.scanned)

    # --------------------------------------------------------------------------------------------------------- sending
    def step(self) -> bool:
        stop_seq = SEQ_MAX  # where retained messages are due
        if self.retained:
            scan = self._tidy_retained(self.retained)
            if scan is not None:
                if scan.seq <= self.scanned:
                    self.drop_backlog()
                    return self._send_next_row(scan)
                stop_seq = scan.seq

        if not self.backlog:
            if self._through > self.scanned:
                self.pass_to(min(self._through, stop_seq))
            return False
        if self.backlog[0].first_seq > stop_seq:
            self.scanned = stop_seq
            return True
        if self._acks.through > self.scanned and self._skip_acknowledged(stop_seq):
            return True
        if not self._host.can_send() or not self._send_next():
            return False
        if not self.backlog and not self.retained:  # The page is finished, which needs no further step.
            self.pass_to(self._through)
            return False
        return True

    def _tidy_retained(self, scans: RetainedScans) -> RetainedScan | None:
        """Forgets the scans of retained rows that are finished, and returns the current one."""
        has_sent_resumed_rows = scans.tidy()
        if has_sent_resumed_rows:
            self._window.finish_missing_rows()
        if not scans:
            self.retained = None
        return scans.current

    def _send(self, message: OutboundMessage) -> bool:
        """Gives ``message`` to the window at the right QoS, if a subscription selects it. Returns False if it has to
        wait. A subscription that has ended still selects the messages up to its ``until``.
        """
        seq = message.seq
        resumed = None
        if self._window.resumed:
            resumed = self._window.resumed.get(("", seq))
        is_from_before_connect = seq <= self._connected_seq
        qos = -1  # the highest of the subscriptions that select the message
        retain = False
        was_kept = False  # whether the session has kept the message for a client that was away
        identifiers: list[int] = []
        for subscription in self._subscriptions.of_topic(message.topic):
            has_ended = subscription.until is not None and subscription.until < seq
            if seq <= subscription.since or has_ended:
                continue
            if subscription.no_local and message.sender == self._sender and resumed is None:
                continue
            if subscription.qos > qos:
                qos = subscription.qos
            if subscription.retain_as_published and message.is_retained:
                retain = True
            if subscription.identifier:
                identifiers.append(subscription.identifier)
            if is_from_before_connect and message.qos > 0 and self._subscriptions.has_backlog_of(subscription):
                was_kept = True
        if qos < 0:
            return True

        if resumed is not None:  # A delivery that has begun at QoS 2 is finished at QoS 2.
            qos = 2
            dup = True
        else:
            qos = min(qos, message.qos)
            dup = qos == 1 and seq <= self._dup_seq
            if is_from_before_connect and not was_kept:
                return True
            if qos == 2 and seq <= self._begun_seq:  # The client has received it from an earlier connection.
                return True
            if qos == 2 and self._barrier_seq and self.position < self._barrier_seq:
                return False
        return self._window.send(message, qos, retain, dup, tuple(identifiers), resumed, source=self)

    def _send_next_row(self, scan: RetainedScan) -> bool:
        """Sends the first row of ``scan``, or passes over it. Returns False if there is none, or it has to wait."""
        if not scan.rows or not self._host.can_send():
            return False
        row = scan.rows[0]
        message = OutboundMessage(row.seq, row.timestamp, row.key, None, row.headers, row.value)
        subscription = scan.subscription
        resumed = None
        if subscription is None:  # This is the scan of the resumed rows. Any subscription to the topic will do.
            resumed = self._window.resumed.get((row.key, row.seq))
            if resumed is not None:
                subscription = next(iter(self._subscriptions.of_topic(row.key)), None)
        if (
            subscription is None
            or self._subscriptions.withholds(subscription, row.key)
            or (subscription.no_local and message.sender == self._sender and resumed is None)
        ):
            scan.take(needs_ack=False)
            return True

        if resumed is not None:
            qos = 2
            dup = True
        else:
            qos = min(subscription.qos, message.qos)
            dup = qos == 1 and scan.is_resumed
        # The update that begins a QoS 2 delivery also moves the scan past it, and so past all rows before it.
        if qos == 2 and scan.unacknowledged and self._is_persistent:
            return False
        in_flight = self._window.in_flight
        if not self._window.send(message, qos, True, dup, identifiers_of(subscription), resumed, retained=scan):
            return False
        scan.take(needs_ack=qos == 1 and self._window.in_flight > in_flight)
        return True

    # ------------------------------------------------------------------------------------------------- session updates
    @property
    def in_flight(self) -> int:
        """The number of all messages in the window, so that retained and shared ones are counted too."""
        return self._window.in_flight

    @property
    def position(self) -> int:
        if not self._is_persistent:  # No later connection sends anything again.
            return self.scanned
        return self._acks.position(self.scanned)

    def note_position(self) -> None:
        if not self._is_persistent or self._window.is_closed:
            return
        position = self.position
        if position > self._noted_position:
            self._noted_position = position
            self._host.note_position(self._epoch, position)

    def on_retained_stored(self, retained_sent: Sequence[tuple[str, int, str | None]]) -> None:
        """Notes that the log has stored how far the scans of retained rows have got."""
        if not self.retained:
            return
        self.retained.on_stored(retained_sent)
        if not self.retained:
            self.retained = None
        self._host.wake()  # The next read may have waited for this.


def _retained_scans(subscriptions: Iterable[ActiveSubscription], *, is_resumed: bool) -> list[RetainedScan]:
    """A scan for each of ``subscriptions`` that has not ended and is owed retained messages."""
    return [
        RetainedScan(stored, patterns, stored.retained_seq, is_resumed=is_resumed)
        for stored, patterns in subscriptions
        if stored.until is None and stored.retained_after is not None
    ]
