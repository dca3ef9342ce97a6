"""The JSON of an atomic batch, for ``POST /v1/messages`` and for a worker's transaction.

    {"messages": [a message, a put, a delete, {"table", "key", "increment", "min"}, {"topic", "seq", "delete"},
                  {"room", "user", "role" or "remove"}, {"notify": ...} or {"withdraw": ...}, ...],
     "conditions": [{"table", "key", "seq" or "etag"} or {"filter", "last_seq" or "after"}, ...]}

A number counts in the log as it is. An ``etag`` and an ``after`` also have the era of their seq. Their fields differ
from those of the numbers, so that each field has one type in a generated client.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from lanyinglog.errors import BadBatch, BadRequest
from lanyinglog.format import json_payloads, rooms
from lanyinglog.format.conditions import CONDITIONS_MAX, TOO_MANY_CONDITIONS, Condition, Requirement
from lanyinglog.format.deletions import deletion
from lanyinglog.format.increments import Increment
from lanyinglog.format.json_lines import from_row
from lanyinglog.format.notifications import Notification, withdrawal
from lanyinglog.format.positions import names_logs, parse_positions
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.format.topics import check_filter, refuse_mqtt_wildcards
from lanyinglog.gateway.http.etags import parse_etag
from lanyinglog.gateway.routing.row_json import parse_change
from lanyinglog.gateway.writes.trace_context import Item

JSON_BYTES_MAX = 2 << 20
"""The maximum size of a JSON body or of a line of a stream. Some steps of decoding one hold Python's lock."""
BATCH_MESSAGES_MAX = 10_000
"""The maximum number of messages in a JSON batch. They are checked and encoded in the event loop."""
BATCH_FIELDS = ("messages", "conditions")
_FORMS = "it must have table, key and either seq or etag, or else filter and either last_seq or after"


class JsonBatch(NamedTuple):
    items: Sequence[Item]
    conditions: Sequence[Requirement] = ()


def decode(body: bytes, *, if_lines: str = "") -> Any:
    """Parses ``body``, and keeps the spelling of its numbers. ``if_lines`` is the advice for several documents."""
    try:
        return json.loads(body, parse_float=json_payloads.parse_number)
    except (ValueError, RecursionError) as error:
        hint = f"; {if_lines}" if if_lines and "Extra data" in str(error) else ""
        raise BadRequest(f"the body is not JSON: {error}{hint}") from error


def parse_body(document: object, routes: Routes) -> JsonBatch:
    """The batch that is one message, an array, or an object with `BATCH_FIELDS`. Raises `BadRequest`."""
    if not isinstance(document, dict) or document.keys().isdisjoint(BATCH_FIELDS):
        return _batch(document if isinstance(document, list) else [document], [])
    if (strange := next((name for name in document if name not in BATCH_FIELDS), None)) is not None:
        raise BadRequest(f'unknown field {strange!r:.99}; a batch is {{"messages": [...], "conditions": [...]}}')
    return parse_batch(document, routes)


def parse_batch(fields: Mapping[str, Any], routes: Routes) -> JsonBatch:
    """The batch in the `BATCH_FIELDS` of ``fields``, where null is an empty list. Raises `BadRequest`."""
    messages, conditions = (_list(fields, name) for name in BATCH_FIELDS)
    if conditions and not messages:
        raise BadRequest("conditions need something to guard: add a message, a put or a delete to messages")
    if len(conditions) > CONDITIONS_MAX:
        raise BadRequest(f"a batch has {len(conditions)} conditions; at most {CONDITIONS_MAX} are allowed")
    return _batch(messages, [_condition(row, position, routes) for position, row in enumerate(conditions)])


def _list(fields: Mapping[str, Any], name: str) -> list[Any]:
    found = fields.get(name)
    if found is not None and not isinstance(found, list):
        raise BadRequest(f"{name} must be an array, not {found!r:.99}")
    return found or []


def _batch(rows: Sequence[object], conditions: list[Requirement]) -> JsonBatch:
    """Builds a batch from the JSON ``rows`` of its messages.

    The increments among them, and the conditions of new members without a role, follow the other ``conditions``.
    """
    if not 1 <= len(rows) <= BATCH_MESSAGES_MAX:
        raise BadBatch(f"a batch of {len(rows)} messages; 1 to {BATCH_MESSAGES_MAX} are allowed in JSON")
    items: list[Item] = []
    for position, row in enumerate(rows, start=1):
        if isinstance(row, dict) and "room" in row and row.keys().isdisjoint(("topic", "table")):
            items += _membership(row, position)
            if row.get("role") is None and not row.get("remove"):
                conditions.append(Condition.no_member(row["room"], row["user"]))
        elif isinstance(row, dict) and "table" in row and "increment" in row:
            conditions.append(increment := _increment(row, position))
            items.append(increment.as_put())
        else:
            items.append(_item(row, position))
    if len(conditions) > CONDITIONS_MAX:
        raise BadRequest(TOO_MANY_CONDITIONS)
    return JsonBatch(items, conditions)


