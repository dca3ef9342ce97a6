"""Linearizable reads at any node, which asks a node that takes itself for the leader (`raft.read_index`).

The simulator carries the question, and may delay it for several elections. Meanwhile the usual faults change members
and empty disks. An answer must include each message that any node had applied when the read began.
"""

from __future__ import annotations

import random

from lanyinglog.raft.read_index import ReadIndex, Witness
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.history import Violation

READ_TIMEOUTS = 0.05
"""The average time between two reads, in election timeouts."""
DELAYS = (0.0, 0.0, 0.01, 0.3, 1.5, 5.0)
POLL_TIMEOUTS = 0.1
POLLS_MAX = 20


class LeaderReads:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} reads")
        self._scale = env.plan.timing.election_timeout_s

    def begin(self) -> None:
        """Begins a read, and schedules the next, until the cluster is healed."""
        if self._env.healed:
            return
        self._env.scheduler.after(self._scale * self._rng.expovariate(1 / READ_TIMEOUTS), self.begin)
        running = self._running()
        if not running:
            return
        log = self._cluster.committed_log
        asker = self._rng.choice(running)
        witness = Witness.of(asker.core.replica)
        self._env.scheduler.after(
            self._scale * self._rng.choice(DELAYS), self._ask, witness, len(log.messages), log.history
        )

    def _running(self) -> list[Node]:
        """The nodes that can read or answer. A paused one counts, because it may resume at any moment."""
        return [node for node in self._cluster.nodes.values() if node.alive and not node.installing]

    def _ask(self, witness: Witness | None, needed: int, history: int) -> None:
        """Gives the question to each node that takes itself for the leader, so that no deposed one is missed."""
        if history != self._cluster.committed_log.history:
            return
        for node in self._running():
            if node.core.replica.leads:
                read = ReadIndex(node.core.replica, witness)
                if read.is_known and len(node.core.replica.guard.voters) > 1:
                    self._env.count("read confirmed by its asker")
                node.post(0.0, node.wake)
                self._poll(node, node.core, read, needed, POLLS_MAX)

    def _poll(self, node: Node, core: object, read: ReadIndex, needed: int, polls_left: int) -> None:
        if not node.alive or node.core is not core or node.installing or not read.may_come:
            return
        if not read.is_known:
            if polls_left and not self._env.healed:
                self._env.scheduler.after(
                    POLL_TIMEOUTS * self._scale, self._poll, node, core, read, needed, polls_left - 1
                )
            return
        self._env.count("linearizable read")
        newest = node.core.applier.tail.last_seq
        if newest < needed:
            detail = f"{node.name} answers with seq {newest}, but {needed} was committed before the read began"
            raise Violation("linearizable reads", detail, ("node", node.name))
