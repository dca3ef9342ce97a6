"""The data types inside an MQTT packet (1.5): integers, strings, binary data, and the properties of version 5."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from lanyinglog.mqtt.protocol.packets import PacketError, Properties, Property, ReasonCode

VARINT_MAX = (1 << 28) - 1
STRING_BYTES_MAX = 0xFFFF
PROPERTIES_MAX = 1_024
"""Properties in one packet. An empty user property has 5 bytes, so a large packet could hold 200,000."""
_LAST_OF_PLANES = [plane << 16 | last for plane in range(17) for last in (0xFFFE, 0xFFFF)]
_ESCAPES = {
    code: "~" + chr(code).encode().hex("~").upper()
    for code in (*range(0x20), *range(0x7F, 0xA0), *range(0xFDD0, 0xFDF0), *_LAST_OF_PLANES)
}
DISALLOWED = re.compile(f"[{''.join(map(chr, _ESCAPES))}]")
"""Control characters and non-characters, for which a receiver may close its connection (1.5.4)."""


def malformed(message: str) -> PacketError:
    return PacketError(ReasonCode.MALFORMED_PACKET, message)


def protocol_error(message: str) -> PacketError:
    return PacketError(ReasonCode.PROTOCOL_ERROR, message)


class FieldReader:
    """Reads the fields of one packet's body in order. Each method raises `PacketError` for invalid bytes."""

    __slots__ = ("_at", "_body")

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 0

    @property
    def has_more(self) -> bool:
        return self._at < len(self._body)

    def take(self, size: int) -> bytes:
        start, self._at = self._at, self._at + size
        if self._at > len(self._body):
            raise malformed("the packet ends in the middle of a field")
        return self._body[start : self._at]

    def rest(self) -> bytes:
        start, self._at = self._at, len(self._body)
        return self._body[start:]

    def u8(self) -> int:
        return self.take(1)[0]

    def u16(self) -> int:
        return int.from_bytes(self.take(2))

    def u32(self) -> int:
        return int.from_bytes(self.take(4))

    def varint(self) -> int:
        found = read_varint(self._body, self._at)
        if found is None:
            raise malformed("the packet ends in the middle of a number")
        value, self._at = found
        return value

    def binary(self) -> bytes:
        return self.take(self.u16())

    def string(self) -> str:
        try:
            text = self.take(self.u16()).decode()
        except UnicodeDecodeError:
            raise malformed("a string is not valid UTF-8") from None
        if "\0" in text:
            raise malformed("a string contains U+0000")
        return text

    def pair(self) -> tuple[str, str]:
        return self.string(), self.string()

    def packet_id(self) -> int:
        packet_id = self.u16()
        if not packet_id:
            raise protocol_error("the packet identifier is 0")
        return packet_id

    def properties(self, allowed: Collection[Property]) -> Properties:
        found: dict[Property, Any] = {}
        size = self.varint()
        if not size:
            return found
        inner, count = FieldReader(self.take(size)), 0
        while inner.has_more:
            number = inner.varint()
            if number not in allowed:
                raise malformed(f"the property 0x{number:02X} is not allowed in this packet")
            count += 1
            if count > PROPERTIES_MAX:
                raise PacketError(ReasonCode.QUOTA_EXCEEDED, f"a packet has at most {PROPERTIES_MAX} properties")
            name = Property(number)
            value = _TYPES[name].read(inner)
            if (name in _NOT_ZERO and not value) or (_TYPES[name] is _FLAG and value > 1):
                raise protocol_error(f"the property {name.name} can't be {value}")
            if name in _REPEATED:
                found.setdefault(name, []).append(value)
            elif name in found:
                raise protocol_error(f"the property {name.name} is repeated")
            else:
                found[name] = value
        return found