def _increment(row: Mapping[str, Any], position: int) -> Increment:
    try:
        match row:
            case {"table": str(table), "key": str(key), "increment": by, **others} if others.keys() <= {"min"}:
                return Increment(table, key, by, others.get("min")).checked()
        raise BadRequest('an increment is like {"table": "stock", "key": "tea", "increment": -1, "min": 0}')
    except BadRequest as error:
        raise BadBatch(f"message {position}: {error.message}") from error


def _membership(row: Mapping[str, Any], position: int) -> Sequence[Item]:
    try:
        match {
            name: value for name, value in row.items() if value is not None and (name != "remove" or value is not False)
        }:
            case {"room": str(room), "user": user, "remove": True, **others} if not others:
                return rooms.removal(room, user)
            case {"room": str(room), "user": user, **others} if others.keys() <= {"role"}:
                return rooms.addition(room, user, others.get("role", ""))
        raise BadRequest('a change of members has room and user, and either a role, "remove": true or neither')
    except BadRequest as error:
        raise BadBatch(f"message {position}: {error.message}") from error


def _item(row: object, position: int) -> Item:
    try:
        if isinstance(row, dict) and "table" in row:
            return parse_change(row)
        if isinstance(row, dict) and "notify" in row:
            return _notification(row)
        if isinstance(row, dict) and "withdraw" in row:
            return _withdrawal(row)
        if isinstance(row, dict) and "delete" in row:
            return _deletion(row)
        parsed = from_row(row)
    except ValueError as error:
        raise BadBatch(f"message {position}: {error}") from error
    if parsed.topic is None:
        raise BadBatch(f"message {position} has no topic")
    return parsed.topic, parsed.payload, parsed.key, parsed.headers


def _deletion(row: Mapping[str, Any]) -> Item:
    match row:
        case {"topic": str(topic), "seq": seq, "delete": True, **others} if type(seq) is int and not others:
            try:
                return deletion(topic, seq)
            except BadRequest as error:
                raise ValueError(error.message) from error
    raise ValueError('the deletion of a message is like {"topic": "chat.7", "seq": 81, "delete": true}')


def _notification(row: Mapping[str, Any]) -> Item:
    fields = json.loads(json_payloads.encode(row["notify"], "notify").encode())  # with plain numbers, and valid UTF-8
    if len(row) > 1 or not isinstance(fields, dict) or "user" not in fields:
        raise ValueError('a notification is like {"notify": {"user": "anna", "title": "On its way"}}')
    try:
        user = fields.pop("user")
        return *Notification.from_json(fields, strict=True).message_for(user), {}
    except BadRequest as error:
        raise ValueError(error.message) from error


def _withdrawal(row: Mapping[str, Any]) -> Item:
    match row:
        case {"withdraw": {"user": user, "id": id, **others}} if len(row) == 1 and not others:
            try:
                return *withdrawal(user, id), {}
            except BadRequest as error:
                raise ValueError(error.message) from error
    raise ValueError('a withdrawal is like {"withdraw": {"user": "anna", "id": "18f4c1a2b3d4e5f6"}}')


def _condition(row: object, position: int, routes: Routes) -> Condition:
    try:
        match {name: value for name, value in row.items() if value is not None} if isinstance(row, dict) else row:
            case {"table": str(table), "key": str(key), "seq": seq, **others} if not others:
                return Condition.row(table, key, _seq(seq, "seq", "etag"))
            case {"table": str(table), "key": str(key), "etag": str(etag), **others} if not others:
                if (version := parse_etag(etag if etag.startswith('"') else f'"{etag}"')) is None:
                    raise BadRequest(f"{etag!r:.99} is not the etag of a row")
                return Condition(table, key, *version).checked()
            case {"filter": str(filter), "last_seq": seq, **others} if not others:
                return Condition.last_seq(filter, _seq(seq, "last_seq", "after"))
            case {"filter": str(filter), "after": str(after), **others} if not others:
                refuse_mqtt_wildcards(filter)
                return nothing_after(filter, after, routes)
        raise BadRequest(f"{_FORMS}, but it is {row!r:.200}")
    except BadRequest as error:
        raise BadRequest(f"conditions[{position}]: {error.message}") from error


def _seq(value: object, name: str, text_name: str) -> int:
    if type(value) is not int:
        raise BadRequest(f"{name} must be a whole number, not {value!r:.99}; text belongs in {text_name}")
    return value


def nothing_after(filter: str, position: str, routes: Routes) -> Condition:
    """Builds the condition that no message after ``position`` matches ``filter``. The position is a seq, or the
    ``after`` of a read of any logs.
    """
    check_filter(filter)
    positions = parse_positions(position, seq_min=0)
    log = routes.logs_of([filter])[0] if names_logs(position) else MAIN
    if log not in positions:
        raise BadRequest(f"{filter!r} is in the log {log}, which the position {position!r:.99} does not name")
    seq, eras = positions[log]
    return Condition(filter, None, seq, eras[-1].id if eras else None)
