"""``python benchmarks mqtt``: publishes and fan-out beside NATS and Mosquitto, and many sessions on lanyinglog alone.

All brokers get the same bytes of MQTT 3.1.1. Those that are compared stay up and take turns, because the speed of a
shared machine drifts.

``nats-server`` and ``mosquitto`` take part if they are on the ``PATH``. One that fails is named and left out. NATS has
three replicas and ``sync_interval: always``, and Mosquitto is one process that stores nothing. Payloads have 128 bytes.
``--parts`` selects:

- ``compare`` measures one QoS 1 publish at a time, at the leader and at a follower, and then 500 such publishers over
  all nodes. Last, it sends 20 messages a second to 1,000 subscribers at QoS 0. The clients are in C. Only the fan-out
  has subscribers, and NATS does not keep a message that has none.
- ``resume`` gives each of 5,000 persistent sessions at the leader an unacknowledged message. The time runs from ``kill
  -9`` of that node until each has its session and its message at another. A client that is refused tries again after
  0.25 s.
- ``sessions`` measures one publish at a time beside 100,000 persistent sessions with a filter each, and on a cluster
  without any. 10,000 of them are connected, and send no pings.
- ``logins`` and ``filters`` are described in `mqtt_logins` and `mqtt_filters`.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count
from typing import TypeVar

from benchmarks.commands.mqtt_filters import FilterLoad
from benchmarks.commands.mqtt_logins import logins
from benchmarks.harness.rounds import OURS, format_metrics
from benchmarks.harness.samples import latency_metrics
from benchmarks.harness.turns import Log, take_turns
from benchmarks.processes import BenchmarkError, ProcessGroup, find_program, process_group
from benchmarks.scenario import Metrics
from benchmarks.schedule import Schedule, now_ns, stamp
from benchmarks.system import ConnectionScript
from benchmarks.systems.load_generator import running_load
from benchmarks.systems.mqtt_brokers import Broker, LanyingBroker, MosquittoBroker, NatsBroker
from benchmarks.systems.mqtt_clients import STALLED_S_MAX, connect, exchange, publish, subscribe

PAYLOAD_BYTES = 128
FAN_OUT_PER_S = 20
OTHERS: dict[str, Callable[[ProcessGroup], Broker]] = {"nats-server": NatsBroker, "mosquitto": MosquittoBroker}
_SUBSCRIBED = bytes.fromhex("20 02 00 00  90 03 0001 01")
_RESUMED = bytes.fromhex("20 02 01 00")
_PUBACK = bytes.fromhex("40 02 0001")
_client_numbers = count()

B = TypeVar("B", bound=Broker)


@dataclass(frozen=True, slots=True)
class Sizes:
    """``seconds`` is the length of a round of single publishes. The other loads take two or three times as long."""

    rounds: int = 3
    seconds: float = 1.0
    publishers: int = 500
    subscribers: int = 1_000
    resumed: int = 5_000
    sessions: int = 100_000
    filters: int = 10_000


QUICK = Sizes(rounds=1, seconds=0.5, publishers=50, subscribers=100, resumed=500, sessions=2_000, filters=1_000)


def _started(stack: ExitStack, new: Callable[[ProcessGroup], B]) -> B:
    broker = new(stack.enter_context(process_group()))
    broker.start_all()
    return broker


def _port(broker: Broker, *, leader: bool) -> int:
    leading = broker.leader()
    return next(port for node, port in broker.mqtt_ports.items() if (node == leading) == leader)


def _new_client() -> bytes:
    return connect(f"c{next(_client_numbers)}")


def _publishers(broker: Broker, ports: Sequence[int], publishers: int, seconds: float) -> Metrics:
    """Each has one QoS 1 publish in flight. The CPU time is that of all nodes."""
    request = [publish("bench/a", bytes(PAYLOAD_BYTES))]
    scripts = [ConnectionScript(ports[i % len(ports)], _new_client(), 1, request) for i in range(publishers)]
    with running_load("closed", "mqtt", scripts, seconds=seconds) as load:
        load.wait_ready()
        began_s = broker.group.cpu_s()
        load.wait_done()
        cpu_s, result = broker.group.cpu_s() - began_s, load.finish()
    if not (published := len(result.latencies)):
        raise BenchmarkError(f"no publish was acknowledged in {seconds:g} s")
    return {"a second": published / result.seconds, **_quantiles(result.latencies), "us CPU": cpu_s / published * 1e6}


def _quantiles(latencies: Sequence[float]) -> Metrics:
    return {name: value for name, value in latency_metrics(latencies).items() if name in ("p50 ms", "p99 ms")}


def _publish_all(port: int, messages: Iterable[bytes]) -> None:
    with socket.create_connection(("127.0.0.1", port), STALLED_S_MAX) as publisher, publisher.makefile("rb") as acks:
        publisher.sendall(_new_client())
        acks.read(len(_RESUMED))
        for message in messages:
            publisher.sendall(message)
            if acks.read(len(_PUBACK)) != _PUBACK:
                raise BenchmarkError("a publish was not acknowledged")


def _when_due(schedule: Schedule) -> Iterator[bytes]:
    begins_ns = now_ns()
    for due_ns in (schedule.due_ns(begins_ns, index) for index in range(schedule.count)):
        time.sleep(max(0, due_ns - now_ns()) / 1e9)
        yield publish("fan", stamp(due_ns, PAYLOAD_BYTES))


def _fan_out(broker: Broker, sizes: Sizes) -> Metrics:
    """From the time when a QoS 1 publish is due until a subscriber at QoS 0 has it."""
    schedule, ports = Schedule.lasting(3 * sizes.seconds, rate=FAN_OUT_PER_S), list(broker.mqtt_ports.values())
    greetings = (_new_client() + subscribe("fan", 0) for _ in range(sizes.subscribers))
    scripts = [ConnectionScript(ports[i % len(ports)], greeting, 2) for i, greeting in enumerate(greetings)]
    expected, port = sizes.subscribers * schedule.count, _port(broker, leader=True)
    with running_load("fan", "mqtt", scripts, seconds=3 * sizes.seconds + STALLED_S_MAX, expected=expected) as load:
        load.wait_ready()
        broker.group.wait_quiet()
        _publish_all(port, _when_due(schedule))
        latencies = load.finish().latencies
    if len(latencies) != expected:
        raise BenchmarkError(f"{len(latencies):,} of {expected:,} deliveries arrived")
    return _quantiles(latencies)


def _single(sizes: Sizes, *, leader: bool) -> Callable[[Broker], Metrics]:
    return lambda broker: _publishers(broker, [_port(broker, leader=leader)], 1, sizes.seconds)


def compare(sizes: Sizes, log: Log) -> None:
    with ExitStack() as stack:
        brokers: dict[str, Broker] = {OURS: _started(stack, LanyingBroker)}
        for program, new in OTHERS.items():
            if find_program(program) is None:
                log(f"{program} is not on the PATH, and is skipped")
            else:
                brokers[program] = _started(stack, new)
        for broker in brokers.values():  # a node loads its MQTT code for its first client
            _publishers(broker, list(broker.mqtt_ports.values()), len(broker.mqtt_ports), max(1.0, sizes.seconds))

        def many(broker: Broker) -> Metrics:
            return _publishers(broker, list(broker.mqtt_ports.values()), sizes.publishers, 2 * sizes.seconds)

        replicated = {name: broker for name, broker in brokers.items() if len(broker.mqtt_ports) > 1}
        take_turns("one publish at a time, at the leader", brokers, _single(sizes, leader=True), sizes.rounds, log)
        take_turns("the same at a follower", replicated, _single(sizes, leader=False), sizes.rounds, log)
        take_turns(f"{sizes.publishers:,} publishers over all nodes", brokers, many, sizes.rounds, log)
        title = f"{FAN_OUT_PER_S} messages a second to {sizes.subscribers:,} subscribers over all nodes"
        take_turns(title, brokers, lambda broker: _fan_out(broker, sizes), sizes.rounds, log)


def _create_sessions(ports: Sequence[int], users: range, keep: ExitStack | None) -> None:
    requests = (connect(f"s{user}", persistent=True) + subscribe(f"user/{user}/#", 1) for user in users)
    replies = exchange(ports, [(request, len(_SUBSCRIBED)) for request in requests], keep=keep)
    if refused := sum(reply[3:] != _SUBSCRIBED[3:] for reply in replies):
        raise BenchmarkError(f"{refused:,} subscriptions were refused")


def resume(sizes: Sizes, log: Log) -> None:
    """All sessions are at the leader, each with an unacknowledged message. The time includes an election."""
    with ExitStack() as stack:
        broker, users = _started(stack, LanyingBroker), range(sizes.resumed)
        leader, ports = broker.leader(), dict(broker.mqtt_ports)
        messages = [publish(f"user/{user}/a", b"%08d" % user) for user in users]
        with ExitStack() as connections:
            _create_sessions([ports.pop(leader)], users, connections)
            _publish_all(min(ports.values()), messages)
            broker.group.wait_quiet()
            cpu_s, began = sum(map(broker.group.cpu_s, ports)), time.perf_counter()
            broker.group.kill(leader)
        requests = [(connect(f"s{user}", persistent=True), len(_RESUMED + messages[user])) for user in users]
        replies = exchange(list(ports.values()), requests, keep=stack, at_once=len(users))
        seconds, cpu_s = time.perf_counter() - began, sum(map(broker.group.cpu_s, ports)) - cpu_s
    if lost := sum(not (one.startswith(_RESUMED) and one.endswith(b"%08d" % user)) for user, one in enumerate(replies)):
        raise BenchmarkError(f"{lost:,} clients did not get their session or their message back")
    figures = format_metrics({"s": seconds, "us CPU for each in the nodes": cpu_s / len(users) * 1e6})
    log(f"{len(users):,} sessions resume after kill -9 of their node, the leader, with nothing lost: {figures}")


def sessions(sizes: Sizes, log: Log) -> None:
    """Single publishes on a cluster with many persistent sessions, a tenth of them connected, and on one without."""
    with ExitStack() as stack:
        broker, connected = _started(stack, LanyingBroker), sizes.sessions // 10
        ports, cpu_s, began = list(broker.mqtt_ports.values()), broker.group.cpu_s(), time.perf_counter()
        _create_sessions(ports, range(connected, sizes.sessions), None)
        _create_sessions(ports, range(connected), stack)
        cpu_us = (broker.group.cpu_s() - cpu_s) / sizes.sessions * 1e6
        figures = {"s": time.perf_counter() - began, "us CPU for each in the nodes": cpu_us}
        figures["MB in the largest node"] = max(map(broker.group.memory_bytes, broker.mqtt_ports)) / 1e6
        log(f"creating {sizes.sessions:,} sessions, of which {connected:,} stay connected: {format_metrics(figures)}")
        brokers: dict[str, Broker] = {"with them": broker, "without": _started(stack, LanyingBroker)}
        broker.group.wait_quiet()
        take_turns("one publish at a time, at the leader", brokers, _single(sizes, leader=True), 2 * sizes.rounds, log)


def filters(sizes: Sizes, log: Log) -> None:
    """The clients are at a follower."""
    with ExitStack() as stack:
        loads = {}
        for each in (sizes.filters, sizes.filters // 10):
            broker = _started(stack, LanyingBroker)
            load = loads[f"sessions of {each:,}"] = FilterLoad(broker, _port(broker, leader=False), sizes.filters, each)
            load.publish(retain=True)
        title = f"CPU time in the nodes for each of {sizes.filters:,} filters"
        take_turns(title, loads, FilterLoad.measure, sizes.rounds, log)


PARTS = {"compare": compare, "resume": resume, "sessions": sessions, "logins": logins, "filters": filters}
