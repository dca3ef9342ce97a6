"""The largest HTTP bodies that the routes take, in the shapes that cost most to parse."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from benchmarks.harness.turns import Log
from benchmarks.overload.cluster import NAME, TOPIC, Cluster
from lanyinglog.gateway.push.broadcasts import USERS_BYTES_MAX
from lanyinglog.gateway.writes.batch_json import BATCH_MESSAGES_MAX, JSON_BYTES_MAX

JSON, LINES = "application/json", "application/x-ndjson"
VALUES = {"prices": b"1.10", "empty lists": b"[]", "objects": b'{"a":1}', "escapes": b'"\\u00e9"'}


class Body(NamedTuple):
    name: str
    target: str
    content: bytes
    content_type: str = JSON
    method: str = "POST"


def _filled(form: bytes, value: bytes, size: int) -> bytes:
    return form % b",".join([value] * ((size - len(form)) // (len(value) + 1)))


def _batch(row: dict[str, object], count: int = BATCH_MESSAGES_MAX) -> bytes:
    return b"[%s]" % b",".join(json.dumps(row).encode().replace(b"#", b"%d" % number) for number in range(count))


def _bodies() -> Iterator[Body]:
    message = b'{"topic":"%s","payload":[%%s]}' % TOPIC.encode()
    for name, value in VALUES.items():
        yield Body(f"{name}, to be stored", "/v1/messages", _filled(message, value, 1_000_000))
        yield Body(f"{name}, too many", "/v1/messages", _filled(message, value, JSON_BYTES_MAX))
        yield Body(f"{name} in a line", "/v1/messages", _filled(message, value, JSON_BYTES_MAX), LINES)
        settle = b'{"messages":[%s]}' % message
        yield Body(f"{name} in a transaction", "/v1/groups/g/settle", _filled(settle, value, JSON_BYTES_MAX))
        yield Body(f"{name} as members", "/v1/rooms/r/members", _filled(b'{"users":[%s]}', value, JSON_BYTES_MAX))
    headers = {str(number): "x" for number in range(8)}
    yield Body("topics", "/v1/messages", _batch({"topic": f"{TOPIC}.#", "payload": "x"}))
    yield Body(
        "keys and headers", "/v1/messages", _batch({"topic": TOPIC, "key": "#", "headers": headers, "payload": ""})
    )
    yield Body("rows", "/v1/messages", _batch({"table": "t", "key": "#", "value": "x"}))
    yield Body("tables", "/v1/messages", _batch({"table": "t#", "key": "k", "value": "x"}))
    yield Body("memberships", "/v1/messages", _batch({"room": "r#", "user": "u#"}))
    yield Body("notifications", "/v1/messages", _batch({"notify": {"user": "u#", "title": "x"}}))
    yield Body("lines", "/v1/messages", b'{"topic":"%s","payload":""}\n' % TOPIC.encode() * 50_000, LINES)
    users = b"\n".join(b"u%d" % number for number in range(USERS_BYTES_MAX // 8))[:USERS_BYTES_MAX]
    yield Body("an audience", "/v1/push/audiences/a", users, "text/csv")
    devices = _batch({"user": "u#", "provider": "fcm", "token": "t#"}, 1_000)
    yield Body("devices", "/v1/push/devices/import", b'{"devices":%s}' % devices)


def measure(cluster: Cluster, log: Log) -> None:
    rights = {"publish": [">", "$push.notify"], "table_write": [">", "push.rooms"], "groups": [">"], "admin": True}
    cluster.client.ask("key_set", key=NAME, **rights)
    authorization = f"Bearer {cluster.token('user')}"
    for body in _bodies():
        connection = http.client.HTTPConnection("127.0.0.1", cluster.ports.web)
        with cluster.phase(body.name, log), closing(connection):
            headers = {"authorization": authorization, "content-type": body.content_type}
            connection.request(body.method, body.target, body.content, headers)
            response = connection.getresponse()
            detail = json.load(response).get("detail", "")
            log(f"{body.name}: {len(body.content):,} bytes to {body.target}: {response.status} {detail:.80}")
