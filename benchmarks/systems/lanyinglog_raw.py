"""lanyinglog's raw clients (`benchmarks.raw_clients`), and its idle workers and subscribers."""

from __future__ import annotations

import contextlib
import functools
import math
import secrets
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count

from benchmarks.harness.background import in_background
from benchmarks.measurements import within
from benchmarks.processes import BenchmarkError
from benchmarks.raw_clients import LAST, PAYLOAD, TABLE, InboxRead, TableClient, TopicClient, row_key, user_topic
from benchmarks.systems.pipelined_client import READ_BYTES, SILENCE_S_MAX
from lanyinglog.client.timing import Timing
from lanyinglog.format.batch import RunParts, encode_batch, encode_in_parts
from lanyinglog.format.tables import table_topic
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.frames import Frame, FrameDecoder
from lanyinglog.wire.groups import Work
from lanyinglog.wire.replies import Error, Push, Subscribed
from lanyinglog.wire.requests import Hello, Origin, Ping, Publish, Start, Subscribe, Unsubscribe, encode_publish
from lanyinglog.wire.tables import RowsGet

HELLO = Hello(client="benchmark")
CREDIT = 1 << 40
FRAME_BYTES_MAX = 2 << 20
WINDOW = 16
"""Batches in flight: the ``producer_window`` of a node."""
RECONNECTS_MAX = 10
IDLE_TOGETHER = 4
"""Idle subscriptions of one connection. So 20,000 fit into the usual limits on open files."""
JOINING = 50
"""Idle connections that open at the same time."""
SUBSCRIBER_PING_S = 15.0
"""How often an idle subscriber of the JavaScript client pings. One in Python does so half as often."""


class Connection:
    """A blocking connection to a node. Its first frame to receive is the welcome."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=SILENCE_S_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self._decoder = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX)
        self.socket.sendall(to_frame(HELLO, 0))

    def send(self, frame: bytes) -> None:
        self.socket.sendall(frame)

    def _read(self) -> bytes:
        if not (data := self.socket.recv(READ_BYTES)):
            raise BenchmarkError("the node closed the connection")
        return data

    def receive(self) -> Frame:
        """The next frame. `BenchmarkError` if it is an error, or if the connection ends."""
        while (frame := self._decoder.next_frame()) is None:
            self._decoder.feed(self._read())
        if frame.kind == Error.KIND:
            raise BenchmarkError(f"{frame.header['code']}: {frame.header['message']}")
        return frame

    def close(self) -> None:
        self.socket.close()


class _Producer:
    """An idempotent producer. It follows the leader, so that an election does not end a load of several minutes."""

    def __init__(self, leader_port: Callable[[], int]) -> None:
        self._leader_port = leader_port
        self._id = secrets.token_bytes(16)
        self._numbers = count(1)
        self._unacknowledged: deque[bytes] = deque()
        self._reconnects = 0
        self._connect()

    def _connect(self) -> None:
        self._connection = Connection(self._leader_port())
        self._connection.receive()

    def _send(self, runs: Sequence[bytes | RunParts]) -> None:
        self._wait_below(WINDOW)
        number = next(self._numbers)
        frame = encode_publish(number, Publish(encode_batch(self._id, number, runs)))
        self._unacknowledged.append(frame)
        self._connection.socket.sendall(frame)

    def _wait_below(self, batches: int) -> None:
        while len(self._unacknowledged) >= batches:
            try:
                self._connection.receive()
                self._unacknowledged.popleft()
            except BenchmarkError:
                self._reconnects += 1
                if self._reconnects > RECONNECTS_MAX:
                    raise
                self.close()
                self._connect()
                self._connection.socket.sendall(b"".join(self._unacknowledged))

    def close(self) -> None:
        self._connection.close()


def _runs(users: Sequence[int]) -> list[bytes]:
    return [b"".join(encode_in_parts(user_topic(user), [PAYLOAD])) for user in users]


class LanyingTopicClient(_Producer, TopicClient):
    """Publishes a batch of users' messages as one batch, and reads an inbox with a subscription."""

    def __init__(self, leader_port: Callable[[], int]) -> None:
        super().__init__(leader_port)
        self._requests = count(1 << 30)  # above the batch numbers
        # Inboxes are filled with the same ranges of users again and again. This holds 500,000 users, in 90 MB.
        self._cached_runs = functools.lru_cache(maxsize=500)(_runs)

    def publish(self, topic: str) -> None:
        self._send([encode_in_parts(topic, [PAYLOAD])])
        self._wait_below(1)

    def load(self, batches: Iterable[Sequence[int]]) -> int:
        sent = 0
        for users in batches:
            self._send(self._cached_runs(users) if isinstance(users, range) else _runs(users))
            sent += len(users)
        self._wait_below(1)
        return sent

    def read_inbox(self, topic: str, how: InboxRead) -> int:
        start = Start(Origin.LAST, LAST) if how is InboxRead.LAST else Start(Origin.FIRST)
        request = next(self._requests)
        self._connection.socket.sendall(to_frame(Subscribe((topic,), start, CREDIT, CREDIT), request))
        messages, through, last_seq = 0, -1, 0
        while through < last_seq:
            frame = self._connection.receive()
            if frame.request == request and frame.kind == Subscribed.KIND:
                through, last_seq = frame.header["next_seq"] - 1, frame.header["last_seq"]
            elif frame.request == request and frame.kind == Push.KIND:
                through = frame.header["through"]
                messages += frame.header["messages"]
        self._connection.socket.sendall(to_frame(Unsubscribe(), request))
        return messages


