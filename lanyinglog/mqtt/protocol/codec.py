"""Converts between bytes and MQTT packets, for all versions and both directions. No I/O.

The decoder checks what one packet shows by itself, and raises `PacketError` with the reason code for it. What depends
on earlier packets is left to `connection`. A packet's size is checked as soon as its header has arrived, so
the decoder never buffers an oversized one.
"""

from __future__ import annotations

from collections.abc import Collection

from lanyinglog.format.mqtt_sessions import SUBSCRIPTIONS_MAX
from lanyinglog.mqtt.protocol.fields import (
    VARINT_MAX,
    FieldReader,
    binary,
    encode_properties,
    malformed,
    protocol_error,
    read_varint,
    string,
    varint,
)
from lanyinglog.mqtt.protocol.packets import (
    FAILURE,
    V5,
    V31,
    V311,
    AckPacket,
    AuthPacket,
    ConnackPacket,
    ConnectPacket,
    DisconnectPacket,
    FilterRequest,
    Packet,
    PacketError,
    PacketType,
    PingPacket,
    Properties,
    Property,
    PublishPacket,
    ReasonCode,
    SubackPacket,
    SubscribePacket,
    UnsubscribePacket,
)

FILTERS_PER_PACKET_MAX = SUBSCRIPTIONS_MAX
"""Filters in one SUBSCRIBE or UNSUBSCRIBE. Some clients renew all their subscriptions in one packet."""

_TYPES = (None, *PacketType)
_FLAGS = {PacketType.PUBREL: 2, PacketType.SUBSCRIBE: 2, PacketType.UNSUBSCRIBE: 2}
"""The fixed header's flags (2.1.3). All other packets have 0, except PUBLISH."""
_PROTOCOL_NAMES = {V31: "MQIsdp", V311: "MQTT", V5: "MQTT"}
_TRY_PRIVATE = 0x80
"""A bit in the protocol level."""
_RETURN_CODES = {
    ReasonCode.SUCCESS: 0,
    ReasonCode.UNSUPPORTED_PROTOCOL_VERSION: 1,
    ReasonCode.CLIENT_IDENTIFIER_NOT_VALID: 2,
    ReasonCode.SERVER_UNAVAILABLE: 3,
    ReasonCode.BAD_USER_NAME_OR_PASSWORD: 4,
    ReasonCode.NOT_AUTHORIZED: 5,
}
"""The return codes of CONNACK in 3.1.1."""
_REASONS_OF_RETURN_CODES = list(_RETURN_CODES)

_USER = frozenset({Property.USER_PROPERTY})
_REASON = _USER | {Property.REASON_STRING}
_AUTHENTICATION = {Property.AUTHENTICATION_METHOD, Property.AUTHENTICATION_DATA}
_MESSAGE = _USER | {
    Property.PAYLOAD_FORMAT,
    Property.MESSAGE_EXPIRY,
    Property.CONTENT_TYPE,
    Property.RESPONSE_TOPIC,
    Property.CORRELATION_DATA,
}
_SESSION = {
    Property.SESSION_EXPIRY,
    Property.RECEIVE_MAXIMUM,
    Property.MAXIMUM_PACKET_SIZE,
    Property.TOPIC_ALIAS_MAXIMUM,
    *_AUTHENTICATION,
}
WILL_PROPERTIES = _MESSAGE | {Property.WILL_DELAY}
PROPERTIES: dict[PacketType, frozenset[Property]] = {
    PacketType.CONNECT: _USER
    | _SESSION
    | {Property.REQUEST_PROBLEM_INFORMATION, Property.REQUEST_RESPONSE_INFORMATION},
    PacketType.CONNACK: _REASON
    | _SESSION
    | {
        Property.ASSIGNED_CLIENT_IDENTIFIER,
        Property.SERVER_KEEP_ALIVE,
        Property.RESPONSE_INFORMATION,
        Property.SERVER_REFERENCE,
        Property.MAXIMUM_QOS,
        Property.RETAIN_AVAILABLE,
        Property.WILDCARD_SUBSCRIPTION_AVAILABLE,
        Property.SUBSCRIPTION_IDENTIFIER_AVAILABLE,
        Property.SHARED_SUBSCRIPTION_AVAILABLE,
    },
    PacketType.PUBLISH: _MESSAGE | {Property.TOPIC_ALIAS, Property.SUBSCRIPTION_IDENTIFIER},
    PacketType.PUBACK: _REASON,
    PacketType.PUBREC: _REASON,
    PacketType.PUBREL: _REASON,
    PacketType.PUBCOMP: _REASON,
    PacketType.SUBSCRIBE: _USER | {Property.SUBSCRIPTION_IDENTIFIER},
    PacketType.SUBACK: _REASON,
    PacketType.UNSUBSCRIBE: _USER,
    PacketType.UNSUBACK: _REASON,
    PacketType.DISCONNECT: _REASON | {Property.SESSION_EXPIRY, Property.SERVER_REFERENCE},
    PacketType.AUTH: _REASON | _AUTHENTICATION,
}
"""The properties that each packet may have (2.2.2.2)."""


