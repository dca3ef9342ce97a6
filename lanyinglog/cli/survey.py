"""Asks the nodes and edges of a cluster for their state, and waits until they are ready.

All nodes are queried concurrently through the client. `lanyinglog.diagnostics` turns the replies into rows and
evaluates them, and `status_table` prints them. The functions that ask run an event loop, and block until it ends.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import click

from lanyinglog.cli import tls_options
from lanyinglog.cli.connect import advice_for
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import ClusterDirectory
from lanyinglog.cli.local.edges import edges_of
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import NodeFailure
from lanyinglog.client.requests.calls import ask_each
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.edge_table import NOT_REPORTING, absent_edge
from lanyinglog.diagnostics.history_checks import check_histories
from lanyinglog.diagnostics.node_table import NodeReport, ask_report, rows_from, silent_row, with_lag
from lanyinglog.diagnostics.quorum import NO_RESPONSE, NOT_RUNNING, StartupCheck
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.diagnostics.state_checks import check_states
from lanyinglog.diagnostics.survey import ClusterSurvey, all_rows, edges_among, rows_by_log, survey
from lanyinglog.errors import Unavailable
from lanyinglog.format.comparison import STATE_READ_S_MAX
from lanyinglog.net.address import Address
from lanyinglog.wire.requests import DEFAULT_LOG

ANSWER_S = 2.0
"""How long to wait for a node: two election timeouts. A slower node could not lead either."""
_POLL_S = 0.1
T = TypeVar("T")
OnPoll = Callable[[Sequence[NodeRow | EdgeRow], str], None]
"""A callback that receives the rows of each poll, and what is still missing."""


def ask(
    servers: Sequence[Address], *, timeout_s: float = ANSWER_S, is_brief: bool = True
) -> tuple[list[NodeReport], dict[str, NodeFailure]]:
    """Queries every node of the cluster of ``servers``. Returns the reports, sorted by name, and the reason for each
    address that gave none. Raises `Unavailable` if no node answers. ``is_brief`` is that of `ask_each`.
    """
    nodes, silent = _run(servers, timeout_s, lambda known: ask_each(known, ask_report, timeout_s, is_brief=is_brief))
    return [answer for _, answer in nodes], silent


def _run(
    servers: Sequence[Address],
    timeout_s: float,
    query: Callable[[Servers], Coroutine[Any, Any, T]],
    log: str = DEFAULT_LOG,
    stall_s: float = Timing().stall_s,
) -> T:
    """Runs ``query`` in an event loop. If no node answers, the error gets advice that fits the command's options."""
    timing = Timing(connect_s=timeout_s, silence_s=timeout_s, stall_s=stall_s)
    known = Servers(servers, log=log, timing=timing, tls=tls_options.context())
    try:
        return asyncio.run(query(known))
    except Unavailable as error:
        error.advice = advice_for(servers, known.nodes.cause, context=click.get_current_context(silent=True))
        raise


def survey_at(
    servers: Sequence[Address], *, timeout_s: float = ANSWER_S, only: str | None = None
) -> tuple[ClusterSurvey, list[NodeRow]]:
    """Queries the nodes, the other logs and the edges of the cluster of ``servers``. Returns what they report, and the
    rows of ``main``. Raises `Unavailable` if no node answers. With ``only``, no other log but that is asked.
    """
    found = _run(servers, timeout_s, lambda known: survey(known, timeout_s, only=only))
    return found, rows_from(found.reports, found.silent)


def compare_nodes(log: str, reports: Sequence[NodeReport], timeout_s: float) -> list[Finding]:
    """Compares the copies of ``log`` on the nodes that gave ``reports``."""
    histories = _run((), timeout_s, lambda known: check_histories(known, reports), log)
    states = _run((), timeout_s, lambda known: check_states(known, reports), log, STATE_READ_S_MAX + timeout_s)
    return histories + states


def rows_at(servers: Sequence[Address], *, timeout_s: float = ANSWER_S) -> list[NodeRow]:
    """The rows of the cluster that ``servers`` belong to. `Unavailable` if no node answers."""
    return rows_from(*ask(servers, timeout_s=timeout_s))


def wait_until_ready(
    ask_all: Callable[[], Sequence[NodeRow | EdgeRow]],
    started: Iterable[str] = (),
    *,
    timeout_s: float,
    on_poll: OnPoll = lambda rows, missing: None,
) -> Sequence[NodeRow | EdgeRow]:
    """Polls ``ask_all`` until `quorum.StartupCheck` finds each log ready and the ``started`` edges serve, and returns
    the rows. Raises `Unavailable` after ``timeout_s`` without progress.
    """
    names = set(started)
    checks = {DEFAULT_LOG: StartupCheck(names, time.monotonic())}
    while True:
        try:
            rows = ask_all()
            missing = _missing(rows, checks, names)
        except Unavailable as error:
            rows = []
            missing = error.message
        on_poll(rows, missing or "nothing")
        if missing is None:
            return rows
        progressed_at = max(check.better_at for check in checks.values())
        if time.monotonic() - progressed_at > timeout_s:
            late = Unavailable(f"{missing}; no progress for {timeout_s:g} s")
            late.advice = "do not stop another node; check the nodes' logs, fix the cause, and run this command again"
            raise late
        time.sleep(_POLL_S)


