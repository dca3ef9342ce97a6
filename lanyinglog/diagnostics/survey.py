"""Asks all processes of a cluster for their state: the nodes, the processes of their other logs, and their edges.

The nodes' statuses say whether there are other logs or edges. If there are none, nothing more is asked.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, cast

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import NodeFailure
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.requests.calls import ask_each, ask_node
from lanyinglog.diagnostics.checks import Finding, findings
from lanyinglog.diagnostics.edge_checks import edge_findings
from lanyinglog.diagnostics.edge_table import EDGE_ROLE, merge_edges
from lanyinglog.diagnostics.log_checks import log_findings
from lanyinglog.diagnostics.log_table import SurveyedLog, addresses_by_log, surveyed_log
from lanyinglog.diagnostics.node_table import NodeReport, ask_report
from lanyinglog.diagnostics.reports import (
    EdgeRow,
    NodeRow,
)
from lanyinglog.diagnostics.version_checks import check_held_level
from lanyinglog.errors import LanyingError, Unavailable
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import parse_address
from lanyinglog.tasks.racing import gather

Question = Callable[[Servers, Multiplexer], Awaitable[NodeReport]]


@dataclass(frozen=True, slots=True)
class ClusterSurvey:
    """What the nodes, their other logs and the edges of a cluster have reported.

    ``reports`` are those of the nodes of ``main``, and ``silent`` has the reason for each address that gave none.

    ``through_edge`` means that only edges were reached. They reveal no node's address, so there are no reports.
    """

    reports: Sequence[NodeReport] = ()
    silent: Mapping[str, NodeFailure] = field(default_factory=dict)
    logs: Sequence[SurveyedLog] = ()
    edges: Sequence[EdgeRow] = ()
    through_edge: bool = False


class _Answer(NamedTuple):
    """The report of one node or edge, and the rows of the edges that it knows."""

    report: NodeReport
    edge_rows: list[dict[str, Any]]


async def survey(
    servers: Servers,
    timeout: float,
    question: Question = ask_report,
    *,
    only: str | None = None,
    is_brief: bool = False,
) -> ClusterSurvey:
    """Asks all nodes for their state, and then the processes of their other logs. Raises `Unavailable` if no node
    answers.

    It takes ``timeout`` at most for the nodes, and again for their other logs. ``only`` names the one other log that is
    asked. ``is_brief`` is that of `ask_each`.
    """

    async def with_edges(servers: Servers, link: Multiplexer) -> _Answer:
        report = await question(servers, link)
        return _Answer(report, await _ask_edge_rows(servers, link, report))

    answers, silent = await ask_each(servers, with_edges, timeout, is_brief=is_brief)
    reports = []
    edge_rows = []
    for _, answer in answers:
        if not answer.report.status.get("edge"):
            reports.append(answer.report)
        edge_rows.extend(answer.edge_rows)
    edges = merge_edges(edge_rows)

    log_surveys = []
    for name, addresses in addresses_by_log(reports).items():
        if only is None or name == only:
            log_surveys.append(partial(_survey_log, servers, name, addresses, reports, timeout, question, is_brief))
    logs = await gather(*log_surveys)
    return ClusterSurvey(reports, silent, logs, edges, through_edge=not reports)


async def _ask_edge_rows(servers: Servers, link: Multiplexer, report: NodeReport) -> list[dict[str, Any]]:
    """Asks the process that gave ``report`` for the rows of the edges, if it is an edge or knows of any."""
    rows: list[dict[str, Any]] = []
    if report.status.get("edge"):
        rows = (await ask_node(servers, link, "edges"))["rows"]
    elif report.health.get("edges"):
        with suppress(LanyingError):  # a certificate that may not watch
            rows = (await ask_node(servers, link, "edges"))["rows"]
    return rows


async def _survey_log(
    main: Servers,
    name: str,
    addresses: Iterable[str],
    nodes: Sequence[NodeReport],
    timeout: float,
    question: Question,
    is_brief: bool,
) -> SurveyedLog:
    parsed = [parse_address("client", address) for address in addresses]
    servers = Servers(parsed, log=name, timing=main.timing, tls=main.tls)
    try:
        answers, silent = await ask_each(servers, question, timeout, is_brief=is_brief)
    except Unavailable:
        answers, silent = [], {}
    reports = [report for _, report in answers]
    return surveyed_log(name, reports, silent, nodes)


def all_rows(main: Sequence[NodeRow], found: ClusterSurvey) -> list[NodeRow | EdgeRow]:
    """The rows of ``main``, of the other logs and of the edges. Rows have a ``log`` only if there are several."""
    rows: list[NodeRow | EdgeRow] = []
    if found.logs:
        rows.extend(row | {"log": MAIN} for row in main)
    else:
        rows.extend(main)
    for log in found.logs:
        rows.extend(log.rows)
    rows.extend(found.edges)
    return rows


def rows_by_log(rows: Iterable[NodeRow | EdgeRow]) -> dict[str, list[NodeRow]]:
    """Groups the nodes' ``rows`` from `all_rows` by their log, and leaves out the edges."""
    logs: dict[str, list[NodeRow]] = {}
    for row in rows:
        if row["role"] == EDGE_ROLE:
            continue
        node_row = cast(NodeRow, row)
        log = node_row.get("log", MAIN)
        logs.setdefault(log, []).append(node_row)
    return logs


def edges_among(rows: Iterable[NodeRow | EdgeRow]) -> list[EdgeRow]:
    return [cast(EdgeRow, row) for row in rows if row["role"] == EDGE_ROLE]


def all_findings(main: Sequence[NodeRow], found: ClusterSurvey) -> list[Finding]:
    """Runs all checks that need no more than the survey. ``main`` are the rows of ``main``."""
    of_nodes: list[Finding] = []
    if not found.through_edge:
        of_nodes.extend(findings(main, found.reports))
        of_nodes.extend(check_held_level(found.reports))
    of_edges = edge_findings(found.edges, found.reports, time.time())
    of_others = [*log_findings(main, found.reports, found.logs), *of_edges]
    risks = [finding for finding in of_others if finding.check == "spare"]
    before_risks = [finding for finding in of_others if finding.check != "spare"]
    return [*of_nodes, *before_risks, *risks]  # failures before mere risks
