"""The metrics of a node for Prometheus, and its health checks (docs/monitoring.md).

Metrics are read from the node's state when Prometheus asks, so they cost a message nothing. Names and units follow
Prometheus' conventions: seconds, bytes, and ``_total`` for a number that only grows.

The series of the other logs have the label ``log``. Those of ``main`` have none, so a new log does not rename them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any

from prometheus_client.core import HistogramMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector

from lanyinglog.diagnostics.edge_table import merge_edges
from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.metrics import probes
from lanyinglog.gateway.metrics.group_metrics import render_groups
from lanyinglog.gateway.metrics.joined_metrics import joined
from lanyinglog.gateway.metrics.metrics_port import Pages
from lanyinglog.groups.group_census import Census
from lanyinglog.log.histogram import Histogram
from lanyinglog.log.status import Figures, NodeStatus
from lanyinglog.process.child_calls import ChildHandlers
from lanyinglog.process.metrics import (
    Rendered,
    counter,
    counters,
    gauge,
    gauges,
    of_this_process,
    render,
    stuck_metric,
)

ROLES = ("leader", "candidate", "follower", "learner", "stranger")


AskLogs = Callable[[str], Awaitable[Mapping[str, Any]]]
"""Calls a handler of `answers` in each other log's process. The result is None for those that do not answer."""
AskGroups = Callable[[], Awaitable[Census | None]]
"""`GroupCensus.newest`."""


async def _no_groups() -> None:
    return None


async def _no_logs(_: str) -> Mapping[str, Any]:
    return {}


def routes(
    read: Callable[[], Figures], *others: Collector, ask_logs: AskLogs = _no_logs, ask_groups: AskGroups = _no_groups
) -> Pages:
    """The routes of the metrics port. Each request calls ``read`` for the current values."""

    async def metrics() -> Response:
        of_groups = await render_groups(await ask_groups())
        of_logs, figures = await ask_logs("metrics"), read()
        own = [*_of_log(figures), *_log_processes(figures.status, of_logs), *_edges(figures)]
        own += [metric for collector in others for metric in collector.collect()]
        return joined([render([*own, *of_this_process()]), of_groups, *filter(None, of_logs.values())])

    async def ready(role: str | None = None) -> Response:
        return probes.ready(read().status.replica, role)

    async def all_ready() -> Response:
        for log, why in (await ask_logs("why_not_ready")).items():
            if why != "":
                return probes.not_ready(f"log {log}: {why or 'its process does not answer'}")
        return await ready()

    return {
        "/metrics": metrics,
        "/live": probes.live,
        "/ready": ready,
        "/ready?role=follower": partial(ready, "follower"),
        "/ready?logs=all": all_ready,
    }


def answers(read: Callable[[], Figures], ask_groups: AskGroups = _no_groups) -> ChildHandlers:
    """Returns the handlers with which the process of another log gives its metrics and readiness to its node, which
    serves the metrics port.
    """

    async def metrics() -> Rendered:
        figures = read()
        own = render([*_of_log(figures), *of_this_process()], log=figures.status.log)
        return {**own, **await render_groups(await ask_groups(), log=figures.status.log)}

    async def why_not_ready() -> str:
        return probes.why_not_ready(read().status.replica) or ""

    return {"metrics": metrics, "why_not_ready": why_not_ready}


def _of_log(figures: Figures) -> Iterator[Metric]:
    status = figures.status
    yield from _identity(status, figures)
    yield from _log(status, figures)
    yield from _peers(status)
    yield from _load(figures)
    yield from _disk(status, figures.writes)
    yield _stages(figures.stages)
    yield stuck_metric(status.health.get("stuck", ()))
    yield _histogram("event_loop_lag_seconds", "Delay with which the event loop runs a timer.", figures.loop_lag)
    yield _histogram("event_loop_lag_cpu_seconds", "CPU time within the event loop lag.", figures.loop_lag_cpu)


def _log_processes(status: NodeStatus, answered: Mapping[str, Any]) -> Iterator[Metric]:
    processes = [process for process in status.health.get("logs", ()) if process["state"] != "unknown"]
    if processes:
        up = {process["log"]: answered.get(process["log"]) is not None for process in processes}
        yield gauges("log_process_up", "1 if the log's process on this node has answered this scrape.", "log", up)
        restarts = {process["log"]: process["restarts"] for process in processes}
        yield counters("log_process_restarts", "Restarts of the log's process since the node started.", "log", restarts)


def _edges(figures: Figures) -> Iterator[Metric]:
    edges = merge_edges(figures.edges)
    if edges:
        up = {edge["node"]: edge["state"] == "serving" for edge in edges}
        yield gauges("edge_up", "1 if the edge reports to this node, and all its processes serve.", "edge", up)
        late = {edge["node"]: edge["late_s"] for edge in edges if edge["lag"] is not None}
        yield gauges("edge_lag_seconds", "How long the edge has lacked a message of this node.", "edge", late)


