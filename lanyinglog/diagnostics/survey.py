"""Asks all processes of a cluster for their state: the nodes, the processes of their other logs, and their edges.

The nodes' statuses say whether there are other logs or edges. If there are none, nothing more is asked.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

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

    async def with_edges(servers: Servers, link: Multiplexer) -> tuple[NodeReport, list[dict[str, Any]]]:
        report = await question(servers, link)
        if report.status.get("edge"):
            return report, (await ask_node(servers, link, "edges"))["rows"]
        if report.health.get("edges"):
            with suppress(LanyingError):  # a certificate that may not watch
                return report, (await ask_node(servers, link, "edges"))["rows"]
        return report, []

    answers, silent = await ask_each(servers, with_edges, timeout, is_brief=is_brief)
    reports = [report for _, (report, _) in answers if not report.status.get("edge")]
    edges = merge_edges(row for _, (_, rows) in answers for row in rows)
    addresses = addresses_by_log(reports)
    ask_log = partial(_survey_log, servers, nodes=reports, timeout=timeout, question=question, is_brief=is_brief)
    logs = await gather(*(partial(ask_log, name, addresses[name]) for name in addresses if only in (None, name)))
    return ClusterSurvey(reports, silent, logs, edges, through_edge=not reports)


async def _survey_log(
    main: Servers,
    name: str,
    addresses: Iterable[str],
    nodes: Sequence[NodeReport],
    timeout: float,
    question: Question,
    is_brief: bool,
) -> SurveyedLog:
    servers = Servers(
        [parse_address("client", address) for address in addresses], log=name, timing=main.timing, tls=main.tls
    )
    try:
        answers, silent = await ask_each(servers, question, timeout, is_brief=is_brief)
    except Unavailable:
        answers, silent = [], {}
    return surveyed_log(name, [report for _, report in answers], silent, nodes)


def all_rows(main: Sequence[NodeRow], found: ClusterSurvey) -> list[NodeRow | EdgeRow]:
    """The rows of ``main``, of the other logs and of the edges. Rows have a ``log`` only if there are several."""
    named = [row | {"log": MAIN} for row in main] if found.logs else main
    return [*named, *(row for log in found.logs for row in log.rows), *found.edges]


def rows_by_log(rows: Iterable[NodeRow | EdgeRow]) -> dict[str, list[NodeRow]]:
    """Groups the nodes' ``rows`` from `all_rows` by their log, and leaves out the edges."""
    logs: dict[str, list[NodeRow]] = {}
    for row in (cast(NodeRow, row) for row in rows if row["role"] != EDGE_ROLE):
        logs.setdefault(row.get("log", MAIN), []).append(row)
    return logs


def edges_among(rows: Iterable[NodeRow | EdgeRow]) -> list[EdgeRow]:
    return [cast(EdgeRow, row) for row in rows if row["role"] == EDGE_ROLE]


def all_findings(main: Sequence[NodeRow], found: ClusterSurvey) -> list[Finding]:
    """Runs all checks that need no more than the survey. ``main`` are the rows of ``main``."""
    of_nodes = [] if found.through_edge else [*findings(main, found.reports), *check_held_level(found.reports)]
    of_edges = edge_findings(found.edges, found.reports, time.time())
    of_others = [*log_findings(main, found.reports, found.logs), *of_edges]
    return [*of_nodes, *sorted(of_others, key=lambda finding: finding.check == "spare")]  # failures before mere risks
