"""NATS JetStream: one stream with three replicas in files, either synced for each message or by its default.

There are two clients. libnats in C shows how fast the server is, and nats-py what a Python program gets. Scenarios with
many topics or rows use `nats_raw`.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import json
import math
import socket
import struct
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from benchmarks.harness import c_programs
from benchmarks.harness.certificates import Certificates, write_certificates
from benchmarks.harness.machine_info import program_version
from benchmarks.harness.rented_machines import RentedGroup
from benchmarks.harness.samples import longest_gap
from benchmarks.loads.job_load import JobLoad
from benchmarks.pace import paced
from benchmarks.processes import BenchmarkError, ProcessGroup, find_program, process_group
from benchmarks.raw_clients import TableClient, TopicClient
from benchmarks.schedule import Schedule, latency_s, now_ns
from benchmarks.system import (
    KEYED_FILTER,
    NODES,
    TOPIC,
    ClosedLoopResult,
    Cluster,
    ConnectionScript,
    FanOutResult,
    KeyedLoad,
    Load,
    PublishResult,
    System,
    WebSocketResult,
)
from benchmarks.systems import nats_raw
from benchmarks.systems.load_generator import closed, running_load
from benchmarks.systems.nats_raw import STREAM, WINDOW, greeting
from benchmarks.systems.websocket_clients import WebSocketTarget, measure_push

T = TypeVar("T")
SOURCE = "nats_client.c"
LIBRARY = "nats"
CLIENT_S_MAX = 300.0
KILL_AFTER_S = 1.0
FAILOVER_S_MAX = 60.0


class NatsCluster(Cluster):
    """Three servers, and the client in C."""

    def __init__(self, group: ProcessGroup, sync_interval: str, tls: Certificates | None = None) -> None:
        super().__init__(group)
        self._tls = tls
        self.filter = KEYED_FILTER if tls else TOPIC
        self._sync_interval = sync_interval
        self._stream = STREAM
        self._has_user_topics = False
        self.names = [f"n{i + 1}" for i in range(NODES)]
        self.clients = {name: group.reserve_port() for name in self.names}
        self.dialled = self.names
        """The servers among which a client chooses."""
        self._routes = {name: group.reserve_port() for name in self.names}
        self._monitors = {name: group.reserve_port() for name in self.names}
        self._web = {name: group.reserve_port() for name in self.names}

    @property
    def urls(self) -> list[str]:
        return [f"nats://127.0.0.1:{self.clients[name]}" for name in self.dialled]

    # ------------------------------------------------------------------------------------------------- servers
    def start(self, name: str) -> None:
        """Starts a server, new or not."""
        config = self.group.directory / f"{name}.conf"
        config.write_text(self._config(name))
        self.group.spawn(name, [find_program("nats-server") or "", "-c", str(config)])

    def _config(self, name: str) -> str:
        peers = {peer: f"127.0.0.1:{self.group.port_for_peers(port)}" for peer, port in self._routes.items()}
        routes = ", ".join(f'"nats://{address}"' for peer, address in peers.items() if peer != name)
        sync = f", sync_interval: {self._sync_interval}" if self._sync_interval else ""
        tls = ""
        if (files := self._tls) is not None:
            paths = f'cert_file: "{files.node}", key_file: "{files.node_key}", ca_file: "{files.ca}"'
            tls = f"tls {{ {paths}, verify: true }}\n"
        return (
            f'{tls}server_name: {name}\nlisten: "127.0.0.1:{self.clients[name]}"\n'
            f'http: "127.0.0.1:{self._monitors[name]}"\n'
            f'jetstream {{ store_dir: "{self.group.directory / name}"{sync} }}\n'
            f'websocket {{ listen: "127.0.0.1:{self._web[name]}", no_tls: true }}\n'
            f'cluster {{ {tls}name: bench, listen: "127.0.0.1:{self._routes[name]}", routes: [{routes}]\n'
            f'advertise: "{peers[name]}" }}\n'
        )

    def start_all(self) -> None:
        """Starts all servers, and returns when there is a stream whose replicas are all current."""
        for name in self.names:
            self.start(name)
        self.group.wait(self._has_stream, what="a stream with three replicas")
        self.leader()

    def _has_stream(self) -> bool:
        try:
            self._client("setup", self.filter)
        except BenchmarkError:
            return False
        return True

    def leader(self) -> str:
        """The stream's leader, once its replicas are current."""
        leader = ""

        def is_settled() -> bool:
            nonlocal leader
            leader = settled_leader(self._stream_views()) or ""
            return bool(leader)

        self.group.wait(is_settled, what="current replicas")
        return leader

    def _stream_views(self) -> list[dict[str, Any]]:
        """The stream as each answering server sees it."""
        return [view for name in self.names for view in self._views_of(name)]

    def _views_of(self, name: str) -> list[dict[str, Any]]:
        url = f"http://127.0.0.1:{self._monitors[name]}/jsz?accounts=true&streams=true"
        with contextlib.suppress(OSError, ValueError), urllib.request.urlopen(url, timeout=2) as answer:
            return stream_views(json.load(answer), self._stream)
        return []

    def follower(self) -> str:
        leader = self.leader()
        return next(name for name in self.names if name != leader)

    # ------------------------------------------------------------------------------------------------- the client
    def _client(self, command: str, *arguments: object) -> list[float]:
        result = subprocess.run(
            self._command(command, *arguments), capture_output=True, text=True, timeout=CLIENT_S_MAX, check=False
        )
        if result.returncode != 0:
            raise BenchmarkError(f"nats_client {command}: {result.stderr.strip()[-500:]}")
        return [float(one) for one in result.stdout.split()]

    def _command(self, command: str, *arguments: object) -> list[str]:
        tls = ("--tls", self._tls.ca, self._tls.client, self._tls.client_key) if self._tls else ()
        return [c_programs.program(SOURCE, LIBRARY), *map(str, (*tls, ",".join(self.urls), command, *arguments))]

    def publish_keyed(self, load: KeyedLoad) -> PublishResult:
        with _pool_file(load) as pool:
            (seconds,) = self._client("keyed", TOPIC, pool, load.count, load.topics, WINDOW)
        return PublishResult(load.count, load.payload_bytes, seconds)

    def publish(self, load: Load) -> PublishResult:
        with _pool_file(load) as pool:
            bound = load.seconds if load.count is None else 0
            count, payload_bytes, seconds = self._client("publish", TOPIC, pool, bound, load.count or 0, WINDOW)
        return PublishResult(int(count), int(payload_bytes), seconds)

    def publish_each(self, load: Load) -> list[float]:
        with _pool_file(load) as pool:
            return self._client("each", TOPIC, pool, 0, load.count)

    def tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        return self._client("tail", TOPIC, schedule.rate, schedule.count, payload_bytes)

    def replay(self, count: int, *, behind: int = 0) -> float:
        return self._client("replay", self.filter, count, behind)[0]

    def drain(self, workers: int, count: int) -> float:
        return self._client("drain", self.filter, count, workers)[0]

    # ------------------------------------------------------------------------------------------------- many connections
    def producers(self, connections: int, seconds: float, payload_bytes: int) -> ClosedLoopResult:
        ports = list(self.clients.values())
        body = b"." * payload_bytes
        scripts = [_producer(ports[i % NODES], i, body) for i in range(connections)]
        return closed("nats", scripts, seconds=seconds)

    def fan_out(self, subscribers: int, schedule: Schedule, payload_bytes: int, *, one_node: bool) -> FanOutResult:
        ports = list(self.clients.values())[: 1 if one_node else NODES]
        scripts = [nats_raw.subscriber(ports[i % len(ports)], i) for i in range(subscribers)]
        expected = subscribers * schedule.count
        seconds = schedule.count / schedule.rate + 10
        with running_load("fan", "nats", scripts, seconds=seconds, expected=expected) as program:
            program.wait_ready()
            self._client("tail", TOPIC, schedule.rate, schedule.count, payload_bytes)
            return FanOutResult(expected, program.finish().latencies)

    def browsers(self, subscribers: int, messages: int, payload_bytes: int) -> WebSocketResult:
        here, there = self.names[:2]
        page = WebSocketTarget(self._web[here], "/", messages=[b"CONNECT {}\r\nSUB %s 1\r\n" % TOPIC.encode()])
        with socket.create_connection(("127.0.0.1", self.clients[there])) as client:
            client.sendall(b'CONNECT {"verbose": false}\r\n')

            def publish(payload: bytes) -> None:
                client.sendall(b"PUB %s %d\r\n%s\r\n" % (TOPIC.encode(), len(payload), payload))

            return measure_push(self.group, here, [page] * subscribers, publish, messages, payload_bytes)

    # ------------------------------------------------------------------------------------------------- many users
    def topic_client(self) -> TopicClient:
        return nats_raw.NatsTopicClient(self._user_topics_port())

    def table_client(self) -> TableClient:
        if self._stream != nats_raw.BUCKET_STREAM:
            self._ask(f"STREAM.CREATE.{nats_raw.BUCKET_STREAM}", nats_raw.BUCKET_CONFIG)
            self._stream = nats_raw.BUCKET_STREAM
        return nats_raw.NatsTableClient(self.clients[self.leader()])

    @contextlib.contextmanager
    def subscriber_scripts(self, topics: Sequence[str]) -> Iterator[tuple[str, str, Sequence[ConnectionScript]]]:
        with self._removing_consumers():
            node = self.follower()
            yield node, "nats", [nats_raw.subscriber(self.clients[node], *one) for one in enumerate(topics)]

    @contextlib.contextmanager
    def idle_groups(self, groups: int, seconds_max: float) -> Iterator[int]:
        with self._removing_consumers() as port, nats_raw.idle_workers(port, groups, seconds_max) as joined:
            yield joined

    @contextlib.contextmanager
    def idle_subscribers(self, subscribers: int, seconds_max: float) -> Iterator[int]:
        with self._removing_consumers() as port, nats_raw.idle_subscribers(port, subscribers, seconds_max) as joined:
            yield joined

    @contextlib.contextmanager
    def _removing_consumers(self) -> Iterator[int]:
        """Yields the leader's port. Then it replaces the stream, which is quicker than deleting its consumers."""
        yield self._user_topics_port()
        self._has_user_topics = False
        self._user_topics_port()
        self.group.wait_quiet()

    def _user_topics_port(self) -> int:
        """The leader's port. The first call replaces the stream by one with a subject for each user."""
        if not self._has_user_topics:
            self._ask(f"STREAM.DELETE.{STREAM}", None)
            self.group.wait(lambda: not self._stream_views(), what="the end of the old stream")
            self._ask(f"STREAM.CREATE.{STREAM}", nats_raw.STREAM_CONFIG)
            self._has_user_topics = True
        return self.clients[self.leader()]

    def _ask(self, api: str, request: dict[str, Any] | None) -> None:
        with contextlib.closing(nats_raw.NatsConnection(self.clients[self.names[0]])) as connection:
            connection.ask(api, request)

    # ------------------------------------------------------------------------------------------------- failures
    def restart(self) -> float:
        follower = self.follower()
        last_seq = max(view["state"]["last_seq"] for view in self._stream_views())
        self.group.kill(follower)
        began = time.perf_counter()
        self.start(follower)

        def has_all() -> bool:
            return any(view["state"]["last_seq"] >= last_seq for view in self._views_of(follower))

        self.group.wait(has_all, what=f"{follower} at seq {last_seq}", seconds_max=CLIENT_S_MAX)
        return time.perf_counter() - began

    def kill_leader(self) -> float:
        leader = self.leader()
        gap = self._gap_around_kill(leader)
        self.start(leader)
        self.leader()
        return gap

    def _gap_around_kill(self, leader: str) -> float:
        acknowledged: list[float] = []
        killed = math.inf
        command = self._command("moments", TOPIC, FAILOVER_S_MAX)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as client:
            for line in client.stdout or ():
                now = float(line)
                acknowledged.append(now)
                if killed == math.inf and now - acknowledged[0] > KILL_AFTER_S:
                    self.group.kill(leader)
                    killed = time.monotonic()
                if now - killed > KILL_AFTER_S:
                    client.terminate()
                    return longest_gap(acknowledged)
        raise BenchmarkError(f"publishes did not resume within {FAILOVER_S_MAX:g} s")


