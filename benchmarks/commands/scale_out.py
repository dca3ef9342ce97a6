"""``python benchmarks scale``: what edges and several logs take off a node.

A machine with few cores can't show a speed-up. So this measures the CPU time of each process for a fixed load.

Two clusters take turns. ``--parts`` selects:

- ``edges`` runs three edges of two processes each, with 50,000 subscribers in one cluster and 5,000 in the other. Each
  subscriber has its own TCP connection and topic, and sends no pings. In a round, each of 50,000 topics gets a message
  of 100 bytes, in batches of 1,000 and at 5,000 a second. Every delivery is counted.
- ``unwanted`` runs one edge of two processes with 2,000 subscribers. 250,000 messages go to other users, at 25,000 a
  second. The subscribers have a topic each, and then a wildcard filter each. The edge's idle use is subtracted. A
  second figure for a child subtracts its use at five messages a second instead, which leaves out the progress pushes.
- ``frozen`` measures one publish at a time at the leader, with all edges running and with one stopped by SIGSTOP, each
  after 50,000 messages.
- ``logs`` sends 2,000,000 messages of 128 bytes from one Python client to four topics, which have a log each in one
  cluster and share ``main`` in the other.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from statistics import fmean
from typing import NamedTuple

import lanyinglog
from benchmarks.harness.revisions import HERE
from benchmarks.harness.rounds import format_metrics
from benchmarks.harness.turns import Log, take_turns
from benchmarks.measurements import batches_of, single_publishes
from benchmarks.processes import BenchmarkError, ProcessGroup, accepts, process_group
from benchmarks.raw_clients import user_topic
from benchmarks.scenario import Metrics
from benchmarks.systems.lanyinglog import LanyingCluster, idler
from benchmarks.systems.load_generator import LoadGenerator, running_load
from lanyinglog.errors import LanyingError
from lanyinglog.format.routes import MAIN

DRIVER_CONNECTIONS = 5_000
"""Subscribers of one load generator, which has a limit on open files."""
BATCH_INTERVAL_S = 0.2
DRIVER_S_MAX = 1_800.0
LOGS = 4
PAYLOAD_BYTES = 128
CHUNK_MESSAGES = 1_024
UNWANTED_PER_S = 25_000
LISTENING = {"a topic each": "{}", "a wildcard each": "{}.>"}
"""The filters of the subscribers who want none of the messages, as patterns for their user's topic."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """An edge has one port, and one address has about 28,000 source ports for it. ``messages`` is the bulk load."""

    rounds: int = 3
    subscribers: int = 50_000
    edges: int = 3
    processes: int = 2
    messages: int = 2_000_000
    seconds: float = 2.0
    unwanted: int = 250_000
    listeners: int = 2_000


QUICK = Sizes(rounds=1, subscribers=1_000, edges=2, processes=1, messages=100_000, seconds=0.3, unwanted=50_000)


def _started(stack: ExitStack) -> LanyingCluster:
    cluster = LanyingCluster(stack.enter_context(process_group()))
    cluster.start_all()
    return cluster


@contextmanager
def _cpu_s(group: ProcessGroup, names: Iterable[str]) -> Iterator[dict[str, list[float]]]:
    """When the block ends, the result has the CPU seconds that each process of ``names`` used in it, parents first."""
    before = {name: group.cpu_s_by_process(name) for name in names}
    used: dict[str, list[float]] = {}
    yield used
    for name, began in before.items():
        if (ended := group.cpu_s_by_process(name)).keys() != began.keys():
            raise BenchmarkError(f"a process of {name} has ended or started: {group.log_tail(name)}")
        used[name] = [ended[pid] - began[pid] for pid in began]


# --------------------------------------------------------------------------------------------------------------- edges
class _WithEdges(NamedTuple):
    """A cluster and the client ports of its edges, at which the first ``subscribers`` users are connected."""

    cluster: LanyingCluster
    ports: Mapping[str, int]
    subscribers: int

    @property
    def group(self) -> ProcessGroup:
        return self.cluster.group


def _with_edges(stack: ExitStack, sizes: Sizes, subscribers: int) -> _WithEdges:
    cluster = _started(stack)
    options = "--processes", str(sizes.processes), "--limit", f"connections_max={sizes.subscribers}"
    ports = {f"e{number}": cluster.start_edge(f"e{number}", *options) for number in range(1, sizes.edges + 1)}

    def all_serve() -> bool:  # a process that listens later would get fewer connections
        return all(cluster.group.log_tail(name).count("edge_ready") for name in ports) and all(
            map(accepts, ports.values())
        )

    cluster.group.wait(all_serve, what="edges that serve")
    return _WithEdges(cluster, ports, subscribers)


