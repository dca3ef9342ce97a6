"""``python benchmarks calls``: times the ordinary calls through each interface, to find one that costs too much.

``--parts`` selects the interfaces: the ``async`` and the ``blocking`` Python client, ``http``, ``javascript`` and
``java``. Each gets three new nodes without TLS or tokens, and talks to a follower. One caller is measured, and then 64.
They share one client as tasks, threads or promises. Over HTTP, each has a thread and a connection.

The last column is the CPU time of client and servers together, as a multiple of the first call in its table. The calls
of a table take turns, and the figures are medians of the rounds. Reads have the default options unless they are called
causal, and all but a get find ten rows or messages. A subscription is opened, yields one message, and is closed.
Watchers are at the callers' node, and each watches a row that nobody writes. In Java, a worker fetches and settles.

A pusher runs only for ``push.register``, and counts as a server. The process that answers requests is not counted.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psutil
from anyio.from_thread import start_blocking_portal

import lanyinglog
from benchmarks.commands import calls_http, calls_python
from benchmarks.commands.calls_python import FOUND, OWN, READERS, ROOMS, TEXT, TITLE
from benchmarks.commands.single_publish import burst
from benchmarks.harness import report
from benchmarks.harness.background import in_background
from benchmarks.harness.callers import call_cost, in_tasks, in_threads
from benchmarks.harness.http_client import JOBS, ROWS, TABLE, HttpConnection, HttpTarget
from benchmarks.harness.revisions import ROOT
from benchmarks.harness.rounds import number
from benchmarks.harness.samples import spreads
from benchmarks.harness.turns import Log
from benchmarks.processes import READY_S_MAX, BenchmarkError, ProcessGroup, process_group
from benchmarks.scenario import Metrics
from benchmarks.systems.lanyinglog import LanyingCluster
from benchmarks.systems.lanyinglog_raw import idle_watchers

WITH_PUSHER = ("publish", "push.register")
READS = (
    "causal get", "get", "causal get_many", "get_many", "causal scan", "scan", "history", "count", "subscribe",
    "push.inbox",
)  # fmt: skip
WRITES = (
    "publish", "typed publish", "publish_once", "publish_later", "publish_later and cancel", "put", "conditional put",
    "update", "rooms.add", "notify", "withdraw", "request", "fetch and settle", "publish and delete_message",
)  # fmt: skip
REMOVALS = ("publish", "set_retention", "publish and purge")
"""They come last, because the nodes compact the log afterwards."""
JOBS_STORED = 20_000
"""More than one measurement fetches. Each has a new consumer group."""
JAVASCRIPT = Path(__file__).parent / "calls_worker.mjs"
JAVA = Path(__file__).parent / "CallsWorker.java"


@dataclass(frozen=True, slots=True)
class Sizes:
    rounds: int = 3
    seconds: float = 0.4
    callers: Sequence[int] = (1, 64)
    watchers: Sequence[int] = (10, 10_000)


QUICK = Sizes(rounds=1, seconds=0.05, watchers=(10, 100))
Measure = Callable[[int, float], Metrics]
"""Measures a call with so many callers, for so many seconds."""


@dataclass(frozen=True, slots=True)
class Interface:
    """The names of its calls, and a function that measures one of them with so many callers, for so many seconds."""

    calls: Collection[str]
    measure: Callable[[str, int, float], Metrics]


class CallsCluster(LanyingCluster):
    """Nodes with open web ports. They wait long for a leader, so that no load changes their roles."""

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self.web_ports = {name: group.reserve_port() for name in self.nodes}

    def start(self, name: str, *more: str) -> None:
        web = f"--web-listen=127.0.0.1:{self.web_ports[name]}"
        super().start(name, web, "--web-open", "--election-timeout=4s", *more)

    def client_port(self, name: str) -> int:
        return self._clients[name]


# ------------------------------------------------------------------------------------------------------- interfaces
@contextmanager
def _async(cluster: CallsCluster, node: str) -> Iterator[Interface]:
    def measure(name: str, callers: int, seconds: float) -> Metrics:
        call = calls_python.CALLS[name]
        calls = [partial(call, portal.call(calls_python.Caller, client)) for _ in range(callers)]
        return call_cost(cluster, partial(portal.call, in_tasks, calls), seconds)

    connecting = lanyinglog.connect(cluster.address_of(node), timeout=READY_S_MAX)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(connecting) as client:
        yield Interface(calls_python.CALLS, measure)


@contextmanager
def _blocking(cluster: CallsCluster, node: str) -> Iterator[Interface]:
    def measure(name: str, callers: int, seconds: float) -> Metrics:
        calls = [partial(calls_python.call_blocking, name, calls_python.Caller(client)) for _ in range(callers)]
        return call_cost(cluster, partial(in_threads, calls), seconds)

    with lanyinglog.sync.connect(cluster.address_of(node), timeout=READY_S_MAX) as client:
        yield Interface(calls_python.CALLS, measure)


@contextmanager
def _program(cluster: CallsCluster, command: Sequence[str]) -> Iterator[Interface]:
    """The interface of a program that makes the calls which its standard input asks for."""

    def measure(name: str, callers: int, seconds: float) -> Metrics:
        def repeat(seconds: float) -> int:
            return int(burst(worker, json.dumps([name, callers, seconds]))["calls"])

        return call_cost(cluster, repeat, seconds, lambda: sum(psutil.Process(worker.pid).cpu_times()[:2]))

    with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        yield Interface(burst(worker), measure)


def _javascript(cluster: CallsCluster, node: str) -> AbstractContextManager[Interface]:
    library = cluster.source / "lanyinglog/web/sdk/dist/lanyinglog.js"
    return _program(cluster, ["node", str(JAVASCRIPT), library.as_uri(), cluster.address_of(node)])


@contextmanager
def _java(cluster: CallsCluster, node: str) -> Iterator[Interface]:
    sys.path.append(str(ROOT / "jepsen-style"))
    programs = importlib.import_module("acceptance.java_programs")
    with tempfile.TemporaryDirectory() as directory:
        library = programs.Library(Path(directory)).build("package", "-Dmaven.test.skip")
        command = [*library.compile(JAVA, Path(directory)), f"http://127.0.0.1:{cluster.web_ports[node]}"]
        with _program(cluster, command) as interface:
            yield interface


@contextmanager
def _http(cluster: CallsCluster, node: str) -> Iterator[Interface]:
    def measure(name: str, callers: int, seconds: float) -> Metrics:
        with ExitStack() as stack:
            connections = [stack.enter_context(closing(HttpConnection(target))) for _ in range(callers)]
            group = calls_python.new_name()
            calls = [partial(calls_http.CALLS[name], calls_http.Caller(target, one, group)) for one in connections]
            return call_cost(cluster, partial(in_threads, calls), seconds)

    target = HttpTarget(cluster.web_ports[node], "")
    yield Interface(calls_http.CALLS, measure)


# -------------------------------------------------------------------------------------------------------- measuring
def _fill(cluster: CallsCluster) -> None:
    """Stores what the reads find. Leaves a pusher running, which has filled the inboxes."""
    cluster.start_planning()
    with lanyinglog.sync.connect(cluster.servers, timeout=READY_S_MAX) as client:
        with client.batch() as batch:
            for row in range(ROWS):
                batch.put(TABLE, f"{row:03}", TEXT)
        for _ in range(FOUND):
            client.publish_batch([(f"chat.{room}", TEXT) for room in range(ROOMS)])
            for reader in range(READERS):
                client.notify(f"reader{reader}", TITLE)
        client.publish_many(JOBS, [TEXT] * JOBS_STORED)

        def are_full() -> bool:
            return all(len(client.push.inbox(f"reader{reader}")) == FOUND for reader in range(READERS))

        cluster.group.wait(are_full, what="full inboxes")
    cluster.group.wait_quiet()


def _table(measures: Mapping[str, Measure], callers: int, sizes: Sizes) -> list[list[str]]:
    """Runs ``measures`` in turns. Returns a heading, and a row with the name of each."""
    names = list(measures)
    runs: dict[str, list[Metrics]] = {name: [] for name in names}
    for _ in range(sizes.rounds):
        costs = {name: measure(callers, sizes.seconds) for name, measure in measures.items()}
        for name, cost in costs.items():
            runs[name].append({**cost, f"times {names[0]}": _cpu_us(cost) / _cpu_us(costs[names[0]])})
    rows = [[name, *(number(one.median) for one in spreads(run).values())] for name, run in runs.items()]
    return [["", *runs[names[0]][0]], *rows]


def _cpu_us(cost: Metrics) -> float:
    """At least 1, because the kernel counts the time of other processes in ticks, which a quick run may not fill."""
    return max(1.0, cost["client's CPU us"] + cost["servers' CPU us"])


def _measure(
    title: str, connect: Callable[[CallsCluster, str], AbstractContextManager[Interface]], sizes: Sizes, log: Log
) -> None:
    def log_tables(measures: Mapping[str, Measure]) -> None:
        if len(measures) > 1:
            for callers in sizes.callers:
                lines = report.aligned(_table(measures, callers, sizes))
                log("\n".join([f"{title}, callers: {callers}", *lines]))

    def offered(names: Sequence[str]) -> dict[str, Measure]:
        return {name: partial(interface.measure, name) for name in names if name in interface.calls}

    def watched_put(watchers: int, callers: int, seconds: float) -> Metrics:
        with idle_watchers(cluster.client_port(node), OWN, watchers):
            cost = interface.measure("put", callers, seconds)
        group.wait_quiet()  # or the next measurement would include the closing of their connections
        return cost

    for program in _PROGRAMS.get(title, ()):
        if shutil.which(program) is None:
            raise BenchmarkError(f"{title} needs {program}; install it, or leave {title} out with --parts")
    with process_group() as group:
        cluster = CallsCluster(group)
        cluster.start_all()
        _fill(cluster)
        node = cluster.follower()
        with (
            in_background(lambda: asyncio.run(calls_python.answer_requests(cluster.servers))),
            connect(cluster, node) as interface,
        ):
            log_tables(offered(WITH_PUSHER))
            group.kill("pusher")
            log_tables(offered(READS))
            watched = {f"put, {count:,} watchers": partial(watched_put, count) for count in sizes.watchers}
            log_tables(offered(["put"]) | watched)
            log_tables(offered(WRITES))
            log_tables(offered(REMOVALS))


_PROGRAMS = {"javascript": ("node",), "java": ("javac", "mvn")}
_INTERFACES = {"async": _async, "blocking": _blocking, "http": _http, "javascript": _javascript, "java": _java}
PARTS = {title: partial(_measure, title, connect) for title, connect in _INTERFACES.items()}
