"""The health checks of edges, on the rows of `edge_table`. A cluster without edges has no such finding."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from lanyinglog.diagnostics.checks import Finding, certificate_finding, check_expiring_clients, check_stuck
from lanyinglog.diagnostics.mqtt_checks import describe_gaps
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.diagnostics.reports import (
    EdgeRow,
)

LATE_S_MAX = 3
"""An edge lags if it lacks a message that a node had this long ago. That takes two reports in a row."""
CLIENTS_SHARE_MAX = 0.8


def edge_findings(edges: Sequence[EdgeRow], nodes: Sequence[NodeReport], now_s: float) -> list[Finding]:
    """Runs all health checks of ``edges``, and returns their findings. ``now_s`` is the time since the epoch."""
    found = [finding for edge in edges for finding in check_edge(edge)]
    found += check_outdated(nodes)
    running = [edge for edge in edges if edge.get("version") and edge["state"] != "vanished"]
    found += [*_check_names(running), *_check_versions(running, nodes)]
    if edges and not found and len(running) == len(edges):
        count = "the edge serves" if len(edges) == 1 else f"all {len(edges)} edges serve"
        found.append(Finding("edges", None, True, f"{count}; clients: {sum(edge['clients'] or 0 for edge in edges):,}"))
    ends = [(edge["node"], edge["certificate_ends"]) for edge in running if edge["certificate_ends"] is not None]
    certificates = (certificate_finding(name, "", (at - now_s) / 86_400) for name, at in ends)
    return found + [finding for finding in certificates if finding.advice]


def check_edge(edge: EdgeRow) -> Iterator[Finding]:
    name = edge["node"]
    if edge["state"] == "vanished":
        found = f"the edge has vanished: it last reported {edge['silent_s']:,} s ago, and was not stopped"
        advice = (
            "start it, or check its log and its network to the nodes; its clients go on at other edges. If it is gone"
            " for good, this finding ends 10 minutes after its last report"
        )
        yield Finding("edge", name, False, found, advice)
    if not edge.get("version") or edge["state"] == "vanished":
        return
    if edge["state"] != "serving":
        count = f"{edge['serving']} of the edge's {edge['processes']} processes serve"
        found = f"{count if edge['serving'] else 'the edge serves no client'}: {'; '.join(edge['problems'])}"
        advice = "read the edge's log. A process serves only while it hears from a node that has a leader"
        yield Finding("edge", name, False, found, advice)
    elif edge["late_s"] >= LATE_S_MAX:
        found = f"the edge lags: it is {edge['lag']:,} messages and at least {edge['late_s']:,} s behind"
        advice = f"check its CPU load and its network to {edge['follows']}; add processes or edges if it is busy"
        yield Finding("edge lag", name, False, found, advice)
    if (edge["clients"] or 0) >= CLIENTS_SHARE_MAX * edge["clients_max"] > 0:
        found = f"the edge has {edge['clients']:,} clients, and takes {edge['clients_max']:,} at most"
        advice = "add processes or edges, or raise its connections_max and its limit on open files"
        yield Finding("edge clients", name, False, found, advice)
    yield from check_expiring_clients(name, edge.get("expiring_clients"))
    yield from check_stuck(name, edge.get("stuck"))
    if edge["mqtt_gaps"]:
        yield Finding("mqtt", name, False, *describe_gaps(edge["mqtt_gaps"], "edge"))


def check_outdated(nodes: Sequence[NodeReport]) -> Iterator[Finding]:
    """Names the edges, and the nodes outside the log, that the log's ``nodes`` refuse to feed."""
    for name in sorted({name for node in nodes for name in node.health.get("outdated_followers", ())}):
        found = "it can't serve the log, because the log has a retention rule, which its release does not know"
        yield Finding("versions", name, False, found, "restart it with the release of the log's nodes")


def _check_names(running: Sequence[EdgeRow]) -> Iterator[Finding]:
    for name, count in Counter(edge["node"] for edge in running).items():
        if count > 1:
            yield Finding("edge", name, False, f"{count} edges have this name", "give each its own with --id")


def _check_versions(running: Sequence[EdgeRow], nodes: Sequence[NodeReport]) -> Iterator[Finding]:
    versions = {node.health.get("version") for node in nodes}
    if len(versions) != 1:  # the nodes come first
        return
    for version in sorted({edge["version"] for edge in running} - versions):
        names = ", ".join(edge["node"] for edge in running if edge["version"] == version)
        found = f"lanyinglog differs: {version}: {names}; {next(iter(versions))}: the nodes"
        yield Finding("versions", None, False, found, "finish the upgrade: restart the edges one at a time")
