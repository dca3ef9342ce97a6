"""Writes and reads the JSON of messages and rows, which anybody with the right may have written wrongly.

A row's shape is a type that msgspec checks. It takes a number that is written as text, and ignores unknown keys, which
a later release may have added.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Annotated, Any, TypeVar

import msgspec

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification
from lanyinglog.format.tables import Row

T = TypeVar("T")

MALFORMED = (BadRequest, ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError)
"""What reading a value of the wrong shape raises."""

Seconds = Annotated[float, msgspec.Meta(ge=0, lt=1e11)]
"""A time since the epoch that a date can show."""
NotificationId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]

encode_json: Callable[[object], bytes] = msgspec.json.Encoder().encode
"""`compact_json` in a tenth of the time, for values that have been checked: it would also take bytes, sets and NaN."""
_decode_json = msgspec.json.Decoder().decode


def decode(encoded: bytes, kind: type[T]) -> T:
    """Reads the JSON ``encoded`` as a ``kind``. Raises one of `MALFORMED`."""
    return msgspec.json.decode(encoded, type=kind, strict=False)


def decode_row(row: Row | None, kind: type[T]) -> T | None:
    """The value of ``row``, or None if it is absent or malformed. Its writer then starts it afresh."""
    try:
        return None if row is None else decode(row.value, kind)
    except MALFORMED:
        return None


def convert(value: object, kind: type[T]) -> T:
    """Reads a part of what `parse_object` has returned as a ``kind``. Raises one of `MALFORMED`."""
    return decode(encode_json(value), kind)  # unlike `msgspec.convert`, this refuses lone surrogates


def with_notification(value: Mapping[str, Any], kind: type[T]) -> T:
    """Reads ``value`` as `convert` does, for a ``kind`` that has a ``notification``, which reads itself."""
    encode_json(value)  # refuses lone surrogates
    return msgspec.convert({**value, "notification": Notification.from_json(value["notification"])}, kind, strict=False)


def parse_object(encoded: bytes) -> dict[str, Any]:
    """Parses ``encoded`` as a JSON object. Raises one of `MALFORMED` if it is anything else."""
    try:
        value = _decode_json(encoded)
    except ValueError:  # Python's own parser also takes NaN and lone surrogates, and explains more
        value = json.loads(encoded.decode())
    if not isinstance(value, dict):
        raise ValueError("it is not a JSON object")
    return value


def parse_row(row: Row | None, from_json: Callable[[dict[str, Any]], T]) -> T | None:
    """Reads ``row`` as `decode_row` does, for a value that ``from_json`` builds of the parsed object."""
    try:
        return None if row is None else from_json(parse_object(row.value))
    except MALFORMED:
        return None


def flaw_of(error: Exception) -> str:
    """Words one of the `MALFORMED` errors as a short reason why a value was refused."""
    return f"it lacks the field {error}" if isinstance(error, KeyError) else clip(str(error))


def text(value: object) -> str:
    """Returns ``value`` if it is text that can be encoded again. JSON can also hold lone surrogates."""
    if not isinstance(value, str):
        raise TypeError(f"{value!r:.99} is not text")
    value.encode()
    return value


def optional_text(value: object) -> str | None:
    return None if value is None else text(value)


def clip(reason: str) -> str:
    """``reason``, cut to 200 bytes. It may be a provider's own text."""
    return reason.encode(errors="replace")[:200].decode(errors="ignore")


def without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
