"""Messages as JSON Lines, which ``subscribe --format json`` prints and ``publish --json`` reads.

Keys and payloads that are not UTF-8 are base64-encoded under ``key_b64`` and ``payload_b64``. ``time`` is the timestamp
as text, because a JavaScript number can't hold that many nanoseconds. On input, ``seq``, ``timestamp`` and ``time`` are
ignored, because the log assigns its own. So are the fields that a fetch adds, and ``log``, which only
messages outside main have.
"""

from __future__ import annotations

import base64
import binascii
import codecs
import difflib
import json
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, NamedTuple

from lanyinglog.errors import BadBatch, BadRequest
from lanyinglog.format import json_payloads
from lanyinglog.format.batch import Message
from lanyinglog.format.content import CONTENT_TYPE, JSON
from lanyinglog.format.per_log import MAIN
from lanyinglog.format.tables import Change, Row
from lanyinglog.text.text_files import NotText, decode

LINE_BYTES_MAX = 8 << 20
"""Enough for the largest message, even if each of its bytes becomes six characters."""
PART_BYTES = 3 << 17
"""The bytes of a key or payload in each chunk of `to_parts`. Base64 needs a multiple of 3."""
WINDOW_BYTES = 8 * PART_BYTES
"""How much of a `Value` is copied at a time. Each copy may decompress it, so a larger window saves time."""

Value = Callable[[], bytes | memoryview]
"""Returns a whole key or payload. It is called for each window, so that nothing keeps the value in between."""

FIELDS = ("topic", "payload", "payload_b64", "key", "key_b64", "headers")
IGNORED = ("seq", "timestamp", "time", "log", "delivery", "deliveries", "ack_timeout_s")
DECODER = json.JSONDecoder(parse_float=json_payloads.parse_number)
_KNOWN = frozenset(FIELDS + IGNORED)
_ARRAY = re.compile(r"\s*\[\s*(?:{|$)")
_ONE_A_LINE = "write one object a line, as jq -c '.[]' does"


class Parsed(NamedTuple):
    """A message to publish. ``topic`` is None if its line names none."""

    topic: str | None
    payload: bytes
    key: bytes | None
    headers: Mapping[str, str]
    has_time: bool
    """Whether its line has a time, which is ignored."""


def to_line(message: Message) -> bytes:
    """``message`` as JSON, with a newline."""
    row: dict[str, Any] = {"seq": message.seq, "timestamp": message.timestamp}
    row |= {"time": utc_time(message.timestamp), "topic": message.topic}
    if message.log != MAIN:
        row["log"] = message.log
    row.update(text_or_base64("key", message.key))
    row["headers"] = message.headers
    row.update(text_or_base64("payload", message.payload))
    return dumps(row) + b"\n"


def to_parts(message: Message, key: Value | None, payload: Value, *, start: bytes = b"{") -> Iterator[bytes]:
    """Yields the JSON of ``message`` in chunks, as `to_line` has it without its newline.

    The message has this ``key`` and ``payload``, which may be many MiB. The JSON begins with ``start`` in place of the
    brace.
    """
    row = {"seq": message.seq, "timestamp": message.timestamp, "time": utc_time(message.timestamp)}
    log = {} if message.log == MAIN else {"log": message.log}
    yield start + dumps(row | {"topic": message.topic} | log)[1:-1]
    yield from [b', "key": null'] if key is None else _member_parts(b"key", key)
    yield b', "headers": ' + dumps(message.headers)
    yield from _member_parts(b"payload", payload)
    yield b"}"


def _member_parts(name: bytes, value: Value) -> Iterator[bytes]:
    is_text, decoder = _is_text(value()), codecs.getincrementaldecoder("utf-8")()
    yield b', "%s%s": "' % (name, b"" if is_text else b"_b64")
    for part in _parts(value):
        yield dumps(decoder.decode(part))[1:-1] if is_text else base64.b64encode(part)
    yield b'"'


