"""The outbox without I/O: the message of a row, the mark of a batch, and what relays report (docs/outbox.md)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, astuple, dataclass
from typing import Any, NamedTuple

from lanyinglog.errors import BadRequest, BadTopic
from lanyinglog.format.content import JSON
from lanyinglog.format.notifications import Notification
from lanyinglog.format.topics import PUSH_PREFIX, check_published

TABLE_NAME = "lanyinglog_outbox"
REPORTS_TABLE = "lanyinglog.outbox"
"""The log's table with an `OutboxReport` for each database."""
REPORT_S = 30.0
"""A relay repeats its report this often, so that ``doctor`` can tell when none runs."""
LATE_S = 60.0
"""A row of this age is a problem."""


class OutboxRow(NamedTuple):
    """A row of the outbox table that a relay has marked for a batch. SQLite lets any column hold text or bytes."""

    id: int
    topic: str | None
    notify_user: str | None
    payload: str | bytes | None
    payload_bytes: str | bytes | None
    message_key: str | bytes | None
    headers: str | bytes | None
    reason: str | None

    def message(self) -> tuple[Any, ...]:
        """The arguments with which the row is published, as a message or a notification. Raises `BadRequest`."""
        payload = self.payload_bytes if self.payload is None else self.payload
        if self.notify_user is not None:
            notification = Notification.from_json(_json("payload", payload), strict=True)
            return notification._stored_message_for(self.notify_user)
        headers = {} if self.headers is None else _json("headers", self.headers)
        if not isinstance(headers, dict):
            raise BadRequest(f"headers must be a JSON object, not {self.headers!r:.99}")
        if isinstance(payload, str) and "content-type" not in map(str.lower, headers) and _is_json(payload):
            headers["content-type"] = JSON
        return check_outbox_topic(self.topic or ""), payload, self.message_key, headers


def check_outbox_topic(topic: str) -> str:
    """Returns ``topic``, or raises `BadTopic` if it is invalid or one of the pusher's. A relay may have a pusher's
    rights, which whoever can insert a row must not inherit.
    """
    if check_published(topic).startswith(PUSH_PREFIX):
        raise BadTopic(f"the outbox takes no topic below {PUSH_PREFIX[:-1]}: for a notification, set notify_user")
    return topic


def _json(column: str, text: Any) -> Any:
    try:
        return json.loads(text)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadRequest(f"the column {column} is not JSON: {error}") from None


def _is_json(text: str) -> bool:
    try:
        return text.lstrip().startswith(("{", "[")) and _json("payload", text) is not None
    except BadRequest:
        return False


@dataclass(frozen=True, slots=True)
class BatchMark:
    """Says that ``rows`` rows, from ``first_id`` to ``last_id``, are batch ``number`` of ``producer`` in ``log``.

    ``routes`` is the version of the routes that chose the log. ``nonce`` makes each attempt to mark differ.
    """

    log: str
    producer: str
    nonce: str
    number: int
    rows: int
    first_id: int
    last_id: int
    routes: int
    marked_s: int

    def __str__(self) -> str:
        return " ".join(map(str, astuple(self)))

    @classmethod
    def parse(cls, text: str) -> BatchMark:
        try:
            log, producer, nonce, *numbers = text.split(" ")
            return cls(log, producer, nonce, *map(int, numbers))
        except (TypeError, ValueError):
            raise BadRequest(f"no relay wrote the mark {text!r:.99}: set that row's column mark to NULL") from None


@dataclass(frozen=True, slots=True)
class OutboxReport:
    """What a relay has last seen in its database. The figures are None until it has reached it."""

    relay: str
    oldest_s: float | None = None
    set_aside: int | None = None
    problem: str | None = None
    version: str | None = None
    """The relay's release. A report that an early release has stored names none."""

    def encode(self) -> Mapping[str, Any]:
        return asdict(self)

    @classmethod
    def decode(cls, value: bytes) -> OutboxReport | None:
        """The report in a row, or None if it is malformed."""
        try:
            row = json.loads(value)
            oldest_s = None if row["oldest_s"] is None else float(row["oldest_s"])
            return cls(str(row["relay"]), oldest_s, int(row["set_aside"] or 0), row["problem"], row.get("version"))
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            return None
