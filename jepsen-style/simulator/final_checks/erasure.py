"""After healing, every node must repair its blocks, carry out a request for compaction, and keep to a byte limit."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.machine import retention
from lanyinglog.machine.commands import KIND_COMPACT
from lanyinglog.machine.compaction import Compact
from lanyinglog.store.blocks import BLOCK_EXTRA_BYTES, CorruptBlock
from lanyinglog.store.types import disk_bytes
from simulator.checkers.blocks import check_blocks, check_erased
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.final_checks.liveness import LivenessChecker
from simulator.nemesis.admin_operations import AdminClient
from simulator.nemesis.compaction import request_compaction
from simulator.nemesis.deletions import record_sweep

COMPACTED_WITHIN = 200
"""Election timeouts. The steps are tiny, and the topic index takes only a few in each timeout."""


def compact_and_check(cluster: Cluster, liveness: LivenessChecker) -> None:
    """Does what ``log compact`` does, and checks what the nodes have afterwards."""
    liveness.within("all nodes have the same log", liveness.logs_match)
    nodes = liveness.healthy_nodes()
    # A node with a damaged entry may stop at any step, and takes the others' leader with it.
    is_all_healthy = len(nodes) == sum(node.is_member for node in cluster.nodes.values())
    if not is_all_healthy or nodes[0].core.applier.machine.level < COMPACTION_SINCE:
        return
    liveness.within("all blocks are repaired", lambda: all(map(_has_intact_blocks, nodes)), timeouts=COMPACTED_WITHIN)
    hidden_by = _commit(cluster, liveness, lambda core, now: core.command(KIND_COMPACT, Compact(1).encode(), now))
    if cluster.env.plan.deletions:
        _commit(cluster, liveness, record_sweep)
    request = _commit(cluster, liveness, request_compaction)

    def is_done(node: Node) -> bool:
        return node.runs and not node.installing and node.index.cleaning.requested_at >= request

    liveness.within("all nodes have compacted", lambda: all(map(is_done, nodes)), timeouts=COMPACTED_WITHIN)
    for node in nodes:
        cluster.env.count("erasure checked")
        check_blocks(node, cluster.committed_log)
        with suppress(SegmentDamaged):  # `index_repair` checks that it is replaced
            check_erased(node, cluster.committed_log, hidden_by)
    if nodes[0].core.applier.machine.log_start.retention.bytes is not None:
        _wait_for_byte_limit(cluster, liveness)


def _wait_for_byte_limit(cluster: Cluster, liveness: LivenessChecker) -> None:
    """A limit is a minimum. So the leader may exceed it by an entry, a block, and what is not worth a trim."""
    entry_bytes = max(disk_bytes(len(entry.command)) for entry in cluster.committed_log.entries)
    excess_max = 2 * entry_bytes + BLOCK_EXTRA_BYTES + retention.TRIM_BYTES_MIN

    def is_within() -> bool:
        leader = liveness.leader()
        if leader is None:
            return False
        applier = leader.core.applier
        return applier.trimmer.bytes_kept - excess_max <= (applier.machine.log_start.retention.bytes or 0)

    liveness.within("the log is within its limit on bytes", is_within, timeouts=COMPACTED_WITHIN)
    cluster.env.count("byte limit checked")


def _has_intact_blocks(node: Node) -> bool:
    """Reads all blocks as the scrub does, and has the first damaged one repaired."""
    if not node.runs or node.installing:
        return False
    if node.disk.has_damaged_blocks:
        try:
            with node.store.blocks() as blocks:
                list(blocks.following(blocks.state.start.seq, blocks.state.blocks_end))
        except CorruptBlock as damage:
            node.core.want_repair(damage)
            return False
        node.disk.has_damaged_blocks = False
    return True


def _commit(cluster: Cluster, liveness: LivenessChecker, propose: Callable[[LogCore, float], Ticket]) -> int:
    """Repeats ``propose`` until a leader has committed it, and returns the index of its entry."""
    while True:
        liveness.within("there is one leader", lambda: liveness.leader() is not None)
        ticket = AdminClient(cluster).submit(propose)
        if ticket is None:
            cluster.env.scheduler.run_until(cluster.env.scheduler.now + 0.1)
            continue
        result = _result_of(ticket, liveness)
        if isinstance(result, Stored):
            return result.timestamp


def _result_of(ticket: Ticket, liveness: LivenessChecker) -> object:
    """The result of ``ticket``, or None if its leader has stopped."""
    leader = liveness.leader()
    liveness.within("a compaction is committed", lambda: ticket.result is not None or liveness.leader() is not leader)
    return ticket.result
