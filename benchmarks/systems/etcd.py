"""etcd with three members. A message is a key with a rising number, and a subscriber is a watch.

The client uses gRPC (`grpcio`), and encodes messages by hand. Their few fields are those of ``rpc.proto`` and
``kv.proto`` in version 3 of etcd's API.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import json
import time
import urllib.request
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import count as count_from
from typing import Any, TypeVar

from benchmarks.harness.http_client import PAYLOAD, ROWS, HttpConnection, HttpTarget
from benchmarks.harness.machine_info import program_version
from benchmarks.pace import paced
from benchmarks.processes import BenchmarkError, ProcessGroup, find_program, process_group
from benchmarks.schedule import Schedule, latency_s, now_ns
from benchmarks.system import NODES, Cluster, Get, Load, PublishResult, System

T = TypeVar("T")
IN_FLIGHT = 256
"""Puts in flight when a client publishes as fast as it can. More did not help."""
QUOTA_BYTES = 8 << 30
PUT, WATCH, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch", "/etcdserverpb.KV/Range"
PREFIX, PREFIX_END = b"bench/", b"bench0"
ANSWER_S_MAX = 60.0
PAGE = 2_000


# --------------------------------------------------------------------------------------------- protocol buffers
def varint(value: int) -> bytes:
    """``value``, which is not negative, in groups of 7 bits, the lowest first."""
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def encode(*fields: tuple[int, bytes | int]) -> bytes:
    """Fields by number. Bytes stay as they are, and integers become varints."""
    parts: list[bytes] = []
    for number, value in fields:
        if isinstance(value, int):
            parts += (varint(number << 3), varint(value))
        else:
            parts += (varint(number << 3 | 2), varint(len(value)), value)
    return b"".join(parts)


def decode(message: bytes) -> Iterator[tuple[int, bytes | int]]:
    """The fields of a message with the two types that `encode` knows."""
    at = 0
    while at < len(message):
        tag, at = _varint(message, at)
        value, at = _varint(message, at)
        if tag & 7 == 2:
            yield tag >> 3, message[at : at + value]
            at += value
        elif tag & 7 == 0:
            yield tag >> 3, value
        else:
            raise BenchmarkError(f"a field of wire type {tag & 7}")


def _varint(message: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[at]
        value |= (byte & 0x7F) << shift
        at += 1
        shift += 7
        if byte < 0x80:
            return value, at


def put(number: int, payload: bytes) -> bytes:
    """A request to store message ``number``."""
    return encode((1, PREFIX + b"%012d" % number), (2, payload))


def key_values(message: bytes, field: int) -> list[tuple[bytes, bytes]]:
    """Keys and values of all key-value messages in a repeated field."""
    found = []
    for number, value in decode(message):
        if number == field and isinstance(value, bytes):
            inner = dict(decode(value))
            found.append((bytes(inner.get(1, b"")), bytes(inner.get(5, b""))))
    return found


def watched(message: bytes) -> list[bytes]:
    """The values in a watch's response. Each event (field 11) has a key-value message (field 2)."""
    events = [value for number, value in decode(message) if number == 11 and isinstance(value, bytes)]
    return [value for event in events for _, value in key_values(event, 2)]


# ------------------------------------------------------------------------------------------------ JSON gateway
def http_put(connection: HttpConnection, key: str) -> None:
    connection.post("/v3/kv/put", b'{"key":"%s","value":"%s"}' % (b64encode(key.encode()), b64encode(PAYLOAD)))


def http_get(connection: HttpConnection, key: str, *, is_linearizable: bool) -> None:
    body = b'{"key":"%s","serializable":%s}' % (b64encode(key.encode()), b"false" if is_linearizable else b"true")
    if b'"kvs"' not in connection.post("/v3/kv/range", body):
        raise BenchmarkError(f"etcd has no key {key}")


