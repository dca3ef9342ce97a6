"""Finds errors, and elections without a cause, in what the processes have logged (docs/log-events.md)."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from lanyinglog.log_throttle import LOG_INTERVAL_S

CAUSES = ("handed_over", "disk_handover", "disk_stalled", "tls_connections_closed")
CAUSE_S = 8.0
"""An event explains a new term that begins this close to it."""


def _events(text: str) -> Iterator[dict[str, Any]]:
    for line in text.splitlines():
        with suppress(ValueError):
            event = {"log": "main"} | json.loads(line)
            yield event | {"at": datetime.fromisoformat(event["timestamp"]).timestamp()}


def errors(logs: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """The kind and the text of each error or traceback. ``logs`` has the text of each process."""
    for name, text in logs.items():
        if (at := text.find("Traceback (most")) >= 0:
            yield f"traceback of {name}", text[at : at + 4_000]
        for event in _events(text):
            if event["level"] in ("error", "critical") and event["event"] != "disk_stalled":  # that is the machine
                yield f"logged {event['event']}", f"{name}: {event}"


def elections_without_cause(
    logs: Mapping[str, str], restarts: Sequence[tuple[float, float]]
) -> Iterator[tuple[float, str]]:
    """The time of each by the wall clock, and its description.

    The causes are a log's start, a node's restart, `CAUSES`, and a stall that is not the node's own work.
    """
    events = sorted((event for text in logs.values() for event in _events(text)), key=lambda event: event["at"])
    terms: dict[str, int] = {}
    for event in events:
        log, at = event["log"], event["at"]
        if event["event"] != "leader" or not event["leader"] or event["term"] <= terms.setdefault(log, event["term"]):
            continue
        terms[log] = event["term"]
        is_explained = any(one["log"] == log and _explains(one, at) for one in events)
        if not is_explained and not any(a <= at <= b for a, b in restarts):
            yield at, f"{event['leader']} won term {event['term']} of {log} at {event['timestamp']}"


def _explains(event: Mapping[str, Any], at: float) -> bool:
    is_stall = event["event"] == "event_loop_stalled" and event["cause"] != "cpu"
    # After a process has waited for a core, it does not log the next such stalls.
    unlogged_s = LOG_INTERVAL_S if is_stall and event["cause"] == "waiting" else 0
    return (is_stall or event["event"] in CAUSES) and -CAUSE_S <= at - event["at"] <= CAUSE_S + unlogged_s
