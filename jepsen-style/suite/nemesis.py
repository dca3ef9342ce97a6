"""The nemesis: the state that faults share, and the record of every injected fault.

The schedule describes a fault (`FaultSpec`). The fault reserves its nodes (`Nemesis.reserve`), so that no node suffers
two faults at once, records itself (`Nemesis.record`), and undoes its effect at the end. Each fault runs in its own
thread.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from suite.availability import Outage
from suite.cluster import Cluster
from suite.edges import Edges
from suite.network import Network, client_link, peer_link

LEADER, FOLLOWER, ANY, MINORITY, MAJORITY, ALL = "leader", "follower", "any", "minority", "majority", "all"
FOLLOWERS = "followers"
"""All but the leader."""
LEADER_WAIT_S = 2.0
READY_S_MAX = 8.0


class Skipped(Exception):
    """The fault could not be injected: its target is in use, or there is no leader."""


@dataclass(frozen=True, slots=True)
class FaultSpec:
    """One scheduled fault. ``start_s`` counts from the start of the run, and ``target`` selects the nodes."""

    number: int
    start_s: float
    seconds: float
    fault: str
    target: str
    settings: dict[str, Any] = field(default_factory=dict)
    seed: int = 0
    overlaps: bool = False
    """Whether it may start during another hard fault."""


@dataclass(slots=True)
class FaultRecord:
    """An injected fault. Times are in ns since the start of the run, and ``t1`` is 0 while it lasts. ``out`` names the
    nodes that it made unavailable; `Network` records the faults of links."""

    number: int
    fault: str
    description: str
    nodes: tuple[str, ...]
    hit_leader: bool
    t0: int
    t1: int = 0
    out: tuple[str, ...] = ()


class Nemesis:
    """The cluster and links that faults act on, with a record of every fault."""

    edges: Edges
    """Set by the run."""

    def __init__(self, cluster: Cluster, network: Network, *, epoch_ns: int) -> None:
        self.cluster = cluster
        self.network = network
        self.stopped = threading.Event()
        """Set when the run is over, so that faults end early."""
        self.faults: list[FaultRecord] = []
        self.skipped = 0
        self.anomalies: list[tuple[str, str, int]] = []
        """Anomalies that faults have detected themselves: name, description, time in ns."""
        self.hard_fault_lock = threading.Lock()
        """Held by the current hard fault."""
        self.damage_lock = threading.Lock()
        """Held while one replica is damaged or lost, because the guarantees cover only a minority."""
        self._clocks = threading.Lock()
        self._held: set[str] = set()
        self._lock = threading.Lock()
        self._epoch_ns = epoch_ns

    def now(self) -> int:
        """Nanoseconds since the run began."""
        return time.monotonic_ns() - self._epoch_ns

    def since_epoch(self, monotonic_ns: int) -> int:
        """A time of the monotonic clock as nanoseconds since the run began."""
        return monotonic_ns - self._epoch_ns

    def wait_duration(self, spec: FaultSpec) -> None:
        """Waits until the fault's duration, or the run, is over."""
        self.stopped.wait(spec.seconds)

    def restart(self, nodes: Sequence[str]) -> None:
        """Starts ``nodes`` again, and waits up to `READY_S_MAX` until they answer."""
        for node in nodes:
            self.cluster.start(node)
        self.cluster.wait_ready(nodes, timeout_s=READY_S_MAX)

    def acquire_damage_lock(self) -> None:
        """Acquires `damage_lock`, which the caller must release. Raises `Skipped` if it is held."""
        if not self.damage_lock.acquire(blocking=False):
            raise Skipped("another replica is damaged")

    @contextmanager
    def reserve_clocks(self) -> Iterator[None]:
        """Keeps other faults from setting a wall clock during the block. Raises `Skipped` if one is doing so."""
        if not self._clocks.acquire(blocking=False):
            raise Skipped("another fault is using the clocks")
        try:
            yield
        finally:
            self._clocks.release()

    # ----------------------------------------------------------------------------------------------------- targets
    @contextmanager
    def reserve(self, spec: FaultSpec) -> Iterator[list[str]]:
        """Selects the nodes of ``spec.target``, and reserves them for the block. Raises `Skipped` if they are not
        free."""
        leader = self._wait_leader() if spec.target in (LEADER, FOLLOWER, FOLLOWERS) else None
        with self._lock:
            free = [name for name in self.cluster.names if name not in self._held and self.cluster.nodes[name].running]
            chosen = self._choose(spec, free, leader)
            if not chosen:
                raise Skipped(f"{spec.fault}: no {spec.target} is free")
            self._held.update(chosen)
        try:
            yield chosen
        finally:
            with self._lock:
                self._held.difference_update(chosen)

    @contextmanager
    def reserve_some(self, spec: FaultSpec, names: Sequence[str]) -> Iterator[list[str]]:
        """Like `reserve`, for processes other than nodes: all of ``names``, or one that is free."""
        with self._lock:
            free = [name for name in names if name not in self._held]
            if not free or (spec.target == ALL and len(free) < len(names)):
                raise Skipped(f"{spec.fault}: no {spec.target} is free")
            chosen = free if spec.target == ALL else [random.Random(spec.seed).choice(free)]
            self._held.update(chosen)
        try:
            yield chosen
        finally:
            with self._lock:
                self._held.difference_update(chosen)

    def _choose(self, spec: FaultSpec, free: list[str], leader: str | None) -> list[str]:
        rng = random.Random(spec.seed)
        count = len(self.cluster.names)
        if spec.target == LEADER:
            return [leader] if leader in free else []
        if spec.target == FOLLOWER:
            others = [name for name in free if name != leader]
            return [rng.choice(others)] if others else []
        if spec.target == FOLLOWERS:
            others = [name for name in self.cluster.names if name != leader]
            return others if leader is not None and set(others) <= set(free) else []
        if spec.target == ANY:
            return [rng.choice(free)] if free else []
        wanted = {MINORITY: (count - 1) // 2, MAJORITY: count // 2 + 1, ALL: count}[spec.target]
        return rng.sample(free, wanted) if len(free) >= wanted else []

    def _wait_leader(self) -> str | None:
        deadline = time.monotonic() + LEADER_WAIT_S
        while (leader := self.cluster.leader()) is None and time.monotonic() < deadline:
            if self.stopped.wait(0.05):
                break
        return leader

    # ------------------------------------------------------------------------------------------------------ the record
    @contextmanager
    def record(
        self,
        spec: FaultSpec,
        description: str,
        nodes: Sequence[str],
        *,
        out: Sequence[str] = (),
        leader: str | None = None,
    ) -> Iterator[FaultRecord]:
        """Records a fault that lasts as long as the block. ``out`` names the nodes or edges that it takes out."""
        hit = spec.target == LEADER or (leader is not None and leader in nodes)
        event = FaultRecord(spec.number, spec.fault, description, tuple(nodes), hit, self.now(), out=tuple(out))
        self.faults.append(event)
        try:
            yield event
        finally:
            event.t1 = self.now()

    def report_anomaly(self, anomaly: str, description: str) -> None:
        """Records an anomaly that a fault has detected itself."""
        self.anomalies.append((anomaly, description, self.now()))

    def outages(self) -> list[Outage]:
        """The periods in which nodes or links were impaired. Call it after the last fault."""
        since = self.since_epoch
        mine = [Outage(one.t0, one.t1 or self.now(), nodes=frozenset(one.out)) for one in self.faults if one.out]
        return mine + [Outage(since(t0), since(t1), links=links) for t0, t1, links in self.network.outages]

    def members(self) -> list[tuple[int, frozenset[str]]]:
        """The members, each set with the time from which it was valid, in ns since the run began."""
        return [(self.since_epoch(since), names) for since, names in self.cluster.memberships]

    # ------------------------------------------------------------------------------------------------------- links
    def between(self, some: Sequence[str], others: Sequence[str]) -> list[str]:
        """The links on which ``some`` send to ``others``."""
        return [peer_link(a, b) for a in some for b in others if a != b]

    def around(self, nodes: Sequence[str], *, clients: bool) -> list[str]:
        """All links to and from ``nodes``. ``clients`` adds the links from clients."""
        names = self.cluster.names
        links = set(self.between(nodes, names)) | set(self.between(names, nodes))
        if clients:
            links |= {client_link(node) for node in nodes}
        return sorted(links)


def describe_nodes(spec: FaultSpec, nodes: Sequence[str]) -> str:
    """The nodes as text: ``the leader n1``, ``n2 and n3``."""
    names = " and ".join([", ".join(nodes[:-1]), nodes[-1]] if len(nodes) > 2 else nodes)
    article = {LEADER: "the leader ", FOLLOWER: "the follower "}.get(spec.target, "")
    return f"{article}{names}"