def _connect(stack: ExitStack, target: _WithEdges, rounds: int, log: Log) -> list[tuple[LoadGenerator, int]]:
    """Connects the subscribers. Returns each load generator with the number of deliveries that it must get."""
    group, ports, drivers = target.group, list(target.ports.values()), []
    group.wait_quiet()
    heap, began = sum(map(group.memory_bytes, target.ports)), time.perf_counter()
    with _cpu_s(group, group.processes) as used:
        for first in range(0, target.subscribers, DRIVER_CONNECTIONS):
            users = range(first, min(target.subscribers, first + DRIVER_CONNECTIONS))
            scripts = [idler(ports[user % len(ports)], [user_topic(user)]) for user in users]
            load = running_load("fan", "lanyinglog", scripts, seconds=DRIVER_S_MAX, expected=rounds * len(users))
            drivers.append((stack.enter_context(load), rounds * len(users)))
        for driver, _ in drivers:
            driver.wait_ready()
    figures = {
        "s": time.perf_counter() - began,
        "us CPU for each at the edges": sum(sum(used[name]) for name in target.ports) / target.subscribers * 1e6,
        "us at the nodes": sum(sum(used[name]) for name in target.cluster.nodes) / target.subscribers * 1e6,
        "KB for each": (sum(map(group.memory_bytes, target.ports)) - heap) / target.subscribers / 1e3,
        "MB for an edge without any": heap / len(ports) / 1e6,
    }
    log(f"{target.subscribers:,} subscribers connect: {format_metrics(figures)}")
    return drivers


def _personal(target: _WithEdges, sizes: Sizes) -> Metrics:
    """Publishes one message to each user, connected or not, at a steady rate."""
    with closing(target.cluster.topic_client()) as client, _cpu_s(target.group, target.group.processes) as used:
        began = time.perf_counter()
        for number, users in enumerate(batches_of(range(sizes.subscribers)), 1):
            client.load([users])
            time.sleep(max(0.0, began + number * BATCH_INTERVAL_S - time.perf_counter()))
    serving = [one for name in target.ports for one in used[name][-sizes.processes :]]
    nodes = [sum(used[name]) for name in target.cluster.nodes]
    return {
        "s CPU of all nodes": sum(nodes),
        "s of the busiest node": max(nodes),
        "s of all serving processes": sum(serving),
        "s of the edges' parents": sum(sum(used[name]) for name in target.ports) - sum(serving),
        "busiest / idlest serving process": max(serving) / max(min(serving), 0.01),
    }


