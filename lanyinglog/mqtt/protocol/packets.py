"""The control packets, properties and reason codes of MQTT 3.1.1 and 5, as values.

Both versions use the same classes, and the reason codes of version 5. `codec` translates those for 3.1.1, and
leaves out what that version lacks. MQTT 3.1 differs from 3.1.1 only in `codec`.
Section numbers in this package are those of the OASIS standard for version 5.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, NamedTuple

import msgspec

V31, V311, V5 = 3, 4, 5
"""The protocol levels in CONNECT."""
VERSION_NAMES = {V31: "3.1", V311: "3.1.1", V5: "5"}


class PacketType(IntEnum):
    CONNECT = 1
    CONNACK = 2
    PUBLISH = 3
    PUBACK = 4
    PUBREC = 5
    PUBREL = 6
    PUBCOMP = 7
    SUBSCRIBE = 8
    SUBACK = 9
    UNSUBSCRIBE = 10
    UNSUBACK = 11
    PINGREQ = 12
    PINGRESP = 13
    DISCONNECT = 14
    AUTH = 15


class ReasonCode(IntEnum):
    """The reason codes (2.4) that this server sends or acts on. Those from 0x80 on are failures."""

    SUCCESS = 0x00
    DISCONNECT_WITH_WILL = 0x04
    NO_SUBSCRIPTION_EXISTED = 0x11
    UNSPECIFIED_ERROR = 0x80
    MALFORMED_PACKET = 0x81
    PROTOCOL_ERROR = 0x82
    IMPLEMENTATION_SPECIFIC_ERROR = 0x83
    UNSUPPORTED_PROTOCOL_VERSION = 0x84
    CLIENT_IDENTIFIER_NOT_VALID = 0x85
    BAD_USER_NAME_OR_PASSWORD = 0x86
    NOT_AUTHORIZED = 0x87
    SERVER_UNAVAILABLE = 0x88
    SERVER_BUSY = 0x89
    SERVER_SHUTTING_DOWN = 0x8B
    BAD_AUTHENTICATION_METHOD = 0x8C
    KEEP_ALIVE_TIMEOUT = 0x8D
    SESSION_TAKEN_OVER = 0x8E
    TOPIC_FILTER_INVALID = 0x8F
    TOPIC_NAME_INVALID = 0x90
    PACKET_IDENTIFIER_NOT_FOUND = 0x92
    RECEIVE_MAXIMUM_EXCEEDED = 0x93
    TOPIC_ALIAS_INVALID = 0x94
    PACKET_TOO_LARGE = 0x95
    QUOTA_EXCEEDED = 0x97
    ADMINISTRATIVE_ACTION = 0x98
    PAYLOAD_FORMAT_INVALID = 0x99
    RETAIN_NOT_SUPPORTED = 0x9A
    QOS_NOT_SUPPORTED = 0x9B
    USE_ANOTHER_SERVER = 0x9C
    SHARED_SUBSCRIPTIONS_NOT_SUPPORTED = 0x9E


FAILURE = 0x80
"""The lowest reason code that reports a failure."""


class Property(IntEnum):
    """The properties of version 5 (2.2.2.2)."""

    PAYLOAD_FORMAT = 0x01
    MESSAGE_EXPIRY = 0x02
    CONTENT_TYPE = 0x03
    RESPONSE_TOPIC = 0x08
    CORRELATION_DATA = 0x09
    SUBSCRIPTION_IDENTIFIER = 0x0B
    SESSION_EXPIRY = 0x11
    ASSIGNED_CLIENT_IDENTIFIER = 0x12
    SERVER_KEEP_ALIVE = 0x13
    AUTHENTICATION_METHOD = 0x15
    AUTHENTICATION_DATA = 0x16
    REQUEST_PROBLEM_INFORMATION = 0x17
    WILL_DELAY = 0x18
    REQUEST_RESPONSE_INFORMATION = 0x19
    RESPONSE_INFORMATION = 0x1A
    SERVER_REFERENCE = 0x1C
    REASON_STRING = 0x1F
    RECEIVE_MAXIMUM = 0x21
    TOPIC_ALIAS_MAXIMUM = 0x22
    TOPIC_ALIAS = 0x23
    MAXIMUM_QOS = 0x24
    RETAIN_AVAILABLE = 0x25
    USER_PROPERTY = 0x26
    MAXIMUM_PACKET_SIZE = 0x27
    WILDCARD_SUBSCRIPTION_AVAILABLE = 0x28
    SUBSCRIPTION_IDENTIFIER_AVAILABLE = 0x29
    SHARED_SUBSCRIPTION_AVAILABLE = 0x2A


Properties = Mapping[Property, Any]
"""The value of `USER_PROPERTY` is a list of pairs, and that of `SUBSCRIPTION_IDENTIFIER` a list of numbers."""


class PacketError(Exception):
    """A packet is refused. ``reason`` is the code that the specification names for the cause.

    The rest is for the administrator (`mqtt.refusals.recent`). ``action`` is ``publish``, ``subscribe`` or ``will``
    if the refusal is of such a request, for the MQTT name ``topic``. A ``remedy`` replaces that of the reason code.
    One that ``is_routine`` happens in a healthy system too.
    """

    def __init__(
        self,
        reason: ReasonCode,
        message: str,
        *,
        remedy: str = "",
        action: str = "",
        topic: str = "",
        is_routine: bool = False,
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.remedy, self.action, self.topic, self.is_routine = remedy, action, topic, is_routine

    def of(self, action: str, topic: str) -> PacketError:
        """Returns a copy of this refusal that names the request's ``action`` and ``topic``. It has no traceback, which
        would keep the payload in memory.
        """
        return PacketError(
            self.reason, self.message, remedy=self.remedy, action=action, topic=topic, is_routine=self.is_routine
        )


class PublishPacket(msgspec.Struct, frozen=True):
    """PUBLISH, or the will in a CONNECT. ``packet_id`` is 0 for a will and at QoS 0."""

    topic: str
    payload: bytes = b""
    qos: int = 0
    packet_id: int = 0
    retain: bool = False
    dup: bool = False
    properties: Properties = msgspec.field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ConnectPacket:
    client_id: str = ""
    version: int = V5
    clean_start: bool = True
    keep_alive_s: int = 0
    user_name: str | None = None
    password: bytes | None = field(default=None, repr=False)
    will: PublishPacket | None = None
    properties: Properties = field(default_factory=dict)
    try_private: bool = False
    """Mosquitto's mark of a bridge below version 5. It asks for No Local and Retain As Published in all filters."""


