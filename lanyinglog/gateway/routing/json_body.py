"""Reads the body of a request that is one JSON object."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.routing.parameters import read_json
from lanyinglog.gateway.routing.request import Request

BODY_BYTES_MAX = 32 << 10
"""A notification fits even if all of its text is escaped."""


async def read_object(
    request: Request, fields: Iterable[str] | None = None, *, bytes_max: int = BODY_BYTES_MAX, is_own: bool = False
) -> dict[str, Any]:
    """Reads and parses the request's body, which must be a JSON object with no other than ``fields``. Raises
    `BadRequest`.

    ``is_own`` says that the route concerns only the token's user.
    """
    body = await request.parsed(await request.read_body(bytes_max), read_json)
    if not isinstance(body, dict):
        raise BadRequest(f"the body must be a JSON object, not {body!r:.99}")
    if fields is not None and (unknown := [name for name in body if name not in fields]):
        hint = "; the user is that of the token" if is_own and unknown[0] == "user" else ""
        raise BadRequest(f"unknown field {unknown[0]!r:.99}; valid fields: {', '.join(fields)}{hint}")
    return body