class PacketDecoder:
    """Splits a byte stream into packets of at most ``bytes_max``, header included. After an error it is unusable.

    A server passes no ``version``: the first packet must then be a CONNECT, which sets it.
    """

    __slots__ = ("_at", "_buffer", "bytes_max", "version")

    def __init__(self, version: int | None = None, *, bytes_max: int = VARINT_MAX) -> None:
        self.version = version
        self.bytes_max = bytes_max
        self._buffer: bytes | bytearray = b""
        self._at = 0

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer) - self._at

    def feed(self, arrived: bytes) -> None:
        if not self._buffer:
            self._buffer = arrived  # most reads hold whole packets, and need no copy
            return
        if self._at or isinstance(self._buffer, bytes):
            self._buffer, self._at = bytearray(self._buffer[self._at :]), 0
        self._buffer += arrived

    def next_packet(self) -> Packet | None:
        """The next packet, or None if it has not arrived completely. Raises `PacketError`."""
        buffer, at = self._buffer, self._at
        if not buffer:
            return None
        kind, flags = _TYPES[buffer[at] >> 4], buffer[at] & 0xF
        if self.version is None and kind is not PacketType.CONNECT:
            raise protocol_error("the first packet must be CONNECT")
        if kind is None or (kind is PacketType.AUTH and self.version != V5):
            raise malformed("the packet type is reserved")
        if kind is not PacketType.PUBLISH and flags != _FLAGS.get(kind, 0) and self.version != V31:  # it repeats DUP
            raise malformed(f"{kind.name} has the wrong flags")
        if (header := read_varint(buffer, at + 1)) is None:
            return None
        start, stop = header[1], header[1] + header[0]
        if stop - at > self.bytes_max:
            message = f"a packet of {stop - at} bytes; at most {self.bytes_max} are allowed"
            raise PacketError(ReasonCode.PACKET_TOO_LARGE, message)
        if stop > len(buffer):
            return None
        self._buffer, self._at = (b"", 0) if stop == len(buffer) else (buffer, stop)
        fields = FieldReader(bytes(buffer[start:stop]))
        packet = self._decode(kind, flags, fields)
        if fields.has_more:
            raise malformed(f"{kind.name} has bytes after its last field")
        return packet

    def _decode(self, kind: PacketType, flags: int, fields: FieldReader) -> Packet:
        if kind is PacketType.PUBLISH:
            return self._publish(flags, fields)
        if PacketType.PUBACK <= kind <= PacketType.PUBCOMP:
            return AckPacket(kind, fields.packet_id(), *self._reason(kind, fields))
        match kind:
            case PacketType.PINGREQ | PacketType.PINGRESP:
                return PingPacket(kind)
            case PacketType.CONNECT:
                return self._connect(fields)
            case PacketType.CONNACK:
                return self._connack(fields)
            case PacketType.SUBSCRIBE | PacketType.UNSUBSCRIBE:
                return self._subscribe(kind, fields)
            case PacketType.SUBACK | PacketType.UNSUBACK:
                return self._suback(kind, fields)
            case PacketType.DISCONNECT:
                return DisconnectPacket(*self._reason(kind, fields))
            case _:
                return AuthPacket(*self._reason(kind, fields))

    def _properties(self, allowed: Collection[Property], fields: FieldReader) -> Properties:
        return fields.properties(allowed) if self.version == V5 else {}

    def _reason(self, kind: PacketType, fields: FieldReader) -> tuple[int, Properties]:
        """Reads a reason code and properties, which may both be left out."""
        if self.version != V5 or not fields.has_more:
            return 0, {}
        return fields.u8(), fields.properties(PROPERTIES[kind]) if fields.has_more else {}

    def _publish(self, flags: int, fields: FieldReader) -> PublishPacket:
        qos, dup = flags >> 1 & 3, flags >= 8
        if qos == 3 or (dup and not qos and self.version != V31):
            raise malformed("PUBLISH has QoS 3, or DUP at QoS 0")
        topic = fields.string()
        packet_id = fields.packet_id() if qos else 0
        properties = self._properties(PROPERTIES[PacketType.PUBLISH], fields)
        return PublishPacket(topic, fields.rest(), qos, packet_id, bool(flags & 1), dup, properties)

    def _connect(self, fields: FieldReader) -> ConnectPacket:
        if self.version is not None:
            raise protocol_error("a connection has only one CONNECT")
        name, level = fields.string(), fields.u8()
        version, try_private = level & ~_TRY_PRIVATE, level >= _TRY_PRIVATE
        if name not in _PROTOCOL_NAMES.values():
            raise malformed("the protocol's name is not MQTT")
        if name != _PROTOCOL_NAMES.get(version) or (try_private and version == V5):
            raise PacketError(ReasonCode.UNSUPPORTED_PROTOCOL_VERSION, "only MQTT 3.1, 3.1.1 and 5 are supported")
        self.version = version
        flags, keep_alive_s = fields.u8(), fields.u16()
        has_will, will_qos, will_retain = flags & 0x04, flags >> 3 & 3, bool(flags & 0x20)
        has_unused_flags = flags & 1 or (not has_will and (will_qos or will_retain))
        if will_qos == 3 or (has_unused_flags and version != V31):
            raise malformed("CONNECT has invalid flags")
        if version == V311 and flags & 0xC0 == 0x40:
            raise malformed("in MQTT 3.1.1 a password needs a user name")
        properties = self._properties(PROPERTIES[PacketType.CONNECT], fields)
        client_id, will = fields.string(), None
        if has_will:
            will_properties = self._properties(WILL_PROPERTIES, fields)
            will = PublishPacket(fields.string(), fields.binary(), will_qos, 0, will_retain, False, will_properties)
        # In 3.1 the packet may end before the user name or the password that its flags announce.
        user_name = fields.string() if flags & 0x80 and (version != V31 or fields.has_more) else None
        password = fields.binary() if flags & 0x40 and (version != V31 or fields.has_more) else None
        login = user_name, password
        return ConnectPacket(client_id, version, bool(flags & 2), keep_alive_s, *login, will, properties, try_private)

    def _connack(self, fields: FieldReader) -> ConnackPacket:
        flags, reason = fields.u8(), fields.u8()
        if flags > 1 or (self.version != V5 and reason >= len(_REASONS_OF_RETURN_CODES)):
            raise malformed("CONNACK has invalid flags, or an unknown return code")
        if self.version != V5:
            reason = _REASONS_OF_RETURN_CODES[reason]
        return ConnackPacket(reason, bool(flags), self._properties(PROPERTIES[PacketType.CONNACK], fields))

    def _suback(self, kind: PacketType, fields: FieldReader) -> SubackPacket:
        packet_id, properties = fields.packet_id(), self._properties(PROPERTIES[kind], fields)
        reasons = tuple(fields.rest()) if self.version == V5 or kind is PacketType.SUBACK else ()
        if self.version != V5 and not {0, 1, 2, FAILURE}.issuperset(reasons):
            raise malformed("SUBACK has an unknown return code")
        return SubackPacket(kind, packet_id, reasons, properties)

    def _subscribe(self, kind: PacketType, fields: FieldReader) -> SubscribePacket | UnsubscribePacket:
        packet_id, properties = fields.packet_id(), self._properties(PROPERTIES[kind], fields)
        if len(properties.get(Property.SUBSCRIPTION_IDENTIFIER, ())) > 1:
            raise protocol_error("SUBSCRIBE has several subscription identifiers")
        requests: list[FilterRequest] = []
        while fields.has_more:
            if len(requests) == FILTERS_PER_PACKET_MAX:
                raise PacketError(ReasonCode.QUOTA_EXCEEDED, f"a packet has at most {FILTERS_PER_PACKET_MAX} filters")
            name, options = fields.string(), fields.u8() if kind is PacketType.SUBSCRIBE else 0
            if options >> (6 if self.version == V5 else 2):
                raise malformed("a subscription's options have reserved bits set")
            if options & 3 == 3 or options >> 4 == 3:
                raise protocol_error("a subscription's QoS or retain handling is 3")
            requests.append(FilterRequest(name, options & 3, bool(options & 4), bool(options & 8), options >> 4))
        if not requests:
            raise protocol_error(f"{kind.name} has no filter")
        if kind is PacketType.SUBSCRIBE:
            return SubscribePacket(packet_id, tuple(requests), properties)
        return UnsubscribePacket(packet_id, tuple(request.filter for request in requests), properties)


