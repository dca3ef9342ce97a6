"""Builds the nodes of a run, with their disks, their network and the checkers that observe them."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from simulator.checkers.committed_log import CommittedLog
from simulator.checkers.conditions import ConditionChecker
from simulator.checkers.edges import EdgeChecker
from simulator.checkers.raft_invariants import RaftInvariants
from simulator.cluster.edge import Edge
from simulator.cluster.node import Node
from simulator.cluster.session_stub import SessionServerStub
from simulator.cluster.trio_node import SessionServer, TrioNode
from simulator.environment import Environment
from simulator.virtual_io.clock import Clock
from simulator.virtual_io.disk import Disk
from simulator.virtual_io.network import Network


class Cluster:
    """The system under test, as clients and faults see it."""

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.nodes: dict[str, Node] = {}
        self.zones = dict(zip(env.node_names, env.plan.zones, strict=False))
        """Node -> zone. Empty in a plan without zones."""
        self.network = Network(env, self.nodes)
        self.committed_log = CommittedLog(env)
        self.conditions = ConditionChecker(env, self.committed_log)
        self.invariants = RaftInvariants(env, self.nodes, self.committed_log)
        self._directory = _directory() if env.plan.lmdb else None
        for name in env.node_names:
            self.nodes[name] = self._make_node(name)
        self.edge_checker = EdgeChecker(env, self.committed_log)
        self.edges = {name: Edge(name, self.network, self.nodes, self.edge_checker) for name in env.edge_names}
        self.network.servers.update(self.nodes | self.edges)

    def _make_node(self, name: str) -> Node:
        plan, rng = self.env.plan, self.env.rng
        rate = 1 + rng.uniform(-plan.drift, plan.drift)
        disk = Disk(name, rng, None if self._directory is None else self._directory / name)
        if plan.on_trio:
            return TrioNode(name, disk, Clock(1.0, 0.0), self.network, self.invariants, SessionServer)
        return Node(name, disk, Clock(rate, rng.uniform(0, 1000)), self.network, self.invariants, SessionServerStub)

    def nodes_in(self, zone: str) -> list[str]:
        """The nodes of ``zone``."""
        return [name for name, one in self.zones.items() if one == zone]

    def start(self) -> None:
        """Starts each initial member and each edge at a random time."""
        for name in self.env.initial_members:
            self.env.scheduler.after(self.env.rng.uniform(0, 0.1), self.nodes[name].start)
        for edge in self.edges.values():
            self.env.scheduler.after(self.env.rng.uniform(0, 1), edge.start)

    def close(self) -> None:
        """Closes all stores, and removes their files."""
        for node in self.nodes.values():
            node.disk.remove()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


def _directory() -> Path:
    memory = Path("/dev/shm")
    return Path(tempfile.mkdtemp(prefix="lanyinglog-simulation-", dir=memory if memory.is_dir() else None))
