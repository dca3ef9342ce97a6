"""Request parameters. Each has a type and bounds, used both for validation and for the OpenAPI document."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal
from urllib.parse import unquote, unquote_plus

from lanyinglog.errors import BadRequest
from lanyinglog.format.groups import GROUP_BYTES_MAX, check_group
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.tables import encode_key, encode_prefix
from lanyinglog.format.topics import (
    FILTER_BYTES_MAX,
    NOT_RESERVED,
    PUSH_PREFIX,
    check_filter,
    check_published,
    refuse_mqtt_wildcards,
)
from lanyinglog.gateway.routing.url_names import parse_name
from lanyinglog.text.values import as_datetime, parse_count, parse_duration, parse_time

PAIRS_MAX = 128
_TOKEN = r"[^\s\x00-\x1f\x7f-\x9f.*>]+"
_PUBLISHED = rf"(?:{re.escape(PUSH_PREFIX)}|{NOT_RESERVED})"
TOPIC_SCHEMA = {"type": "string", "maxLength": 255, "pattern": rf"^{_PUBLISHED}{_TOKEN}(\.{_TOKEN})*$"}
"""The rules of `format.topics`, except that these count bytes and JSON schema counts characters."""
GROUP_SCHEMA = {"type": "string", "maxLength": GROUP_BYTES_MAX, "pattern": rf"^(?!\$){_TOKEN}(\.{_TOKEN})*$"}
FILTER_SCHEMA = {"type": "string", "maxLength": FILTER_BYTES_MAX, "pattern": rf"^(({_TOKEN}|\*)\.)*({_TOKEN}|\*|>)$"}


@dataclass(frozen=True, slots=True)
class Parameter:
    """A request parameter. ``parse`` converts its text or raises `BadRequest`; ``schema`` is the equivalent JSON
    schema.
    """

    name: str
    text: str
    """Its description in the OpenAPI document."""
    parse: Callable[[str], Any]
    schema: Mapping[str, Any]
    location: Literal["path", "query", "header"] = "query"
    default: Any = None
    many_max: int = 1
    """How often it may be given. Above 1, the value is a list."""


def read_json(body: bytes) -> Any:
    """Parses ``body``. Raises `BadRequest` if it is not JSON, or contains a lone surrogate."""
    try:
        value = json.loads(body)
        if b"\\u" in body:
            json.dumps(value, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"the body is not JSON: {error}") from error
    return value


def number(
    name: str,
    text: str,
    *,
    least: float = 0,
    most: int,
    default: int | None,
    whole: bool = False,
    is_time: bool = False,
) -> Parameter:
    """Builds a numeric query parameter with bounds: a count if it is only ``whole``, and otherwise a duration in
    seconds.
    """
    is_time = is_time or not whole

    def parse(given: str) -> float:
        if is_time:
            value = parse_duration(given)
        else:
            value = parse_count(given)
        if value is not None and least <= value <= most and not (whole and value % 1):
            return int(value) if whole else value
        noun = "a whole number" if whole else "a number"
        other = " seconds, or such a duration with a unit, like 5s" if is_time else ""
        raise BadRequest(f"{name} must be {noun} from {least} to {most}{other}, not {given!r:.99}")

    json_type = "integer" if whole else "number"
    schema = {"type": json_type, "minimum": least, "maximum": most}
    if default is not None:
        schema["default"] = default
    units = " May have a unit, as in 5s or 1m30s." if is_time else ""
    return Parameter(name, text + units, parse, schema, default=default)


def integer(name: str, text: str, *, least: int = -SEQ_MAX - 1, default: int | None = None) -> Parameter:
    """Builds a query parameter for a whole number of 64 bits. With a ``least`` of 0 or 1 it is a seq."""

    def parse(given: str) -> int:
        if re.fullmatch("-?[0-9]{1,19}", given) and least <= int(given) <= SEQ_MAX:
            return int(given)
        if least >= 0:
            raise BadRequest(f"{name} must be a seq, not {given!r:.99}")
        raise BadRequest(f"{name} must be a whole number of 64 bits, not {given!r:.99}")

    return Parameter(name, text, parse, {"type": "integer", "format": "int64", "minimum": least}, default=default)


def read_time(text: str) -> datetime | None:
    """Parses a time to send at, or returns None if ``text`` is no time. Raises `BadRequest` if it has no zone."""
    found = parse_time(text, now_ns=time.time_ns(), is_local=False)
    return None if found is None else as_datetime(found)


def switch(name: str, value: str, text: str) -> Parameter:
    """A parameter that is either absent or ``value``."""

    def parse(given: str) -> str:
        if given != value:
            raise BadRequest(f"{name} must be {value} or absent, not {given!r:.99}")
        return given

    return Parameter(name, text, parse, {"const": value})


def last_topic(text: str) -> str:
    """Parses the topic after which a listing continues. Any text is valid, because it is only compared."""
    return text


def row_key(text: str) -> str:
    """Parses the key of a row."""
    return encode_key(text).decode()


def key_prefix(text: str) -> str:
    """Parses the start of a row's key."""
    return encode_prefix(text).decode()