def encode_packet(packet: Packet, version: int) -> bytes:
    """The bytes of ``packet``. A CONNECT has its own version."""
    if isinstance(packet, ConnectPacket):
        return _framed(PacketType.CONNECT, _connect_body(packet))
    if isinstance(packet, PingPacket):
        return _framed(packet.type, b"")
    properties = encode_properties(packet.properties) if version == V5 else b""
    match packet:
        case PublishPacket():
            packet_id = packet.packet_id.to_bytes(2) if packet.qos else b""
            body = b"".join((string(packet.topic), packet_id, properties, packet.payload))
            return _framed(PacketType.PUBLISH, body, packet.dup << 3 | packet.qos << 1 | packet.retain)
        case AckPacket():
            return _framed(packet.type, packet.packet_id.to_bytes(2) + _reason_bytes(packet.reason, properties))
        case ConnackPacket():
            reason = packet.reason if version == V5 else _return_code(packet.reason)
            is_present = packet.session_present and version != V31  # where that byte is reserved
            return _framed(PacketType.CONNACK, bytes((is_present, reason)) + properties)
        case SubscribePacket():
            requests = b"".join(string(request.filter) + _options(request, version) for request in packet.requests)
            return _framed(PacketType.SUBSCRIBE, packet.packet_id.to_bytes(2) + properties + requests)
        case UnsubscribePacket():
            filters = b"".join(map(string, packet.filters))
            return _framed(PacketType.UNSUBSCRIBE, packet.packet_id.to_bytes(2) + properties + filters)
        case SubackPacket():
            reasons = bytes(packet.reasons)
            if version != V5:
                reasons = (
                    bytes(min(reason_code, FAILURE) for reason_code in reasons)
                    if packet.type is PacketType.SUBACK
                    else b""
                )
            return _framed(packet.type, packet.packet_id.to_bytes(2) + properties + reasons)
        case DisconnectPacket():
            return _framed(PacketType.DISCONNECT, _reason_bytes(packet.reason, properties))
        case AuthPacket():
            return _framed(PacketType.AUTH, _reason_bytes(packet.reason, properties))


