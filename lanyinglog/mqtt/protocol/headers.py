"""Translates between the flags and properties of a PUBLISH, and the key and headers of a message in the log.

Any client of the log can write these headers, so one that is not valid counts as an ordinary user property or is left
out. It never makes a packet malformed.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

from lanyinglog.format.mqtt_sessions import EXPIRY_HEADER, OUTBOX_HEADER, RETAIN_HEADER
from lanyinglog.format.topics import TOPIC_BYTES_MAX
from lanyinglog.mqtt.protocol.fields import PROPERTIES_MAX, STRING_BYTES_MAX, escape_disallowed, is_encodable, is_string
from lanyinglog.mqtt.protocol.names import log_topic, mqtt_topic
from lanyinglog.mqtt.protocol.packets import PacketError, Property, PublishPacket, ReasonCode

CONTENT_TYPE = "content-type"
RESPONSE_TOPIC = "response-topic"
CORRELATION_DATA = "correlation-data"
QOS = "mqtt-qos"
"""Absent means 2, so that the subscription decides for messages of other protocols."""
RETAIN = RETAIN_HEADER
TEXT = "mqtt-text"
EXPIRY = EXPIRY_HEADER
FROM = "mqtt-from"
"""The number of the publisher's session, for No Local. A client id would tell subscribers who that is."""
USER = "mqtt-user"
"""All user properties as JSON, if headers can't hold them: a name is repeated or reserved."""
KEY = "mqtt-key"
"""The user property that stands for the message's key."""
_OWN = frozenset((QOS, RETAIN, TEXT, EXPIRY, FROM, USER, OUTBOX_HEADER))
_RESERVED = _OWN | {CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA}
_QOS_LEVELS = {"0": 0, "1": 1}
_EXPIRY_S_MAX = 0xFFFF_FFFF
_USER_PROPERTIES_MAX = PROPERTIES_MAX - 300
"""The most that a subscriber is sent. That leaves room for the other properties, and an identifier of each
subscription."""


def key_and_headers(packet: PublishPacket, session: int | None) -> tuple[bytes | None, dict[str, str]]:
    """The key and headers that the log stores with the payload of ``packet``, which ``session`` published. Raises
    `PacketError`.
    """
    if packet.properties:
        key, headers = _of_properties(packet)
    else:
        key, headers = None, {}
    if packet.qos < 2:
        headers[QOS] = "1" if packet.qos else "0"
    if packet.retain:
        headers[RETAIN] = "1"
    if session is not None:
        headers[FROM] = str(session)
    return key, headers


def _of_properties(packet: PublishPacket) -> tuple[bytes | None, dict[str, str]]:
    properties = packet.properties
    pairs: Sequence[tuple[str, str]] = properties.get(Property.USER_PROPERTY, ())
    if len(pairs) > _USER_PROPERTIES_MAX:
        raise PacketError(ReasonCode.QUOTA_EXCEEDED, f"a message has at most {_USER_PROPERTIES_MAX} user properties")
    headers = dict(pairs)
    key = headers.get(KEY)
    # Subscribers get the key first, so anywhere else only the list keeps its place in the order (3.3.2.3.7).
    if len(headers) < len(pairs) or not _RESERVED.isdisjoint(headers) or (key is not None and pairs[0][0] != KEY):
        headers = {USER: json.dumps(pairs, ensure_ascii=False, separators=(",", ":"))}
    headers.pop(KEY, None)
    if Property.CONTENT_TYPE in properties:
        headers[CONTENT_TYPE] = properties[Property.CONTENT_TYPE]
    if Property.RESPONSE_TOPIC in properties:
        headers[RESPONSE_TOPIC] = log_topic(properties[Property.RESPONSE_TOPIC])
    if Property.CORRELATION_DATA in properties:
        headers[CORRELATION_DATA] = base64.b64encode(properties[Property.CORRELATION_DATA]).decode()
    if Property.MESSAGE_EXPIRY in properties:
        headers[EXPIRY] = str(properties[Property.MESSAGE_EXPIRY])
    if properties.get(Property.PAYLOAD_FORMAT):
        if not _is_text(packet.payload):
            raise PacketError(ReasonCode.PAYLOAD_FORMAT_INVALID, "the payload is marked as text, but is not UTF-8")
        headers[TEXT] = "1"
    if key is None:
        return None, headers
    return key.encode(), headers


def qos_of(headers: Mapping[str, str]) -> int:
    return _QOS_LEVELS.get(headers.get(QOS, ""), 2)


def expiry_s_of(headers: Mapping[str, str]) -> int | None:
    text = headers.get(EXPIRY, "")
    if text.isascii() and text.isdigit() and len(text) <= 20:
        return min(int(text), _EXPIRY_S_MAX)
    return None


def properties_of(
    key: bytes | None, headers: Mapping[str, str], payload: bytes, *, unaltered: bool = False
) -> dict[Property, Any]:
    """The properties with which a message goes to subscribers, except its expiry, which depends on the time.

    With ``unaltered``, they keep the characters that a client may refuse.
    """
    can_send = is_string
    if unaltered:
        can_send = is_encodable
    properties: dict[Property, Any] = {}
    others = {name: value for name, value in headers.items() if name not in _OWN}
    if headers.get(TEXT) == "1" and _is_text(payload):
        properties[Property.PAYLOAD_FORMAT] = 1
    if CONTENT_TYPE in others and can_send(others[CONTENT_TYPE]):
        properties[Property.CONTENT_TYPE] = others.pop(CONTENT_TYPE)
    topic = others.get(RESPONSE_TOPIC, "")
    if 0 < len(topic) <= TOPIC_BYTES_MAX:
        name = mqtt_topic(topic)
        if name and can_send(name):
            properties[Property.RESPONSE_TOPIC] = name
            del others[RESPONSE_TOPIC]
    with suppress(KeyError, ValueError):
        correlation = base64.b64decode(others[CORRELATION_DATA], validate=True)
        if len(correlation) <= STRING_BYTES_MAX:
            properties[Property.CORRELATION_DATA] = correlation
            del others[CORRELATION_DATA]
    pairs = [*_listed(headers.get(USER)), *others.items()]
    if key is not None and _is_text(key) and (KEY, key.decode()) not in pairs:
        pairs.insert(0, (KEY, key.decode()))
    del pairs[_USER_PROPERTIES_MAX:]
    if not unaltered:
        pairs = [(escape_disallowed(name), escape_disallowed(value)) for name, value in pairs]
    pairs = [pair for pair in pairs if all(map(can_send, pair))]
    if pairs:
        properties[Property.USER_PROPERTY] = pairs
    return properties


def _listed(text: str | None) -> list[tuple[str, str]]:
    if text is None:
        return []
    with suppress(ValueError, TypeError, AttributeError, RecursionError):
        pairs = islice(json.loads(text), _USER_PROPERTIES_MAX)
        return [(name.encode().decode(), value.encode().decode()) for name, value in pairs]
    return [(USER, text)]


def _is_text(encoded: bytes) -> bool:
    try:
        encoded.decode()
    except UnicodeDecodeError:
        return False
    return True