def edges(sizes: Sizes, log: Log) -> None:
    """The same publishes on two clusters with the same edges, of which one has ten times the subscribers."""
    with ExitStack() as stack:
        targets = {
            f"{subscribers:,} subscribers": _with_edges(stack, sizes, subscribers)
            for subscribers in (sizes.subscribers, sizes.subscribers // 10)
        }
        drivers = [one for target in targets.values() for one in _connect(stack, target, sizes.rounds, log)]
        title = f"a message to each of {sizes.subscribers:,} users, with {sizes.edges} x {sizes.processes} processes"
        take_turns(title, targets, lambda target: _personal(target, sizes), sizes.rounds, log)
        for driver, expected in drivers:
            if (arrived := len(driver.finish().latencies)) != expected:
                raise BenchmarkError(f"{arrived:,} of {expected:,} deliveries arrived")


def _unwanted(target: _WithEdges, sizes: Sizes, pattern: str) -> Metrics:
    """Publishes at a steady rate to users who are not connected. The edge's use in as long a pause is subtracted.

    Progress pushes begin with the first message, and do not grow with the rate. To leave them out, the last figure
    subtracts the use during a trickle of messages instead.
    """
    ((edge, port),), users = target.ports.items(), range(sizes.unwanted, sizes.unwanted + sizes.listeners)
    scripts = [idler(port, [pattern.format(user_topic(user))]) for user in users]
    with (
        running_load("fan", "lanyinglog", scripts, seconds=DRIVER_S_MAX, expected=1) as listeners,
        closing(target.cluster.topic_client()) as client,
    ):
        listeners.wait_ready()
        target.group.wait_quiet()
        with _cpu_s(target.group, [edge]) as idle:
            time.sleep(idle_s := sizes.unwanted / UNWANTED_PER_S)
        with _cpu_s(target.group, [edge]) as trickle:
            for user in range(count := round(idle_s / BATCH_INTERVAL_S)):
                client.publish(user_topic(user))
                time.sleep(idle_s / count)
        with _cpu_s(target.group, [edge]) as used:
            began, sent = time.perf_counter(), 0
            for batch in batches_of(range(sizes.unwanted)):
                sent += client.load([batch])
                time.sleep(max(0.0, began + sent / UNWANTED_PER_S - time.perf_counter()))
            pauses = (time.perf_counter() - began) / idle_s

    def each_us(processes: slice, base: Mapping[str, list[float]]) -> float:
        return (fmean(used[edge][processes]) - pauses * fmean(base[edge][processes])) / sent * 1e6

    children = slice(-sizes.processes, None)
    return {
        "us CPU at the parent": each_us(slice(1), idle),
        "us at a child": each_us(children, idle),
        "us at a child without progress pushes": each_us(children, trickle),
    }


def unwanted(sizes: Sizes, log: Log) -> None:
    """What a message costs at an edge that has subscribers, but none for it."""
    sizes = replace(sizes, edges=1, processes=2, subscribers=2 * sizes.listeners)
    with ExitStack() as stack:
        targets = {HERE: _with_edges(stack, sizes, 0)}
        for name, pattern in LISTENING.items():
            title = f"a message that nobody wants, beside {sizes.listeners:,} subscribers with {name}"
            take_turns(title, targets, partial(_unwanted, sizes=sizes, pattern=pattern), sizes.rounds, log)


class _Turn(NamedTuple):
    target: _WithEdges
    is_frozen: bool

    @property
    def group(self) -> ProcessGroup:
        return self.target.group


def frozen(sizes: Sizes, log: Log) -> None:
    """Single publishes at the leader, after a load that fills the socket of a frozen edge."""

    def publish(turn: _Turn) -> Metrics:
        cluster = turn.target.cluster
        with cluster.group.frozen("e1") if turn.is_frozen else nullcontext():
            with closing(cluster.topic_client()) as client:
                client.load(batches_of(range(sizes.subscribers)))
            cluster.group.wait_quiet()
            return single_publishes(cluster, sizes.seconds).metrics()

    with ExitStack() as stack:
        target = _with_edges(stack, sizes, 0)
        turns = {"one edge frozen": _Turn(target, is_frozen=True), "all running": _Turn(target, is_frozen=False)}
        take_turns("one publish at a time", turns, publish, sizes.rounds, log)


# ---------------------------------------------------------------------------------------------------------------- logs
def _leaders(cluster: LanyingCluster, names: Iterable[str]) -> list[int]:
    """How many of the logs ``names`` each node leads, most first. Empty while one has no leader."""
    try:
        with lanyinglog.sync.connect(cluster.servers, timeout=2) as client:
            rows = [row for name in names for row in client.log(name).status()]
    except LanyingError:
        return []
    led = Counter(row["node"] for row in rows if row["role"] == "leader")
    return sorted((led[node] for node in cluster.nodes), reverse=True) if led.total() == LOGS else []


def _bulk(cluster: LanyingCluster, sizes: Sizes) -> Metrics:
    chunk = [bytes(PAYLOAD_BYTES)] * CHUNK_MESSAGES
    with lanyinglog.sync.connect(cluster.servers) as client, _cpu_s(cluster.group, cluster.nodes) as used:
        began = time.perf_counter()
        with client.publisher() as publisher:
            for number in range(sizes.messages // CHUNK_MESSAGES):
                publisher.send_many(f"bulk{number % LOGS}", chunk)
        seconds = time.perf_counter() - began
    processes = [one for node in used.values() for one in node]
    return {"s CPU of the busiest process": max(processes), "s of all": sum(processes), "s": seconds}


def logs(sizes: Sizes, log: Log) -> None:
    """The same bulk load on four topics: each in a log of its own, and all in one."""
    with ExitStack() as stack:
        several, one = _started(stack), _started(stack)
        names = [f"bulk{number}" for number in range(1, LOGS)]
        with lanyinglog.sync.connect(several.servers) as client:
            for name in names:
                client.ask("log_create", name=name, filters=[name])

        def are_spread() -> bool:
            led = _leaders(several, [MAIN, *names])
            return bool(led) and led[0] - led[-1] <= 1

        several.group.wait(are_spread, what="leaders that differ by at most one a node")
        more_mb = sum(several.group.memory_bytes(node) - one.group.memory_bytes(node) for node in one.nodes) / 1e6
        log(
            f"the nodes lead {_leaders(several, [MAIN, *names])} of {LOGS} logs;"
            f" an additional log takes {more_mb / len(names) / len(one.nodes):.0f} MB on each"
        )
        title = f"{sizes.messages:,} messages of {PAYLOAD_BYTES} B"
        clusters = {f"{LOGS} logs": several, "one log": one}
        take_turns(title, clusters, lambda cluster: _bulk(cluster, sizes), sizes.rounds, log)


PARTS = {"edges": edges, "unwanted": unwanted, "frozen": frozen, "logs": logs}