def encode_ack(kind: PacketType, packet_id: int) -> bytes:
    """The bytes of a successful `AckPacket`, which are the same in both versions."""
    return bytes((kind << 4 | _FLAGS.get(kind, 0), 2, packet_id >> 8, packet_id & 0xFF))


def _framed(kind: PacketType, body: bytes, flags: int = 0) -> bytes:
    return b"".join((bytes((kind << 4 | _FLAGS.get(kind, flags),)), varint(len(body)), body))


def _reason_bytes(reason: int, properties: bytes) -> bytes:
    """The shortest form of a reason code and its encoded ``properties``, which are empty in 3.1.1."""
    if len(properties) > 1:
        return bytes((reason,)) + properties
    return bytes((reason,)) if reason and properties else b""


def _return_code(reason: int) -> int:
    """The CONNACK return code of 3.1.1 for ``reason``. That version has five failures. Of the others, those that a
    retry may cure are "unavailable", and the rest "not authorized".
    """
    is_temporary = reason in (ReasonCode.SERVER_BUSY, ReasonCode.QUOTA_EXCEEDED, ReasonCode.UNSPECIFIED_ERROR)
    default = _RETURN_CODES[ReasonCode.SERVER_UNAVAILABLE if is_temporary else ReasonCode.NOT_AUTHORIZED]
    return next((code for known, code in _RETURN_CODES.items() if known == reason), default)


def _options(request: FilterRequest, version: int) -> bytes:
    more = request.no_local << 2 | request.retain_as_published << 3 | request.retain_handling << 4
    return bytes((request.qos | (more if version == V5 else 0),))


def _connect_body(packet: ConnectPacket) -> bytes:
    def properties(of: ConnectPacket | PublishPacket) -> bytes:
        return encode_properties(of.properties) if packet.version == V5 else b""

    flags, payload = packet.clean_start << 1, string(packet.client_id)
    if (will := packet.will) is not None:
        flags |= 0x04 | will.qos << 3 | will.retain << 5
        payload += properties(will) + string(will.topic) + binary(will.payload)
    if packet.user_name is not None:
        flags |= 0x80
        payload += string(packet.user_name)
    if packet.password is not None:
        flags |= 0x40
        payload += binary(packet.password)
    level = packet.version | packet.try_private * _TRY_PRIVATE
    header = (
        string(_PROTOCOL_NAMES.get(packet.version, "MQTT")) + bytes((level, flags)) + packet.keep_alive_s.to_bytes(2)
    )
    return header + properties(packet) + payload
