"""The network of a run: named links, and the faults on each.

A link carries one direction between two nodes, or all client connections to a node. On ``n1>n2`` n1 sends to n2,
because the product uses one connection for each direction. ``client>n1`` is for clients. All links run through the
`proxy` process, which can cut, delay, throttle and reset them, and drop, duplicate or corrupt what they carry.
"""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

CLIENT = "client"


@dataclass(frozen=True, slots=True)
class Condition:
    """The condition of a link. By default nothing is wrong with it.

    - ``cut``: nothing passes in either direction, and nothing closes. Sent data waits.
    - ``delay_ms``, ``jitter_ms``: each piece takes this much longer, and up to the jitter more. The order stays.
    - ``resend``: the probability that a packet is lost, and TCP sends it again. Everything behind it waits. This is
      worse than most real networks, because TCP often notices a loss before its timeout.
    - ``bytes_s``: a rate, or 0 for no limit.
    - ``line_bytes_s``: a rate that all connections share in each direction, packet by packet, as on a modem.
      The proxy buffers what waits, so no sender notices it.
    - ``lose``, ``double``: the probability that a whole frame vanishes or comes twice. Only links between nodes do
      this, because clients rely on TCP.
    - ``flip``: the probability that a piece arrives with one bit changed.
    """

    cut: bool = False
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    resend: float = 0.0
    bytes_s: float = 0.0
    line_bytes_s: float = 0.0
    lose: float = 0.0
    double: float = 0.0
    flip: float = 0.0


GOOD = Condition()


@dataclass(frozen=True, slots=True)
class Link:
    """Connections to ``listen`` are forwarded to ``target``."""

    name: str
    listen: tuple[str, int]
    target: tuple[str, int]
    framed: bool


def peer_link(sender: str, receiver: str) -> str:
    """The name of the link on which ``sender`` sends to ``receiver``."""
    return f"{sender}>{receiver}"


def request_link(sender: str, receiver: str) -> str:
    """The name of the link from ``sender`` to the client port of ``receiver``. It shares the faults of `peer_link`."""
    return f"{peer_link(sender, receiver)}+{CLIENT}"


def client_link(node: str) -> str:
    """The name of the link from all clients to ``node``."""
    return f"{CLIENT}>{node}"


def mqtt_link(node: str) -> str:
    """The name of the link from MQTT clients to ``node``. It shares the faults of `client_link`."""
    return f"mqtt>{node}"


def http_link(node: str) -> str:
    """The name of the link from HTTP clients to ``node``. It shares the faults of `client_link`."""
    return f"http>{node}"


def log_link(link: str, offset: int) -> str:
    """The name of the link of another log, at the ports of ``link`` plus ``offset``. It shares its faults."""
    return f"{link}+{offset}"


class Proxy:
    """Controls the proxy process that serves ``links``. It exits with this process."""

    def __init__(self, links: Iterable[Link], *, seed: int, log: Path) -> None:
        self.links = {link.name: link for link in links}
        plan = {"seed": seed, "links": [asdict(link) for link in self.links.values()]}
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                [sys.executable, "-P", str(Path(__file__).with_name("proxy.py")), json.dumps(plan)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        assert self._process.stdin is not None and self._process.stdout is not None
        if self._process.stdout.readline() != b"ready\n":
            raise RuntimeError(f"the proxy did not start; see {log}")

    def set(self, names: Iterable[str], condition: Condition) -> None:
        """Sets the condition of the links ``names``."""
        names = list(names)
        self._command({"set": names + self._sharing_links(names), "condition": asdict(condition)})
        if unchecked := self._links_without_checksums(names):  # nobody could notice a flipped bit
            self._command({"set": unchecked, "condition": asdict(replace(condition, flip=0.0))})

    def reset(self, names: Iterable[str]) -> None:
        """Ends every connection on the links ``names`` with a reset (RST)."""
        names = list(names)
        self._command({"reset": names + self._links_without_checksums(names) + self._sharing_links(names)})

    def _sharing_links(self, names: list[str]) -> list[str]:
        return [name for name in self.links if "+" in name and name.partition("+")[0] in names]

    def _links_without_checksums(self, names: list[str]) -> list[str]:
        """The links for MQTT and HTTP beside the clients' links among ``names``."""
        nodes = (name.partition(">")[2] for name in names if name.startswith(client_link("")))
        return [link for node in nodes for link in (mqtt_link(node), http_link(node)) if link in self.links]

    def _command(self, command: dict[str, object]) -> None:
        """Sends a command to the proxy, and returns when it is done."""
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None and stdout is not None
        stdin.write(json.dumps(command).encode() + b"\n")
        stdin.flush()
        if stdout.readline() != b"done\n":
            raise RuntimeError("the proxy has exited; see proxy.log")

    def close(self) -> None:
        """Ends the proxy."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()


class Network:
    """The current faults of all links. Where several apply to one link, their effects combine (`worst`)."""

    def __init__(self, links: Proxy) -> None:
        self._links = links
        self._conditions: dict[int, tuple[frozenset[str], Condition, int]] = {}
        self.outages: list[tuple[int, int, frozenset[str]]] = []
        """Finished faults: start and end in ns of the monotonic clock, and the links."""
        self._next = 0
        self._lock = threading.Lock()

    def add(self, names: Iterable[str], condition: Condition) -> int:
        """Applies ``condition`` to the links ``names``. Returns a handle for `remove`."""
        with self._lock:
            self._next += 1
            touched = frozenset(names)
            self._conditions[self._next] = (touched, condition, time.monotonic_ns())
            self._apply(touched)
            return self._next

    def remove(self, number: int) -> None:
        """Removes the condition with this number."""
        with self._lock:
            touched, _, since = self._conditions.pop(number)
            self._apply(touched)
            self.outages.append((since, time.monotonic_ns(), touched))

    def reset(self, names: Iterable[str]) -> None:
        """Ends the connections on ``names`` with a reset."""
        with self._lock:
            touched = frozenset(names)
            self._links.reset(touched)
            now = time.monotonic_ns()
            self.outages.append((now, now, touched))

    def clear(self) -> None:
        """Removes all conditions."""
        with self._lock:
            now = time.monotonic_ns()
            self.outages += [(since, now, touched) for touched, _, since in self._conditions.values()]
            self._conditions.clear()
            self._apply(frozenset(self._links.links))

    def _apply(self, touched: frozenset[str]) -> None:
        groups: dict[Condition, list[str]] = {}
        for name in touched:
            conditions = [condition for names, condition, _ in self._conditions.values() if name in names]
            groups.setdefault(worst(conditions), []).append(name)
        for condition, names in groups.items():
            self._links.set(names, condition)


def worst(conditions: Iterable[Condition]) -> Condition:
    """One condition that has the worst of all ``conditions``."""
    conditions = list(conditions)
    rates = [one.bytes_s for one in conditions if one.bytes_s]
    return Condition(
        cut=any(one.cut for one in conditions),
        delay_ms=sum(one.delay_ms for one in conditions),
        jitter_ms=sum(one.jitter_ms for one in conditions),
        resend=max((one.resend for one in conditions), default=0.0),
        bytes_s=min(rates, default=0.0),
        line_bytes_s=min((one.line_bytes_s for one in conditions if one.line_bytes_s), default=0.0),
        lose=max((one.lose for one in conditions), default=0.0),
        double=max((one.double for one in conditions), default=0.0),
        flip=max((one.flip for one in conditions), default=0.0),
    )
