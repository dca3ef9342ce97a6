"""The health checks of the logs other than ``main``. A cluster with one log has no such finding.

Each log is a Raft group of its own, so most checks of `checks` apply to it. Those of the machines (clocks, free space,
versions) are not repeated, and neither is a node that is down altogether, while the log has a quorum without it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from lanyinglog.diagnostics import checks
from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.edge_checks import check_outdated
from lanyinglog.diagnostics.log_table import SurveyedLog, leader_of
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.diagnostics.quorum import UNREACHABLE, has_quorum, refused_as_full, voting
from lanyinglog.diagnostics.reports import (
    LogProcessRow,
    NodeRow,
)
from lanyinglog.format.routes import MAIN

RESTARTS_MIN = 3
SETTLED_S = 60
"""A process that was restarted `RESTARTS_MIN` times is reported until it has run this long."""


def log_findings(main: Sequence[NodeRow], nodes: Sequence[NodeReport], logs: Sequence[SurveyedLog]) -> list[Finding]:
    """Runs the health checks of the logs other than ``main``, and returns their findings. ``main`` are the rows of
    ``main``, and ``nodes`` their reports.
    """
    down = {row["node"] for row in main if row["role"] == UNREACHABLE}
    found = [finding for log in logs for finding in of_log(log.name, _check_log(log, down))]
    if logs and all(has_quorum(log.rows) for log in logs):
        if len(logs) == 1:
            count = f"the log {logs[0].name} has"
        else:
            count = f"all {len(logs)} other logs have"
        found.append(Finding("logs", None, True, f"{count} a leader"))
    if logs and has_quorum(main) and all(finding.ok for finding in found) and not down:
        found.append(check_leaders({MAIN: main} | {log.name: log.rows for log in logs}))
    return found + list(_check_directories(nodes))


def of_log(name: str, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Those of ``findings`` that fail or advise, with the name of their log in their text and in their commands."""
    for finding in findings:
        if finding.advice or not finding.ok:
            advice = finding.advice and re.sub(r"cluster (add|remove)", rf"\g<0> --log {name} NODE", finding.advice)
            advice = advice and re.sub(r"log set|lanyinglog group remove", rf"\g<0> --log {name}", advice)
            yield replace(finding, found=f"log {name}: {finding.found}", advice=advice)


def _check_log(log: SurveyedLog, down: set[str]) -> Iterator[Finding]:
    rows = {row["node"]: row for row in log.rows}
    explained = down | log.processes.keys()  # by the quorum of main, or by `_check_process`
    is_explained = all(row["node"] in explained for row in voting(log.rows) if row["role"] == UNREACHABLE)
    for finding in checks.check_quorum(log.rows):
        if finding.check != "quorum" or not (is_explained and has_quorum(log.rows)):
            yield finding
    for node, process in log.processes.items():
        if node not in refused_as_full(log.rows):
            yield from _check_process(node, process, answers=rows[node]["role"] != UNREACHABLE)
    yield from checks.check_connections(log.rows, log.reports)
    yield from checks.check_full(log.rows, log.reports)
    yield from checks.check_non_members(log.rows)
    yield from checks.check_zones(log.rows)
    yield from checks.check_log_time(log.reports)
    yield from check_outdated(log.reports)
    for report in log.reports:
        yield from checks.check_limits(report)
        yield from checks.check_expiring_clients(report.node, report.health.get("expiring_clients"))
        yield from checks.check_stuck(report.node, report.health.get("stuck"))
    yield from (
        finding for report in log.reports for finding in checks.check_disk(report) if finding.check == "disk speed"
    )


def _check_process(node: str, process: LogProcessRow, *, answers: bool) -> Iterator[Finding]:
    state, restarts, why = process["state"], process["restarts"], process["why"]
    history = ""
    if restarts or why:
        history = f"; restarts: {restarts:,}, last exit: {why or 'no reason known'}"
    advice = "read the node's log, which has the lines of this process too"
    if state == "running" and not answers:
        found = f"its process {process['pid']} runs, but does not answer at {process['client']}{history}"
        advice = f"check that this port is reachable from here. If the process is frozen, kill it: {node} restarts it"
    elif state in ("starting", "restarting") and not answers:
        found = f"its process is {state}{history}"
    elif not answers:
        found = f"its process is not started: {why}"
        advice = "see that main has a leader, and read the node's log"
    elif restarts >= RESTARTS_MIN and (process["up_s"] or 0) < SETTLED_S:
        found = f"its process keeps restarting{history}"
    else:
        return
    yield Finding("log process", node, False, found, advice)


def _check_directories(nodes: Sequence[NodeReport]) -> Iterator[Finding]:
    for node in nodes:
        for process in node.health.get("logs", ()):
            if process["state"] != "unknown":
                continue
            advice = (
                "delete it if the node has left that log. If main was restored from before the log was created, move"
                " it out of the data directory, and see docs/backup.md"
            )
            yield Finding("log directory", node.node, False, str(process["why"]), advice)


def check_leaders(logs: Mapping[str, Sequence[NodeRow]]) -> Finding:
    """Checks that the logs' leaders are spread evenly: it fails if handing one log to another of its voters would
    spread them better. All logs must have a leader.
    """
    leaders = {name: str(leader_of(rows)) for name, rows in logs.items()}
    voters = {name: [row["node"] for row in voting(rows)] for name, rows in logs.items()}
    counts = Counter(dict.fromkeys((node for nodes in voters.values() for node in nodes), 0))
    counts.update(leaders.values())
    listed = ", ".join(f"{node} {count}" for node, count in sorted(counts.items()))
    moves = [(counts[leaders[name]] - counts[node], name != MAIN, name, node) for name in logs for node in voters[name]]
    difference, _, name, node = max(moves)
    if difference <= 1:
        return Finding("leaders", None, True, f"leaders are spread evenly: {listed}")
    advice = (
        "wait: a log returns to its node once that has been healthy for 30 s. If this stays, check the"
        " setting preferred, or run"
        f" lanyinglog cluster transfer --log {name} --to {node}"
    )
    return Finding("leaders", None, False, f"leaders are uneven, so {leaders[name]} does most work: {listed}", advice)
