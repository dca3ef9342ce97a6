"""Sends a client the packets that answer it, within the limits that it has set, and counts refusals."""

from __future__ import annotations

from msgspec import structs

from lanyinglog.access.rejections import Expired, NoToken, Revoked
from lanyinglog.errors import (
    BadRequest,
    BadToken,
    Busy,
    Forbidden,
    LanyingError,
    Lost,
    ShuttingDown,
    StorageFull,
    WrongLog,
)
from lanyinglog.mqtt.protocol.codec import encode_packet
from lanyinglog.mqtt.protocol.fields import VARINT_MAX
from lanyinglog.mqtt.protocol.host import ConnectionHost
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    AckPacket,
    ConnackPacket,
    DisconnectPacket,
    PacketError,
    PacketType,
    Properties,
    Property,
    ReasonCode,
    SubackPacket,
)

REASON_CHARS_MAX = 300
_NO_CREDENTIAL = "this node requires the user name and password of a login, or a token as the password"
_REASONS: dict[type[LanyingError], ReasonCode] = {
    NoToken: ReasonCode.NOT_AUTHORIZED,
    BadToken: ReasonCode.BAD_USER_NAME_OR_PASSWORD,
    Forbidden: ReasonCode.NOT_AUTHORIZED,
    WrongLog: ReasonCode.TOPIC_NAME_INVALID,
    BadRequest: ReasonCode.IMPLEMENTATION_SPECIFIC_ERROR,
    Busy: ReasonCode.QUOTA_EXCEEDED,
    StorageFull: ReasonCode.QUOTA_EXCEEDED,
    Lost: ReasonCode.SESSION_TAKEN_OVER,
    ShuttingDown: ReasonCode.SERVER_SHUTTING_DOWN,
    LanyingError: ReasonCode.SERVER_UNAVAILABLE,
}
"""An error gets the code of the first class that it is an instance of."""
_IN_CONNACK = dict.fromkeys(
    (
        ReasonCode.SERVER_SHUTTING_DOWN,
        ReasonCode.KEEP_ALIVE_TIMEOUT,
        ReasonCode.SESSION_TAKEN_OVER,
        ReasonCode.ADMINISTRATIVE_ACTION,
    ),
    ReasonCode.SERVER_UNAVAILABLE,
)
_IN_DISCONNECT = {
    ReasonCode.BAD_USER_NAME_OR_PASSWORD: ReasonCode.NOT_AUTHORIZED,
    ReasonCode.SERVER_UNAVAILABLE: ReasonCode.USE_ANOTHER_SERVER,
}
"""Substitutes for the codes that CONNACK and DISCONNECT may not have (2.4)."""
_USUAL_ENDS = (
    ReasonCode.SERVER_SHUTTING_DOWN,
    ReasonCode.SERVER_UNAVAILABLE,
    ReasonCode.KEEP_ALIVE_TIMEOUT,
    ReasonCode.ADMINISTRATIVE_ACTION,
    ReasonCode.NOT_AUTHORIZED,
)
"""An open connection that ends for one of these, and not at a request, has been refused nothing. It can reconnect."""


def refusal_of(error: LanyingError) -> PacketError:
    reason = next(code for kind, code in _REASONS.items() if isinstance(error, kind))
    remedy = error.advice if isinstance(error, StorageFull) else ""
    why = _NO_CREDENTIAL if isinstance(error, NoToken) else error.message
    return PacketError(reason, why, remedy=remedy, is_routine=isinstance(error, Expired | Revoked))


class Replier:
    """Sends one client its acknowledgements and refusals, and closes its connection. Until CONNECT has been read,
    ``version`` is None. Nothing is sent after `fail` or `close`.
    """

    def __init__(self, host: ConnectionHost) -> None:
        self.host = host
        self.version: int | None = None
        self.packet_bytes_max = VARINT_MAX
        self.wants_reasons: int | None = None
        """The client's Request Problem Information, if it has sent that."""
        self.bridge_state: str | None = None
        """The topic of the client's own state, if it is a bridge (`bridges`)."""
        self.is_accepted = self.is_closed = self._has_refused_connect = False

    def send_encoded(self, encoded: bytes) -> None:
        if not self.is_closed:
            self.host.send(encoded)

    def send(self, packet: AckPacket | SubackPacket | ConnackPacket | DisconnectPacket) -> None:
        if encoded := self._encode(packet):
            self.send_encoded(encoded)

    def refusal(self, kind: PacketType, packet_id: int, refusal: PacketError) -> bytes:
        """The PUBACK or PUBREC that refuses a message."""
        return self._encode(AckPacket(kind, packet_id, refusal.reason, self.explain(refusal, unasked=False)))

    def _encode(self, packet: AckPacket | SubackPacket | ConnackPacket | DisconnectPacket) -> bytes:
        """Encodes ``packet``. If the client takes no packet of that size, it drops the explanations, or else returns
        nothing (3.2.2.3.9).
        """
        encoded = encode_packet(packet, self.version or V311)
        if len(encoded) > self.packet_bytes_max:
            optional = (Property.REASON_STRING, Property.USER_PROPERTY)
            kept = {name: value for name, value in packet.properties.items() if name not in optional}
            encoded = encode_packet(structs.replace(packet, properties=kept), self.version or V311)
        return encoded if len(encoded) <= self.packet_bytes_max else b""

    def explain(self, refusal: PacketError, *, unasked: bool) -> Properties:
        """Counts and reports ``refusal``, and returns the properties for an acknowledgement of it.

        A text is optional (3.1.2.11.7). It is sent ``unasked`` only in packets where all clients expect properties:
        some take a PUBACK or PUBREC that has any for malformed.
        """
        self.note(refusal)
        is_wanted = unasked if self.wants_reasons is None else self.wants_reasons
        return _explanation(refusal) if is_wanted else {}

    @property
    def has_answered_connect(self) -> bool:
        return self.is_accepted or self._has_refused_connect

    def note(self, refusal: PacketError) -> None:
        self._has_refused_connect |= not self.is_accepted
        self.host.counts.refusals[refusal.reason] += 1
        if refusal.action or not self.is_accepted or refusal.reason not in _USUAL_ENDS:
            self.host.report(refusal)

    def fail(self, refusal: PacketError) -> None:
        """Closes the connection, and says why if the client's version can."""
        reason = refusal.reason
        self.note(refusal)
        is_violation = reason in (ReasonCode.MALFORMED_PACKET, ReasonCode.PROTOCOL_ERROR)
        if self.is_accepted:
            if self.version == V5:
                self.send(DisconnectPacket(_IN_DISCONNECT.get(reason, reason), _explanation(refusal)))
        elif (
            self.version == V5
            or (self.version is not None and not is_violation)
            or reason is ReasonCode.UNSUPPORTED_PROTOCOL_VERSION
        ):
            self.send(ConnackPacket(_IN_CONNACK.get(reason, reason), False, _explanation(refusal)))
        self.close()

    def close(self) -> None:
        self.is_closed = True
        self.host.close()


def _explanation(refusal: PacketError) -> Properties:
    """The Reason String property for ``refusal``: its message, shortened, with ``?`` for unprintable characters.
    Clients may treat control characters in a string as malformed (1.5.4).
    """
    text = "".join(character if character.isprintable() else "?" for character in refusal.message[:REASON_CHARS_MAX])
    return {Property.REASON_STRING: text}
