"""Requests compactions, and damages blocks, in runs that hide messages. It scales compaction down to a run's size."""

from __future__ import annotations

import random
from typing import Any

from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.limits import RETENTION_BOUNDS
from lanyinglog.log import cleaner, compaction_plan, indexer, pace
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.machine import deleted_seqs, retention
from lanyinglog.machine.commands import KIND_COMPACT
from lanyinglog.store import blocks, layout
from simulator.cluster.cluster import Cluster
from simulator.nemesis.admin_operations import AdminClient
from simulator.plan import Plan

EVERY_TIMEOUTS = 3.0
"""The average time between two requests or faults, in election timeouts."""


def compaction_limits(plan: Plan) -> list[tuple[Any, str, Any]]:
    """Limits with which a hundred messages fill many blocks, and are compacted while the faults last."""
    if not plan.compacts:
        return []
    choose = random.Random(f"{plan.seed} compaction limits").choice
    scale = plan.timing.election_timeout_s
    return [
        (compaction_plan, "RECENT_S", scale * choose((0, 0.5, 2))),
        (compaction_plan, "INTERVAL_S", scale * choose((0.2, 1))),
        (pace, "PAUSE_S", scale * choose((0.01, 0.05))),
        (cleaner, "PURGE_SCAN_S", scale * choose((0, 2, 1_000))),
        (cleaner, "STEP_BLOCKS_MAX", choose((1, 3))),
        (cleaner, "DROPPED_BLOCKS_MAX", choose((1, 3))),
        (deleted_seqs, "LEAF_SEQS_MAX", 4),
        (blocks, "PAGE_BYTES", choose((128, 256, 1_024))),
        (blocks, "BODY_BYTES_MAX", choose((150, 600, 4_096))),
        (indexer, "CLEAN_S", scale * 2),
        (indexer, "CUT_S", scale * 2),
        *_byte_limits(plan),
    ]


def _byte_limits(plan: Plan) -> list[tuple[Any, str, Any]]:
    if plan.keep_bytes is None:
        return []
    return [
        (retention, "BOUNDS", {**RETENTION_BOUNDS, "bytes": (1, plan.keep_bytes)}),
        (retention, "TRIM_BYTES_MIN", 1_000),
    ]


def request_compaction(core: LogCore, now: float) -> Ticket:
    return core.command(KIND_COMPACT, core.compaction.request().encode(), now)


class CompactionFaults:
    """Acts until the cluster is healed. Only one node's blocks are damaged, so that the others can repair them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} compaction")
        self._admin = AdminClient(cluster)
        plan = env.plan
        keeps_copies = plan.nodes >= 3 and not (plan.changes_members or plan.restores or "corrupt" in plan.rates)
        self._victim = None
        if keeps_copies and not plan.on_trio and self._rng.random() < 0.7:
            self._victim = self._rng.choice(list(cluster.nodes.values()))

    def begin(self) -> None:
        """Schedules the next request or fault."""
        if self._env.plan.compacts and not self._env.healed:
            mean_s = EVERY_TIMEOUTS * self._env.plan.timing.election_timeout_s
            self._env.scheduler.after(self._rng.expovariate(1 / mean_s), self._act)

    def _act(self) -> None:
        if self._env.healed:
            return
        self._damage_block()
        levels = [node.core.applier.machine.level for node in self._cluster.nodes.values() if node.runs]
        if max(levels, default=0) >= COMPACTION_SINCE and self._rng.random() < 0.5:
            self._admin.submit(request_compaction)
            self._env.count("compaction requested")
        self.begin()

    def _damage_block(self) -> None:
        if self._victim is None:
            return
        disk = self._victim.disk
        keys = sorted(disk.content.tables[layout.BLOCKS])
        if keys:
            last_seq = int.from_bytes(self._rng.choice(keys))
            disk.content.flip(last_seq, self._rng.randrange(1 << 16), 1 << self._rng.randrange(8), table=layout.BLOCKS)
            disk.has_damaged_blocks = True
            self._env.count("block damaged")
            self._env.record("fault", "block damaged", ("node", self._victim.name), last_seq)
