"""What all parts of a run share: its plan, random source, virtual time and history."""

from __future__ import annotations

import random
from typing import Any

from lanyinglog.net.address import CLIENT_PORT
from simulator.history import History, Violation
from simulator.plan import Plan
from simulator.scheduler import Scheduler
from simulator.trio_scheduler import TrioScheduler


class Environment:
    """The context of one run. It knows the names of nodes and clients, but none of their objects."""

    def __init__(self, plan: Plan, rng: random.Random) -> None:
        self.plan = plan
        self.rng = rng
        self.scheduler = TrioScheduler() if plan.on_trio else Scheduler()
        self.history = History()
        self._records = self.history.records
        self.fault_counts: dict[str, int] = {}
        self.initial_members = [f"n{n}" for n in range(1, plan.nodes + 1)]
        """The initial members."""
        self.node_names = [*self.initial_members, *(f"n{plan.nodes + n}" for n in range(1, plan.spare_nodes + 1))]
        """All nodes, including those that may be added."""
        self.edge_names = [f"e{n}" for n in range(1, plan.edges + 1)]
        self.server_names = self.edge_names or self.node_names
        """Where producers and subscribers connect."""
        self.client_names: list[str] = []
        self.healed = False
        """Whether the phase of faults is over."""

    def record(self, kind: str, *values: Any) -> None:
        """Adds an event to the history. Its values must be immutable."""
        self._records.append((self.scheduler.now, kind, values))

    def count(self, fault: str) -> None:
        """Counts a fault that took effect, for the summary."""
        self.fault_counts[fault] = self.fault_counts.get(fault, 0) + 1

    def address_of(self, node: str) -> str:
        """The client address that ``node`` announces. Only edges and the routes of logs need a port."""
        return f"{node}:{CLIENT_PORT}" if self.plan.edges or self.plan.logs else node

    def wall_ns(self) -> int:
        """The correct wall-clock time."""
        return int((1_000_000 + self.scheduler.now) * 1e9)

    @property
    def trio(self) -> TrioScheduler:
        """The scheduler of a run on trio."""
        assert isinstance(self.scheduler, TrioScheduler)
        return self.scheduler

    def fail(self, violation: Violation) -> None:
        """Ends the run from inside a trio task, where the product would catch an exception. The first one counts."""
        self.trio.failed = self.trio.failed or violation
