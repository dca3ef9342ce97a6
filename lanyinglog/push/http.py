"""Outbound HTTP requests and their responses, as values. `pusher/http/` sends them."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from datetime import UTC
from typing import Any

import msgspec

RESPONSE_BYTES_MAX = 64 << 10
"""No more of a response's body is read, unless the request asks for more."""
RETRY_AFTER_S_MAX = 3_600


class HttpRequest(msgspec.Struct, frozen=True):
    """An outbound HTTP request. Header names are in lower case. The pool adds ``host``, ``content-length`` and
    ``user-agent``.
    """

    url: str
    headers: Mapping[str, str]
    body: bytes
    method: str = "POST"
    response_bytes_max: int = RESPONSE_BYTES_MAX
    response_body_s: float = math.inf
    """How long after the status the body is cut off."""

    def __repr__(self) -> str:
        return f"HttpRequest(method={self.method!r})"  # the URL, the headers and the body may hold credentials


class HttpResponse(msgspec.Struct, frozen=True):
    """The response to an `HttpRequest`. Header names are in lower case. ``body`` is cut off at the request's
    ``response_bytes_max``.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> dict[str, Any]:
        """The body as a JSON object. It is empty if the body is anything else, such as the error page of a proxy."""
        return json_object(self.body)


def json_object(text: object) -> dict[str, Any]:
    """The JSON object in ``text``, or an empty one."""
    try:
        value = json.loads(text) if isinstance(text, str | bytes) else None
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def members(value: object, name: str) -> list[Any]:
    """Returns the list under the key ``name`` of the JSON object ``value``, or an empty list if there is none."""
    found = value.get(name) if isinstance(value, dict) else None
    return found if isinstance(found, list) else []


def retry_after_s(response: HttpResponse, now: float) -> float | None:
    """The delay that ``Retry-After`` asks for, as seconds or as a date, up to an hour. ``now`` is Unix time."""
    value = response.headers.get("retry-after", "").strip()
    if not value:
        return None
    if value.isascii() and value.isdigit():
        return min(float(value), RETRY_AFTER_S_MAX)
    from email.utils import parsedate_to_datetime  # slow to import, and rarely needed

    try:
        date = parsedate_to_datetime(value)
        seconds = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now
    except (ValueError, OverflowError):
        return None
    return min(max(seconds, 0.0), RETRY_AFTER_S_MAX)
