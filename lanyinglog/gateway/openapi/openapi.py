"""Generates the web port's OpenAPI 3.1 document from the route table.

A handler's docstring is the operation's description, and its first sentence the summary. Parameters carry their own
schemas; those of bodies are defined here.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any

from lanyinglog import __version__
from lanyinglog.access.rights import SIGNED
from lanyinglog.errors import Outcome
from lanyinglog.format.conditions import CONDITIONS_MAX
from lanyinglog.format.delayed import CancelOutcome
from lanyinglog.format.json_lines import FIELDS, IGNORED
from lanyinglog.format.key_fields import TABLE_RIGHTS
from lanyinglog.gateway.endpoints.fate import SCHEMAS as FATE_SCHEMAS
from lanyinglog.gateway.endpoints.groups import ACK_KINDS
from lanyinglog.gateway.http.exchange import HEAD_BYTES_MAX
from lanyinglog.gateway.http.responses import PROBLEM
from lanyinglog.gateway.push.broadcast_schemas import SCHEMAS as BROADCAST_SCHEMAS
from lanyinglog.gateway.push.schemas import SCHEMAS as PUSH_SCHEMAS
from lanyinglog.gateway.reads.starts import LOG
from lanyinglog.gateway.routing.json_schema import ANY_OBJECT, COUNT, FLAG, TEXT, array_of, object_of
from lanyinglog.gateway.routing.parameters import FILTER_SCHEMA, TOPIC_SCHEMA, Parameter
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.tables.rooms import SCHEMAS as ROOM_SCHEMAS
from lanyinglog.gateway.tables.tables import KEY_SCHEMA, TABLE_SCHEMA
from lanyinglog.gateway.writes.batch_json import BATCH_MESSAGES_MAX
from lanyinglog.gateway.writes.publish import TIMEOUT
from lanyinglog.wire.fetch import FETCHED_AT_ONCE_MAX
from lanyinglog.wire.groups import DELAY_S_MAX, REASON_BYTES_MAX

_TEXT_OR_NONE = {"type": ["string", "null"]}
_BYTES = {"type": "string", "format": "binary"}
"""OpenAPI 3.1 allows an empty schema for bytes, but generators then send and parse the body as JSON."""
_CONTENT = {"anyOf": [TEXT, ANY_OBJECT, array_of({})]}
_CONTENT_OR_NONE = {"anyOf": [*_CONTENT["anyOf"], {"type": "null"}]}
_COUNT_OR_NONE = {"type": ["integer", "null"], "format": "int64"}
_SECONDS = {"type": "number", "format": "double"}
_BASE64 = {
    "type": ["string", "null"],
    "pattern": "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$",
}
_HEADERS = {"type": ["object", "null"], "additionalProperties": TEXT}


def _message(required: Mapping[str, Any], *, takes_json: bool = False, **optional: Any) -> dict[str, Any]:
    """Builds the JSON schema of a message, which has a payload and maybe a key, each either as text or in base64."""
    fields = {"key": _TEXT_OR_NONE, "key_b64": _BASE64, "payload": _TEXT_OR_NONE, "payload_b64": _BASE64}
    content: Mapping[str, Any] = TEXT
    if takes_json:
        fields["payload"] = _CONTENT_OR_NONE
        content = _CONTENT
    payload = _exactly_one(_has("payload", content), _has("payload_b64"))
    key = {"not": {"allOf": [_has("key"), _has("key_b64")]}}
    return object_of(required, **fields, headers=_HEADERS, **optional) | {"allOf": [payload, key]}


def _exactly_one(*forms: Mapping[str, Any]) -> dict[str, Any]:
    """Builds the schema rule that an object's fields match exactly one of ``forms``.

    Negating it twice changes nothing for validators, and hides it from generators: they would drop the object's other
    properties, or require the fields of all forms at once.
    """
    return {"not": {"not": {"oneOf": list(forms)}}}


def _has(name: str, schema: Mapping[str, Any] = TEXT) -> dict[str, Any]:
    return {"required": [name], "properties": {name: schema}}


_STORED = {
    "acknowledged": COUNT,
    "first_seq": _COUNT_OR_NONE,
    "last_seq": _COUNT_OR_NONE,
    "seconds": _SECONDS,
}
_STORED_IN_LOG = object_of({"acknowledged": COUNT, "first_seq": COUNT, "last_seq": COUNT})
_LOG = {"type": "string", "description": "The log in which the seqs count. Absent for main."}
_MESSAGE = {"$ref": "#/components/schemas/Message"}
_SHOWN = {"$ref": "#/components/schemas/StoredMessage"}
_ABOUT = object_of({"delivery": TEXT, "deliveries": {**COUNT, "minimum": 1}}, ack_timeout_s=COUNT)
_DELIVERED = {"allOf": [_SHOWN, _ABOUT]}
_DELAYED = object_of({"id": TEXT, "due": COUNT, "time": TEXT, "topic": TEXT, "messages": COUNT, "bytes": COUNT})
_TOPIC = object_of({"topic": TEXT, "messages": COUNT, "last_seq": COUNT}, log=_LOG)
_CHANGE = {"$ref": "#/components/schemas/Change"}
_INCREMENT = {"$ref": "#/components/schemas/RowIncrement"}
_OF_ROW = {"table": TABLE_SCHEMA, "key": KEY_SCHEMA}
_ONE_VALUE = _exactly_one(_has("value"), _has("value_b64"))
_ONE_CONTENT = _exactly_one(_has("value", _CONTENT), _has("value_b64"))
_CLOSED = {"additionalProperties": False}
_DELETION = {"$ref": "#/components/schemas/MessageDeletion"}
_NOTIFY = {"$ref": "#/components/schemas/Notify"}
_WITHDRAW = {"$ref": "#/components/schemas/Withdraw"}
_MEMBERSHIP = {"$ref": "#/components/schemas/MembershipChange"}
_ITEM_KINDS = (_MESSAGE, _CHANGE, _NOTIFY, _MEMBERSHIP, _DELETION, _WITHDRAW)
_ITEMS = array_of({"$ref": "#/components/schemas/BatchItem"}) | {"maxItems": BATCH_MESSAGES_MAX}
_BATCH = _ITEMS | {"minItems": 1}
_CONDITION = {"$ref": "#/components/schemas/Condition"}
_CONDITIONS = array_of(_CONDITION) | {"maxItems": CONDITIONS_MAX, "description": "All must hold, or nothing is stored."}
_CONDITION_FORMS = (("table", "key", "seq"), ("table", "key", "etag"), ("filter", "last_seq"), ("filter", "after"))
_NOTIFICATIONS = array_of(TEXT) | {"description": "The id of each notification in the batch."}
SCHEMAS: Mapping[str, Any] = {
    "Payload": _BYTES,
    "Message": _message({"topic": TOPIC_SCHEMA}, takes_json=True) | {"propertyNames": {"enum": [*FIELDS, *IGNORED]}},
    "Messages": {"oneOf": [*_ITEM_KINDS, _BATCH, {"$ref": "#/components/schemas/Batch"}]},
    "Batch": object_of({"messages": _BATCH}, conditions=_CONDITIONS) | _CLOSED,
    "BatchItem": {"oneOf": [*_ITEM_KINDS]},
    "MessageDeletion": object_of({"topic": TOPIC_SCHEMA, "seq": {**COUNT, "minimum": 1}, "delete": {"const": True}})
    | _CLOSED,
    "Notify": object_of({"notify": {"$ref": "#/components/schemas/Notification"}}) | _CLOSED,
    "Withdraw": object_of({"withdraw": {"$ref": "#/components/schemas/Withdrawal"}}) | _CLOSED,
    "Condition": {
        "type": "object",
        "description": "Either table and key with seq or etag, or filter with last_seq or after.",
        "properties": {
            **_OF_ROW,
            "seq": {**COUNT, "description": "The row has this seq. With 0, it does not exist."},
            "etag": {**TEXT, "description": "The row has this ETag."},
            "filter": FILTER_SCHEMA,
            "last_seq": {**COUNT, "description": "No message after this seq matches the filter."},
            "after": {**TEXT, "description": "The same for the after value of a read."},
        },
        **_exactly_one(*({"required": list(form), "maxProperties": len(form)} for form in _CONDITION_FORMS)),
        **_CLOSED,
    },
    "Change": {
        "oneOf": [{"$ref": "#/components/schemas/RowPut"}, {"$ref": "#/components/schemas/RowDelete"}, _INCREMENT]
    },
    "RowPut": object_of(_OF_ROW, value=_CONTENT_OR_NONE, value_b64=_BASE64, headers=_HEADERS) | _ONE_CONTENT | _CLOSED,
    "RowDelete": object_of({**_OF_ROW, "delete": {"const": True}}) | _CLOSED,
    "RowIncrement": object_of({**_OF_ROW, "increment": {"type": "integer", "format": "int64"}}, min=_COUNT_OR_NONE)
    | _CLOSED,
    "Value": _BYTES,
    "Row": object_of(
        {"key": TEXT, "seq": COUNT, "timestamp": COUNT, "time": TEXT, "headers": _HEADERS},
        etag=TEXT,
        value=TEXT,
        value_b64=_BASE64,
    )
    | _ONE_VALUE,
    "Rows": object_of({"rows": array_of({"$ref": "#/components/schemas/Row"}), "after": _TEXT_OR_NONE, "seq": COUNT}),
    "Tables": object_of({"rows": array_of(object_of({"table": TEXT, "rows": COUNT, "bytes": COUNT}, max_age_s=COUNT))}),
    "Dropped": object_of({"deleted": COUNT}),
    "Incremented": object_of(
        {**_STORED, "sum": _COUNT_OR_NONE}, timestamp=COUNT, duplicate=FLAG, warnings=array_of(TEXT)
    ),
    "Lines": TEXT,
    "Stored": object_of(
        _STORED,
        timestamp=COUNT,
        duplicate=FLAG,
        warnings=array_of(TEXT),
        id=TEXT,
        due=COUNT,
        time=TEXT,
        log=_LOG,
        notifications=_NOTIFICATIONS,
        logs={"type": "object", "additionalProperties": _STORED_IN_LOG},
    ),
    "StoredMessage": _message({"seq": COUNT, "timestamp": COUNT, "time": TEXT, "topic": TEXT}, log=_LOG),
    "Page": object_of(
        {"messages": array_of(_SHOWN), "after": TEXT, "last_seq": COUNT},
        lost=object_of({"first_seq": COUNT, "last_seq": COUNT}, expired_seq=COUNT, message=TEXT, log=_LOG),
        rewound=object_of({"message": TEXT, "shared": COUNT}, log=_LOG),
        more=FLAG,
        unavailable=array_of(TEXT),
        before=TEXT,
        trimmed=FLAG,
    ),
    "Counts": object_of({"counts": array_of(COUNT), "stopped": array_of(FLAG)}),
    "Events": {},  # some tools validate the raw text, and others the parsed events
    "Topics": object_of({"rows": array_of(_TOPIC), "more": FLAG}),
    "Status": object_of({"node": TEXT, "role": TEXT, "leader": _TEXT_OR_NONE, "last_seq": COUNT}),
    "Cluster": object_of({"node": TEXT, "findings": array_of(ANY_OBJECT), "nodes": array_of(ANY_OBJECT)}),
    "Present": object_of({"users": array_of(TEXT), "others": COUNT}),
    "Deliveries": object_of({"messages": array_of(_DELIVERED)}),
    "Words": {
        "type": "object",
        "properties": {
            **{key: {"type": "array", "items": TEXT, "maxItems": FETCHED_AT_ONCE_MAX} for key in ACK_KINDS},
            "delay": {**_SECONDS, "minimum": 0, "maximum": DELAY_S_MAX},
            "reason": {"type": "string", "maxLength": REASON_BYTES_MAX},
            "messages": _ITEMS | {"description": "Stored in one commit with the deliveries in ack."},
            "conditions": _CONDITIONS,
        },
        "additionalProperties": False,
    },
    "Confirmed": object_of(
        {"confirmed": COUNT, "before": COUNT},
        **dict.fromkeys(("first_seq", "last_seq", "timestamp"), COUNT),
        log=_LOG,
        notifications=_NOTIFICATIONS,
    ),
    "Group": object_of(
        {"group": TEXT, "options": ANY_OBJECT, "floor": COUNT, "behind": COUNT, "why": TEXT},
    ),
    "DelayedMessages": object_of({"rows": array_of(_DELAYED), "after": _TEXT_OR_NONE}),
    "Cancellation": object_of(
        {"id": TEXT, "outcome": {"enum": [str(outcome) for outcome in CancelOutcome]}, "seq": _COUNT_OR_NONE}
    ),
    "Arguments": ANY_OBJECT,
    "Result": ANY_OBJECT,
    "Rights": object_of(
        {
            "user": _TEXT_OR_NONE,
            **{name: {"type": ["array", "null"], "items": TEXT} for name in SIGNED + TABLE_RIGHTS},
            "watch": FLAG,
            "admin": FLAG,
            "push": FLAG,
            "campaigns": FLAG,
            "ends_at": _COUNT_OR_NONE,
        }
    ),
    **FATE_SCHEMAS,
    **ROOM_SCHEMAS,
    **PUSH_SCHEMAS,
    **BROADCAST_SCHEMAS,
    "Problem": object_of(
        {
            "type": TEXT,
            "status": COUNT,
            "detail": TEXT,
            "error": TEXT,
            "outcome": {"enum": [str(outcome) for outcome in Outcome]},
            "advice": TEXT,
            "hint": _TEXT_OR_NONE,
        },
        last_line=COUNT,
        deleted=COUNT,
        condition=_CONDITION,
        increment=_INCREMENT,
        position={**COUNT, "description": "The index of the condition that failed, from 0."},
        seq={**COUNT, "description": "What the log has instead: the row's seq, or that of a later message."},
    ),
}
_TOKENS = {"header": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}}
_DEVICE_SECRET = {"type": "apiKey", "in": "header", "name": "Authorization", "description": "Device SECRET"}
_ALWAYS = {
    HTTPStatus.BAD_REQUEST: "The request is invalid.",
    HTTPStatus.UNAUTHORIZED: "The token is missing or invalid.",
    HTTPStatus.FORBIDDEN: "The token lacks the permission, or an open node rejected the request's origin.",
    HTTPStatus.REQUEST_URI_TOO_LONG: f"The URL is longer than {HEAD_BYTES_MAX >> 10} KiB.",
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE: f"The URL and headers exceed {HEAD_BYTES_MAX >> 10} KiB.",
    HTTPStatus.INTERNAL_SERVER_ERROR: "Internal error; see the node's log. The outcome is unknown.",
    HTTPStatus.SERVICE_UNAVAILABLE: "Temporarily unavailable. Nothing was stored.",
    HTTPStatus.GATEWAY_TIMEOUT: "The outcome is unknown: the write may have been stored in whole or in part.",
}
_WITH_BODY = {
    HTTPStatus.REQUEST_TIMEOUT: "Timed out reading the body.",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "The body is too large.",
    HTTPStatus.UNSUPPORTED_MEDIA_TYPE: "The only supported Content-Encoding is gzip.",
}
_OF_WRITES = {
    HTTPStatus.TOO_MANY_REQUESTS: "The key's publish rate limit is exceeded. Nothing was stored.",
    HTTPStatus.INSUFFICIENT_STORAGE: "The disk or the tables are full. Nothing was stored.",
}
_OF_GROUPS = {
    HTTPStatus.NOT_FOUND: "There is no such group.",
    HTTPStatus.CONFLICT: "A delivery is no longer yours. No message was settled.",
}
_OF_CONDITIONS = {
    HTTPStatus.PRECONDITION_FAILED: "A condition does not hold. Nothing was stored or settled.",
    HTTPStatus(422): "The log can't tell whether a condition holds. Nothing was stored or settled.",
}
_CONDITIONAL = ("publish", "publishMessages", "putRow", "deleteRow", "settleMessages")
_ETAG = {"ETag": {"description": "The row's version, for If-Match.", "schema": TEXT}}
_OF_BROADCASTS = {HTTPStatus.NOT_FOUND: "There is no such audience or broadcast."}
_OF_HISTORY = {HTTPStatus.CONFLICT: "A restore has replaced the messages at the position before."}
_OF_TABLES = {HTTPStatus.NOT_FOUND: "There is no such row."}


def describe(routes: Sequence[Route]) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        if route.gives:  # static files have no schema
            paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {"title": "lanyinglog", "version": __version__},
        "tags": [{"name": tag.value} for tag in Tag],
        "paths": paths,
        "security": [{}, *({name: []} for name in _TOKENS)],
        "components": {"schemas": SCHEMAS, "securitySchemes": {**_TOKENS, "device": _DEVICE_SECRET}},
    }


def _problems_of(route: Route) -> dict[HTTPStatus, str]:
    """The error statuses of ``route``, with their descriptions. A later description of a status is more specific."""
    problems: dict[HTTPStatus, str] = {}
    if LOG in route.parameters:
        problems[HTTPStatus.NOT_FOUND] = "There is no such log."
    problems |= _ALWAYS
    if route.takes:
        problems |= _WITH_BODY
    if "{group}" in route.path:
        problems |= _OF_GROUPS
    if route.takes or TIMEOUT in route.parameters:
        problems |= _OF_WRITES
    if route.path.startswith(("/v1/push/audiences/", "/v1/push/broadcasts")):
        problems |= _OF_BROADCASTS
    if "{webhook}" in route.path:
        problems[HTTPStatus.NOT_FOUND] = "There is no such webhook."
    if "{template}" in route.path:
        problems[HTTPStatus.NOT_FOUND] = "There is no such template."
    if "{table}" in route.path:
        problems |= _OF_TABLES
    if route.path == "/v1/push/key":
        problems[HTTPStatus.NOT_FOUND] = "Web Push is not set up."
    if route.operation_id in _CONDITIONAL:
        problems |= _OF_CONDITIONS
    if route.operation_id == "readMessages":
        problems |= _OF_HISTORY
    return problems


def _operation(route: Route) -> dict[str, Any]:
    text = " ".join((route.handler.__doc__ or "").split())
    problems = _problems_of(route)
    summary = text.partition(". ")[0].removesuffix(".")
    assert route.tag is not None and route.operation_id, f"{route.method} {route.path} needs a tag and an operation_id"
    operation: dict[str, Any] = {
        "operationId": route.operation_id,
        "tags": [route.tag.value],
        "summary": summary,
        "description": text,
    }
    if route.rule is Rule.PUSH_OR_DEVICE:
        operation["security"] = [{name: []} for name in (*_TOKENS, "device")]
    if route.parameters:
        operation["parameters"] = [_parameter(parameter) for parameter in route.parameters]
    if route.takes:
        operation["requestBody"] = {
            "required": not {"Payload", "Arguments"} & {*route.takes.values()},
            "content": _content(route.takes),
        }
    responses = {HTTPStatus.OK: {"description": "Success.", "content": _content(route.gives)}}
    if route.operation_id in ("getRow", "putRow"):
        responses[HTTPStatus.OK] |= {"headers": _ETAG}
    responses |= {
        status: {"description": text, "content": _content({PROBLEM: "Problem"})} for status, text in problems.items()
    }
    return operation | {"responses": {str(int(status)): response for status, response in responses.items()}}


def _parameter(parameter: Parameter) -> dict[str, Any]:
    schema = dict(parameter.schema)
    if parameter.many_max > 1:
        schema = {"type": "array", "items": schema, "maxItems": parameter.many_max}
    row = {"name": parameter.name, "in": parameter.location, "description": parameter.text, "schema": schema}
    if parameter.location == "path":
        return row | {"required": True}
    return row


def _content(names: Mapping[str, str]) -> dict[str, Any]:
    return {kind: {"schema": {"$ref": f"#/components/schemas/{name}"}} for kind, name in names.items()}