class ConnackPacket(msgspec.Struct, frozen=True):
    reason: int = ReasonCode.SUCCESS
    session_present: bool = False
    properties: Properties = msgspec.field(default_factory=dict)


class AckPacket(msgspec.Struct, frozen=True):
    """PUBACK, PUBREC, PUBREL or PUBCOMP."""

    type: PacketType
    packet_id: int
    reason: int = ReasonCode.SUCCESS
    properties: Properties = msgspec.field(default_factory=dict)


class FilterRequest(NamedTuple):
    """A topic filter in SUBSCRIBE, with its options (3.8.3.1)."""

    filter: str
    qos: int = 0
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = 0
    """0: send retained messages; 1: only if the subscription is new; 2: never."""


@dataclass(frozen=True, slots=True)
class SubscribePacket:
    packet_id: int
    requests: tuple[FilterRequest, ...]
    properties: Properties = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class UnsubscribePacket:
    packet_id: int
    filters: tuple[str, ...]
    properties: Properties = field(default_factory=dict)


class SubackPacket(msgspec.Struct, frozen=True):
    """SUBACK or UNSUBACK, with a reason code for each filter. In SUBACK, 0 to 2 is the granted QoS."""

    type: PacketType
    packet_id: int
    reasons: tuple[int, ...]
    properties: Properties = msgspec.field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PingPacket:
    """PINGREQ or PINGRESP."""

    type: PacketType = PacketType.PINGREQ


class DisconnectPacket(msgspec.Struct, frozen=True):
    reason: int = ReasonCode.SUCCESS
    properties: Properties = msgspec.field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class AuthPacket:
    reason: int = ReasonCode.SUCCESS
    properties: Properties = field(default_factory=dict)


Packet = (
    ConnectPacket
    | ConnackPacket
    | PublishPacket
    | AckPacket
    | SubscribePacket
    | UnsubscribePacket
    | SubackPacket
    | PingPacket
    | DisconnectPacket
    | AuthPacket
)
