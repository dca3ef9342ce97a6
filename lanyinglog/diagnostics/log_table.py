"""Builds the rows of the logs other than ``main``, from what their processes and their nodes report.

A log's process has the same status as a node. The node that supervises it adds what the process can't say itself:
whether it runs, how often it was restarted, and why. The state ``unknown`` is that of a directory which no log uses.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from lanyinglog.client.network.failures import NodeFailure
from lanyinglog.diagnostics.node_table import NodeReport, rows_from, silent_row, with_lag
from lanyinglog.diagnostics.quorum import UNREACHABLE
from lanyinglog.diagnostics.reports import (
    LogProcessRow,
    NodeRow,
)


@dataclass(frozen=True, slots=True)
class SurveyedLog:
    """What a survey has found of one log other than ``main``.

    ``rows`` are as those of `node_table`, with ``log`` and ``restarts``. ``processes`` has each node's entry for the
    log in its ``health``.
    """

    name: str
    reports: Sequence[NodeReport]
    rows: Sequence[NodeRow]
    processes: Mapping[str, LogProcessRow]


def addresses_by_log(nodes: Sequence[NodeReport]) -> dict[str, list[str]]:
    """The client addresses of the processes of each log other than ``main``, sorted by the logs' names."""
    found: dict[str, list[str]] = {}
    for process in (
        process for node in nodes for process in node.health.get("logs", ()) if process["state"] != "unknown"
    ):
        found.setdefault(process["log"], []).extend(filter(None, [process["client"]]))
    return {name: found[name] for name in sorted(found, key=lambda name: (name.partition(".")[0], len(name), name))}


def surveyed_log(
    name: str, reports: Sequence[NodeReport], silent: Mapping[str, NodeFailure], nodes: Sequence[NodeReport]
) -> SurveyedLog:
    """The state of the log ``name``. ``reports`` are those of its processes, and ``nodes`` those of ``main``."""
    processes = {
        node.node: process
        for node in nodes
        for process in node.health.get("logs", ())
        if process["log"] == name and process["state"] != "unknown"
    }
    rows = {row["node"]: row for row in rows_from(reports, silent)}
    for node, process in processes.items():
        row = rows.setdefault(node, silent_row(node, process["client"], "it did not answer"))
        if row["role"] == UNREACHABLE:
            row["pid"], row["client"] = process["pid"], row["client"] or process["client"]
            row["why"] = row["why"] if process["state"] == "running" else f"its process is {_state_of(process)}"
    for node, row in rows.items():
        row |= {"log": name, "restarts": processes[node]["restarts"] if node in processes else None}
    return SurveyedLog(name, reports, with_lag([rows[node] for node in sorted(rows)]), processes)


def _state_of(process: LogProcessRow) -> str:
    return process["state"] if process["state"] in ("starting", "restarting") else "not started"


def leader_of(rows: Sequence[NodeRow]) -> str | None:
    leaders = [row for row in rows if row["role"] == "leader"]
    return max(leaders, key=lambda row: row["term"] or 0)["node"] if leaders else None