def stream_views(answer: dict[str, Any], name: str = STREAM) -> list[dict[str, Any]]:
    """The stream's description in an answer of ``/jsz``, if it has one."""
    accounts = answer.get("account_details") or []
    streams = [stream for account in accounts for stream in account.get("stream_detail") or []]
    return [stream for stream in streams if stream.get("name") == name]


def settled_leader(views: Sequence[dict[str, Any]]) -> str | None:
    """The leader on which all servers agree, if its replicas are current. ``views`` has `stream_views` of each
    server."""
    clusters = [view.get("cluster") or {} for view in views]
    leaders = {one.get("leader") for one in clusters}
    if len(views) < NODES or len(leaders) != 1 or not (leader := leaders.pop()):
        return None
    # Only the leader knows how far the others are. Its own view is the one without itself among the replicas.
    others = [one.get("replicas") or [] for one in clusters]
    own = next((replicas for replicas in others if leader not in {one["name"] for one in replicas}), [])
    return str(leader) if len(own) == NODES - 1 and all(one["current"] for one in own) else None


@contextlib.contextmanager
def _pool_file(load: Load | KeyedLoad) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        file = Path(directory, "pool")
        file.write_bytes(encode_pool(load.pool))
        yield file


def encode_pool(pool: Sequence[bytes]) -> bytes:
    """Payloads in the form that ``nats_client.c`` reads."""
    return b"".join(part for payload in pool for part in (struct.pack("<I", len(payload)), payload))


