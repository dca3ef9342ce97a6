"""The work of ``log compact``: requests compaction, waits for the nodes, and reports the result.

The request is in the log, so every node carries it out, whether or not this command waits. The wait ends when each
node has finished or is down, or when no unfinished node has made progress for the timeout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from lanyinglog.cli.connect import Client, connect, names_of
from lanyinglog.cli.survey import survey_at, with_log_name
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import shown_size
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.diagnostics.reports import CompactionReport, NodeRow
from lanyinglog.errors import BadRequest, ConfigError, LanyingError, Unavailable, UnsupportedVersion
from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address

POLL_S = 0.5
DOWN_S = 5.0
"""A node is down once it has not answered for this long. A busy one may miss a single poll."""
NOTE_S = 3.0
"""The time between two lines of progress."""
_COLUMNS = ("log", "before", "after", "freed", "finished", "missing")
_STAGES = {
    "compacting": "it is compacting entries",
    "cleaning": "it is cleaning blocks",
    "overwriting": "it is overwriting the freed pages",
    "indexing": "it is cleaning the topic index",
}


@dataclass
class NodeWait:
    """What is known of one node's work on a request. ``doing`` says as a clause what it does, or why it does not."""

    answered_at: float
    doing: str = ""
    is_finished: bool = False
    is_down: bool = False
    marks: set[object] = field(default_factory=set)
    """All its reports of progress, so that a node which starts over and over does not seem to advance."""


class RequestWait:
    """Follows the nodes of one log through the compaction ``request``. It has no clock and no I/O."""

    def __init__(self, request: int, now: float) -> None:
        self.request = request
        self.nodes: dict[str, NodeWait] = {}
        self.progressed_at = now

    def note(self, reports: Sequence[NodeReport], rows: Sequence[NodeRow], now: float) -> None:
        """Takes one poll: the ``reports`` of the nodes that have answered, and the ``rows`` of all that are known."""
        answers = {report.node: report for report in reports}
        reasons = {row["node"]: row.get("why") for row in rows}
        for name in reasons:
            self.nodes.setdefault(name, NodeWait(now))
        for name, node in self.nodes.items():
            if node.is_finished:
                continue
            if name in answers:
                self._note_answer(node, answers[name], now)
            else:
                node.doing = reasons.get(name) or "it did not answer"
                node.is_down = now - node.answered_at >= DOWN_S

    def _note_answer(self, node: NodeWait, report: NodeReport, now: float) -> None:
        node.answered_at, node.is_down = now, False
        state = report.health.get("compaction", CompactionReport(finished=0))
        applied = report.status.get("applied", 0)
        mark: object
        if state["finished"] >= self.request:
            node.is_finished, mark = True, "finished"
        elif applied < self.request or "stage" not in state:
            node.doing = report.status.get("catch_up") or "it has not applied the request"
            # A snapshot moves no index until it is complete, but it changes the text, or grows the file.
            mark = (min(applied, self.request), node.doing, report.status.get("file_bytes"))
        elif state["problem"]:
            node.doing = state["problem"]
            return
        else:
            node.doing = _STAGES.get(state["stage"], state["stage"])
            mark = (state["stage"], state["progress"])
        if mark not in node.marks:
            node.marks.add(mark)
            self.progressed_at = now

    def is_over(self, now: float, timeout_s: float) -> bool:
        """Whether each node has finished or is down, or none has made progress for ``timeout_s``."""
        if self.nodes and all(node.is_finished or node.is_down for node in self.nodes.values()):
            return True
        return now - self.progressed_at > timeout_s

    def finished(self) -> list[str]:
        return sorted(name for name, node in self.nodes.items() if node.is_finished)

    def missing(self) -> list[dict[str, str]]:
        """A row for each node that has not finished."""
        return [
            {"node": name, "state": "down" if node.is_down else "unfinished", "why": node.doing}
            for name, node in sorted(self.nodes.items())
            if not node.is_finished
        ]


def compact(servers: Sequence[Address], name: str | None, *, timeout_s: float, form: str) -> None:
    """Compacts all parts of the log ``name``, and prints the result. Raises `Unavailable` after that if a node has not
    finished.
    """
    with connect(servers, timeout_s=timeout_s, form=form) as client:
        rows = _compact(client, servers, names_of(client, name), timeout_s=timeout_s, form=form)
    _print(rows, form)
    missing = []
    for row in rows:
        missing += [with_log_name(row["log"], _in_words(node, timeout_s)) for node in row["missing"]]
        if not row["finished"] and not row["missing"]:
            missing.append(with_log_name(row["log"], "no node answers"))
    if missing:
        error = Unavailable(f"some nodes may still have the data: {'; '.join(missing)}")
        error.advice = "each node carries out the request by itself as soon as it can: run this command again to check"
        raise error