def _parts(value: Value) -> Iterator[bytes]:
    for start in range(0, len(value()), WINDOW_BYTES):
        window = bytes(value()[start : start + WINDOW_BYTES])
        for at in range(0, len(window), PART_BYTES):
            yield window[at : at + PART_BYTES]


def _is_text(value: bytes | memoryview) -> bool:
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        for at in range(0, len(value), PART_BYTES):
            decoder.decode(value[at : at + PART_BYTES], final=at + PART_BYTES >= len(value))
    except UnicodeDecodeError:
        return False
    return True


def dumps(value: object) -> bytes:
    """Encodes ``value`` as JSON on one line, even for readers that use `str.splitlines`, as requests and httpx do."""
    text = json.dumps(value, ensure_ascii=False)
    if not text.isascii():
        text = text.replace("\x85", "\\u0085").replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
    return text.encode()


def utc_time(timestamp: int) -> str:
    """``timestamp`` in ns as ISO-8601, in UTC."""
    seconds, nanoseconds = divmod(timestamp, 1_000_000_000)
    return f"{_second(seconds)}.{nanoseconds:09}Z"


@lru_cache(maxsize=16)
def _second(seconds: int) -> str:
    """``seconds`` since the epoch as ISO-8601, in UTC: most lines share theirs with the one before."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"


def text_or_base64(name: str, value: bytes | None) -> dict[str, str | None]:
    """Returns ``value`` as a field for JSON: as text under ``name`` if it is UTF-8, and otherwise as base64 under
    ``name_b64``.
    """
    if value is None:
        return {name: None}
    try:
        return {name: value.decode()}
    except UnicodeDecodeError:
        return {f"{name}_b64": base64.b64encode(value).decode()}


class ForeignObject(ValueError):
    """Says that a JSON object has unknown fields and no payload. Most likely it is meant to be the payload."""


def from_line(line: bytes, number: int, *, as_payload: str = "make it the value of payload") -> Parsed:
    """Parses ``line``, which is line ``number``, as a message in JSON. `BadBatch` says what is wrong with it.

    ``as_payload`` is the caller's way to publish a line as it is.
    """
    try:
        return from_row(_line_value(line))
    except ValueError as error:
        hint = f". To publish the line as it is, {as_payload}" if isinstance(error, ForeignObject) else ""
        raise BadBatch(f"line {number} is not a message: {error}{hint}".replace("?. ", "? ")) from error


def _line_value(line: bytes) -> object:
    try:
        value = DECODER.decode(text := decode(line))
    except NotText as error:
        raise ValueError(f"it {error.flaw}") from None
    except (ValueError, RecursionError) as error:
        if _ARRAY.match(text):
            raise ValueError(f"it begins a JSON array; {_ONE_A_LINE}") from error
        if re.search(r"}\r *{", text):
            raise ValueError("its lines end with CR alone: save it with LF or CRLF") from error
        if re.search(r"},\s*$", text):
            raise ValueError(f"it ends with a comma, as in a JSON array; {_ONE_A_LINE}") from error
        where = f" (column {error.pos + 1})" if isinstance(error, json.JSONDecodeError) else ""
        raise ValueError(f"it is invalid or incomplete JSON{where}; write one object a line") from error
    if isinstance(value, list):
        raise ValueError(f"it is a JSON array; {_ONE_A_LINE}")
    return value


def from_row(row: object) -> Parsed:
    """Builds a message to publish from the parsed JSON object ``row``. `ValueError` says what is wrong with it."""
    if not isinstance(row, dict):
        raise ValueError("it is not a JSON object")
    if not row.keys() <= _KNOWN:  # ignoring a field would silently lose data
        if {"key", "seq", "time"} <= row.keys() and not row.keys().isdisjoint(("value", "value_b64")):
            raise ValueError("it is a row of a table, for table load")
        strange = next(name for name in row if name not in _KNOWN)
        near = difflib.get_close_matches(strange[:99].lower(), FIELDS, 1)
        advice = f"did you mean {near[0]}?" if near else f"a message has {', '.join(FIELDS)}"
        kind = ValueError if "payload" in row or "payload_b64" in row else ForeignObject
        raise kind(f"unknown field {strange!r:.99}; {advice}")
    topic = row.get("topic")
    if topic is not None and not isinstance(topic, str):
        raise ValueError("topic must be a string")
    payload, headers = content_fields(row, "payload")
    if payload is None:
        raise ValueError("it has neither payload nor payload_b64")
    return Parsed(topic, payload, bytes_field(row, "key"), headers, "time" in row or "timestamp" in row)


def content_fields(row: Mapping[str, Any], name: str) -> tuple[bytes | None, Mapping[str, str]]:
    """The payload or value ``name`` of ``row``, and its headers. Raises `ValueError`.

    An object or array gets a content type. A string gets none, so that printed messages are published unchanged.
    """
    headers = _headers_field(row)
    if not isinstance(row.get(name), dict | list):
        return bytes_field(row, name), headers
    if not any(name.lower() == CONTENT_TYPE for name in headers):
        headers = {**headers, CONTENT_TYPE: JSON}
    return bytes_field({**row, name: json_payloads.encode(row[name], name)}, name), headers


def _headers_field(row: Mapping[str, Any]) -> Mapping[str, str]:
    """The headers of ``row``, which may be absent or null. Raises `ValueError`."""
    headers = {} if row.get("headers") is None else row["headers"]
    if not isinstance(headers, dict) or not all(isinstance(value, str) for value in headers.values()):
        raise ValueError("headers must be an object whose values are strings")
    return headers


def bytes_field(row: Mapping[str, Any], name: str) -> bytes | None:
    """Returns the bytes in the field ``name`` of ``row``, or in ``name_b64`` as base64, or None without either. Raises
    `ValueError`.
    """
    coded, text = row.get(f"{name}_b64"), row.get(name)
    if coded is not None and text is not None:
        raise ValueError(f"it has both {name} and {name}_b64")
    if coded is not None:
        if not isinstance(coded, str):
            raise ValueError(f"{name}_b64 must be a string")
        try:
            return base64.b64decode(coded, validate=True)
        except binascii.Error as error:
            raise ValueError(f"{name}_b64 is not valid base64") from error
    if text is not None and not isinstance(text, str):
        raise ValueError(f"{name} must be a string: {_as_string(text)}")
    try:
        return None if text is None else text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{name} has half of a character (a lone surrogate), as if it was cut off") from None


def _as_string(value: object) -> str:
    """The advice for an error about how to send ``value`` as text."""
    if isinstance(value, dict | list):
        return "serialise the JSON first, as JSON.stringify or json.dumps does"
    return "put the value in quotes"


def row_fields(row: Row) -> dict[str, Any]:
    """A table's row as a JSON object. A delete has ``deleted`` in place of a value, and headers only if any."""
    about = {"key": row.key, "seq": row.seq, "timestamp": row.timestamp, "time": utc_time(row.timestamp)}
    if row.deleted:
        return {**about, "deleted": True} | ({"headers": row.headers} if row.headers else {})
    return {**about, "headers": row.headers, **text_or_base64("value", row.value)}


def change_from_line(table: str, line: bytes, number: int) -> Change:
    """Parses ``line``, a row in the JSON of `row_fields`, as a put to ``table``. `BadBatch` names the line's ``number``
    and its fault.
    """
    try:
        row = _line_value(line)
        if not isinstance(row, dict):
            raise ValueError("it is not a JSON object")
        for name in sorted(row.keys() - {"key", "value", "value_b64", "headers", "seq", "timestamp", "time"}):
            raise ValueError(f"unknown field {name!r:.99}; a row has key, value or value_b64, and headers")
        value, headers = content_fields(row, "value")
        if not isinstance(row.get("key"), str) or not value:
            raise ValueError("it needs a key that is a string, and a value that is not empty")
        return Change.put(table, row["key"], value, headers=headers)
    except (ValueError, BadRequest, BadBatch) as error:
        raise BadBatch(f"line {number} is not a row: {error}") from error