def _producer(port: int, number: int, payload: bytes) -> ConnectionScript:
    inbox = b"_INBOX.p%d" % number
    publish = b"PUB %s %s %d\r\n%s\r\n" % (TOPIC.encode(), inbox, len(payload), payload)
    return ConnectionScript(port, greeting(b"SUB %s 1" % inbox, b"PING"), 1, [publish])


class NatsPython(NatsCluster):
    """The same servers, with nats-py as the client."""

    def publish(self, load: Load) -> PublishResult:
        return self._with_client(lambda _, js: _publish(js, load))

    def publish_keyed(self, load: KeyedLoad) -> PublishResult:
        return self._with_client(lambda _, js: _publish_keyed(js, load))

    def publish_each(self, load: Load) -> list[float]:
        async def publish_each(_: Any, js: Any) -> list[float]:
            took = []
            for chunk in load.chunks(1):
                began = time.perf_counter()
                await js.publish(TOPIC, chunk[0])
                took.append(time.perf_counter() - began)
            return took

        return self._with_client(publish_each)

    def tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        return self._with_client(lambda _, js: _tail(js, schedule, payload_bytes))

    def replay(self, count: int, *, behind: int = 0) -> float:
        return self._with_client(lambda _, js: _replay(js, self.filter, count, behind))

    def jobs(self, load: JobLoad) -> list[float]:
        return self._with_client(lambda _, js: _jobs(js, load))

    def _with_client(self, work: Callable[[Any, Any], Awaitable[T]]) -> T:
        async def run() -> T:
            import nats

            client = await nats.connect(self.urls, tls=self._tls and self._tls.client_context())
            try:
                return await work(client, client.jetstream(publish_async_max_pending=WINDOW))
            finally:
                await client.close()

        return asyncio.run(run())


