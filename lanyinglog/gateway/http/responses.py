"""Responses: the type, JSON bodies, and errors as problem documents (RFC 9457)."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any

import msgspec

from lanyinglog.access.quota import OverQuota
from lanyinglog.access.rejections import NoToken
from lanyinglog.client.warning_sink import warnings_so_far
from lanyinglog.errors import (
    BadRequest,
    BadToken,
    Busy,
    Conflict,
    CorruptEntry,
    Forbidden,
    HandoverFailed,
    KeyReused,
    LanyingError,
    Lost,
    NoLeader,
    NotLeader,
    NotSent,
    Outcome,
    OutcomeUnknown,
    Rewound,
    ShuttingDown,
    StorageFull,
    Unavailable,
    UnknownAudience,
    UnknownBroadcast,
    UnknownGroup,
    UnknownLog,
    UnsupportedVersion,
    UnverifiableCondition,
    WrongLog,
)
from lanyinglog.format.increments import Increment
from lanyinglog.format.routes import AmbiguousLog
from lanyinglog.push.webhooks.webhook import UnknownWebhook
from lanyinglog.text.redaction import without_tokens

LOOK_FIRST = "it may be stored: read the topic before you retry"
"""Advice for an unknown outcome. A plain HTTP client has no batch numbers that would make a retry safe."""
SEND_AGAIN = "retry the request: its Idempotency-Key prevents duplicates"
_ADVICE: dict[type[LanyingError], str] = {
    AmbiguousLog: "to choose one log, add the query parameter log=NAME",
    WrongLog: "set the query parameter log to the log in hint, or omit it",
    UnknownLog: "POST /v1/do/logs lists the logs; the first is called main",
    KeyReused: (
        "a retry is already stored, so do not send it again; if retries may differ, add the parameter identified_by=key"
        " to each, even the first; only a new operation gets a new Idempotency-Key"
    ),
    UnknownGroup: "POST /v1/do/groups lists the groups of all logs; a fetch with a filter creates one",
}
"""Replaces advice that names a command, or a call of the Python client."""
JSON = "application/json"
LINES = ("application/x-ndjson", "application/ndjson", "application/jsonl")
"""The content types of JSON Lines."""
DETAIL_CHARS_MAX = 16 << 10
"""An error may quote a field of any length."""
PROBLEM = "application/problem+json"
_CHALLENGE = 'Bearer realm="lanyinglog"'
_INVALID = ', error="invalid_token"'
"""OAuth clients get a new token when they see this (RFC 6750, 3.1)."""
STATUSES: dict[type[LanyingError], HTTPStatus] = {
    BadToken: HTTPStatus.UNAUTHORIZED,
    Forbidden: HTTPStatus.FORBIDDEN,
    UnknownWebhook: HTTPStatus.NOT_FOUND,
    UnknownGroup: HTTPStatus.NOT_FOUND,
    **dict.fromkeys((UnknownAudience, UnknownBroadcast, UnknownLog), HTTPStatus.NOT_FOUND),
    KeyReused: HTTPStatus(422),
    **dict.fromkeys((BadRequest, UnsupportedVersion), HTTPStatus.BAD_REQUEST),
    **dict.fromkeys((Lost, Rewound), HTTPStatus.CONFLICT),
    Conflict: HTTPStatus.PRECONDITION_FAILED,
    UnverifiableCondition: HTTPStatus(422),  # not 412, after which a client would read again and retry for ever
    OverQuota: HTTPStatus.TOO_MANY_REQUESTS,
    **dict.fromkeys(
        (Busy, CorruptEntry, HandoverFailed, NoLeader, NotLeader, NotSent, ShuttingDown), HTTPStatus.SERVICE_UNAVAILABLE
    ),
    **dict.fromkeys((OutcomeUnknown, Unavailable), HTTPStatus.GATEWAY_TIMEOUT),
    StorageFull: HTTPStatus.INSUFFICIENT_STORAGE,
}
"""The status of each error class; the first match wins. Any other is 503 if it is definite, and else 500."""

STORES_NOTHING = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.INSUFFICIENT_STORAGE)
"""Statuses after which clients retry the whole request."""


class Response(msgspec.Struct, frozen=True):
    """An HTTP response. ``error`` is the error that it reports, if any. ``must_send`` marks a response that reports a
    completed action, and so is sent regardless of the memory budget.
    """

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: Sequence[tuple[str, str]] = ()
    error: LanyingError | None = None
    must_send: bool = False


class Refused(BadRequest):
    """A request rejected at the HTTP level, with the ``status`` and ``headers`` of its response."""

    def __init__(self, status: HTTPStatus, message: str, headers: Sequence[tuple[str, str]] = ()) -> None:
        super().__init__(message)
        self.status = status
        self.headers = headers


def as_json(row: Mapping[str, Any]) -> Response:
    """``row`` as an object, with the request's warnings, and a newline for people at a terminal."""
    warnings = warnings_so_far()
    if warnings:
        row = {**row, "warnings": warnings}
    return Response(HTTPStatus.OK, json.dumps(row).encode() + b"\n", JSON)


