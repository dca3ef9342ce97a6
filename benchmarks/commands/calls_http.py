"""The calls that `benchmarks.commands.calls` makes over HTTP."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

from benchmarks.commands.calls_python import FOUND, OWN, ROOMS, TITLE, new_name, require_found
from benchmarks.harness.http_client import JOBS, PAYLOAD, ROWS, TABLE, HttpConnection, HttpTarget

CAUSAL = "linearizable=false"


@dataclass(frozen=True, slots=True)
class Caller:
    """One thread. It writes the row ``name``, and fetches jobs in ``group``."""

    target: HttpTarget
    http: HttpConnection
    group: str
    name: str = field(default_factory=new_name)

    @property
    def row(self) -> str:
        return f"/v1/tables/{OWN}/{self.name}"


def _scan(caller: Caller, number: int, option: str = "") -> None:
    require_found(caller.http.get(f"/v1/tables/{TABLE}?prefix={number % 100:02}{option}").count(PAYLOAD))


def _history(caller: Caller, number: int) -> None:
    require_found(caller.http.get(f"/v1/messages?filter=chat.{number % ROOMS}&before=new&count={FOUND}").count(PAYLOAD))


def _count(caller: Caller, number: int) -> None:
    require_found(json.loads(caller.http.get(f"/v1/count?filter=chat.{number % ROOMS}"))["counts"][0])


def _subscribe(caller: Caller, number: int) -> None:
    with closing(HttpConnection(caller.target)) as stream:
        stream.stream_until(f"/v1/stream?filter=chat.{number % ROOMS}&from=first", PAYLOAD)


def _put_if(caller: Caller, _: int) -> None:
    caller.http.put(caller.row, PAYLOAD, if_match=caller.http.etag)


def _update(caller: Caller, number: int) -> None:
    if caller.http.answered:  # the first call creates the row
        caller.http.get(caller.row)
    _put_if(caller, number)


def _publish_later(caller: Caller, _: int) -> bytes:
    return caller.http.post("/v1/topics/later?delay=1h", PAYLOAD)


def _publish_later_and_cancel(caller: Caller, number: int) -> None:
    caller.http.delete(f"/v1/delayed/{json.loads(_publish_later(caller, number))['id']}")


def _post_json(caller: Caller, path: str, **fields: object) -> None:
    caller.http.post(path, json.dumps(fields).encode())


def _fetch_and_settle(caller: Caller, _: int) -> None:
    messages = json.loads(caller.http.post(f"/v1/groups/{caller.group}/fetch?filter={JOBS}&wait=30", b""))["messages"]
    require_found(len(messages), 1)
    _post_json(caller, f"/v1/groups/{caller.group}/settle", ack=[messages[0]["delivery"]])


def _publish_and_delete(caller: Caller, _: int) -> None:
    seq = json.loads(caller.http.post("/v1/topics/orders", PAYLOAD))["first_seq"]
    caller.http.delete(f"/v1/topics/orders/messages/{seq}")


CALLS: dict[str, Callable[[Caller, int], object]] = {
    "causal get": lambda caller, n: caller.http.get(f"/v1/tables/{TABLE}/{n % ROWS:03}?{CAUSAL}"),
    "get": lambda caller, n: caller.http.get(f"/v1/tables/{TABLE}/{n % ROWS:03}"),
    "causal scan": partial(_scan, option=f"&{CAUSAL}"),
    "scan": _scan,
    "history": _history,
    "count": _count,
    "subscribe": _subscribe,
    "publish": lambda caller, _: caller.http.post("/v1/topics/orders", PAYLOAD),
    "publish_once": lambda caller, n: caller.http.post("/v1/topics/orders", PAYLOAD, idempotency_key=f"k{n}"),
    "publish_later": _publish_later,
    "publish_later and cancel": _publish_later_and_cancel,
    "put": lambda caller, _: caller.http.put(caller.row, PAYLOAD),
    "conditional put": _put_if,
    "update": _update,
    "rooms.add": lambda caller, n: _post_json(caller, f"/v1/rooms/{caller.name}/members", users=[f"u{n}"]),
    "notify": lambda caller, n: _post_json(caller, "/v1/push/notify", user=f"u{n % 1_000}", title=TITLE),
    "withdraw": lambda caller, n: _post_json(caller, "/v1/push/withdraw", user=f"u{n % 1_000}", id=f"{n:016x}"),
    "publish and delete_message": _publish_and_delete,
    "request": lambda caller, _: caller.http.post("/v1/request/ask", PAYLOAD),
    "fetch and settle": _fetch_and_settle,
}
