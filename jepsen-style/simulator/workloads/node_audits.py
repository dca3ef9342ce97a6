"""Has the topic index and the tables of each node checked: at random times if the plan stresses them, and at the end.

These reads are also what finds most damage in the index.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from lanyinglog.errors import Busy, CorruptEntry
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from simulator.checkers.blocks import check_blocks
from simulator.checkers.tables import TABLES, TableAudit
from simulator.checkers.topic_index import check_index, check_reader
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.cluster.trio_node import TrioNode
from simulator.history import Violation

INDEX_TIMEOUTS = 1.5
TABLE_TIMEOUTS = 0.5
"""The average time between two checks, in election timeouts. Each is of one node."""


class NodeAudits:
    """They have a source of randomness of their own."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} audits")
        self._scale = env.plan.timing.election_timeout_s

    def begin(self) -> None:
        """Schedules checks until the cluster is healed."""
        if self._env.plan.index_faults:
            self._repeat(self._check_index_and_reader, INDEX_TIMEOUTS)
        if self._env.plan.tables:
            self._repeat(self._check_table_slowly, TABLE_TIMEOUTS)

    def check_at_end(self, nodes: list[Node]) -> None:
        """Checks all ``nodes``, but the index of only one unless the plan stresses it."""
        for node in nodes if self._env.plan.index_faults else nodes[-1:]:
            self._run(self._check_index, node)
        for node in nodes if self._env.plan.tables or self._env.plan.mqtt else ():
            self._run(self._check_tables, node)

    def _repeat(self, check: Callable[[Node], None], timeouts: float) -> None:
        self._run(check, self._rng.choice(list(self._cluster.nodes.values())))
        if not self._env.healed:
            self._env.scheduler.after(self._scale * self._rng.expovariate(1 / timeouts), self._repeat, check, timeouts)

    @staticmethod
    def _run(check: Callable[[Node], None], node: Node) -> None:
        if node.runs and not node.installing:
            node.run(check, node)

    def _check_index(self, node: Node) -> None:
        self._env.count("index checked")
        check_index(node, self._cluster.committed_log, self._rng, questions=1 + self._env.plan.index_faults)
        if node.store.has_blocks():
            self._env.count("blocks checked")
            check_blocks(node, self._cluster.committed_log)

    def _check_index_and_reader(self, node: Node) -> None:
        if isinstance(node, TrioNode) and self._rng.random() < 0.5:
            self._env.trio.nursery.start_soon(self._check_reader, node, node.incarnation)
        else:
            self._check_index(node)

    async def _check_reader(self, node: TrioNode, incarnation: int) -> None:
        try:
            if await check_reader(node, node.service.reader, self._cluster.committed_log, self._rng):
                self._env.count("reader checked")
        except Exception as error:
            is_excused = isinstance(error, Busy) or (
                isinstance(error, CorruptEntry) and "corrupt" in self._env.plan.rates
            )
            if incarnation == node.incarnation and not is_excused:
                crash = Violation("no crash", f"a read at {node.name}: {error!r}", ("node", node.name))
                self._env.fail(error if isinstance(error, Violation) else crash)

    def _check_table_slowly(self, node: Node) -> None:
        """Entries are applied and checkpoints are written while the read is under way."""
        self._env.count("table checked")
        audit = TableAudit(node, self._cluster.committed_log, self._rng.choice(TABLES), self._rng)
        node.post(self._scale * self._rng.choice((0.0, 0.1, 1.0)), audit.finish)

    def _check_tables(self, node: Node) -> None:
        for table in [RETAINED_TABLE] if self._env.plan.mqtt else TABLES:
            self._env.count("table checked")
            TableAudit(node, self._cluster.committed_log, table, self._rng).finish()
