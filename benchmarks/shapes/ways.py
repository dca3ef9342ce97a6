"""Each way to write and to read. A way connects, yields once, and then yields how many messages each step has moved.

So the caller can leave the connection out of the cost, and can stop a way that crawls.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import cycle, islice
from typing import NamedTuple, TypeVar
from urllib.parse import urlencode

from wsproto import ConnectionType, WSConnection
from wsproto.events import BytesMessage, Request

from benchmarks.harness.http_client import HttpConnection, HttpTarget
from benchmarks.processes import READY_S_MAX, BenchmarkError
from benchmarks.shapes.cluster import Messages, Ports, ShapeCluster
from benchmarks.systems import mqtt_clients
from benchmarks.systems.lanyinglog_raw import CREDIT, FRAME_BYTES_MAX, Connection
from lanyinglog.format.tables import Change
from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.mqtt.protocol.packets import V311, AckPacket, ConnectPacket, PacketType, PublishPacket
from lanyinglog.net.websocket import SUBPROTOCOL
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.frames import Frame, FrameDecoder
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe

T = TypeVar("T")
Steps = Iterator[int]
SINGLE_REQUESTS = 300
"""A way that needs a request for each message makes no more than these."""
MQTT_WINDOW = 20


@dataclass(frozen=True, slots=True)
class Task:
    """What a way is to do at ``ports``: write ``count`` of ``messages``, or read as many, which lie within ``seqs``."""

    cluster: ShapeCluster
    ports: Ports
    messages: Messages
    count: int
    seqs: range

    def http(self) -> closing[HttpConnection]:
        return closing(HttpConnection(HttpTarget(self.ports.web, self.cluster.tokens(1)[0])))

    def query(self, **others: object) -> str:
        return urlencode({"filter": self.messages.filters, **others}, doseq=True)


def _chunks(items: Iterator[T], size: int) -> Iterator[list[T]]:
    return iter(lambda: list(islice(items, size)), [])


# ------------------------------------------------------------------------------------------------------------ writing
def _send(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client, client.publisher() as publisher:
        yield 0
        for chunk in _chunks(task.messages.mixed(task.count), task.messages.batch_messages):
            for topic, payload, key, headers in chunk:
                publisher.send(topic, payload, key=key, headers=headers)
            publisher.flush()
            yield len(chunk)


def _http_batch(task: Task) -> Steps:
    with task.http() as http:
        yield 0
        for chunk in _chunks(task.messages.matching(task.count), 100):
            rows = [{"topic": t, "payload": p.decode(), "key": k.decode(), "headers": h} for t, p, k, h in chunk]
            http.post("/v1/messages", json.dumps(rows).encode(), idempotency_key=str(time.time_ns()))
            yield len(chunk)


def _as_users(task: Task, request: Callable[[HttpConnection], object]) -> Steps:
    users = task.cluster.tokens(task.messages.shape.users)
    with task.http() as http:
        for token in users:  # each has been here before
            http.use_token(token)
            http.get("/v1/tables/users")
        yield 0
        for token in islice(cycle(users), min(task.count, SINGLE_REQUESTS)):
            http.use_token(token)
            request(http)
            yield 1


def _table_put(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client:
        if client.table(_table(task)).get("k0", linearizable=True) is None:  # the ways that read it come later
            for chunk in _chunks(_rows(task, task.messages.shape.keys), 1_000):
                client.publish_batch(chunk)
            task.cluster.group.wait_quiet()
        yield 0
        for chunk in _chunks(_rows(task, task.count), 1_000):
            client.publish_batch(chunk)
            yield len(chunk)


def _table(task: Task) -> str:
    return f"keys{task.messages.shape.keys}"


def _rows(task: Task, count: int) -> Iterator[Change]:
    return (Change.put(_table(task), key.decode(), payload) for _, payload, key, _ in task.messages.matching(count))


class _MqttClient:
    """Unless it ``is_clean``, it keeps or resumes its ``session``. It acknowledges what it gets at QoS 1."""

    def __init__(self, task: Task, session: str = "", *, is_clean: bool = True) -> None:
        self.socket = socket.create_connection(("127.0.0.1", task.ports.mqtt), READY_S_MAX)
        self._decoder = PacketDecoder(V311)
        token = task.cluster.tokens(1)[0].encode()
        self.socket.sendall(
            encode_packet(ConnectPacket(session or f"c{time.time_ns()}", V311, is_clean, 0, "user0", token), V311)
        )
        self.receive(1)

    def receive(self, packets: int) -> None:
        while packets:
            if (packet := self._decoder.next_packet()) is not None:
                packets -= 1
                if isinstance(packet, PublishPacket) and packet.qos:
                    self.socket.sendall(encode_packet(AckPacket(PacketType.PUBACK, packet.packet_id), V311))
            elif received := self.socket.recv(1 << 16):
                self._decoder.feed(received)
            else:
                raise BenchmarkError("the MQTT connection was closed")

    def close(self) -> None:
        self.socket.close()


def _mqtt_publish(task: Task) -> Steps:
    with closing(_MqttClient(task)) as client:
        yield 0
        for chunk in _chunks(task.messages.matching(min(task.count, 2 * SINGLE_REQUESTS)), MQTT_WINDOW):
            packets = [PublishPacket(m[0].replace(".", "/"), m[1], 1, number) for number, m in enumerate(chunk, 1)]
            client.socket.sendall(b"".join(encode_packet(packet, V311) for packet in packets))
            client.receive(len(chunk))
            yield len(chunk)


# ------------------------------------------------------------------------------------------------------------ reading
def _mqtt_live(task: Task) -> Steps:
    with closing(_MqttClient(task)) as subscriber, task.cluster.client() as client:
        subscriber.socket.sendall(mqtt_clients.subscribe(f"{task.messages.prefix}/#", 0))
        subscriber.receive(1)
        yield 0
        for chunk in _chunks(task.messages.matching(task.count), 100):
            client.publish_batch(chunk)
            subscriber.receive(len(chunk))
            yield len(chunk)


def _mqtt_catch_up(task: Task) -> Steps:
    """A persistent session returns, and gets what it has missed."""
    session = f"s{time.time_ns()}"
    with closing(_MqttClient(task, session, is_clean=False)) as subscriber:
        subscriber.socket.sendall(mqtt_clients.subscribe(f"{task.messages.prefix}/#", 1))
        subscriber.receive(1)
    missed = len(task.cluster.store(task.messages, task.count))
    task.cluster.group.wait_quiet()
    try:
        yield 0
        with closing(_MqttClient(task, session, is_clean=False)) as subscriber:
            for _ in range(missed):
                subscriber.receive(1)
                yield 1
    finally:
        _MqttClient(task, session).close()  # or later ways would pay for the session


class WebSocket(Connection):
    """A browser's connection, with a token."""

    def __init__(self, port: int, token: str, features: tuple[str, ...] = ()) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), READY_S_MAX)
        self._decoder, self._web = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX), WSConnection(ConnectionType.CLIENT)
        self.socket.sendall(self._web.send(Request("127.0.0.1", "/ws", subprotocols=[SUBPROTOCOL])))
        self._read()
        self.send(to_frame(Hello(client="benchmark", token=token, features=features), 0))

    def reply_to(self, request: int) -> Frame:
        """The next frame with that id, or the error that ends the connection."""
        while True:
            if (frame := self._decoder.next_frame()) is None:
                self._decoder.feed(self._read())
            elif frame.request == request or (frame.request, frame.kind) == (0, Error.KIND):
                return frame

    def send(self, frame: bytes) -> None:
        self.socket.sendall(self._web.send(BytesMessage(frame)))

    def _read(self) -> bytes:
        self._web.receive_data(super()._read())
        return b"".join(event.data for event in self._web.events() if isinstance(event, BytesMessage))


