"""The checks of MQTT for `lanyinglog doctor` and the dashboard, as pure functions like those of `checks`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.format.escaping import command
from lanyinglog.format.mqtt_sessions import SESSIONS_MAX

SESSIONS_SHARE_MAX = 0.8
"""Warn when the sessions have reached this share of their limit."""


def mqtt_findings(reports: Sequence[NodeReport]) -> Iterator[tuple[str | None, str, str | None]]:
    """The node, text and advice of each finding. There is none while the log has no MQTT session."""
    known = {one.node: one.health["mqtt"] for one in reports if one.health.get("mqtt")}
    sessions = max((one["sessions"] for one in known.values()), default=0)
    if not sessions:
        return
    connected = sum(one["connections"] for one in known.values())
    if any(one.health.get("edges") for one in reports):  # only the log knows of their clients
        connected = max(one["sessions_online"] for one in known.values())
    found = f"sessions: {sessions:,}, connected: {connected:,}"
    if sessions >= SESSIONS_SHARE_MAX * SESSIONS_MAX:
        advice = f"remove those that no client resumes ({command('mqtt list')}), or have clients set a shorter expiry"
        yield None, f"{found}; at {SESSIONS_MAX:,} sessions new clients are refused", advice
    else:
        yield None, found, None
    listening = {node for node, one in known.items() if one["address"] or one["tls_address"]}
    for node, one in known.items():
        if listening and node not in listening:
            advice = "set mqtt_listen or mqtt_tls_listen, or free that port, and restart the node"
            yield node, "it has no MQTT port, so clients of the other nodes can't fail over to it", advice
        if one["gaps"]:
            yield node, *describe_gaps(one["gaps"], "node")


def describe_gaps(gaps: int, server: str) -> tuple[str, str]:
    """The text and advice for the ``gaps`` that a node or an edge has counted."""
    found = f"retention has overtaken sessions since this {server} started ({gaps:,} in all)"
    return found, f"see {command('mqtt list')}; keep messages for as long as clients stay offline"
