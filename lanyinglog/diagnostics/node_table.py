"""Builds the table of a cluster's nodes from what the reachable nodes report about themselves and their peers.

Unreachable nodes get a row too. `quorum` evaluates the rows, and the CLI and the dashboard show them.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import cast

from lanyinglog.client.network.connection import ask_status
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.diagnostics.quorum import DIVERGED, UNREACHABLE
from lanyinglog.diagnostics.reports import (
    HealthReport,
    NodeRow,
    StatusReport,
    node_row,
)
from lanyinglog.net.address import Address

COLUMNS = ("node", "pid", "client", "peer", "role", "term", "commit", "applied", "last_seq", "lag")


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A node's status, and how far its clock is ahead of this one's, give or take ``error_ms``."""

    status: StatusReport
    clock_ms: float | None
    error_ms: float
    certificate_days: float | None = None
    """Days until its certificate expires; None without TLS."""
    address: Address | None = None
    """Where it has answered."""

    @property
    def node(self) -> str:
        return str(self.status["node"])

    @property
    def health(self) -> HealthReport:
        return self.status.get("health") or {}


async def ask_report(servers: Servers, link: Multiplexer) -> NodeReport:
    """Requests a node's status, and estimates its clock offset. ``link`` is already established, so the time taken is
    the network's round trip.
    """
    before_ns = time.time_ns()
    status = cast(StatusReport, await ask_status(link, servers.log))
    after_ns = time.time_ns()
    clock_ns = (status.get("health") or {}).get("clock_ns")
    clock_ms = None if clock_ns is None else (clock_ns - (before_ns + after_ns) / 2) / 1e6
    days = None if link.conn.certificate_ends is None else (link.conn.certificate_ends - after_ns / 1e9) / 86_400
    return NodeReport(
        {**status, "cluster": link.welcome.cluster}, clock_ms, (after_ns - before_ns) / 2e6, days, link.address
    )


def rows_from(reports: Sequence[NodeReport], silent: Mapping[str, NodeFailure]) -> list[NodeRow]:
    """One row for each node mentioned in ``reports``, sorted by name.

    ``silent`` has the reason for each client address that did not answer.
    """
    found = {report.node: node_row(report.status) for report in reports}
    clients: dict[str, str | None] = {}
    zones: dict[str, str | None] = {}
    for report in reports:
        if fenced_by := report.health.get("fenced_by"):
            found[report.node]["fenced_by"] = fenced_by
        if refused := report.health.get("refused"):
            found[report.node]["refused"] = refused
        if not_ready := report.health.get("not_ready"):
            found[report.node]["not_ready"] = not_ready
        for name, peer in report.status.get("peers", {}).items():
            clients[name] = clients.get(name) or peer.get("client")
            zones[name] = zones.get(name) or peer.get("zone")
    for name in clients.keys() - found.keys():
        client = clients[name]
        if not client:
            why = "address unknown"
        elif client in silent:
            why = silent[client].text.removeprefix(f"{client} ")
        else:
            why = "it did not answer"
        found[name] = silent_row(name, client, why) | {"zone": zones[name]}
    for address, failure in silent.items():
        if failure.kind is FailureKind.DIVERGED:
            found[address] = node_row({"node": address, "client": address, "role": DIVERGED}, failure.text)
    return with_lag([found[name] for name in sorted(found)])


def silent_row(node: str, client: str | None, why: str) -> NodeRow:
    """The row of an unreachable node. Fields that only the node itself knows are None."""
    return node_row({"node": node, "client": client, "role": UNREACHABLE}, why)


def columns(rows: Sequence[Mapping[str, object]]) -> tuple[str, ...]:
    """The columns of the table of ``rows``: `COLUMNS`, with the log first and the zone beside the node's name if any
    row has them.
    """
    logs = ("log",) if any("log" in row for row in rows) else ()
    has_zones = any(row.get("zone") for row in rows)
    return (*logs, "node", "zone", *COLUMNS[1:]) if has_zones else (*logs, *COLUMNS)


def with_lag(rows: list[NodeRow]) -> list[NodeRow]:
    """Adds ``lag`` to ``rows``: how many messages each node is behind the most advanced one."""
    newest = max((row["last_seq"] for row in rows if row["last_seq"] is not None), default=0)
    for row in rows:
        row["lag"] = None if row["last_seq"] is None else newest - row["last_seq"]
    return rows
