"""Builds requests from the OpenAPI document, and checks responses against it."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import urlencode

from gateway.web_port import request
from jsonschema import Draft202012Validator

from lanyinglog.gateway.openapi.openapi import describe
from lanyinglog.gateway.server import ROUTES

DOCUMENT: dict[str, Any] = json.loads(json.dumps(describe(ROUTES)))
ONE = b'{"topic": "a", "payload": "x"}'
BODIES = {"Payload": b"\xff", "Messages": ONE, "Lines": ONE + b"\n" + ONE, "Arguments": b"{}", "Words": b""}
VALUES = {
    "topic": "a.b", "key": "42", "timeout": "5", "filter": "a", "from": "first", "after": "0", "count": "2",
    "wait": "0.5", "Last-Event-ID": "0", "verb": "log_info", "group": "g", "max": "1", "mode": "shared",
    "ack_timeout_s": "60", "max_deliver": "10", "until": "last", "table": "t", "prefix": "4", "format": "json",
    "min_seq": "1", "linearizable": "true", "category": "offers", "id": 16 * "1", "to": "first", "backoff": "1s,1m",
    "audience": "all", "webhook": "billing", "if_last_seq": "3", "If-Match": "*", "all": "true",
    "template": "shipped", "most": "1000",
    "room": "7b", "user": "anna",
}  # fmt: skip


def _values(path: str) -> dict[str, str]:
    if path.endswith("/{seq}"):
        return VALUES | {"topic": "a", "seq": "1"}
    return VALUES | (dict.fromkeys(("id", "after"), "0" * 32) if path.startswith("/v1/delayed") else {})


def _request(
    path: str, method: str, operation: Any, values: dict[str, str], kind: str = "", body: bytes = b""
) -> bytes:
    """``operation`` with those of ``values`` that it has as parameters."""
    locations = {one["name"]: one["in"] for one in operation.get("parameters", ())}
    given = {name: value for name, value in values.items() if name in locations}
    query = urlencode({name: value for name, value in given.items() if locations[name] == "query"})
    headers = [f"{name}: {value}" for name, value in given.items() if locations[name] == "header"]
    return request(f"{method.upper()} {path.format(**given)}?{query}", body, f"Content-Type: {kind}", *headers)


def _check(answer: Any, content: Any) -> None:
    """``answer`` is as the description promises."""
    schema = content["schema"] | {"components": DOCUMENT["components"]}
    Draft202012Validator(schema).validate(answer)