async def _publish(js: Any, load: Load) -> PublishResult:
    began, sent, payload_bytes = time.perf_counter(), 0, 0
    for chunk in load.chunks(64):
        for payload in chunk:
            await js.publish_async(TOPIC, payload, wait_stall=CLIENT_S_MAX)
            payload_bytes += len(payload)
        sent += len(chunk)
        if time.perf_counter() - began > load.seconds:
            break
    await asyncio.wait_for(js.publish_async_completed(), CLIENT_S_MAX)
    return PublishResult(sent, payload_bytes, time.perf_counter() - began)


async def _publish_keyed(js: Any, load: KeyedLoad) -> PublishResult:
    began, acknowledgements = time.perf_counter(), []
    for topic, payload, key, headers in load.messages():
        headers["key"] = key.decode()
        acknowledgements.append(await js.publish_async(topic, payload, wait_stall=CLIENT_S_MAX, headers=headers))
    await asyncio.wait_for(js.publish_async_completed(), CLIENT_S_MAX)
    seconds = time.perf_counter() - began
    return PublishResult(sum(future.exception() is None for future in acknowledgements), load.payload_bytes, seconds)


async def _jobs(js: Any, load: JobLoad) -> list[float]:
    consumer = f"jobs{time.monotonic_ns()}"
    subject = f"{TOPIC}.{consumer}"

    async def work(pulls: Any) -> None:
        while True:
            [message] = await pulls.fetch(1, timeout=CLIENT_S_MAX)
            await load.work(message.data)
            await message.ack()

    async with asyncio.TaskGroup() as tasks:
        slots = [tasks.create_task(work(await js.pull_subscribe(subject, consumer))) for _ in range(sum(load.slots))]
        delays = await load.run(lambda payload, _: js.publish(subject, payload))
        for slot in slots:
            slot.cancel()
    return delays