def _browser(task: Task) -> Connection:
    return WebSocket(task.ports.web, task.cluster.tokens(1)[0])


def _tcp(task: Task) -> Connection:
    return Connection(task.ports.client, task.cluster.tls)


def _live(task: Task, connect: Callable[[Task], Connection] = _tcp) -> Steps:
    with closing(connect(task)) as connection, task.cluster.client() as client:
        connection.send(to_frame(Subscribe(tuple(task.messages.filters), Start(Origin.NEW), CREDIT, CREDIT), 1))
        for _ in ("welcome", "subscribed"):
            connection.receive()
        yield 0
        for chunk in _chunks(task.messages.mixed(task.count), min(100, task.messages.batch_messages)):
            client.publish_batch(chunk)
            last_seq, through = client.newest_seq() - task.messages.shape.other_messages, 0
            while through < last_seq:
                through = connection.receive().header["through"]
            yield len(chunk)


def _subscribe(
    task: Task, filters: tuple[str, ...] | None = None, connect: Callable[[Task], Connection] = _tcp
) -> Steps:
    """Its credit is exactly what it reads, so that the server reads nothing ahead."""
    request = Subscribe(filters or tuple(task.messages.filters), Start(Origin.SEQ, task.seqs.start), task.count, CREDIT)
    with closing(connect(task)) as connection:
        connection.receive()
        yield 0
        connection.send(to_frame(request, 1))
        while True:
            yield connection.receive().header.get("messages", 0)