class LanyingTableClient(_Producer, TableClient):
    """Sends a batch of puts as one batch, as the client libraries do, and each get as a request of its own."""

    def put(self, batches: Iterable[Sequence[int]]) -> int:
        sent = 0
        for rows in batches:
            keys = [row_key(row).encode() for row in rows]
            self._send([encode_in_parts(table_topic(TABLE), [PAYLOAD] * len(rows), keys)])
            sent += len(rows)
        self._wait_below(1)
        return sent

    def get(self, rows: Sequence[int]) -> None:
        requests = (to_frame(RowsGet(TABLE, (row_key(row),)), request) for request, row in enumerate(rows, 1))
        self._connection.socket.sendall(b"".join(requests))
        for _ in rows:
            if PAYLOAD not in self._connection.receive().body:
                raise BenchmarkError("a row is missing")


@contextlib.contextmanager
def idle_workers(port: int, groups: int, seconds_max: float) -> Iterator[Sequence[str]]:
    """Workers of ``groups`` new groups, with the heartbeats of the Python client. Yields the groups' names."""
    names = [f"idle{number}" for number in range(groups)]
    heartbeat_s = Timing().silence_s / 2
    joins = [[_work(name, user_topic(user), heartbeat_s)] for user, name in enumerate(names)]
    with _idle(port, joins, seconds_max, ping_s=heartbeat_s) as joined:
        yield names[:joined]


def _work(group: str, topic: str, heartbeat_s: float) -> bytes:
    options, heartbeat_ms = {"filters": [topic]}, round(heartbeat_s * 1e3)
    return to_frame(Work(group, "worker", options, Start(Origin.NEW), 100, 1 << 20, heartbeat_ms=heartbeat_ms), 1)


def idle_subscribers(port: int, subscribers: int, seconds_max: float) -> contextlib.AbstractContextManager[int]:
    """Subscribers of a topic each. Yields their number."""
    requests = [Subscribe((user_topic(user),), Start(Origin.NEW), CREDIT, CREDIT) for user in range(subscribers)]
    return _idle_subscriptions(port, requests, seconds_max)


def idle_watchers(port: int, table: str, watchers: int) -> contextlib.AbstractContextManager[int]:
    """Watchers of one user's rows of ``table`` each. Yields their number."""
    filters, start = (table_topic(table),), Start(Origin.NEW)
    requests = [Subscribe(filters, start, CREDIT, CREDIT, key_prefix=f"user{user}.") for user in range(watchers)]
    return _idle_subscriptions(port, requests, math.inf)


def _idle_subscriptions(
    port: int, requests: Sequence[Subscribe], seconds_max: float
) -> contextlib.AbstractContextManager[int]:
    frames = [to_frame(request, 1 + number % IDLE_TOGETHER) for number, request in enumerate(requests)]
    joins = [frames[at : at + IDLE_TOGETHER] for at in range(0, len(frames), IDLE_TOGETHER)]
    return _idle(port, joins, seconds_max, ping_s=SUBSCRIBER_PING_S)


@contextlib.contextmanager
def _idle(port: int, joins: Sequence[Sequence[bytes]], seconds_max: float, *, ping_s: float) -> Iterator[int]:
    """Opens a connection for each list of requests, and pings once in ``ping_s`` for each request. Yields how many
    requests were answered."""
    connections: list[Connection] = []
    with contextlib.ExitStack() as stack:
        for at in within(seconds_max, range(0, len(joins), JOINING)):
            for requests in joins[at : at + JOINING]:
                connections.append(stack.enter_context(contextlib.closing(Connection(port))))
                connections[-1].socket.sendall(b"".join(requests))
            for connection, requests in zip(connections[at:], joins[at:], strict=False):
                for _ in range(1 + len(requests)):
                    while connection.receive().kind == Push.KIND:
                        pass
        joined = sum(map(len, joins[: len(connections)]))
        with in_background(lambda: _ping(connections, joined / ping_s)):
            yield joined


def _ping(connections: Sequence[Connection], rate: float) -> None:
    """Pings the connections in turn, for ever. Each pong is read before the connection's next ping."""
    ping, began = to_frame(Ping(), 1 + IDLE_TOGETHER), time.perf_counter()
    for number in count():
        if (early_s := began + number / rate - time.perf_counter()) > 0:
            time.sleep(early_s)
        connection = connections[number % len(connections)]
        while number >= len(connections) and connection.receive().kind == Push.KIND:
            pass
        connection.socket.sendall(ping)
