"""Breaks message latency down by stage, and names the bottleneck.

Each node times the stages that its messages pass through (`log.stage_latency`). This module combines the measurements,
and suggests a remedy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.diagnostics.reports import (
    StatusReport,
)

STAGES = ("queue", "sync", "raft", "deliver")
CAUSES = {
    "queue": (
        "messages queue behind earlier ones: they arrive faster than {node} can write them",
        "batch and compress messages in the producers",
    ),
    "sync": (
        "messages wait for the disk of the leader, {node}",
        "give it a dedicated local SSD",
    ),
    "raft": (
        "messages wait for replication to a majority of the nodes",
        "give the followers faster disks and a CPU core each",
    ),
    "distance": (
        "messages wait for the network: a round trip from the leader, {node}, takes {trip_ms:.3g} ms",
        "keep a majority of the nodes close to each other",
    ),
    "deliver": (
        "messages wait for fan-out to the subscribers of {node}",
        "move some subscribers to other nodes, and give {node} a dedicated CPU core",
    ),
}
"""A stage, or ``distance`` as the cause of a slow ``raft`` stage -> its description and advice."""


def breakdown(reports: Sequence[NodeReport]) -> dict[str, Any] | None:
    """The stage latencies of recent messages, the bottleneck, and its description and advice. None without messages."""
    stages = {name: _combined(name, reports) for name in STAGES}
    if stages["queue"]["ms"] is None:
        return None
    blamed = _bottleneck({name: stage["ms"] or 0.0 for name, stage in stages.items()})
    node, ms = stages[blamed]["node"], stages[blamed]["ms"]
    trip_ms = _trip_ms(next(report.status for report in reports if report.node == node))
    cause = "distance" if blamed == "raft" and 2 * trip_ms > ms else blamed
    found, advice = (template.format(node=node, trip_ms=trip_ms) for template in CAUSES[cause])
    return {"stages": stages, "blamed": blamed, "found": found, "advice": advice}


def _combined(stage: str, reports: Sequence[NodeReport]) -> dict[str, Any]:
    """Combines a stage over all nodes: the mean ``ms``, the highest p99 ``ms_99``, and the ``node`` that spent the most
    time in it. All are None if no message passed through it.
    """
    measured = [
        (report.health["stages"][stage], report.node) for report in reports if stage in report.health.get("stages", {})
    ]
    if not measured:
        return dict.fromkeys(("ms", "ms_99", "node"))
    spent = [(timing["count"] * timing["ms"], node) for timing, node in measured]
    return {
        "ms": round(sum(ms for ms, _ in spent) / sum(timing["count"] for timing, _ in measured), 3),
        "ms_99": max(timing["ms_99"] for timing, _ in measured),
        "node": max(spent)[1],
    }


def _bottleneck(ms: Mapping[str, float]) -> str:
    """The bottleneck: normally the longest stage. A message may always have to wait for the previous entry, so the
    queue counts only if it takes longer than an entry does. Otherwise it is a symptom of whatever delays entries.
    """
    if ms["queue"] > max(ms["sync"] + ms["raft"], ms["deliver"]):
        return "queue"
    return max(("sync", "raft", "deliver"), key=ms.__getitem__)


def _trip_ms(status: StatusReport) -> float:
    """The round trip to the farthest node that a majority needs, as far as known."""
    trips = sorted(peer.get("round_trip_ms") or 0.0 for peer in (status.get("peers") or {}).values())
    return trips[(len(trips) - 1) // 2] if trips else 0.0