def _history(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client:
        before: int | str | None = task.seqs.stop
        yield 0
        while True:
            page = client.history(task.messages.filters, limit=task.messages.shape.page, before=before)
            before = page.before
            yield len(page.messages)


def _count(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client:
        yield 0
        while True:
            yield client.count(task.messages.filters, limit=min(task.count, 1_000))


def _http_page(task: Task) -> Steps:
    with task.http() as http:
        after = task.seqs.start - 1
        yield 0
        while True:
            page = json.loads(http.get(f"/v1/messages?{task.query(after=after, count=task.messages.shape.page)}"))
            after = page["after"]
            yield len(page["messages"])


def _http_stream(task: Task) -> Steps:
    headers = {"Authorization": f"Bearer {task.cluster.tokens(1)[0]}"}
    with closing(HTTPConnection("127.0.0.1", task.ports.web, timeout=READY_S_MAX)) as http:
        yield 0
        http.request("GET", f"/v1/stream?{task.query(after=task.seqs.start - 1)}", headers=headers)
        with http.getresponse() as lines:
            yield from (1 for line in lines if line.startswith(b"data: {"))


def _work(task: Task, mode: str) -> Steps:
    group, credit = f"g{time.time_ns()}", task.messages.shape.page
    with task.cluster.client(task.ports) as client:
        yield 0
        try:
            with client.work(group, task.messages.filters, mode=mode, start=task.seqs.start, credit=credit) as jobs:
                while True:
                    for job in (batch := jobs.next_batch(credit)):
                        job.ack()
                    yield len(batch)
        finally:
            client.ask("group_remove", group=group)


def _http_fetch(task: Task) -> Steps:
    group = f"g{time.time_ns()}"
    query = task.query(max=task.messages.shape.page, wait=30, **{"from": task.seqs.start})
    with task.http() as http, task.cluster.client() as client:
        yield 0
        try:
            while True:
                jobs = json.loads(http.post(f"/v1/groups/{group}/fetch?{query}", b""))["messages"]
                http.post(f"/v1/groups/{group}/settle", json.dumps({"ack": [job["delivery"] for job in jobs]}).encode())
                yield len(jobs)
        finally:
            client.ask("group_remove", group=group)


def _table_get(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client:
        table, keys = client.table(_table(task)), task.messages.shape.keys
        yield 0
        for chunk in _chunks(iter(range(task.count)), 10):
            yield len(table.get_many([f"k{number * 7_919 % keys}" for number in chunk], linearizable=False))


def _table_scan(task: Task) -> Steps:
    with task.cluster.client(task.ports) as client:
        table, after = client.table(_table(task)), None
        yield 0
        while True:
            page = table.page(after=after, limit=10, linearizable=False)
            after = page.after
            yield len(page.rows)


def _table_watch(task: Task) -> Steps:
    """Changes reach a watch that has all rows."""
    with task.cluster.client(task.ports) as client, client.table(_table(task)).watch() as rows:

        def put_and_watch(changes: list[Change]) -> int:
            last_seq = client.publish_batch(changes).last_seq
            while next(rows).seq < last_seq:
                pass
            return len(changes)

        put_and_watch(list(_rows(task, 1)))  # its key is on the first page, so the change follows all rows
        yield 0
        yield from map(put_and_watch, _chunks(_rows(task, task.count), 100))


class Way(NamedTuple):
    """One that ``reads_stored`` messages is measured from memory and from disk. It should cost about what the way
    ``like`` does."""

    steps: Callable[[Task], Steps]
    reads_stored: bool = False
    like: str | None = None


WAYS = {
    "send": Way(_send),
    "http-publish": Way(lambda task: _as_users(task, lambda http: http.post("/v1/topics/single", bytes(128)))),
    "http-batch": Way(_http_batch),
    "mqtt-publish": Way(_mqtt_publish),
    "table-put": Way(_table_put),
    "live": Way(_live),
    "websocket-live": Way(lambda task: _live(task, _browser), like="live"),
    "mqtt-live": Way(_mqtt_live),
    "mqtt-catch-up": Way(_mqtt_catch_up),
    "subscribe-all": Way(lambda task: _subscribe(task, (">",)), reads_stored=True),
    "subscribe": Way(_subscribe, reads_stored=True, like="subscribe-all"),
    "websocket": Way(lambda task: _subscribe(task, connect=_browser), reads_stored=True, like="subscribe"),
    "history": Way(_history, reads_stored=True),
    "count": Way(_count, reads_stored=True),
    "http-page": Way(_http_page, reads_stored=True),
    "http-stream": Way(_http_stream, reads_stored=True),
    "worker": Way(lambda task: _work(task, "shared"), reads_stored=True),
    "keyed-worker": Way(lambda task: _work(task, "key_shared"), reads_stored=True),
    "http-fetch": Way(_http_fetch, reads_stored=True),
    "table-get": Way(_table_get),
    "table-scan": Way(_table_scan),
    "table-watch": Way(_table_watch),
    "http-get": Way(lambda task: _as_users(task, lambda http: http.get("/v1/tables/users?linearizable=false"))),
}
