"""What can be set for each webhook besides its URL: its limits, and headers of its own.

No error here quotes a header, because it may be a credential.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import compact_json
from lanyinglog.push.addresses import parse_url
from lanyinglog.push.http import json_object
from lanyinglog.text.values import seconds

CONCURRENCY = 16
"""For each pusher, unless the webhook has a concurrency of its own."""
TIMEOUT_S = 15.0
LIMIT_BOUNDS: Mapping[str, tuple[float, float]] = {
    "concurrency": (1, 64),
    "rate": (0.01, 10_000),
    "request_timeout": (1, 120),
}
HEADERS_MAX = 16
HEADER_BYTES_MAX = 8 << 10
"""Of all names and values together."""

_UNITS = {"concurrency": "whole requests", "rate": "requests a second", "request_timeout": "seconds"}
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")  # a token (RFC 9110, 5.6.2)
_HEADER_VALUE = re.compile(r"[ -~]+")
_RESERVED_HEADER = re.compile(
    r"host|content-(length|type|encoding)|transfer-encoding|(proxy-)?connection|keep-alive|te|trailer|upgrade|expect"
    r"|http2-settings|webhook-(id|timestamp|signature)"
)


def check_limit(name: str, value: object) -> float:
    """Returns ``value`` as a number within the bounds of the limit ``name``, or 0 for the default.

    Raises `BadRequest`.
    """
    number, (least, most) = seconds(value) if name == "request_timeout" else value, LIMIT_BOUNDS[name]
    is_number = isinstance(number, int if name == "concurrency" else int | float) and not isinstance(number, bool)
    if is_number and isinstance(number, int | float) and (number == 0 or least <= number <= most):
        return number
    raise BadRequest(f"{name} must be {least:g} to {most:g} {_UNITS[name]}, or 0 for the default, not {value!r:.99}")


@dataclass(frozen=True, slots=True)
class WebhookLimits:
    """The limits of a webhook's requests. ``concurrency`` and ``rate`` (requests a second) hold for all pushers
    together, and are None unless set.
    """

    concurrency: int | None = None
    rate: float | None = None
    timeout_s: float = TIMEOUT_S

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Self:
        """Reads the limits from ``stored`` values. A value that is missing or malformed is the default."""
        found: dict[str, Any] = dict.fromkeys(LIMIT_BOUNDS)
        for name in LIMIT_BOUNDS:
            with suppress(BadRequest):
                found[name] = check_limit(name, stored.get(name)) or None
        return cls(found["concurrency"], found["rate"], found["request_timeout"] or TIMEOUT_S)

    @property
    def needs_one_pusher(self) -> bool:
        return self.concurrency is not None or self.rate is not None


def check_headers(headers: object) -> dict[str, str]:
    """``headers`` with names in lower case. Raises `BadRequest` for any that could change the rest of a request."""
    if not isinstance(headers, Mapping) or not all(
        isinstance(part, str) for header in headers.items() for part in header
    ):
        raise BadRequest("headers must map names to values, both text, such as {'authorization': 'Bearer ...'}")
    if len(headers) > HEADERS_MAX or sum(len(name) + len(value) for name, value in headers.items()) > HEADER_BYTES_MAX:
        raise BadRequest(f"a webhook has up to {HEADERS_MAX} headers, with {HEADER_BYTES_MAX:,} bytes in all")
    checked: dict[str, str] = {}
    for number, (given, value) in enumerate(headers.items(), 1):
        name = given.lower()
        if not _HEADER_NAME.fullmatch(given):
            raise BadRequest(f"the name of header {number} is empty, or has a character that HTTP forbids")
        if _RESERVED_HEADER.fullmatch(name):
            raise BadRequest(f"a webhook can't set the header {name}, which is the pusher's")
        if name in checked:
            raise BadRequest(f"header {number} has the name of an earlier one")
        checked[name] = value.strip(" ")
        if not _HEADER_VALUE.fullmatch(checked[name]):
            raise BadRequest(f"the value of header {number} must be one line of printable ASCII, and not empty")
    return checked


@dataclass(frozen=True, slots=True)
class WebhookHeaders:
    """A webhook's own headers, and the only origin that gets them. Otherwise whoever may change the URL could read
    them.
    """

    origin: str
    values: Mapping[str, str] = field(repr=False)

    def encode(self) -> bytes:
        return compact_json({"origin": self.origin, "values": self.values})

    @classmethod
    def decode(cls, value: bytes) -> Self | None:
        """Reads the headers from the value of their row. Returns None if that is malformed."""
        stored = json_object(value)
        with suppress(BadRequest):
            return cls(str(stored.get("origin")), check_headers(stored.get("values")))
        return None


def origin_of(url: str) -> str:
    """The scheme, host and port of ``url``. Empty if it is malformed."""
    with suppress(ValueError):
        return str(parse_url(url).origin)
    return ""