def read_varint(buffer: bytes | bytearray, at: int) -> tuple[int, int] | None:
    """The variable byte integer at ``at`` and the offset after it, or None if it is incomplete."""
    value = 0
    for shift in (0, 7, 14, 21):
        if at >= len(buffer):
            return None
        byte = buffer[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if shift and not byte:
                raise malformed("a number is not in its shortest form")
            return value, at
    raise malformed("a number has more than 4 bytes")


def varint(value: int) -> bytes:
    if not 0 <= value <= VARINT_MAX:
        raise ValueError(f"{value} does not fit a variable byte integer")
    digits = []
    while value > 0x7F:
        digits.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes((*digits, value))


def binary(value: bytes) -> bytes:
    return len(value).to_bytes(2) + value


def string(value: str) -> bytes:
    return binary(value.encode())


def escape_disallowed(value: str) -> str:
    """``value`` with ``~XX`` for each byte of what is `DISALLOWED`."""
    return value if value.isprintable() else value.translate(_ESCAPES)


def is_string(value: str) -> bool:
    """Whether a packet can carry ``value`` to any client."""
    return len(value.encode()) <= STRING_BYTES_MAX and (value.isprintable() or not DISALLOWED.search(value))


def is_encodable(value: str) -> bool:
    """Whether a packet can carry ``value``, although a client may refuse it."""
    return "\0" not in value and len(value.encode()) <= STRING_BYTES_MAX


def encode_properties(properties: Properties) -> bytes:
    if not properties:
        return b"\0"
    parts = []
    for name, value in properties.items():
        values = value if name in _REPEATED else (value,)
        for item in values:
            parts.append(bytes((name,)) + _TYPES[name].write(item))
    encoded = b"".join(parts)
    return varint(len(encoded)) + encoded


class _PropertyType(NamedTuple):
    read: Callable[[FieldReader], Any]
    write: Callable[[Any], bytes]


_FLAG = _PropertyType(FieldReader.u8, lambda value: bytes((value,)))
_U16 = _PropertyType(FieldReader.u16, lambda value: value.to_bytes(2))
_U32 = _PropertyType(FieldReader.u32, lambda value: value.to_bytes(4))
_STRING = _PropertyType(FieldReader.string, string)
_BINARY = _PropertyType(FieldReader.binary, binary)
_TYPES = {
    Property.PAYLOAD_FORMAT: _FLAG,
    Property.MESSAGE_EXPIRY: _U32,
    Property.CONTENT_TYPE: _STRING,
    Property.RESPONSE_TOPIC: _STRING,
    Property.CORRELATION_DATA: _BINARY,
    Property.SUBSCRIPTION_IDENTIFIER: _PropertyType(FieldReader.varint, varint),
    Property.SESSION_EXPIRY: _U32,
    Property.ASSIGNED_CLIENT_IDENTIFIER: _STRING,
    Property.SERVER_KEEP_ALIVE: _U16,
    Property.AUTHENTICATION_METHOD: _STRING,
    Property.AUTHENTICATION_DATA: _BINARY,
    Property.REQUEST_PROBLEM_INFORMATION: _FLAG,
    Property.WILL_DELAY: _U32,
    Property.REQUEST_RESPONSE_INFORMATION: _FLAG,
    Property.RESPONSE_INFORMATION: _STRING,
    Property.SERVER_REFERENCE: _STRING,
    Property.REASON_STRING: _STRING,
    Property.RECEIVE_MAXIMUM: _U16,
    Property.TOPIC_ALIAS_MAXIMUM: _U16,
    Property.TOPIC_ALIAS: _U16,
    Property.MAXIMUM_QOS: _FLAG,
    Property.RETAIN_AVAILABLE: _FLAG,
    Property.USER_PROPERTY: _PropertyType(FieldReader.pair, lambda pair: string(pair[0]) + string(pair[1])),
    Property.MAXIMUM_PACKET_SIZE: _U32,
    Property.WILDCARD_SUBSCRIPTION_AVAILABLE: _FLAG,
    Property.SUBSCRIPTION_IDENTIFIER_AVAILABLE: _FLAG,
    Property.SHARED_SUBSCRIPTION_AVAILABLE: _FLAG,
}
_REPEATED = (Property.USER_PROPERTY, Property.SUBSCRIPTION_IDENTIFIER)
_NOT_ZERO = (Property.SUBSCRIPTION_IDENTIFIER, Property.RECEIVE_MAXIMUM, Property.MAXIMUM_PACKET_SIZE)