def status_of(error: LanyingError) -> HTTPStatus:
    if isinstance(error, Refused):
        return error.status
    for kind, status in STATUSES.items():
        if isinstance(error, kind):
            return status
    if error.outcome is Outcome.DEFINITE:
        return HTTPStatus.SERVICE_UNAVAILABLE
    return HTTPStatus.INTERNAL_SERVER_ERROR


def problem(
    error: LanyingError,
    *,
    can_repeat: bool = False,
    is_partial: bool = False,
    if_unknown: str = LOOK_FIRST,
    **more: object,
) -> Response:
    """The problem document for ``error``, with ``more`` as extra members.

    ``can_repeat`` means that the request is idempotent, and ``is_partial`` that some of its messages are stored.
    ``if_unknown`` is the advice for an unknown outcome.
    """
    status = status_of(error)
    if is_partial and not can_repeat and status in STORES_NOTHING:
        status = HTTPStatus.GATEWAY_TIMEOUT
    headers = list(error.headers) if isinstance(error, Refused) else []
    if status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS):
        retry_after = "1"
        if isinstance(error, OverQuota) and error.hint:
            retry_after = error.hint
        headers.append(("retry-after", retry_after))
    if status == HTTPStatus.UNAUTHORIZED:
        invalid = "" if isinstance(error, NoToken) else _INVALID
        headers.append(("www-authenticate", _CHALLENGE + invalid))
    detail = without_tokens(error.message[:DETAIL_CHARS_MAX])
    row = {"type": f"urn:lanyinglog:error:{error.code}", "status": status, "detail": detail}
    says_more = type(error) in (LanyingError, Unavailable)  # no publish ends with the second one
    retry_advice = SEND_AGAIN if can_repeat else if_unknown
    if error.outcome is Outcome.UNKNOWN and not says_more:
        advice = retry_advice
    else:
        advice = error.advice_in(_ADVICE)
    row |= {"error": error.code, "outcome": error.outcome, "advice": advice, "hint": error.hint, **more}
    if isinstance(error, Conflict | UnverifiableCondition):
        row |= _refusal_fields(error)
    return Response(status, json.dumps(row).encode() + b"\n", PROBLEM, headers, error)


def _refusal_fields(error: Conflict | UnverifiableCondition) -> dict[str, Any]:
    """The seq that the log has, and the condition as a JSON batch spells it, unless that was a list of tags or *."""
    if error.condition is None:
        return {"seq": error.seq}
    if isinstance(error.condition, Increment):
        refused = error.condition
        increment = {"table": refused.subject, "key": refused.key, "increment": refused.by, "min": refused.min}
        return {"increment": increment, "position": error.position, "seq": error.seq}
    subject, key, seq, _ = error.condition
    if key is None:
        condition = {"filter": subject, "last_seq": seq}
    else:
        condition = {"table": subject, "key": key, "seq": seq}
    return {"condition": condition, "position": error.position, "seq": error.seq}
