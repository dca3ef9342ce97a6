"""``python benchmarks mqtt --parts logins``: devices with a password each come back after their node is killed.

5,000 devices are at a follower, first with generated passwords, and then with ones imported from Mosquitto. The time
runs from ``kill -9`` of that node until all are back at the other two. Before and meanwhile, one client publishes at
the leader every 20 ms.
"""

from __future__ import annotations

import base64
import hashlib
import os
import socket
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Protocol

import lanyinglog
from benchmarks.harness.rounds import format_metrics
from benchmarks.harness.turns import Log
from benchmarks.processes import BenchmarkError, process_group
from benchmarks.systems.mqtt_brokers import LanyingBroker
from benchmarks.systems.mqtt_clients import KEEP_ALIVE_S, STALLED_S_MAX, connect, exchange, publish
from lanyinglog.access.tokens import new_key
from lanyinglog.mqtt.protocol.codec import encode_packet
from lanyinglog.mqtt.protocol.packets import V311, ConnectPacket

PAUSE_S = 0.02
_RESUMED = bytes.fromhex("20 02 01 00")
_ACK_BYTES = 4


class LoginSizes(Protocol):
    @property
    def resumed(self) -> int: ...

    @property
    def seconds(self) -> float: ...


def _generated(client: lanyinglog.sync.Client, names: list[str]) -> list[str]:
    return [client.logins.add(name, key="devices") for name in names]


def _imported(client: lanyinglog.sync.Client, names: list[str]) -> list[str]:
    """From a file as Mosquitto 2.0 writes it."""
    passwords, lines = [f"password of {name}" for name in names], []
    for name, password in zip(names, passwords, strict=True):
        digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt := os.urandom(12), 101)
        lines.append(f"{name}:$7$101${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}")
    client.logins.import_mosquitto("\n".join(lines), key="devices")
    return passwords


def _median_publish_ms(port: int, goes_on: Callable[[], bool]) -> float:
    """Of QoS 1 publishes, one at a time and `PAUSE_S` apart."""
    times_s: list[float] = []
    with socket.create_connection(("127.0.0.1", port), STALLED_S_MAX) as publisher, publisher.makefile("rb") as acks:
        publisher.sendall(connect("publisher"))
        acks.read(_ACK_BYTES)
        while not times_s or goes_on():
            began = time.perf_counter()
            publisher.sendall(publish("bench/a", bytes(128)))
            if len(acks.read(_ACK_BYTES)) < _ACK_BYTES:
                raise BenchmarkError("a publish was not acknowledged")
            times_s.append(time.perf_counter() - began)
            time.sleep(PAUSE_S)
    return statistics.median(times_s) * 1e3


def logins(sizes: LoginSizes, log: Log) -> None:
    """The devices are at a follower, and move to both other nodes, which have not seen their passwords."""
    names = [f"plug{number}" for number in range(sizes.resumed)]
    for kind, create in {"generated": _generated, "imported": _imported}.items():
        with ExitStack() as stack:
            broker = LanyingBroker(stack.enter_context(process_group()))
            broker.start_all()
            with lanyinglog.sync.connect(broker.servers) as client:
                client.ask("key_set", key="devices", public=new_key()[1], publish=["tele.{sub}.>"])
                passwords = create(client, names)
            requests = [
                (encode_packet(ConnectPacket(name, V311, False, KEEP_ALIVE_S, name, password.encode()), V311), 4)
                for name, password in zip(names, passwords, strict=True)
            ]
            figures = _fail_over(broker, requests, sizes.seconds, stack)
        log(f"{len(names):,} devices with {kind} passwords are back after kill -9 of their node: {figures}")


def _fail_over(broker: LanyingBroker, requests: list[tuple[bytes, int]], seconds: float, stack: ExitStack) -> str:
    leader, ports = broker.leader(), dict(broker.mqtt_ports)
    victim = next(node for node in ports if node != leader)
    with ExitStack() as connections:
        exchange([ports.pop(victim)], requests, keep=connections)
        for port in ports.values():  # a node loads its MQTT code for its first client
            exchange([port], [(connect("first"), _ACK_BYTES)], keep=None)
        broker.group.wait_quiet()
        until = time.perf_counter() + 3 * seconds
        before_ms = _median_publish_ms(ports[leader], lambda: time.perf_counter() < until)
        cpu_s, began = sum(map(broker.group.cpu_s, ports)), time.perf_counter()
        broker.group.kill(victim)
    with ThreadPoolExecutor(1) as thread:
        back = thread.submit(exchange, list(ports.values()), requests, keep=stack, at_once=len(requests))
        meanwhile_ms = _median_publish_ms(ports[leader], lambda: not back.done())
    seconds, cpu_s = time.perf_counter() - began, sum(map(broker.group.cpu_s, ports)) - cpu_s
    if lost := sum(reply != _RESUMED for reply in back.result()):
        raise BenchmarkError(f"{lost:,} devices did not get their session back")
    figures = {"s": seconds, "us CPU for each in the nodes": cpu_s / len(requests) * 1e6}
    return format_metrics(figures | {"ms median publish before": before_ms, "ms meanwhile": meanwhile_ms})
