"""How far one MQTT connection is in one log: its position, its backlog and its acknowledgements. No I/O.

The host asks `LogScan.next_read` what to read, and adds each page to the backlog. `Outbound.pump` then calls
`LogScan.step` for one message after another, in the log's order. A subclass decides which messages the session gets:
`MainScan` for ``main``, and `LogDelivery` for any other log.

Invariants, for a persistent session

1. `LogScan.position` is below every message of the log that is not acknowledged. Another connection scans the log again
   from there.
2. That connection does not send again what is acknowledged beyond the position (`acknowledgements`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from lanyinglog.errors import BadBatch
from lanyinglog.format.mqtt_sessions import Acknowledged, LogPosition, StoredSession
from lanyinglog.format.results import Item, Page
from lanyinglog.format.retention_rules import Rules
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.mqtt.protocol.acknowledgements import Acknowledgements
from lanyinglog.mqtt.protocol.host import ConnectionHost
from lanyinglog.mqtt.protocol.messages import MessageCache, OutboundMessage
from lanyinglog.mqtt.protocol.retained import RetainedRead
from lanyinglog.mqtt.protocol.send_window import SendWindow
from lanyinglog.mqtt.protocol.subscriptions import SubscriptionSet


class LogRead(NamedTuple):
    """Asks for the messages after ``after`` that match ``filters``."""

    after: int
    filters: tuple[str, ...]


class ScanContext(NamedTuple):
    """What all scans of one connection share. ``session`` is as its CONNECT left it."""

    host: ConnectionHost
    cache: MessageCache
    window: SendWindow
    subscriptions: SubscriptionSet
    session: StoredSession


class LogScan(ABC):
    """The scan of the log ``stored.log``, which is "" for ``main``. It begins at the ``stored`` position."""

    def __init__(self, context: ScanContext, stored: LogPosition, filters: FilterSet) -> None:
        self.filters = filters
        """The patterns of the subscriptions that touch this log."""
        self.scanned = stored.position
        """The seq up to which every message was sent, queued, or is not for this session."""
        self.backlog: deque[Item] = deque()
        """The runs that were read and are not scanned yet."""
        self.is_outdated: Callable[[], bool] | None = None
        """Tells whether messages were deleted or purged since the last read. None unless some of that read wait."""
        self.sent_seq = stored.sent_seq
        """No connection has sent a later message above QoS 0."""

        session = context.session
        self._host = context.host
        self._cache = context.cache
        self._window = context.window
        self._subscriptions = context.subscriptions
        self._epoch = session.epoch
        self._sender = str(session.number)  # how the session's own messages name it, for No Local
        self._is_persistent = session.expiry_s > 0
        self._log = stored.log
        self._through = stored.position  # the end of the page that the backlog is from
        self._noted_position = stored.position  # the last position that the host was asked to store
        self._dup_seq = stored.sent_seq  # an earlier connection may have sent the messages up to this seq
        self._gap_seq = 0  # the end of the last gap that was counted
        self._connected_seq = 0  # the log's last seq at CONNECT
        self._acks = Acknowledgements(session.acknowledged, stored.log, stored.era)

    # --------------------------------------------------------------------------------------------------------- reading
    @property
    def is_following(self) -> bool:
        """Whether the scan only waits for new messages."""
        if self.backlog or self._window.is_paused or self._window.is_closed:
            return False
        return bool(self.filters)

    @property
    def has_backlog(self) -> bool:
        """Whether messages that were read wait for the client."""
        return bool(self.backlog)

    def has_filter_for(self, topic: str) -> bool:
        return self._subscriptions.has_filter_for(topic)

    def next_read(self) -> LogRead | RetainedRead | None:
        """What the host should read next. If the answer has changed after the read, the host drops the page."""
        if self.backlog or self._window.is_paused or self._window.is_closed or not self.filters:
            return None
        return LogRead(self.scanned, self.filters.for_reads)

    def add_page(self, page: Page) -> None:
        """Takes the page that follows `scanned`. The next `Outbound.pump` sends what it can of it."""
        self.backlog += page.items
        self._through = page.through

    def pass_to(self, seq: int) -> None:
        """Records that no message up to ``seq`` is left for this session."""
        if seq > self.scanned:
            self.scanned = seq
        self._through = self.scanned

    def note_gap(self, first_seq: int, rules: Rules) -> range:
        """Counts a gap if retention has passed the scan, by the log's start ``first_seq`` or by ``rules``. Returns the
        seqs among which messages are gone, unless they were counted before.

        The scan jumps only to ``first_seq``, because messages of other topics remain among those that have expired.
        """
        last_gone = max(first_seq - 1, rules.expiry(self.filters.for_reads).ceiling)
        gap = range(max(self.scanned, self._gap_seq) + 1, last_gone + 1)
        if gap:
            self._gap_seq = last_gone
            self._window.note_gap()
        if self.scanned + 1 < first_seq:
            self._skip_to(first_seq)
        return gap

    def _skip_to(self, first_seq: int) -> None:
        self.drop_backlog()
        self.pass_to(first_seq - 1)

    def drop_backlog(self) -> None:
        """Forgets what was read and not scanned, so the host reads it again."""
        self.backlog.clear()
        self._through = self.scanned

    def read_again(self) -> None:
        """Has the host read anew all that waits for the client."""
        self.is_outdated = None
        self.drop_backlog()
        self._host.wake()

    # --------------------------------------------------------------------------------------------------------- sending
    @abstractmethod
    def step(self) -> bool:
        """Sends or passes over the next message. Returns False if there is no more to do for now."""

    @abstractmethod
    def _send(self, message: OutboundMessage) -> bool:
        """Gives ``message`` to the window, if the session selects it. Returns False if it has to wait."""

    def _skip_acknowledged(self, stop_seq: int) -> bool:
        """Passes the next messages up to ``stop_seq``, if they are acknowledged (invariant 2). Returns whether so."""
        seq = max(self.backlog[0].first_seq, self.scanned + 1)
        if seq > self._acks.through:
            return False
        passed = self._acks.skip(seq, stop_seq, self.backlog)
        if passed < seq:
            return False
        through = max(self._through, passed)
        self.pass_to(passed)
        self._through = through  # The rest of the backlog stays.
        return True

    def _send_next(self) -> bool:
        """Sends the first message of the backlog, or passes over it. Returns False if it has to wait."""
        item = self.backlog[0]
        last_seq = item.first_seq + item.count - 1
        seq = item.first_seq
        if seq <= self.scanned:  # The scan is in the middle of this run.
            seq = self.scanned + 1

        in_flight = self._window.in_flight
        try:
            if not self._send(self._cache.message(item, seq - item.first_seq, self._log)):
                return False
        except BadBatch:  # Nodes store headers unread, so the run of a faulty producer may be invalid.
            self._host.counts.passed_over += last_seq + 1 - seq
            seq = last_seq
        if self._window.in_flight > in_flight:  # The client has to acknowledge this message.
            self._acks.waiting[seq] = None
            self.sent_seq = max(self.sent_seq, seq)

        self.scanned = seq
        if seq == last_seq:
            self.backlog.popleft()
        return True

    # ------------------------------------------------------------------------------------------------ acknowledgements
    @property
    def in_flight(self) -> int:
        """The number of messages that are sent and not acknowledged."""
        return len(self._acks.waiting)

    @property
    def position(self) -> int:
        """The seq up to which everything is acknowledged (invariant 1)."""
        return self._acks.position(self.scanned)

    def acknowledged(self) -> list[Acknowledged]:
        """What the session has to store of the acknowledgements beyond `position`."""
        if not self._is_persistent:
            return []
        return self._acks.beyond(self.scanned)

    def acknowledge(self, seq: int) -> None:
        """Takes the client's acknowledgement of the message ``seq``, from the window."""
        beyond = self._acks.acknowledge(seq, self.scanned)
        if beyond is not None and self._is_persistent:
            self._note_acknowledged(beyond)
        self.note_position()

    def _note_acknowledged(self, beyond: Acknowledged) -> None:
        self._host.note_acknowledged(self._epoch, beyond)

    @abstractmethod
    def note_position(self) -> None:
        """Has the position stored soon, if it has moved."""