_NAME_PARSERS = frozenset({check_published, check_filter, last_topic, check_group, row_key, key_prefix})
"""A parameter with one of these may contain a user's name, so its spelling is checked."""
_LAST_CHARACTER = chr(0x10FFFF)
"""It ends the text after which a listing by prefix begins, which is nobody's name."""


class ParameterTable:
    """The parameters of one route, by where a request has them."""

    def __init__(self, parameters: Sequence[Parameter]) -> None:
        self._defaults = {parameter.name: parameter.default for parameter in parameters}
        self._in_query = {parameter.name: parameter for parameter in parameters if parameter.location == "query"}
        self._others = [
            (parameter, parameter.name.lower()) for parameter in parameters if parameter.location != "query"
        ]

    def read(self, in_path: Mapping[str, str], query: str, headers: Mapping[str, str]) -> dict[str, Any]:
        """Returns the value of each parameter.

        Unknown query parameters are rejected, because the caller expects them to have an effect.
        """
        values, in_query = self._defaults.copy(), self._in_query
        given: dict[str, list[Any]] = {}
        pairs = _pairs(query) if query else ()
        for name, written in pairs:
            if name not in in_query:
                raise BadRequest(f"unknown parameter {name!r:.99}; valid parameters: {', '.join(in_query) or 'none'}")
            given.setdefault(name, []).append(_parsed(in_query[name], written, _decoded(written, unquote_plus)))
        for parameter, header in self._others:
            if parameter.location == "path":
                rest = in_path[parameter.name]
                if rest.endswith("/"):  # usually an accidental trailing slash, naming a topic that nobody reads
                    raise BadRequest(f"the {parameter.name} {rest!r:.99} ends with a slash: remove it, or write %2F")
                values[parameter.name] = _parsed(parameter, rest, _decoded(rest, unquote))
            elif header in headers:
                values[parameter.name] = parameter.parse(headers[header])
        for name, found in given.items():
            values[name] = _value(in_query[name], found)
        return values


def _parsed(parameter: Parameter, written: str, text: str) -> Any:
    """Parses ``text`` as the value of ``parameter``. A topic, a group or a key is also checked as it is ``written``."""
    if parameter.parse not in _NAME_PARSERS or (parameter.parse is last_topic and text.endswith(_LAST_CHARACTER)):
        return parameter.parse(text)
    name = parse_name(parameter.name, written, text, parameter.parse, is_key=parameter.parse in (row_key, key_prefix))
    if parameter.parse is check_filter:
        refuse_mqtt_wildcards(name)  # not in `parse_name`, which would advise to escape the wildcard
    return name


def _value(parameter: Parameter, given: Sequence[Any]) -> Any:
    if len(given) > parameter.many_max:
        if parameter.many_max == 1:
            times = "once"
        else:
            times = f"{parameter.many_max} times at most"
        raise BadRequest(f"{parameter.name} may be given {times}")
    if parameter.many_max > 1:
        return given
    return given[0]


def _pairs(query: str) -> list[tuple[str, str]]:
    """The names in ``query``, each with its value as it is written."""
    if query.count("&") >= PAIRS_MAX:
        raise BadRequest(f"the query string may have at most {PAIRS_MAX} parameters")
    halves = (pair.partition("=") for pair in query.split("&") if pair)
    return [(_decoded(name, unquote_plus), written) for name, _, written in halves]


def _decoded(written: str, decode: Callable[..., str]) -> str:
    try:
        return decode(written, errors="strict")
    except UnicodeDecodeError:
        raise BadRequest("the URL has bytes that are not UTF-8: percent-encode the text as UTF-8") from None
