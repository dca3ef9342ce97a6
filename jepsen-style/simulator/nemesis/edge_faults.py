"""The faults of edges. Like those of nodes, each seed enables some of them, at its own rates."""

from __future__ import annotations

import random

from simulator.cluster.cluster import Cluster
from simulator.cluster.edge import Edge
from simulator.nemesis.faults import Nemesis

EDGE_FAULTS = ("kill", "kill_all", "pause", "cut_off", "cut_from_one", "reset", "lagging_node", "feeder_killed")
DURATIONS_S = (0.05, 0.3, 1.0, 2.5, 4.0)
"""An edge counts as cut off after 2 s, and its node drops it after 3 s."""


class EdgeFaults:
    """A fault is the method of its name, with a leading underscore. It returns False if it had no effect."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis) -> None:
        self._cluster, self._nemesis = cluster, nemesis
        self._env = cluster.env
        self._rng = random.Random(f"{cluster.env.plan.seed} edge faults")
        self._edges = list(cluster.edges.values())

    def begin(self) -> None:
        self._env.client_names += self._env.edge_names  # so that partitions put them on either side
        for name in EDGE_FAULTS:
            if self._rng.random() < 0.45:
                self._schedule(name, self._rng.choice((0.1, 0.3, 0.6)) / (3 if name == "kill_all" else 1))
        self._env.scheduler.after(1.0, self._restart_foreign)

    def heal(self) -> None:
        for edge in self._edges:
            edge.resume()
            edge.start()

    def _schedule(self, name: str, rate: float) -> None:
        self._env.scheduler.after(self._rng.expovariate(rate), self._inject, name, rate)

    def _inject(self, name: str, rate: float) -> None:
        if self._env.healed:
            return
        edge = self._rng.choice(self._edges)
        if edge.alive and getattr(self, f"_{name}")(edge):
            self._env.count(f"edge {name}")
            self._env.record("fault", f"edge {name}", edge.name)
        self._schedule(name, rate)

    def _restart_foreign(self) -> None:
        """Does what the log of an edge asks for after a restore under a new name."""
        for edge in self._edges:
            if edge.is_of_another_cluster and self._rng.random() < 0.4:
                edge.die("its cluster was replaced")
                edge.start()
        self._env.scheduler.after(1.0, self._restart_foreign)

    def _duration_s(self) -> float:
        return self._rng.choice(DURATIONS_S) * self._rng.uniform(0.8, 1.2)

    def _kill(self, edge: Edge) -> bool:
        edge.die("killed")
        self._env.scheduler.after(self._duration_s() / 2, edge.start)
        return True

    def _kill_all(self, edge: Edge) -> bool:
        for one in self._edges:
            self._kill(one)
        return True

    def _pause(self, edge: Edge) -> bool:
        for process in self._rng.sample(edge.processes, self._rng.randint(1, len(edge.processes))):
            process.is_paused = True
        self._env.scheduler.after(self._duration_s(), edge.resume)
        return True

    def _cut(self, names: list[str], others: list[str], seconds: float) -> None:
        """Cuts both directions, or now and then only one."""
        out, back = {(a, b) for a in names for b in others}, {(b, a) for a in names for b in others}
        directions = self._rng.choice((out | back, out | back, out, back))
        network = self._cluster.network
        network.set_cut(directions, cut=True)
        self._env.scheduler.after(seconds, lambda: network.set_cut(directions, cut=False))

    def _cut_off(self, edge: Edge) -> bool:
        self._cut([edge.name], self._env.node_names, self._duration_s())
        return True

    def _cut_from_one(self, edge: Edge) -> bool:
        self._cut([edge.name], [self._rng.choice((edge.reader.view.node, *self._env.node_names))], self._duration_s())
        return True

    def _reset(self, edge: Edge) -> bool:
        self._rng.choice(edge.processes).close()
        return True

    def _feeder_killed(self, edge: Edge) -> bool:
        self._nemesis.strike(self._cluster.nodes[edge.reader.view.node])
        return True

    def _lagging_node(self, edge: Edge) -> bool:
        """Holds a follower back, and then makes the edge change nodes before that one notices that it is behind."""
        nodes = self._cluster.nodes.values()
        behind = [one.name for one in nodes if one.alive and not one.core.replica.leads]
        behind = [name for name in behind if name != edge.reader.view.node]
        if not behind:
            return False
        slow, seconds = self._rng.choice(behind), self._rng.uniform(0.2, 0.6)
        others = [name for name in self._env.node_names if name != slow]
        self._cut([slow], others, seconds + 1)
        self._env.scheduler.after(seconds, self._send_to, edge, others)
        return True

    def _send_to(self, edge: Edge, others: list[str]) -> None:
        if edge.processes and not self._env.healed:
            self._cut([edge.name], others, 0.5)
            edge.processes[0].close()
