"""An operator who restarts each node until it has the newest version, so that the feature level rises in every run."""

from __future__ import annotations

from simulator.cluster.cluster import Cluster
from simulator.cluster.node import NEWEST_LEVEL


class RollingUpgrade:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = cluster.env

    def begin(self) -> None:
        """Schedules the first restart, early enough for most upgrades to end among the faults."""
        self._env.scheduler.after(self._env.plan.faults_s * self._env.rng.uniform(0.1, 0.4), self._restart_one)

    def _restart_one(self) -> None:
        old = [node for node in self._cluster.nodes.values() if node.level < NEWEST_LEVEL]
        if not old:
            return
        if old[0].alive:
            old[0].stop_cleanly()
        else:
            old[0].start()
        self._env.scheduler.after(self._env.plan.timing.election_timeout_s / 3, self._restart_one)
