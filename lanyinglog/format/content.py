"""Text and JSON as payloads, and the headers that describe a message's content or ask for a reply."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import date, time
from typing import Any, TypeVar

from lanyinglog.models.decoding import decode_model
from lanyinglog.models.encoding import Model, is_model, to_builtins
from lanyinglog.models.sets import map_sets

CONTENT_TYPE = "content-type"
TEXT, JSON = "text/plain; charset=utf-8", "application/json"
REPLIES = "_reply.>"
"""The topics on which every responder replies."""
RESPONSE_TOPIC = "response-topic"
CORRELATION_DATA = "correlation-data"
"""In base64, because MQTT 5 has it as bytes."""
_PLAIN_ZEROS_MAX = 100
"""A decimal that is larger or smaller keeps its exponent, or 1E+999999999 would take a gigabyte."""

Payload = bytes | bytearray | memoryview | str | Mapping[str, Any] | list[Any] | Model
MessageKey = bytes | str
Headers = Mapping[str, str]
Parsed = TypeVar("Parsed")


class JsonText(str):
    """A payload that `serialized` has turned into JSON already, with the ``source`` that it was made from."""

    source: object

    def in_sorted_order(self) -> JsonText:
        """The same JSON with sorted objects and sets, which is equal for equal values."""
        return JsonText(_in_sorted_order(self, self.source))


class JsonBytes(bytes):
    """Encoded JSON in a message that is built before it is published, with the ``source`` that it was made from."""

    source: object

    @classmethod
    def of(cls, encoded: bytes, source: object) -> JsonBytes:
        payload = cls(encoded)
        payload.source = source
        return payload

    def in_sorted_order(self) -> bytes:
        """The same JSON with sorted objects and sets, which is equal for equal values."""
        return _in_sorted_order(self.decode(), self.source).encode()

    def __reduce__(self) -> tuple[type[bytes], tuple[bytes]]:
        return bytes, (bytes(self),)  # not every source can be pickled


def _in_sorted_order(text: str, source: object) -> str:
    return _SORTING_ENCODER.encode(map_sets(source, json.loads(text), _sorted_items))


def _sorted_items(items: list[Any]) -> list[Any]:
    return sorted(items, key=_SORTING_ENCODER.encode)


def with_source(encoded: bytes, value: Payload) -> bytes:
    """``encoded``, which `encode_payload` has made of ``value``, as `JsonBytes` if ``value`` was written as JSON."""
    if type(value) is JsonText:
        return JsonBytes.of(encoded, value.source)
    if isinstance(value, (bytes, str, bytearray, memoryview)):
        return encoded
    return JsonBytes.of(encoded, value)


def serialized(value: Payload, noun: str = "payload") -> Payload:
    """Runs the serializers of ``value`` now, in this thread. `encode_payload` makes of the result what it would have
    made of ``value``. Raises `TypeError`.
    """
    if isinstance(value, (bytes, str)):
        return value
    if not isinstance(value, (dict, list, Mapping)) and not is_model(value):
        return value  # a buffer, or a mistake that `encode_payload` reports
    try:
        text = JsonText(_text_of(value))
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(f"{noun} can't be encoded as JSON: {error}") from None
    text.source = value
    return text


def encode_payload(value: Payload, headers: Headers | None, noun: str = "payload") -> tuple[bytes, Headers | None]:
    """``value`` as bytes, and ``headers`` with its content type unless they have one. Raises `TypeError`.

    A number or None is refused, because it is more often a mistake than a JSON document.
    """
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value), headers  # a copy: the caller may change its buffer
    if not isinstance(value, str | Mapping | list) and not is_model(value):
        raise TypeError(f"{noun} must be bytes, text, a dict, a list or a model, not {type(value).__name__}")
    try:
        encoded = _text_of(value).encode()
    except (TypeError, ValueError, RecursionError) as error:
        encoding = "UTF-8" if _is_text(value) else "JSON"
        raise TypeError(f"{noun} can't be encoded as {encoding}: {error}") from None
    if headers and not isinstance(headers, Mapping):
        return encoded, headers  # the caller reports it
    if headers and any(isinstance(name, str) and name.lower() == CONTENT_TYPE for name in headers):
        return encoded, headers
    content_type = TEXT if _is_text(value) else JSON
    return encoded, {**(headers or {}), CONTENT_TYPE: content_type}


def _is_text(value: object) -> bool:
    return isinstance(value, str) and type(value) is not JsonText


def _text_of(value: object) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, Mapping):
        value = dict(value)
    return JSON_ENCODER.encode(value)


def _json_value(value: object) -> object:
    """Converts a decimal, UUID, date, time or model, which JSON lacks, to what it has. An Enum that is also a date
    counts as a date.
    """
    try:
        return ordinary_text(value)
    except (TypeError, ValueError):
        if not is_model(value):
            raise
    return to_builtins(value)


def ordinary_text(value: object) -> str:
    """A `Decimal`, `UUID`, date or time as text. Most readers would round a decimal that is a JSON number."""
    from decimal import Decimal  # most programs never get here, and start faster without these
    from uuid import UUID

    if isinstance(value, date | time):
        return value.isoformat()
    if not isinstance(value, Decimal | UUID):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    if isinstance(value, Decimal) and not value.is_finite():
        raise ValueError(f"{value!r} is not a finite number")
    is_plain = isinstance(value, Decimal) and abs(value.adjusted()) <= _PLAIN_ZEROS_MAX
    if is_plain:
        return format(value, "f")
    return str(value)


JSON_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_json_value)
_SORTING_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True)


def encode_message_key(key: MessageKey) -> bytes:
    """Returns a message's ``key`` as bytes. Raises `TypeError` unless it is bytes or text."""
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    if not isinstance(key, str):
        raise TypeError(f"key must be bytes or text, not {type(key).__name__}: write for example str(key)")
    return encode_payload(key, None, "key")[0]


def as_text(payload: bytes, seq: int) -> str:
    """Decodes the ``payload`` of message ``seq`` as UTF-8. Raises `ValueError` if it is not."""
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"message {seq} is not UTF-8 text (at byte {error.start}): read its bytes instead") from None


def as_json(payload: bytes, seq: int, kind: Any = None) -> Any:
    """Parses the ``payload`` of message ``seq`` as JSON, whatever its content type, and as a ``kind`` if that is given.

    Raises `ValueError` if it is no JSON, or no valid ``kind``.
    """
    if kind is not None:
        return _as_model(payload, seq, kind)
    try:
        return json.loads(payload)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"message {seq} is not JSON: {error}") from None


def _as_model(payload: bytes, seq: int, kind: Any) -> Any:
    try:
        return decode_model(payload, kind)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"message {seq} is not a valid {getattr(kind, '__name__', kind)}: {error}") from error