def _compact(
    client: Client, servers: Sequence[Address], logs: Sequence[str], *, timeout_s: float, form: str
) -> list[dict[str, Any]]:
    """Requests compaction of ``logs``, waits for the nodes, and returns a row for each log."""
    before = {log: client.log(log).log_info() for log in logs}
    first_survey, _ = survey_at(servers, only=MAIN)
    if first_survey.through_edge:
        raise ConfigError("an edge can't say when the nodes have finished: give the address of a node in --server")
    waits = {log: RequestWait(_request(client.log(log), before[log]), time.monotonic()) for log in logs}
    _wait(servers, waits, timeout_s, _progress_printer(form))
    return [_result(client.log(log), before[log], wait) for log, wait in waits.items()]


def _request(client: Client, info: Mapping[str, Any]) -> int:
    """Requests compaction of the log of ``info``, and returns the request's index."""
    try:
        return int(client.ask("log_compact")["request"])
    except (UnsupportedVersion, BadRequest) as refusal:  # a leader of the previous release lacks the operation
        if info["level"] >= COMPACTION_SINCE:
            raise
        needs = f"compaction needs feature level {COMPACTION_SINCE}, and the log {info['log']} has {info['level']}"
        if isinstance(refusal, UnsupportedVersion):
            needs += f": {refusal.message}"
        error = UnsupportedVersion(needs)
        error.advice = "upgrade all nodes and edges, and then raise the level: see docs/upgrading.md#holding-the-level"
        raise error from None


def _wait(
    servers: Sequence[Address],
    waits: Mapping[str, RequestWait],
    timeout_s: float,
    on_poll: Callable[[Mapping[str, RequestWait]], None],
) -> None:
    """Polls the nodes until the wait of each log is over."""
    while True:
        polled = _poll(servers, list(waits))
        now = time.monotonic()
        for log, wait in waits.items():
            wait.note(*polled.get(log, ((), ())), now)
        if all(wait.is_over(now, timeout_s) for wait in waits.values()):
            return
        on_poll(waits)
        time.sleep(POLL_S)


def _poll(servers: Sequence[Address], logs: Sequence[str]) -> dict[str, tuple[Sequence[NodeReport], Sequence[NodeRow]]]:
    """The reports and rows of ``logs``, by name. It may have others too, and lacks those that no node answers for."""
    only = logs[0] if len(logs) == 1 else None
    try:
        found, rows = survey_at(servers, only=only)
    except Unavailable:
        return {}
    return {MAIN: (found.reports, rows)} | {log.name: (log.reports, log.rows) for log in found.logs}


def _progress_printer(form: str) -> Callable[[Mapping[str, RequestWait]], None]:
    """Returns a function that says every `NOTE_S` which nodes are awaited, if the output is for people."""
    began = noted_at = time.monotonic()

    def note(waits: Mapping[str, RequestWait]) -> None:
        nonlocal noted_at
        now = time.monotonic()
        if not output.is_table(form) or now - noted_at < NOTE_S:
            return
        noted_at = now
        awaited = [
            with_log_name(log, f"{node['node']} ({node['why']})")
            for log, wait in waits.items()
            for node in wait.missing()
            if node["state"] != "down"
        ]
        output.note(f"lanyinglog: after {now - began:.0f} s: waiting for {', '.join(awaited) or 'an answer'}")

    return note


def _result(client: Client, before: Mapping[str, Any], wait: RequestWait) -> dict[str, Any]:
    after = freed = None
    with suppress(LanyingError):  # the nodes' results matter more, and explain why there is no leader
        after = client.log_info()["bytes"]
        freed = max(0, before["bytes"] - after)
    return {
        "log": before["log"],
        "request": wait.request,
        "bytes_before": before["bytes"],
        "bytes_after": after,
        "bytes_freed": freed,
        "finished": wait.finished(),
        "missing": wait.missing(),
    }


def _print(rows: Sequence[Mapping[str, Any]], form: str) -> None:
    if output.is_table(form):
        rows = [
            {
                "log": row["log"],
                **{name: shown_size(row[f"bytes_{name}"]) for name in ("before", "after", "freed")},
                "finished": ", ".join(row["finished"]) or None,
                "missing": ", ".join(node["node"] for node in row["missing"]) or None,
            }
            for row in rows
        ]
    output.print_rows(rows, _COLUMNS, form=form)


def _in_words(node: Mapping[str, str], timeout_s: float) -> str:
    if node["state"] == "down":
        return f"{node['node']} is down ({node['why']})"
    return f"{node['node']} has made no progress for {timeout_s:g} s ({node['why']})"