def _missing(
    rows: Sequence[NodeRow | EdgeRow], checks: dict[str, StartupCheck], started: Collection[str]
) -> str | None:
    """The first thing that the cluster still lacks, or None if it is ready. Adds a check for each new log."""
    now = time.monotonic()
    problems = []
    for log, log_rows in rows_by_log(rows).items():  # each check must see each poll, because it notes the progress
        check = checks.setdefault(log, StartupCheck((), now))
        missing = check.missing(log_rows, now)
        if missing:
            problems.append(with_log_name(log, missing))
    for edge in edges_among(rows):
        if edge["node"] in started and edge["state"] != "serving":
            problems.append(f"the edge {edge['node']} is {edge['state']}")
    return next(iter(problems), None)


def with_log_name(log: str, text: str) -> str:
    """``text``, after the name of ``log`` unless that is ``main``."""
    if log == DEFAULT_LOG:
        return text
    return f"log {log}: {text}"


def ask_local(
    cluster: ClusterDirectory, *, timeout_s: float = ANSWER_S, is_brief: bool = False
) -> tuple[list[NodeReport], list[NodeRow]]:
    """The reports of the nodes of ``cluster``, and their rows, completed with addresses and pids from its directory.

    Stopped nodes are not queried, because another cluster may be using their ports.
    """
    found, rows = _ask_local(
        cluster, lambda servers: ClusterSurvey(*ask(servers, timeout_s=timeout_s, is_brief=is_brief))
    )
    return list(found.reports), rows


def rows_of_log(servers: Sequence[Address], log: str) -> list[NodeRow]:
    """The rows of ``log``, which is not ``main``. They are empty if no node that answers has it."""
    found = _run(servers, ANSWER_S, lambda known: survey(known, ANSWER_S, only=log, is_brief=True))
    return [row for log_survey in found.logs for row in log_survey.rows]


def survey_local(cluster: ClusterDirectory, *, timeout_s: float = ANSWER_S) -> tuple[ClusterSurvey, list[NodeRow]]:
    """Queries the nodes, the other logs and the edges of the local ``cluster``. Returns what they report, and the rows
    of ``main`` as `ask_local` gives them.
    """
    found, rows = _ask_local(cluster, lambda servers: survey_at(servers, timeout_s=timeout_s)[0])
    edges = list(found.edges)
    for edge in edges_of(cluster):
        pid = processes.running_pid(edge.data)
        has_reported = pid is not None and any(row["node"] == edge.node and row["pid"] == pid for row in edges)
        if has_reported:
            continue
        state = NOT_RUNNING if pid is None else NOT_REPORTING
        edges = [row for row in edges if row["node"] != edge.node]  # such a row is of an earlier process
        edges.append(absent_edge(edge.node, state, pid=pid, client=edge.client, web=edge.web))
    return replace(found, edges=sorted(edges, key=lambda row: row["node"])), rows


def _ask_local(
    cluster: ClusterDirectory, query: Callable[[Sequence[Address]], ClusterSurvey]
) -> tuple[ClusterSurvey, list[NodeRow]]:
    """Calls ``query`` with the addresses of the running members. The rows have each member, even if none answers."""
    running = processes.running(cluster.members)
    found = ClusterSurvey()
    problem = ""
    try:
        found = query([member.client for member in running])
    except Unavailable as error:
        problem = error.message  # it names the address of one member, and then why that gave no answer
    rows = {row["node"]: row for row in rows_from(found.reports, found.silent)}
    for member in cluster.members:
        if member.node not in rows:
            why = problem.partition(f"{member.client} ")[2] or NO_RESPONSE
            rows[member.node] = silent_row(member.node, None, why)
        row = rows[member.node]
        row["client"] = row["client"] or str(member.client)
        row["peer"] = row["peer"] or str(member.peer)
        row["pid"] = row["pid"] or processes.running_pid(member.data)
        if member not in running:
            row["why"] = NOT_RUNNING
    return found, with_lag([rows[name] for name in sorted(rows)])


def rows_of(cluster: ClusterDirectory, *, timeout_s: float = ANSWER_S) -> list[NodeRow]:
    """The rows of ``main``, one for each node of ``cluster``."""
    _, rows = ask_local(cluster, timeout_s=timeout_s)
    return rows


def all_rows_of(cluster: ClusterDirectory, *, timeout_s: float = ANSWER_S) -> Sequence[NodeRow | EdgeRow]:
    """The rows of all logs and edges of ``cluster``."""
    found, rows = survey_local(cluster, timeout_s=timeout_s)
    return all_rows(rows, found)
