"""The checks of MQTT for `lanyinglog doctor` and the dashboard, as pure functions like those of `checks`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Any

from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.format.mqtt_sessions import SESSIONS_MAX
from lanyinglog.text.escaping import command

SESSIONS_SHARE_MAX = 0.8
"""Warn when the sessions have reached this share of their limit."""
REFUSAL_FAILS_S = 300
"""A refusal fails the check for this long, and is only shown afterwards."""
REFUSALS_SHOWN = 10
_SAME_REFUSAL = ("owner", "user_name", "action", "reason", "topic", "why")
_REFUSED = {
    "connect": "was refused",
    "publish": "was refused a publish to",
    "subscribe": "was refused a subscription to",
    "will": "was refused its will to",
    "takeover": "was disconnected",
}


def mqtt_findings(reports: Sequence[NodeReport]) -> Iterator[tuple[str | None, str, str | None]]:
    """Checks the MQTT sessions and ports of the nodes, and yields the node, text and advice of each finding. There is
    none while the log has no MQTT session.
    """
    known = {report.node: report.health["mqtt"] for report in reports if report.health.get("mqtt")}
    sessions = max((mqtt["sessions"] for mqtt in known.values()), default=0)
    if not sessions:
        return
    connected = sum(mqtt["connections"] for mqtt in known.values())
    if any(report.health.get("edges") for report in reports):  # only the log knows of their clients
        connected = max(mqtt["sessions_online"] for mqtt in known.values())
    found = f"sessions: {sessions:,}, connected: {connected:,}"
    if sessions >= SESSIONS_SHARE_MAX * SESSIONS_MAX:
        advice = f"remove those that no client resumes ({command('mqtt list')}), or have clients set a shorter expiry"
        yield None, f"{found}; at {SESSIONS_MAX:,} sessions new clients are refused", advice
    else:
        yield None, found, None
    listening = {node for node, mqtt in known.items() if mqtt["address"] or mqtt["tls_address"]}
    for node, mqtt in known.items():
        if listening and node not in listening:
            advice = "set mqtt_listen or mqtt_tls_listen, or free that port, and restart the node"
            yield node, "it has no MQTT port, so clients of the other nodes can't fail over to it", advice
        if mqtt["gaps"]:
            yield node, *describe_gaps(mqtt["gaps"], "node")


def merge_refusals(rows: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Merges the rows of ``mqtt_refusals`` from all processes into one for each refusal, newest first.

    A client that tries each has one row for all, and so have the clients that fail to sign in under one user name.
    """
    merged: dict[tuple[object, ...], dict[str, Any]] = {}
    for row in sorted(rows, key=lambda row: (row["ago_s"], -row["number"])):
        client = row["client_id"], row["address"].rpartition(":")[0]
        is_shared = row["owner"] is None and row["user_name"]
        same = (*(row[name] for name in _SAME_REFUSAL), None if is_shared else client)
        shown = {name: value for name, value in row.items() if name not in ("number", "place", "edge", "process")}
        node = row.get("edge") or row["node"]
        known = merged.setdefault(same, shown | {"node": node, "count": 0})
        known["count"] += row["count"]
        is_another = client != (known["client_id"], known["address"].rpartition(":")[0])
        known["several_clients"] |= row["several_clients"] or is_another
    return list(merged.values())


def describe_refusal(row: Mapping[str, Any]) -> str:
    who = f"the client {row['client_id']!r}" if row["client_id"] else "a client"
    if row["owner"]:
        who += f" of {row['owner']}"
    elif row["user_name"]:
        who += f" with the user name {row['user_name']!r}"
    who += f" from {row['address']}" if row["address"] else ""
    what = _REFUSED.get(row["action"], "was refused") + (f" {row['topic']!r}" if row["topic"] else "")
    times = "" if row["count"] == 1 else f"{row['count']:,} times, last "
    if row["several_clients"]:
        who, what = f"several clients with the user name {row['user_name']!r}", "were refused"
        times += f"{row['client_id']!r} from {row['address']}, "
    return f"{who} {what} ({times}{timedelta(seconds=row['ago_s'])} ago): {row['why']}"


def refusal_findings(rows: Sequence[Mapping[str, Any]]) -> Iterator[tuple[str | None, bool, str, str]]:
    """Yields a finding for the most important of the merged refusals in ``rows``: its node, whether it is harmless, its
    text and its advice.

    Addresses take turns, and so do the clients at each, so that a noisy one hides no other.
    """
    turns: Counter[object] = Counter()
    ranked = []
    for row in rows:
        host = row["address"].rpartition(":")[0]
        client = host, row["owner"], row["user_name"], row["client_id"]
        turns.update([client, client[:3], host])
        is_harmless = row["routine"] or row["ago_s"] >= REFUSAL_FAILS_S
        ranked.append(((is_harmless, turns[client], turns[client[:3]], turns[host]), row))
    ranked.sort(key=lambda pair: pair[0])
    for (is_harmless, *_), row in ranked[:REFUSALS_SHOWN]:
        yield row["node"], is_harmless, describe_refusal(row), row["remedy"]
    if (more := len(rows) - REFUSALS_SHOWN) > 0:
        yield None, True, f"there are {more:,} more", f"see {command('mqtt list', options=['--refusals'])}"


def describe_gaps(gaps: int, server: str) -> tuple[str, str]:
    """The text and advice for the ``gaps`` that a node or an edge has counted."""
    found = f"retention has overtaken sessions since this {server} started ({gaps:,} in all)"
    return found, f"see {command('mqtt list')}; keep messages for as long as clients stay offline"
