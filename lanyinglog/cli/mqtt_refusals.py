"""Collects the recent refusals of MQTT clients from all nodes and edges, for ``mqtt list`` and ``doctor``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from lanyinglog.cli.connect import Client
from lanyinglog.diagnostics.mqtt_checks import merge_refusals
from lanyinglog.errors import Forbidden, LanyingError


def collect_refusals(
    client: Client, statuses: Sequence[Mapping[str, Any]], *, through_edge: bool
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Returns the recent refusals of MQTT clients, newest first, and why some processes are missing. ``statuses`` are
    those of the nodes.
    """
    healths = [status.get("health") or {} for status in statuses]
    # Only what can have an answer is asked, so a cluster without MQTT is left alone.
    is_asked = {
        "mqtt_refusals": through_edge or any(health.get("mqtt", {}).get("refusals") for health in healths),
        "edge_mqtt_refusals": through_edge or any(health.get("edges") for health in healths),
    }
    rows: list[dict[str, Any]] = []
    silent = {"the followers": "--server names an edge"} if through_edge else {}
    silent |= {status["client"]: "it did not answer" for status in statuses if status.get("role") == "unreachable"}
    for verb in (verb for verb, wanted in is_asked.items() if wanted):
        try:
            answer = client.ask(verb)
        except LanyingError as error:
            why = "that needs the right admin" if isinstance(error, Forbidden) else error.message
            answer = {"rows": [], "silent": {"the edges" if verb.startswith("edge") else "the nodes": why}}
        rows += answer["rows"]
        silent |= answer.get("silent", {})
    return merge_refusals(rows), silent
