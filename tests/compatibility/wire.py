"""The frames that a node answers, found by a client that knows only the bytes of the protocol."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import google_crc32c
import msgpack
from compatibility.facts import Facts, shape

HELLO, PUBLISH, SUBSCRIBE, CREDIT, UNSUBSCRIBE, PING = 1, 2, 3, 4, 5, 8
WORK, SETTLE, TRANSACT, DELAY, FETCH, FINISH, ASK = 10, 11, 12, 13, 14, 15, 22
ROWS_GET, ROWS_SCAN, READ_ENTRIES = 24, 25, 44
PUBLISH_PART, TRANSACT_FETCHED, WANT, HISTORY, COUNT, WATCH_PRESENCE = 31, 32, 33, 35, 36, 42
STATUS, NEWEST = 6, 21
PUSH, ERROR, HAND, ENTRIES_END = 68, 73, 76, 102
REASON, TRACE = "order 4711 lacks vat", "billing.py:7 in charge"
"""What `fail_then_reject` reports."""
_FAIL, _REJECT = 4, 5
_MSGPACK_BODIES = (70, 83, 86)
_CREDIT = {"credit_messages": 100, "credit_bytes": 1 << 20}
_QUESTIONS = (STATUS, PING, NEWEST)
"""The kinds of requests without arguments, and with one reply."""


class Reply(NamedTuple):
    kind: int
    request: int
    header: dict[str, Any]
    body: bytes


class Connection:
    """``facts`` collects the shape of each reply."""

    def __init__(self, opened: socket.socket, facts: Facts) -> None:
        self._socket, self._file, self._facts = opened, opened.makefile("rb"), facts

    def send(self, kind: int, header: Mapping[str, Any], body: bytes = b"", request: int = 1) -> None:
        packed = msgpack.packb({"log": "main", **header})
        head = struct.pack("<IBBHI", 12 + len(packed) + len(body), kind, 0, len(packed), request)
        self._socket.sendall(head + _crc(head + packed) + packed + body)

    def ask(self, kind: int, header: Mapping[str, Any], body: bytes = b"", request: int = 1, case: str = "") -> Reply:
        self.send(kind, header, body, request)
        return self.receive(f"frame {kind}{case}", request)

    def receive(self, name: str, request: int = 1, *, kind: int | None = None) -> Reply:
        """The next reply to ``request``. An error of the whole connection leaves no fact."""
        while True:
            frame = self._file.read(struct.unpack("<I", self._file.read(4))[0])
            found, _, size, number = struct.unpack_from("<BBHI", frame)
            reply = Reply(found, number, msgpack.unpackb(frame[12 : 12 + size]), frame[12 + size :])
            if reply.kind == ERROR and not reply.request:
                return reply
            if reply.request == request and kind in (None, reply.kind):
                break
        self._facts[name] = f"answered with {reply.kind} {reply.header.get('code', '')}".strip()
        self._facts |= shape(f"{name} header", reply.header)
        if reply.kind in _MSGPACK_BODIES:
            self._facts |= shape(f"{name} body", msgpack.unpackb(reply.body))
        return reply


@contextmanager
def connected(server: str, facts: Facts, **more: object) -> Iterator[tuple[Connection, Reply]]:
    host, _, port = server.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=30) as opened:
        connection = Connection(opened, facts)
        hello = {"versions": [1, 1], "client": "recorder", "features": ["ask", "groups"], **more}
        yield connection, connection.ask(HELLO, hello, request=0)


@contextmanager
def publisher(server: str) -> Iterator[None]:
    """Keeps a connection open that has published."""
    with connected(server, {}) as (connection, _):
        connection.ask(PUBLISH, {}, _batch(b"wire"))
        yield


def _crc(data: bytes) -> bytes:
    return struct.pack("<I", google_crc32c.value(data))


def _batch(topic: bytes, producer: bytes = b"") -> bytes:
    """A batch of one message, by default of a new producer."""
    body = b"\0" + struct.pack("<I", 1) + b"x"
    rest = struct.pack("<BBHII", 1, 0, len(topic), 1, len(body)) + topic + body
    head = struct.pack("<BBH16sQI", 1, 0, 1, producer or os.urandom(16), 1, 1)
    return head + _crc(head + _crc(rest)) + struct.pack("<I", 4 + len(rest)) + _crc(rest) + rest


def frames(leader: str, public_key: str) -> Facts:
    """Sends each kind of frame to the leader, whose client address is given."""
    facts: Facts = {}
    with connected(leader, facts) as (connection, welcome):
        facts |= {f"frame feature {name}": "" for name in welcome.header["features"]}
        for _ in range(3):
            connection.ask(PUBLISH, {}, _batch(b"wire"))
        connection.ask(PUBLISH, {}, _batch(b"wire")[:-1] + b"y", case=" that is damaged")
        for request, start in enumerate(({"first": True}, {"new": True}, {"seq": 1}, {"time": 1}), 2):
            header = {"filters": ["wire"], "start": start, "credit_messages": 0, "credit_bytes": 0}
            connection.ask(SUBSCRIBE, header, request=request, case=f" from {next(iter(start))}")
        connection.send(CREDIT, _CREDIT, request=2)
        connection.receive(f"frame {CREDIT}", 2, kind=PUSH)
        connection.ask(UNSUBSCRIBE, {})
        _work(connection)
        # The worker stays connected meanwhile: a group lists one that has left only for a second.
        with connected(leader, facts) as (other, _):
            _operations(other, public_key)
    for kind in _QUESTIONS:
        with connected(leader, facts) as (connection, _):
            connection.ask(kind, {})
    return facts


def _work(connection: Connection) -> None:
    group = {"options": {"filters": ["wire"]}, "start": {"first": True}}
    connection.ask(WORK, {**group, **_CREDIT, "group": "wire", "member": "ab" * 16, "era": None}, request=10)
    (seq,) = struct.unpack_from("<Q", connection.receive(f"frame {WORK} later", 10, kind=HAND).body)
    connection.send(SETTLE, {"number": 1, "reason": "", "crc": 0}, request=10)
    connection.receive(f"frame {SETTLE}", 10, kind=77)
    connection.ask(TRANSACT, {"work": 10, "seqs": [seq]}, _batch(b"result"))
    connection.ask(DELAY, {"id": 1, "due": None, "delay": 3_600 * 10**9}, _batch(b"later"))
    mark = 1_000_000
    connection.ask(FETCH, {**group, "group": "fetched", "messages": 1, "wait_ms": 10_000, "mark": mark})
    connection.ask(FINISH, {"group": "fetched", "words": [1, seq, mark], "delay_ms": None, "reason": ""})


def _operations(connection: Connection, public_key: str) -> None:
    group, key = {"group": "wire"}, {"key": "wire"}
    operations: Mapping[str, Mapping[str, Any]] = {
        **{verb: {} for verb in ("topics", "log_info", "groups", "rights", "clients")},
        "log_set": {"age_s": None, "bytes": None, "messages": 1_000_000},
        "topic_purge": {"filter": "nothing", "number": 2},
        "transfer": {"node": "n9"},
        "member_add": {"node": "n1", "peer": "127.0.0.1:1"},
        "member_remove": {"node": "n9"},
        "group_info": group,
        "group_pause": {**group, "paused": True},
        "letters_redrive": {**group, "first": 1, "last": 2},
        "letters_drop": {**group, "first": 1, "last": 2},
        "group_remove": group,
        "key_set": {
            **key,
            **dict.fromkeys(("watch", "admin"), False),
            "public": public_key,
            "by": "recorder",
            **{name: ["wire"] for name in ("publish", "subscribe", "groups")},
            **dict.fromkeys(("life_s", "messages_s", "bytes_s"), 2_000_000),
        },
        "key_revoke": {**key, "user": "anna"},
        "keys": {"after": "a"},
        "key_remove": key,
    }
    for verb, arguments in operations.items():
        connection.ask(ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")


def service_frames(node: str, edge: str) -> Facts:
    """The frames of tables, several logs, MQTT sessions and edges. The node has what `live_services` gives it."""
    facts: Facts = {}
    features = ["ask", "groups", "tables", "logs", "backup", "feed"]
    for name, server in (("a node", node), ("an edge", edge)):
        found: Facts = {}
        with connected(server, found, features=features) as (connection, _):
            keys, table = msgpack.packb(["EUR", "absent"]), {"table": "prices", "min_seq": 0}
            connection.ask(ROWS_GET, {**table, "crc": google_crc32c.value(keys)}, keys)
            connection.ask(ROWS_SCAN, {**table, "prefix": "E", "after": "", "limit": 10})
            watch = {"filters": ["$table.prices"], "start": {"new": True}, "key_prefix": "E", **_CREDIT}
            connection.ask(SUBSCRIBE, watch, request=2, case=" with key_prefix")
            connection.ask(PUBLISH, {}, _batch(b"quotes.wire"), case=" with a topic of another log")
            for verb in ("tables", "logs", "rights", "delayed", "mqtt_sessions"):
                connection.ask(ASK, {"verb": verb, "arguments": {}}, case=f" {verb}")
        facts |= {f"{fact} at {name}": value for fact, value in found.items()}
        found = {}
        with connected(server, found, features=features, log="quotes") as (connection, _):
            connection.ask(PUBLISH, {"log": "quotes"}, _batch(b"quotes.wire"))
        facts |= {f"{fact} for another log at {name}": value for fact, value in found.items()}
    with connected(node, facts, features=features) as (connection, _):
        operations: Mapping[str, Mapping[str, Any]] = {
            "edges": {},
            "edge_clients": {},
            "log_create": {"name": "wire", "filters": ["wire.*"], "parts": 2, "age_s": 60, "dry_run": True},
            "log_nodes": {"name": "quotes", "add": "n9"},
            "log_remove": {"name": "nothing"},
            "mqtt_remove": {"client_id": "nothing"},
            "delayed_cancel": {"id": "0" * 31 + "1"},
            "group_set": {"group": "services", "ack_timeout_s": 60, "max_deliver": 3, "backoff_ms": [1_000]},
            "group_seek": {"group": "services", "to": "first", "number": 1},
        }
        for verb, arguments in operations.items():
            connection.ask(ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")
    return facts


def application_frames(node: str) -> Facts:
    """The frames of history, presence, uploads in parts, logins and users' shares."""
    facts: Facts = {}
    with connected(node, facts, features=["ask", "groups", "parts", "conditions", "history", "presence"]) as (one, _):
        read, queries = {"bound": False, "min_seq": 0, "limit": 5}, msgpack.packb([[["services"], 0]])
        one.ask(HISTORY, {**read, "filters": ["services"], "before": None, "bytes": 1 << 16})
        one.ask(COUNT, {**read, "crc": google_crc32c.value(queries)}, queries)
        one.ask(WATCH_PRESENCE, {"filter": "services"}, request=2)
        batch = _batch(b"parts")
        for offset, part in ((0, batch[:10]), (10, batch[10:])):
            header = {"upload": "ab" * 16, "offset": offset, "total": len(batch), "crc": google_crc32c.value(part)}
            stored = one.ask(PUBLISH_PART, header, part, case=f" at {offset}")
        group, mark = {"group": "parts", "options": {"filters": ["parts"]}, "start": {"first": True}}, 1_000_000
        one.ask(FETCH, {**group, "messages": 1, "wait_ms": 10_000, "mark": mark}, case=" before a transaction")
        one.ask(TRANSACT_FETCHED, {"group": "parts", "deliveries": [stored.header["first_seq"], mark]}, _batch(b"done"))
        operations: Mapping[str, Mapping[str, Any]] = {
            **{verb: {} for verb in ("logins", "usage", "mqtt_refusals", "edge_mqtt_refusals")},
            **{verb: {"group": "services"} for verb in ("group_retry", "group_clear_missed")},
            "login_set": {"name": "wire", "key": "services"},
            "login_remove": {"name": "wire"},
        }
        for verb, arguments in operations.items():
            one.ask(ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")
    return facts


def operation_frames(node: str) -> Facts:
    """The frames of the archiver, the audit trail, rows that expire and erasure, and a seed for a mini program."""
    facts: Facts = {}
    with connected(node, facts, features=["ask", "entries", "seed"]) as (connection, _):
        operations: Mapping[str, Mapping[str, Any]] = {
            "table_set": {"table": "wire", "max_age_s": 86_400},
            "announce": {"change": "table_drop", "name": "wire"},
            "audit": {"after": 1, "since": 1},
            "retained_purge": {"filter": "nothing", "number": 1, "of_log": "main"},
            "delayed_forget": {"user": "nobody"},
        }
        for verb, arguments in operations.items():
            header = {"verb": verb, "arguments": arguments, "by": "anna", "address": "127.0.0.1:1"}
            connection.ask(ASK, header, case=f" {verb}")
        connection.ask(READ_ENTRIES, {"after": 1, "bytes_max": 1, "commit": 0, "confirm": True})
        connection.receive(f"frame {READ_ENTRIES} later", kind=ENTRIES_END)
    return facts


def delay_as(token: str, node: str, topic: bytes) -> None:
    """Gives the token's user a message that waits for a month."""
    with connected(node, {}, token=token) as (connection, _):
        reply = connection.ask(DELAY, {"id": 1, "due": None, "delay": 30 * 86_400 * 10**9}, _batch(topic))
        assert reply.kind != ERROR, reply


def fail_then_reject(connection: Connection, group: str) -> None:
    """Fails the only message of the topic ``group``, and rejects its retry. The caller waits for the dead letter."""
    worker = {"group": group, "member": "ef" * 16, "era": None, "host": "recorder", "process": 1, "wants": True}
    work = {**worker, **_CREDIT, "options": {"filters": [group]}, "start": {"first": True}}
    connection.ask(WORK, work, request=10, case=" with host")
    for attempt, outcome in enumerate((_FAIL, _REJECT), 1):
        connection.send(WANT, {"at_once": attempt, "in_all": attempt, "window": 1, "slots": 1}, request=10)
        delivery = connection.receive(f"frame {WANT} for attempt {attempt}", 10, kind=HAND)
        (seq,) = struct.unpack_from("<Q", delivery.body)
        acks = struct.pack("<BQIQ", outcome, seq, 1, 0)  # one message, and no delay
        header = {"number": attempt, "reason": REASON, "trace": TRACE, "crc": google_crc32c.value(acks)}
        connection.send(SETTLE, header, acks, request=10)