def _identity(status: NodeStatus, figures: Figures) -> Iterator[Metric]:
    health = status.health
    names = {"node": status.replica.node, "log": status.log} | {key: str(health[key]) for key in ("version", "engine")}
    names["zone"] = status.zone or ""
    yield InfoMetricFamily("lanyinglog_node", "Has the labels node, log, version, engine and zone.", names)
    roles = {role: status.replica.role == role for role in ROLES}
    text = "1 for the node's current role: leader, candidate, follower, learner or stranger (not a member)."
    yield gauges("role", text, "role", roles)
    kinds = list(status.replica.members.values())
    members = {kind: kinds.count(kind) for kind in ("voter", "learner")}
    yield gauges("members", "Cluster members known to this node: voter or learner.", "kind", members)
    yield gauge("has_leader", "1 if the node knows the current leader.", status.replica.leader is not None)
    text = "1 if the node knows a leader, is a member, has caught up, and its disk works."
    yield gauge("ready", text, probes.why_not_ready(status.replica) is None)
    text = "1 if the node is catching up after downtime or a disk loss."
    yield gauge("catching_up", text, status.replica.catch_up is not None)
    text = "The first seq at which this node's log differs from the majority's or, without one, its leader's, or 0."
    yield gauge("diverged_seq", text, health.get("diverged_seq", 0))
    if figures.certificate_ends is not None:
        text = "Expiry of the node's TLS certificate (Unix time), or 0 if peers already reject it."
        yield gauge("certificate_end_time_seconds", text, figures.certificate_ends)
        text = "Certificates of connected clients that expire soon, as far as doctor lists them."
        yield gauge("expiring_client_certificates", text, len(health.get("expiring_clients", ())))
    if "ca_ends" in health:
        yield gauge("ca_end_time_seconds", "Expiry of the CA of the node's certificate (Unix time).", health["ca_ends"])


def _log(status: NodeStatus, figures: Figures) -> Iterator[Metric]:
    yield gauge("term", "Current Raft term, which grows with every leader election.", status.replica.term)
    yield gauge("commit_index", "Index of the last entry known to be committed.", status.replica.commit)
    yield gauge("applied_index", "Index of the last applied entry.", status.replica.applied)
    yield gauge("durable_index", "Index of the last entry on this node's disk.", status.replica.durable)
    yield counter("messages", "Total messages appended to the log: the newest seq.", status.last_seq)
    yield counter("appended_bytes", "Total bytes of entries appended to the log.", figures.appended_bytes)
    yield gauge("first_seq", "Seq of the oldest retained message.", status.first_seq)
    yield gauge("kept_bytes", "Bytes of retained entries.", figures.kept_bytes)
    text = "Bytes beyond the retention limits that are kept for the group that lags most. Leader only."
    yield gauges("retention_held_bytes", text, "group", figures.held_bytes)
    text = "Retention rules whose messages are kept beyond their age for this group. Leader only."
    yield gauges("retention_held_rules", text, "group", figures.held_rules)
    yield gauge("tables", "Tables that had rows at the last checkpoint, at most 5 s ago.", len(figures.tables))
    yield gauge("table_rows", "Rows in all tables.", sum(table.rows for table in figures.tables))
    yield gauge("table_bytes", "Bytes of the rows in all tables.", sum(table.bytes for table in figures.tables))
    shares = {name: used / most for name, (used, most) in status.health.get("limits", {}).items()}
    yield gauges("limit_used_ratio", "Used share of a limit, such as store_bytes_max or logins.", "limit", shares)
    yield gauge("damaged_entries", "Corrupt entries awaiting repair, at most 16.", len(status.replica.damaged))


def _peers(status: NodeStatus) -> Iterator[Metric]:
    peers = sorted(status.replica.peers.items())
    connected = {name: peer.connected for name, peer in peers}
    yield gauges("peer_connected", "1 if the link to the peer is up.", "peer", connected)
    lags = {name: peer.lag for name, peer in peers if peer.lag is not None}
    yield gauges("peer_lag_entries", "Entries by which the peer is behind. Leader only.", "peer", lags)
    trips = {name: peer.round_trip_ms / 1000 for name, peer in peers if peer.round_trip_ms is not None}
    text = "Minimum round-trip time to the peer over the last minute."
    yield gauges("peer_round_trip_seconds", text, "peer", trips)


def _load(figures: Figures) -> Iterator[Metric]:
    yield gauge("client_connections", "Number of connected clients.", figures.connections)
    yield gauge("waiting_batches", "Number of batches waiting to be written.", figures.waiting_batches)
    yield gauge("waiting_bytes", "Bytes of batches waiting to be written.", figures.waiting_bytes)
    yield counters("refusals", "Requests rejected by access control or overload.", "reason", figures.rejections)


def _disk(status: NodeStatus, writes: Histogram) -> Iterator[Metric]:
    health = status.health
    yield gauge("storage_full", "1 if publishes are rejected because the disk is full.", status.storage_full)
    text = "Age of the disk write in progress, or 0. It grows while the disk hangs."
    yield gauge("write_pending_seconds", text, status.replica.write_pending_ms / 1000)
    yield gauge("file_bytes", "Size of the data file, excluding reserved space.", status.file_bytes)
    yield gauge("disk_bytes", "Size of the data file's file system.", health["disk_bytes"])
    yield gauge("disk_free_bytes", "Free space on the data file's file system.", health["disk_free_bytes"])
    yield _histogram("write_seconds", "Duration of log writes, including the sync.", writes)


def _stages(stages: Mapping[str, Histogram]) -> Metric:
    found = HistogramMetricFamily(
        "lanyinglog_stage_seconds", "Message latency inside the nodes, by stage.", labels=["stage"]
    )
    for stage, times in stages.items():
        found.add_metric([stage], _buckets(times), times.seconds)
    return found


def _buckets(times: Histogram) -> list[tuple[str, float]]:
    buckets: list[tuple[str, float]] = []
    for bound, count in times.cumulative():
        label = "+Inf" if bound is None else str(bound)
        buckets.append((label, count))
    return buckets


def _histogram(name: str, text: str, times: Histogram) -> Metric:
    return HistogramMetricFamily(f"lanyinglog_{name}", text, buckets=_buckets(times), sum_value=times.seconds)
