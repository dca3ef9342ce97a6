"""lanyinglog: three nodes, started as an operator would, and its Python client under trio."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import secrets
import select
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from itertools import count as count_from
from pathlib import Path
from typing import Any

import trio

import lanyinglog as product
from benchmarks.harness.certificates import write_certificates
from benchmarks.harness.http_client import JOBS, PAYLOAD, ROWS, TABLE, HttpTarget
from benchmarks.harness.rented_machines import RentedGroup
from benchmarks.harness.samples import longest_gap
from benchmarks.loads.job_load import JobLoad
from benchmarks.loads.shop import Shop
from benchmarks.pace import paced
from benchmarks.processes import BenchmarkError, ProcessGroup, accepts, process_group
from benchmarks.raw_clients import TableClient, TopicClient
from benchmarks.schedule import Schedule, latency_s, now_ns
from benchmarks.system import (
    KEYED_FILTER,
    NODES,
    SCENARIOS,
    THANKS,
    TOPIC,
    ClosedLoopResult,
    Cluster,
    ConnectionScript,
    FanOutResult,
    Get,
    KeyedLoad,
    Load,
    PublishResult,
    System,
    WebSocketResult,
)
from benchmarks.systems import lanyinglog_raw
from benchmarks.systems.lanyinglog_raw import CREDIT, HELLO
from benchmarks.systems.lanyinglog_shop import LanyingShop, sell, sell_blocking
from benchmarks.systems.lanyinglog_worker import JOBS_PER_DOT
from benchmarks.systems.load_generator import closed, running_load
from benchmarks.systems.websocket_clients import WebSocketTarget, measure_push
from lanyinglog.access import tokens
from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.requests import Origin, Publish, Start, Subscribe

SUBPROTOCOL = "lanyinglog.v2"
"""From docs/protocol.md. The module that defines it differs between the versions that `since` measures."""
CHUNK_BYTES = 128 << 10
"""The bytes that the application hands over at a time."""
ANSWER_S_MAX = 60.0
STATUS_S_MAX = 2.0
KILL_AFTER_S = 1.0
WORKER = Path(__file__).parent / "lanyinglog_worker.py"
CONNECTIONS_MAX = 6_000
PRODUCER_RATE_MAX = 20_000
"""The highest rate of all producers together that requests are prepared for."""
IDLE_TOGETHER = 16
"""Subscriptions of one connection. So 20,000 take a second or two to begin, and few files."""
IDLE_S_MAX = 600.0
JOBS_TOGETHER = 1_000
PLANNER_GROUP = "push.planner"


class LanyingCluster(Cluster):
    """The running lanyinglog nodes of one benchmark. New processes run the code in the checkout ``source``."""

    tls: ssl.SSLContext | None = None
    _client_files: Sequence[Path] = ()

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self.source = Path(product.__file__).resolve().parent.parent
        self._names = [f"n{i + 1}" for i in range(NODES)]
        self._clients = {name: group.reserve_port() for name in self._names}
        self._peers = {name: group.reserve_port() for name in self._names}
        (group.directory / "secret").write_text(secrets.token_hex(32))
        (group.directory / "secret").chmod(0o600)

    @property
    def servers(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self._clients.values())

    @property
    def nodes(self) -> Sequence[str]:
        return self._names

    def address_of(self, name: str) -> str:
        """The address of a node's client port."""
        return f"127.0.0.1:{self._clients[name]}"

    # ------------------------------------------------------------------------------------------------- nodes
    def start(self, name: str, *more: str) -> None:
        """Starts a node, new or not, with ``more`` options."""
        peers = ",".join(f"{one}=127.0.0.1:{self.group.port_for_peers(port)}" for one, port in self._peers.items())
        options = {
            "--id": name,
            "--data": str(self.group.directory / name),
            "--client-listen": f"127.0.0.1:{self._clients[name]}",
            "--peer-listen": f"127.0.0.1:{self._peers[name]}",
            "--peers": peers,
            "--secret-file": str(self.group.directory / "secret"),
            "--limit": f"connections_max={CONNECTIONS_MAX}",
        }
        self._spawn(name, "node", options, more)

    def start_edge(self, name: str, *more: str) -> int:
        """Starts an edge with ``more`` options, and returns its client port."""
        port = self.group.reserve_port()
        options = {"--id": name, "--server": self.servers, "--client-listen": f"127.0.0.1:{port}"}
        self._spawn(name, "edge", options | {"--secret-file": str(self.group.directory / "secret")}, more)
        return port

    def _spawn(self, name: str, command: str, options: dict[str, str], more: Sequence[str]) -> None:
        self.group.spawn(
            name,
            [sys.executable, "-m", "lanyinglog", command, *(word for pair in options.items() for word in pair), *more],
            environment={"PYTHONPATH": str(self.source)},
        )

    def start_all(self) -> None:
        """Starts all nodes, and returns when one leads and the others follow."""
        for name in self._names:
            self.start(name)
        self.group.wait(lambda: all(map(accepts, self._clients.values())), what="nodes that listen")
        self.group.wait(self._is_settled, what="a leader that all follow")

    def _is_settled(self) -> bool:
        rows = self.status()
        roles = sorted(row["role"] for row in rows.values())
        return roles == ["follower"] * (NODES - 1) + ["leader"] and len({row["last_seq"] for row in rows.values()}) == 1

    def status(self) -> dict[str, dict[str, Any]]:
        """The status of each node that answers, by name."""
        return trio.run(self._status)

    def _connect(self, timeout: float) -> contextlib.AbstractAsyncContextManager[product.Client]:
        return product.connect(self.servers, timeout=timeout)

    async def _status(self) -> dict[str, dict[str, Any]]:
        with contextlib.suppress(LanyingError):
            async with self._connect(STATUS_S_MAX) as client:
                return {row["node"]: row for row in await client.status() if row["role"] != "unreachable"}
        return {}

    def leader(self) -> str:
        """The name of the leader, once all nodes agree on it."""
        self.group.wait(self._is_settled, what="a leader that all follow")
        return next(name for name, row in self.status().items() if row["role"] == "leader")

    def _last_seq(self) -> int:
        return max((int(row["last_seq"]) for row in self.status().values()), default=0)

    # ------------------------------------------------------------------------------------------------- publishing
    def publish(self, load: Load) -> PublishResult:
        return trio.run(self._publish, load)

    async def _publish(self, load: Load) -> PublishResult:
        average = sum(map(len, load.pool)) / len(load.pool)
        settings: dict[str, Any] = {"compression": load.compression}
        if load.batch is not None:
            settings["batch_bytes"] = max(1, math.floor(load.batch * average))
        chunks = load.chunks(max(1, round(CHUNK_BYTES / average)))
        payload_bytes = 0
        async with product.connect(self.servers) as client, client.publisher(**settings) as publisher:
            began = time.perf_counter()
            for chunk in chunks:
                await publisher.send_many(TOPIC, chunk)
                payload_bytes += sum(map(len, chunk))
                if time.perf_counter() - began > load.seconds:
                    break
            await publisher.flush()
            return PublishResult(publisher.acknowledged, payload_bytes, time.perf_counter() - began)

    def publish_each(self, load: Load) -> list[float]:
        return trio.run(self._publish_each, load)

    async def _publish_each(self, load: Load) -> list[float]:
        took = []
        async with product.connect(self.servers) as client:
            for chunk in load.chunks(1):
                began = time.perf_counter()
                await client.publish(TOPIC, chunk[0])
                took.append(time.perf_counter() - began)
        return took

    # ------------------------------------------------------------------------------------------------- subscribing
    def tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        return trio.run(self._tail, schedule, payload_bytes)

    async def _tail(self, schedule: Schedule, payload_bytes: int) -> list[float]:
        latencies: list[float] = []
        async with product.connect(self.servers) as client:
            subscription = client.subscribe(TOPIC, start="new")
            async with subscription as messages, trio.open_nursery() as nursery:
                nursery.start_soon(self._publish_on, client, schedule, payload_bytes)
                with trio.move_on_after(schedule.count / schedule.rate + ANSWER_S_MAX):
                    async for batch in messages.batches():
                        received_ns = now_ns()
                        latencies += [latency_s(message.payload, received_ns) for message in batch]
                        if len(latencies) >= schedule.count:
                            return latencies
        raise BenchmarkError(f"{len(latencies)} of {schedule.count} messages arrived")

    async def _publish_on(self, client: product.Client, schedule: Schedule, payload_bytes: int) -> None:
        async with client.publisher() as publisher:
            await publisher.flush()
            async for payloads in paced(schedule, payload_bytes):
                await publisher.send_many(TOPIC, payloads)

    def replay(self, count: int, *, behind: int = 0) -> float:
        return trio.run(self._replay, count, behind)

    async def _replay(self, count: int, behind: int) -> float:
        async with self._connect(ANSWER_S_MAX) as client:
            began, received = time.perf_counter(), 0
            async with client.subscribe(self.filter, start=behind + 1) as messages:
                async for batch in messages.batches():
                    received += len(batch)
                    if received >= count:
                        break
            return time.perf_counter() - began

    def jobs(self, load: JobLoad) -> list[float]:
        return asyncio.run(self._jobs(load))

    async def _jobs(self, load: JobLoad) -> list[float]:
        name = f"jobs{time.monotonic_ns()}"
        mode = "key_shared" if load.is_keyed else "shared"
        async with contextlib.AsyncExitStack() as stack:
            for slots in load.slots:
                client = await stack.enter_async_context(self._connect(ANSWER_S_MAX))
                jobs = await stack.enter_async_context(client.work(name, name, mode=mode))
                tasks = await stack.enter_async_context(asyncio.TaskGroup())
                tasks.create_task(jobs.run(lambda job: load.work(job.payload), concurrency=slots))
                stack.callback(jobs.stop)
            producer = await stack.enter_async_context(self._connect(ANSWER_S_MAX))
            return await load.run(lambda payload, key: producer.publish(name, payload, key=key))

    def drain(self, workers: int, count: int) -> float:
        return self.drain_with("ack", workers, count)

    def drain_with(self, handler: str, workers: int, count: int) -> float:
        group_name = f"drain{time.monotonic_ns()}"
        command = [sys.executable, "-P", str(WORKER), handler, self.servers, group_name, *map(str, self._client_files)]
        environment = {**os.environ, "PYTHONPATH": str(Path(product.__file__).resolve().parent.parent)}
        with product.sync.connect(self.servers, tls=self.tls) as client, contextlib.ExitStack() as stack:
            with client.work(group_name, self.filter, start=self._last_seq() - count + 1, credit=1):
                client.ask("group_pause", group=group_name, paused=True)
            outputs = []
            for _ in range(workers):
                process = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
                )
                stack.enter_context(process)
                if process.stdout is None or process.stdout.readline() != "ready\n":
                    raise BenchmarkError("a worker did not start")
                outputs.append(process.stdout.fileno())
            began = time.perf_counter()
            client.ask("group_pause", group=group_name, paused=False)
            self._wait_for_dots(outputs, count // JOBS_PER_DOT - workers)  # before that, group_info counts a backlog
            self.group.wait(
                lambda: client.ask("group_info", group=group_name)["acked"] >= count, what="all acknowledgements"
            )
            return time.perf_counter() - began

    def _wait_for_dots(self, outputs: Sequence[int], left: int) -> None:
        def has_all() -> bool:
            nonlocal left
            left -= sum(len(os.read(one, 1 << 16)) for one in select.select(outputs, (), (), 0)[0])
            return left <= 0

        self.group.wait(has_all, what="nearly all jobs")

    def order(self, buyers: int, products: int, seconds: int) -> float:
        return trio.run(sell, self._connect(ANSWER_S_MAX), buyers, products, seconds)

    def order_blocking(self, processes: int, seconds: float) -> float:
        return sell_blocking(self.servers, processes, seconds)

    def new_shop(self) -> Shop:
        return LanyingShop(self.servers)

    def start_planning(self) -> Callable[[], int]:
        def has_planner() -> bool:
            with contextlib.suppress(product.UnknownGroup):
                return count_planned() > 0
            return False

        def count_planned() -> int:
            with product.sync.connect(self.servers) as client:
                return int(client.ask("group_info", group=PLANNER_GROUP)["acked"])

        self._spawn("pusher", "pusher", {"--server": self.servers}, ())
        with product.sync.connect(self.servers) as client:
            client.notify("first", THANKS)  # a pusher starts its planner when that is first needed
        self.group.wait(has_planner, what="a pusher that plans")
        self.group.wait_quiet()
        return lambda: count_planned() - 1

    # ------------------------------------------------------------------------------------------------- many connections
    def producers(self, connections: int, seconds: float, payload_bytes: int) -> ClosedLoopResult:
        leader = self._clients[self.leader()]
        body = encode_in_parts(TOPIC, [b"." * payload_bytes])
        each = max(10, round(seconds * PRODUCER_RATE_MAX / connections))
        return closed("lanyinglog", [_producer(leader, body, each) for _ in range(connections)], seconds=seconds)

    def fan_out(self, subscribers: int, schedule: Schedule, payload_bytes: int, *, one_node: bool) -> FanOutResult:
        leader = self.leader()
        followers = [port for name, port in self._clients.items() if name != leader]
        ports = followers[:1] if one_node else list(self._clients.values())
        scripts = [_subscriber(ports[i % len(ports)]) for i in range(subscribers)]
        expected = subscribers * schedule.count
        seconds = schedule.count / schedule.rate + 10
        with running_load("fan", "lanyinglog", scripts, seconds=seconds, expected=expected) as program:
            program.wait_ready()
            trio.run(self._only_publish, schedule, payload_bytes)
            return FanOutResult(expected, program.finish().latencies)

    @contextlib.contextmanager
    def idle(self, subscribers: int) -> Iterator[None]:
        port = self._clients[self.leader()]
        topics = [f"user.{number}.inbox" for number in range(subscribers)]
        scripts = [idler(port, topics[at : at + IDLE_TOGETHER]) for at in range(0, subscribers, IDLE_TOGETHER)]
        with running_load("fan", "lanyinglog", scripts, seconds=IDLE_S_MAX, expected=1) as program:
            program.wait_ready()
            yield

    def browsers(self, subscribers: int, messages: int, payload_bytes: int) -> WebSocketResult:
        follower = self.follower()
        port = self.group.reserve_port()
        self.group.kill(follower)
        self.start(follower, "--web-listen", f"127.0.0.1:{port}", "--web-open")
        self.leader()
        subscribe = to_frame(Subscribe((TOPIC,), Start(Origin.NEW), CREDIT, CREDIT), 1)
        target = WebSocketTarget(port, "/ws", SUBPROTOCOL, [to_frame(HELLO, 0), subscribe])
        with product.sync.connect(self.servers) as client:

            def publish(payload: bytes) -> None:
                client.publish(TOPIC, payload)

            return measure_push(self.group, follower, [target] * subscribers, publish, messages, payload_bytes)

    async def _only_publish(self, schedule: Schedule, payload_bytes: int) -> None:
        async with product.connect(self.servers) as client:
            await self._publish_on(client, schedule, payload_bytes)

    # ------------------------------------------------------------------------------------------------- many users
    def topic_client(self) -> TopicClient:
        return lanyinglog_raw.LanyingTopicClient(self._leader_port)

    def table_client(self) -> TableClient:
        return lanyinglog_raw.LanyingTableClient(self._leader_port)

    def row_getter(self, rows: Mapping[str, bytes], *, at_leader: bool) -> contextlib.AbstractAsyncContextManager[Get]:
        with product.sync.connect(self.servers) as client, client.batch() as batch:
            for key, value in rows.items():
                batch.put(TABLE, key, value)
        return _getter(self.address_of(self.leader() if at_leader else self.follower()))

    @contextlib.contextmanager
    def subscriber_scripts(self, topics: Sequence[str]) -> Iterator[tuple[str, str, Sequence[ConnectionScript]]]:
        node = self.follower()
        yield node, "lanyinglog", [idler(self._clients[node], [topic]) for topic in topics]

    @contextlib.contextmanager
    def idle_groups(self, groups: int, seconds_max: float) -> Iterator[int]:
        with lanyinglog_raw.idle_workers(self._leader_port(), groups, seconds_max) as names:
            yield len(names)
        with product.sync.connect(self.servers) as client:
            for name in names:
                client.ask("group_remove", group=name)

    def idle_subscribers(self, subscribers: int, seconds_max: float) -> contextlib.AbstractContextManager[int]:
        return lanyinglog_raw.idle_subscribers(self._leader_port(), subscribers, seconds_max)

    def _leader_port(self) -> int:
        return self._clients[self.leader()]

    # ------------------------------------------------------------------------------------------------- failures
    def kill_leader(self) -> float:
        leader = self.leader()
        gap = trio.run(self._gap_around_kill, leader)
        self.start(leader)
        self.leader()
        return gap

    async def _gap_around_kill(self, leader: str) -> float:
        acknowledged: list[float] = []
        killed = math.inf
        async with product.connect(self.servers) as client:
            began = time.perf_counter()
            for number in count_from():
                await client.publish(TOPIC, b"%d" % number)
                now = time.perf_counter()
                acknowledged.append(now)
                if killed == math.inf and now - began > KILL_AFTER_S:
                    killed = now
                    await trio.to_thread.run_sync(self.group.kill, leader)
                if now - killed > KILL_AFTER_S:
                    break
        return longest_gap(acknowledged)

    def catch_up(self, load: Load) -> tuple[PublishResult, float]:
        follower = self.follower()
        self.group.kill(follower)
        published = self.publish(load)
        return published, self._start_and_wait(follower, self._last_seq())

    def restart(self) -> float:
        follower, last_seq = self.follower(), self._last_seq()
        self.group.kill(follower)
        return self._start_and_wait(follower, last_seq)

    def follower(self) -> str:
        leader = self.leader()
        return next(name for name in self._names if name != leader)

    def _start_and_wait(self, name: str, last_seq: int) -> float:
        began = time.perf_counter()
        self.start(name)

        def has_all() -> bool:
            return int(self.status().get(name, {}).get("last_seq", -1)) >= last_seq

        self.group.wait(has_all, what=f"{name} at seq {last_seq}", seconds_max=10 * ANSWER_S_MAX)
        return time.perf_counter() - began


class TlsCluster(LanyingCluster):
    """Nodes with mutual TLS, and with web ports that require tokens. It serves only the scenarios with TLS."""

    filter = KEYED_FILTER

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        files = write_certificates(group.directory)
        self.tls = files.client_context()
        self._client_files = files.ca, files.client, files.client_key
        self.tls_options = f"--tls-cert={files.node}", f"--tls-key={files.node_key}", f"--tls-ca={files.ca}"
        self._web = {name: group.reserve_port() for name in self._names}
        self._token = ""

    def start(self, name: str, *more: str) -> None:
        super().start(name, *self.tls_options, f"--cluster={TOPIC}", f"--web-listen=127.0.0.1:{self._web[name]}", *more)

    def _connect(self, timeout: float) -> contextlib.AbstractAsyncContextManager[product.Client]:
        return product.connect(self.servers, tls=self.tls, timeout=timeout)

    def publish_keyed(self, load: KeyedLoad) -> PublishResult:
        return trio.run(self._publish_keyed, load)

    async def _publish_keyed(self, load: KeyedLoad) -> PublishResult:
        async with self._connect(ANSWER_S_MAX) as client, client.publisher() as publisher:
            began = time.perf_counter()
            for topic, payload, key, headers in load.messages():
                await publisher.send(topic, payload, key=key, headers=headers)
            await publisher.flush()
            seconds = time.perf_counter() - began
        return PublishResult(publisher.acknowledged, load.payload_bytes, seconds)

    def http_target(self, *, jobs: int) -> HttpTarget:
        with product.sync.connect(self.servers, tls=self.tls, timeout=ANSWER_S_MAX) as client:
            if not self._token:
                private, public = tokens.new_key()
                rights = {"publish": [TOPIC, "$push.notify"], "subscribe": [JOBS], "groups": [JOBS]}
                client.ask("key_set", key=TOPIC, public=public, table_read=[TABLE], **rights)
                self._token = tokens.sign(private, key=TOPIC, cluster=TOPIC, user="backend", life_s=900)
                with client.batch() as batch:
                    for number in range(ROWS):
                        batch.put(TABLE, str(number), PAYLOAD)
            for at in range(0, jobs, JOBS_TOGETHER):
                client.publish_many(JOBS, [PAYLOAD] * min(JOBS_TOGETHER, jobs - at))
            return HttpTarget(self._web[client.log_info()["node"]], self._token)


@contextlib.asynccontextmanager
async def _getter(server: str) -> AsyncIterator[Get]:
    async def get(key: str) -> bytes | None:
        row = await table.get(key)
        return None if row is None else row.value

    async with product.connect(server, timeout=ANSWER_S_MAX) as client:
        table = client.table(TABLE)
        yield get


def _producer(port: int, run: bytes, requests: int) -> ConnectionScript:
    """A producer with ``requests`` batches of one message, numbered as the protocol demands."""
    producer = secrets.token_bytes(16)
    batches = [encode_batch(producer, number, [run]) for number in range(1, requests + 1)]
    return ConnectionScript(port, to_frame(HELLO, 0), 1, [to_frame(Publish(batch), 1) for batch in batches])


def _subscriber(port: int) -> ConnectionScript:
    subscribe = Subscribe((TOPIC,), Start(Origin.NEW), CREDIT, CREDIT)
    return ConnectionScript(port, to_frame(HELLO, 0) + to_frame(subscribe, 1), 2)


def idler(port: int, topics: Sequence[str]) -> ConnectionScript:
    frames = [to_frame(Subscribe((topic,), Start(Origin.NEW), CREDIT, CREDIT), i) for i, topic in enumerate(topics, 1)]
    return ConnectionScript(port, to_frame(HELLO, 0) + b"".join(frames), 1 + len(topics))


class Lanyinglog(System):
    """Three synced replicas."""

    name = "lanyinglog"
    client = "its Python client under trio; under asyncio in jobs, get and invoice"
    durability = "fdatasync on a majority of 3 before the acknowledgement"
    scenarios = frozenset(SCENARIOS)

    def missing(self) -> list[str]:
        return []

    def version(self) -> str:
        return f"lanyinglog {product.__version__}"

    def running(self) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(ProcessGroup, tls=False)

    def running_with_tls(self) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(ProcessGroup, tls=True)

    def running_rented(self, *, tls: bool) -> contextlib.AbstractContextManager[Cluster]:
        return self._running(RentedGroup, tls=tls)

    @contextlib.contextmanager
    def _running(self, machines: type[ProcessGroup], *, tls: bool) -> Iterator[Cluster]:
        kind = TlsCluster if tls else LanyingCluster
        with process_group(machines) as group:
            cluster = kind(group)
            cluster.start_all()
            yield cluster


SYSTEMS: Sequence[System] = (Lanyinglog(),)