# ----------------------------------------------------------------------------------------------------- cluster
class EtcdCluster(Cluster):
    """The running etcd processes of one benchmark."""

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self._clients = [group.reserve_port() for _ in range(NODES)]
        self._peers = [group.reserve_port() for _ in range(NODES)]
        self._numbers = count_from(1)
        self._has_rows = False

    def start_all(self, peer_scheme: str = "http") -> None:
        """Returns when all members report that they are healthy."""
        members = ",".join(f"m{i}={peer_scheme}://127.0.0.1:{port}" for i, port in enumerate(self._peers))
        for i in range(NODES):
            client, peer = f"http://127.0.0.1:{self._clients[i]}", f"{peer_scheme}://127.0.0.1:{self._peers[i]}"
            options = {
                "--name": f"m{i}",
                "--data-dir": str(self.group.directory / f"m{i}"),
                "--listen-client-urls": client,
                "--advertise-client-urls": client,
                "--listen-peer-urls": peer,
                "--initial-advertise-peer-urls": peer,
                "--initial-cluster": members,
                "--quota-backend-bytes": str(QUOTA_BYTES),
            }
            arguments = [word for pair in options.items() for word in pair]
            arguments += ["--peer-auto-tls"] if peer_scheme == "https" else []
            self.group.spawn(f"m{i}", [find_program("etcd") or "", *arguments])
        self.group.wait(lambda: all(map(_is_healthy, self._clients)), what="healthy members")

    def http_target(self, *, jobs: int) -> HttpTarget:
        target = HttpTarget(self._leader_port(), "")
        if not self._has_rows:
            with contextlib.closing(HttpConnection(target)) as connection:
                for number in range(ROWS):
                    http_put(connection, str(number))
            self._has_rows = True
        return target

    def _leader_port(self) -> int:
        for port in self._clients:
            with contextlib.closing(HttpConnection(HttpTarget(port, ""))) as connection:
                status = json.loads(connection.post("/v3/maintenance/status", b"{}"))
                if status.get("leader") == status["header"]["member_id"]:
                    return port
        raise BenchmarkError("etcd has no leader")

    @contextlib.asynccontextmanager
    async def row_getter(self, rows: Mapping[str, bytes], *, at_leader: bool) -> AsyncIterator[Get]:
        import grpc

        async def get(key: str) -> bytes | None:
            found = key_values(await read(encode((1, key.encode()))), 2)
            return found[0][1] if found else None

        leader = self._leader_port()
        port = next(port for port in self._clients if (port == leader) == at_leader)
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            store, read = channel.unary_unary(PUT), channel.unary_unary(RANGE)
            await asyncio.gather(*(store(encode((1, key.encode()), (2, value))) for key, value in rows.items()))
            yield get

    def _run(self, work: Callable[[Any], Awaitable[T]]) -> T:
        async def run() -> T:
            import grpc

            async with grpc.aio.insecure_channel(f"127.0.0.1:{self._clients[0]}") as channel:
                return await work(channel)

        return asyncio.run(run())

    def publish(self, load: Load) -> PublishResult:
        return self._run(lambda channel: _publish(channel.unary_unary(PUT), load, self._numbers))

    def publish_each(self, load: Load) -> list[float]:
        async def publish_each(channel: Any) -> list[float]:
            store = channel.unary_unary(PUT)
            took = []
            for (payload,) in load.chunks(1):
                began = time.perf_counter()
                await store(put(next(self._numbers), payload))
                took.append(time.perf_counter() - began)
            return took

        return self._run(publish_each)

    def tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        return self._run(lambda channel: _tail(channel, schedule, payload_bytes, self._numbers))

    def replay(self, count: int, *, behind: int = 0) -> float:
        return self._run(lambda channel: _replay(channel.unary_unary(RANGE), count, behind))


def _is_healthy(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health", timeout=2) as answer:
            return b'"true"' in answer.read()
    except OSError:
        return False


async def _publish(store: Any, load: Load, numbers: Iterator[int]) -> PublishResult:
    began, sent, payload_bytes = time.perf_counter(), 0, 0
    chunks = load.chunks(1)

    async def producer() -> None:
        nonlocal sent, payload_bytes
        for (payload,) in chunks:
            await store(put(next(numbers), payload))
            sent += 1
            payload_bytes += len(payload)
            if time.perf_counter() - began > load.seconds:
                return

    await asyncio.gather(*(producer() for _ in range(IN_FLIGHT)))
    return PublishResult(sent, payload_bytes, time.perf_counter() - began)


async def _tail(channel: Any, schedule: Schedule, payload_bytes: int, numbers: Iterator[int]) -> list[float]:
    watch = channel.stream_stream(WATCH)(_watch_request())
    await watch.read()  # now the watch exists
    store = channel.unary_unary(PUT)
    publisher = asyncio.create_task(_publish_on(store, schedule, payload_bytes, numbers))
    latencies: list[float] = []
    async with asyncio.timeout(schedule.count / schedule.rate + ANSWER_S_MAX):
        while len(latencies) < schedule.count:
            message = await watch.read()
            received_ns = now_ns()
            latencies += [latency_s(value, received_ns) for value in watched(message)]
        await publisher
    return latencies


async def _watch_request() -> AsyncIterator[bytes]:
    yield encode((1, encode((1, PREFIX), (2, PREFIX_END))))
    await asyncio.Event().wait()  # when the requests end, the watch ends


async def _publish_on(store: Any, schedule: Schedule, payload_bytes: int, numbers: Iterator[int]) -> None:
    calls = []
    async for payloads in paced(schedule, payload_bytes):
        calls += [store(put(next(numbers), payload)) for payload in payloads]
    await asyncio.gather(*calls)


async def _replay(read: Any, count: int, behind: int) -> float:
    began, received = time.perf_counter(), 0
    start = PREFIX + b"%012d" % (behind + 1)
    while received < count:
        found = key_values(await read(encode((1, start), (2, PREFIX_END), (3, min(PAGE, count - received)))), 2)
        if not found:
            raise BenchmarkError(f"only {received} of {count} messages are there")
        received += len(found)
        start = found[-1][0] + b"\0"
    return time.perf_counter() - began


class Etcd(System):
    """etcd as a system to compare with."""

    name = "etcd"
    client = "grpcio (Python)"
    durability = "fdatasync on a majority of 3 before the reply"
    scenarios = frozenset({"throughput", "latency", "tail", "replay", "cpu", "http", "get"})

    def missing(self) -> list[str]:
        missing = []
        if find_program("etcd") is None:
            missing.append("etcd (Debian: apt install etcd-server)")
        if importlib.util.find_spec("grpc") is None:
            missing.append("grpcio (pip install grpcio)")
        return missing

    def version(self) -> str:
        return program_version("etcd", "--version")

    @contextlib.contextmanager
    def running(self, peer_scheme: str = "http") -> Iterator[Cluster]:
        with process_group() as group:
            cluster = EtcdCluster(group)
            cluster.start_all(peer_scheme)
            yield cluster

    def running_with_tls(self) -> contextlib.AbstractContextManager[Cluster]:
        """Only the members have TLS, because the one scenario that asks for it has none at our web port either."""
        return self.running("https")


SYSTEMS: Sequence[System] = (Etcd(),)