async def _tail(js: Any, schedule: Schedule, payload_bytes: int) -> list[float]:
    latencies: list[float] = []
    done = asyncio.Event()

    async def received(message: Any) -> None:
        latencies.append(latency_s(message.data, now_ns()))
        if len(latencies) == schedule.count:
            done.set()

    await js.subscribe(TOPIC, cb=received, ordered_consumer=True, deliver_policy="new")
    async for payloads in paced(schedule, payload_bytes):
        for payload in payloads:
            await js.publish_async(TOPIC, payload, wait_stall=CLIENT_S_MAX)
    await asyncio.wait_for(done.wait(), CLIENT_S_MAX)
    return latencies


async def _replay(js: Any, subject: str, count: int, behind: int) -> float:
    from nats.js.api import ConsumerConfig, DeliverPolicy

    received, done, began = 0, asyncio.Event(), time.perf_counter()

    async def on_message(_: Any) -> None:
        nonlocal received
        received += 1
        if received == count:
            done.set()

    start = ConsumerConfig(deliver_policy=DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=behind + 1)
    await js.subscribe(subject, cb=on_message, ordered_consumer=True, config=start)
    await asyncio.wait_for(done.wait(), CLIENT_S_MAX)
    return time.perf_counter() - began


class Nats(System):
    """JetStream with a ``sync_interval``, empty for its default, and the C client or nats-py."""

    def __init__(self, name: str, *, sync_interval: str, python: bool) -> None:
        self.name = name
        self._sync_interval = sync_interval
        self._python = python
        self.client = "nats-py" if python else "libnats (C)"
        self.durability = (
            "fsync before a replica counts (sync_interval: always), acknowledged by a majority of 3"
            if sync_interval
            else "in the page cache of a majority of 3, synced every 2 minutes (its default)"
        )
        both = frozenset({"throughput", "latency", "tail", "replay", "cpu", "realistic"})
        both |= {"rented-latency", "rented-realistic"}
        others = {"producers", "fan-out", "failover", "drain", "browsers", "topics", "inbox", "personal", "table"}
        self.scenarios = both | {"jobs"} if python else both | others

    def missing(self) -> list[str]:
        missing = []
        if find_program("nats-server") is None:
            missing.append("nats-server, 2.11 or newer (https://nats.io/download)")
        if (why := c_programs.missing_tools(SOURCE, LIBRARY)) is not None:
            missing.append(why)
        if self._python and importlib.util.find_spec("nats") is None:
            missing.append("nats-py (pip install nats-py)")
        return missing

    def version(self) -> str:
        return program_version("nats-server", "--version")

    def running(self) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(ProcessGroup, tls=False)

    def running_with_tls(self) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(ProcessGroup, tls=True)

    @contextlib.contextmanager
    def running_rented(self, *, tls: bool) -> Iterator[Cluster]:
        with self._running(RentedGroup, tls=tls) as cluster:
            cluster.dialled = [cluster.leader()]  # another server would forward each publish, which takes a round trip
            yield cluster

    @contextlib.contextmanager
    def _running(self, machines: type[ProcessGroup], *, tls: bool) -> Iterator[NatsCluster]:
        kind = NatsPython if self._python else NatsCluster
        with process_group(machines) as group:
            certificates = None
            if tls:
                certificates = write_certificates(group.directory)
            cluster = kind(group, self._sync_interval, certificates)
            cluster.start_all()
            yield cluster


SYSTEMS: Sequence[System] = (
    Nats("nats-always", sync_interval="always", python=False),
    Nats("nats-always-py", sync_interval="always", python=True),
    Nats("nats-default", sync_interval="", python=False),
    Nats("nats-default-py", sync_interval="", python=True),
)
