"""The messages in flight to one MQTT client: flow control, packet ids, and the phases of QoS 2. No I/O.

The scans of all logs and the shared subscriptions send through one window. It encodes their messages, and collects the
packets until `SendWindow.flush`. It tells the sender of a message when the client has acknowledged it. It does not know
which messages a session selects, or how far the session is in a log.

Invariants

1. The packet id of a scanned message at QoS 1 depends only on its log and seq, so every server resends it under the
   same id.
2. In a persistent session, each packet of QoS 2 waits for the log: PUBLISH until the delivery is stored, and PUBREL
   until its PUBREC is. The id is free when its PUBCOMP is stored. So no connection begins a message again, or sends
   PUBLISH after PUBREL.
3. Messages of ``main`` leave in the order in which they were given to `SendWindow.send`. So those behind a PUBLISH that
   waits for the log wait too.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, Protocol

from lanyinglog.format.mqtt_sessions import PACKET_IDS_MAX, OutboundPacket, StoredSession, StoredSubscription
from lanyinglog.mqtt.protocol.codec import encode_ack, encode_packet
from lanyinglog.mqtt.protocol.host import ConnectionHost, SharedJob
from lanyinglog.mqtt.protocol.messages import MessageCache, OutboundMessage
from lanyinglog.mqtt.protocol.names import is_hidden, name_for
from lanyinglog.mqtt.protocol.packets import FAILURE, AckPacket, PacketType, ReasonCode
from lanyinglog.mqtt.protocol.retained import RetainedScan
from lanyinglog.mqtt.protocol.subscriptions import SubscriptionSet

SEQ_IDS = 32_767
"""Packet ids 1 to this are derived from seqs. The others are handed out in turn."""
_LAST_PACKET_ID = 0xFFFF
QUEUED_BYTES_MAX = 256 << 10
"""The most bytes of packets that wait for the log to store a QoS 2 delivery. One more packet may exceed it."""


class ClientLimits(NamedTuple):
    """What a client accepts: its protocol version, unacknowledged messages, and the bytes of a packet."""

    version: int
    window: int
    packet_bytes_max: int
    several_identifiers: bool


def takes_several_identifiers(client_id: str) -> bool:
    """Whether a message may have the identifiers of all subscriptions that it matches, as MQTT 5.0 requires (3.3.4).

    Node-RED drops such a message, and gives one without identifiers to each input that matches. A copy for each
    subscription would suit it too, but a message has only one packet id (invariant 1).
    """
    return not re.search("node[-_ ]?red", client_id, re.IGNORECASE)


def identifiers_of(subscription: StoredSubscription) -> tuple[int, ...]:
    """The subscription identifiers of a message that is sent for ``subscription`` alone."""
    if subscription.identifier:
        return (subscription.identifier,)
    return ()


class OutboundChanges(NamedTuple):
    """The fields of a `SessionUpdate` that record deliveries."""

    retained_sent: Sequence[tuple[str, int, str | None]] = ()
    completed: Sequence[int] = ()
    delivered: Sequence[int] = ()
    begun: Sequence[OutboundPacket] = ()
    gaps: int = 0


class MessageSource(Protocol):
    """The scan of the log that a message comes from."""

    def acknowledge(self, seq: int) -> None: ...


class _Phase(Enum):
    STORING = auto()
    """QoS 2: PUBLISH waits for the log."""
    QUEUED = auto()
    """PUBLISH waits only for the packets before it."""
    RESUMED = auto()
    """QoS 2: an earlier connection may have sent PUBLISH, and this one has not yet."""
    SENT = auto()
    """PUBLISH is sent, and the client owes PUBACK or PUBREC."""
    RECEIVED = auto()
    """QoS 2: PUBREL waits for the log."""
    RELEASED = auto()
    """QoS 2: PUBREL is sent, and the client owes PUBCOMP."""
    COMPLETED = auto()
    """QoS 2: the id waits for the log."""


@dataclass(slots=True, eq=False)
class MessageTransfer:
    """One message on its way. ``key`` is that of a retained row, and empty for any other message.

    At most one of ``source``, ``retained`` and ``job`` is set. That one is told of the acknowledgement.
    """

    packet_id: int
    qos: int
    seq: int
    phase: _Phase
    key: str = ""
    source: MessageSource | None = None
    retained: RetainedScan | None = None
    job: SharedJob | None = None
    encoded: bytes = b""
    is_in_flight: bool = False


class SendWindow:
    """Sends one connection's messages within its client's limits, and tracks those in flight. It goes on with the
    unfinished QoS 2 deliveries of ``session``.
    """

    def __init__(
        self,
        host: ConnectionHost,
        cache: MessageCache,
        session: StoredSession,
        subscriptions: SubscriptionSet,
        limits: ClientLimits,
    ) -> None:
        self.in_flight = 0
        """The number of messages that count towards the client's limit."""
        self.is_paused = False
        """Whether the scans stand still for a change of subscriptions."""
        self.is_closed = False
        self.output: list[bytes] = []
        """The packets for the next `flush`."""
        self.output_bytes = 0
        self.resumed: dict[tuple[str, int], MessageTransfer] = {}
        """The QoS 2 deliveries of earlier connections, by key and seq, until a scan finds their message."""
        self.queued: deque[MessageTransfer] | None = None
        """The messages that wait for the log (invariant 3). Most connections never need the deque."""

        self._host = host
        self._counts = host.counts
        self._cache = cache
        self._subscriptions = subscriptions
        self._version = limits.version
        self._in_flight_max = limits.window
        self._packet_bytes_max = limits.packet_bytes_max
        self._several_identifiers = limits.several_identifiers
        self._is_persistent = session.expiry_s > 0
        self._transfers: dict[int, MessageTransfer] = {}  # by packet id
        self._last_id = SEQ_IDS
        self._queued_bytes = 0

        # The log has yet to store these four (`changes`).
        self._begun: list[OutboundPacket] = []
        self._delivered: list[int] = []
        self._completed: list[int] = []
        self._gaps = 0

        for packet in session.outbound:
            self._resume(packet)

    def _resume(self, packet: OutboundPacket) -> None:
        transfer = MessageTransfer(packet.packet_id, 2, packet.seq, _Phase.RESUMED, packet.retained_key)
        self._transfers[packet.packet_id] = transfer
        self._last_id = packet.packet_id
        if packet.is_received:
            transfer.phase = _Phase.RELEASED
            self.output.append(encode_ack(PacketType.PUBREL, packet.packet_id))
        else:
            self.resumed[packet.retained_key, packet.seq] = transfer

    # --------------------------------------------------------------------------------------------------------- sending
    def send(
        self,
        message: OutboundMessage,
        qos: int,
        retain: bool,
        dup: bool,
        identifiers: tuple[int, ...],
        resumed: MessageTransfer | None,
        *,
        source: MessageSource | None = None,
        retained: RetainedScan | None = None,
    ) -> bool:
        """Sends a message of ``main``, queues it or passes over it. Returns False if it has to wait.

        The message is from the log's scan ``source``, or a row of the scan ``retained``. ``resumed`` is its delivery,
        if an earlier connection has begun one.
        """
        packet_id: int | None = 0
        if resumed is not None:
            packet_id = resumed.packet_id
        elif qos == 1:
            packet_id = self._id_of(message.seq)
        elif qos == 2:
            packet_id = self._next_id()
        if packet_id is None or self._queued_bytes >= QUEUED_BYTES_MAX:
            return False
        if qos and self.in_flight >= self._in_flight_max:
            return False

        encoded = self._encode(message, qos, packet_id, retain, dup, identifiers, has_begun=resumed is not None)
        if encoded is None:
            return True
        if not qos and not self.queued:
            self._write(encoded)
            return True

        key = "" if retained is None else message.topic
        if resumed is not None:
            transfer = self.resumed.pop((key, message.seq))
            transfer.source = source
        else:
            transfer = MessageTransfer(packet_id, qos, message.seq, _Phase.QUEUED, key, source, retained)
            if qos == 2 and self._is_persistent:
                transfer.phase = _Phase.STORING
                self._begun.append(OutboundPacket(packet_id, message.seq, key))
        if qos:
            self._enter(transfer)
        if self.queued or transfer.phase is _Phase.STORING:
            self._enqueue(transfer, encoded)
        else:
            transfer.phase = _Phase.SENT
            self._write(encoded)
        return True

    def send_routed(
        self,
        message: OutboundMessage,
        qos: int,
        number: int,
        retain: bool,
        dup: bool,
        identifiers: tuple[int, ...],
        source: MessageSource,
    ) -> bool:
        """Sends a message of another log, or passes over it. Returns False if it has to wait.

        At QoS 1 its packet id follows from ``number``. It does not wait for the queued messages of ``main``.
        """
        packet_id: int | None = 0
        if qos:
            packet_id = self._id_of(number)
        if packet_id is None or (qos and self.in_flight >= self._in_flight_max):
            return False
        encoded = self._encode(message, qos, packet_id, retain, dup, identifiers)
        if encoded is None:
            return True
        self._write(encoded)
        if qos:
            self._enter(MessageTransfer(packet_id, qos, message.seq, _Phase.SENT, source=source))
        return True

    @property
    def has_room(self) -> bool:
        """Whether the window and the socket have room for another message, so that `send_shared` may be called."""
        is_full = self.in_flight >= self._in_flight_max or len(self._transfers) >= PACKET_IDS_MAX
        if is_full or self.is_closed:
            return False
        return self._host.can_send()

    def send_shared(self, group: str, message: OutboundMessage, job: SharedJob) -> None:
        """Sends a message of the shared subscription ``group`` at once, and ends ``job`` when its outcome is known."""
        subscription, patterns = self._subscriptions.shared[group]
        qos = min(subscription.qos, message.qos, 1)
        packet_id: int | None = 0
        if qos:
            packet_id = self._next_id()
        assert packet_id is not None

        encoded = None
        if not is_hidden(message.topic, patterns[0]):
            retain = subscription.retain_as_published and message.is_retained
            encoded = self._encode(message, qos, packet_id, retain, False, identifiers_of(subscription))
        if encoded is None:
            job.ack()
            return
        self._host.send(encoded)
        if qos:
            self._enter(MessageTransfer(packet_id, qos, message.seq, _Phase.SENT, job=job))
        else:
            job.ack()

    def flush(self) -> None:
        """Hands the collected packets to the host, in one piece."""
        output = self.output
        self.output = []
        self.output_bytes = 0
        self._host.send(b"".join(output))

    def _id_of(self, number: int) -> int | None:
        """The packet id for the seq ``number`` (invariant 1), or None while another message has that id."""
        packet_id = 1 + number % SEQ_IDS
        if packet_id in self._transfers:
            return None
        return packet_id

    def _next_id(self) -> int | None:
        """The next free packet id above `SEQ_IDS`, or None if the session has too many in use."""
        if len(self._transfers) >= PACKET_IDS_MAX:
            return None
        while True:
            self._last_id += 1
            if self._last_id > _LAST_PACKET_ID:
                self._last_id = SEQ_IDS + 1
            if self._last_id not in self._transfers:
                return self._last_id

    def _encode(
        self,
        message: OutboundMessage,
        qos: int,
        packet_id: int,
        retain: bool,
        dup: bool,
        identifiers: tuple[int, ...],
        *,
        has_begun: bool = False,
    ) -> bytes | None:
        """The PUBLISH, or None if the message has expired, has no MQTT name, or is too large for the client."""
        left_s: int | None = 0
        if message.expiry_s is not None:
            left_s = message.left_s(self._host.wall_ns())
        if left_s is None:
            if not has_begun:
                self._counts.expired += 1
                return None
            left_s = 0  # A delivery that has begun is finished, even if its message has expired.

        name = message.name
        if name is None:
            self._counts.passed_over += 1
            return None
        unaltered = self._cache.unaltered
        if not (name.isprintable() or unaltered):
            name = name_for(name, self._subscriptions.filters_of(message.topic))
        if not self._several_identifiers and len(identifiers) > 1:
            identifiers = ()

        encoded = message.packet(name, self._version, qos, packet_id, retain, dup, identifiers, left_s, unaltered)
        if len(encoded) > self._packet_bytes_max:
            self._counts.passed_over += 1
            return None
        self._counts.delivered += 1
        self._counts.redelivered += dup
        return encoded

    def _enter(self, transfer: MessageTransfer) -> None:
        self._transfers[transfer.packet_id] = transfer
        transfer.is_in_flight = True
        self.in_flight += 1

    def _leave(self, transfer: MessageTransfer) -> None:
        if transfer.is_in_flight:
            self.in_flight -= 1
            transfer.is_in_flight = False

    def _enqueue(self, transfer: MessageTransfer, encoded: bytes) -> None:
        if self.queued is None:
            self.queued = deque()
        transfer.encoded = encoded
        self.queued.append(transfer)
        self._queued_bytes += len(encoded)

    def _write(self, encoded: bytes) -> None:
        self.output.append(encoded)
        self.output_bytes += len(encoded)

    # ------------------------------------------------------------------------------------------------ acknowledgements
    def on_ack(self, ack: AckPacket) -> None:
        """Takes PUBACK, PUBREC or PUBCOMP. One that fits no delivery may answer an earlier connection."""
        transfer = self._transfers.get(ack.packet_id)
        if ack.type is PacketType.PUBACK:
            if transfer is not None and transfer.qos == 1 and transfer.phase is _Phase.SENT:
                self._acknowledge(transfer)
                self._leave(transfer)
                del self._transfers[ack.packet_id]
        elif ack.type is PacketType.PUBREC:
            self._on_pubrec(ack, transfer)
        elif transfer is not None and transfer.phase is _Phase.RELEASED:
            self._note_completed(transfer)

    def _on_pubrec(self, ack: AckPacket, transfer: MessageTransfer | None) -> None:
        is_accepted = ack.reason < FAILURE
        if transfer is None or transfer.qos != 2:
            if is_accepted:
                release = AckPacket(PacketType.PUBREL, ack.packet_id, ReasonCode.PACKET_IDENTIFIER_NOT_FOUND)
                self._write(encode_packet(release, self._version))
        elif transfer.phase is _Phase.RELEASED:
            self._write(encode_ack(PacketType.PUBREL, ack.packet_id))
        elif transfer.phase in (_Phase.SENT, _Phase.RESUMED):
            if is_accepted:
                self._note_received(transfer)
            else:  # A refusal ends the exchange, without PUBREL.
                self._acknowledge(transfer)
                self._note_completed(transfer)

    def _acknowledge(self, transfer: MessageTransfer) -> None:
        """Tells the sender of ``transfer`` that its message need not be sent again."""
        if transfer.job is not None:
            transfer.job.ack()
        elif transfer.source is not None:
            transfer.source.acknowledge(transfer.seq)
        elif transfer.retained is not None and transfer.qos == 1:
            del transfer.retained.unacknowledged[transfer.key]
        else:  # The client may answer a resumed delivery before a scan has found its message.
            self.resumed.pop((transfer.key, transfer.seq), None)

    def _note_received(self, transfer: MessageTransfer) -> None:
        self._acknowledge(transfer)
        if self._is_persistent:
            transfer.phase = _Phase.RECEIVED
            self._delivered.append(transfer.packet_id)
        else:
            self._send_pubrel(transfer)

    def _send_pubrel(self, transfer: MessageTransfer) -> None:
        transfer.phase = _Phase.RELEASED
        self._write(encode_ack(PacketType.PUBREL, transfer.packet_id))

    def _note_completed(self, transfer: MessageTransfer) -> None:
        self._leave(transfer)
        transfer.phase = _Phase.COMPLETED
        if self._is_persistent:
            self._completed.append(transfer.packet_id)
        else:
            del self._transfers[transfer.packet_id]

    def finish_missing_messages(self, scanned: int) -> None:
        """Frees, with PUBREL, the ids of the resumed deliveries that the scan of ``main`` has passed and not found."""
        for transfer in list(self.resumed.values()):
            if not transfer.key and transfer.seq <= scanned:
                self._note_received(transfer)

    def finish_missing_rows(self) -> None:
        """Frees, with PUBREL, the ids of the resumed deliveries whose retained row was not found."""
        for transfer in list(self.resumed.values()):
            if transfer.key:
                self._note_received(transfer)

    # ------------------------------------------------------------------------------------------------- session updates
    def note_gap(self) -> None:
        """Counts that retention has removed messages before they were sent."""
        self._counts.gaps += 1
        if self._is_persistent:
            self._gaps += 1

    def changes(self, retained_sent: Sequence[tuple[str, int, str | None]]) -> OutboundChanges | None:
        """What the log has to store, together with ``retained_sent``. It is returned again until `on_stored`."""
        if not (retained_sent or self._begun or self._delivered or self._completed or self._gaps):
            return None
        return OutboundChanges(retained_sent, self._completed[:], self._delivered[:], self._begun[:], self._gaps)

    def on_stored(self, changes: OutboundChanges) -> None:
        """Collects the packets that have waited for the log to store ``changes``."""
        for packet_id in changes.completed:
            del self._transfers[packet_id]
        for packet_id in changes.delivered:
            self._send_pubrel(self._transfers[packet_id])
        for begun in changes.begun:
            self._transfers[begun.packet_id].phase = _Phase.QUEUED

        # The lists may have grown while the update was in flight.
        del self._completed[: len(changes.completed)]
        del self._delivered[: len(changes.delivered)]
        del self._begun[: len(changes.begun)]
        self._gaps -= changes.gaps

        while self.queued and self.queued[0].phase is not _Phase.STORING:
            transfer = self.queued.popleft()
            if transfer.phase in (_Phase.QUEUED, _Phase.RESUMED):  # Otherwise the client has answered it already.
                transfer.phase = _Phase.SENT
                self._write(transfer.encoded)
            self._queued_bytes -= len(transfer.encoded)
            transfer.encoded = b""

    # --------------------------------------------------------------------------------------------------------- the end
    def return_jobs(self) -> None:
        """Returns the unacknowledged messages of shared subscriptions to their groups."""
        for transfer in self._transfers.values():
            if transfer.job is not None:
                transfer.job.release()

    def release(self) -> None:
        """Drops the transfers, which refer back to the scans, once the connection has ended."""
        self._transfers.clear()
        self.queued = None
