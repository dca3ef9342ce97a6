"""Administrative requests during a run: retention limits, purges and changes of keys."""

from __future__ import annotations

from collections.abc import Callable

from lanyinglog.errors import LanyingError
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.tokens.access import encode_access
from simulator.cluster.cluster import Cluster

PURGED_WILDCARDS = ("user.1.>", "user.*.inbox", "user.*", "orders.eu.>", "orders.*", "*.us", ">")


class AdminClient:
    """Sends administrative requests to whichever node leads."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self._ticket: Ticket | None = None
        self._asked: LogCore | None = None

    def begin(self) -> None:
        """Schedules the requests that the plan calls for."""
        if self._retention_limits:
            self._env.scheduler.after(0.1, self._configure_retention)
        if self._env.plan.upgrades or self._env.plan.purges:
            self._env.scheduler.after(0.1, self._purge)
        if self._env.plan.groups:
            self._env.scheduler.after(0.2, self._change_key)

    @property
    def _retention_limits(self) -> dict[str, int | None]:
        plan = self._env.plan
        limits = {"messages": plan.keep_messages, "bytes": plan.keep_bytes, "age_s": plan.keep_age_s}
        return {name: limit for name, limit in limits.items() if limit is not None}

    def _configure_retention(self) -> None:
        if self._ticket is not None and isinstance(self._ticket.result, Stored):
            return
        # A node that has stopped never answers.
        is_running = any(node.runs and node.core is self._asked for node in self._cluster.nodes.values())
        if self._ticket is None or self._ticket.result is not None or not is_running:
            self._ticket = self.submit(self._ask_for_retention)
        self._env.scheduler.after(0.3, self._configure_retention)

    def _ask_for_retention(self, core: LogCore, now: float) -> Ticket:
        self._asked = core
        return core.configure(self._retention_limits, now)

    def _purge(self) -> None:
        """Requests purges for as long as faults last. In plans without ``purges`` they match no topic, and stand for a
        command that only the newer version knows."""
        purge = Purge(self._purge_filter() if self._env.plan.purges else "none", self._env.scheduler.steps + 1)
        if self.submit(lambda core, now: core.purge(purge, now)) is not None:
            self._env.count("purge")
        if self._env.scheduler.now < self._env.plan.faults_s:
            pause_s = self._env.rng.uniform(0, self._env.plan.faults_s / 2) if self._env.plan.purges else 0.3
            self._env.scheduler.after(pause_s, self._purge)

    def _purge_filter(self) -> str:
        rng, messages = self._env.rng, self._cluster.committed_log.messages
        return rng.choice(messages[-20:]).topic if messages and rng.random() < 0.6 else rng.choice(PURGED_WILDCARDS)

    def _change_key(self) -> None:
        """Creates, changes, revokes or removes a key, for as long as faults last."""
        number = self._env.scheduler.steps
        key = f"key{number % 3}"
        operations = (("set", key, {"public": "x", "publish": [f"a{number}"]}), ("revoke", key, ""), ("remove", key))
        body = encode_access(*operations[(0, 0, 1, 2)[number // 3 % 4]])
        if self.submit(lambda core, now: core.command(KIND_ACCESS, body, now)) is not None:
            self._env.count("key changed")
        if self._env.scheduler.now < self._env.plan.faults_s:
            self._env.scheduler.after(0.3, self._change_key)

    def submit(self, request: Callable[[LogCore, float], Ticket]) -> Ticket | None:
        """Submits ``request`` to the first leader that accepts it, and returns its ticket."""
        for node in self._cluster.nodes.values():
            if node.runs and not node.installing and node.core.replica.leads:
                try:
                    ticket = request(node.core, node.now)
                except LanyingError:
                    continue
                node.run(node.wake)
                return ticket
        return None
