"""Prints the rows that `survey` has collected, and what is wrong with the cluster."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from lanyinglog.cli.survey import OnPoll, with_log_name
from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics import edge_table
from lanyinglog.diagnostics.edge_checks import check_edge
from lanyinglog.diagnostics.node_table import columns
from lanyinglog.diagnostics.quorum import UNREACHABLE, has_quorum, missing_votes, remarks
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.diagnostics.survey import edges_among, rows_by_log
from lanyinglog.text.escaping import visible
from lanyinglog.wire.requests import DEFAULT_LOG

DROPPABLE = ("peer", "pid", "applied", "commit", "client")
"""Columns omitted on a narrow terminal, in this order."""
THROUGH_EDGE = "only an edge was reached, which reveals no node: give a node's address in --server to see the nodes"
_EDGE_DROPPABLE = ("pid", "last_seq", "web", "client")


@contextmanager
def spinner() -> Iterator[OnPoll]:
    """Shows what is missing in one line on standard error, if that is a terminal."""
    if not sys.stderr.isatty():
        yield lambda rows, missing: None
        return
    from rich.console import Console
    from rich.text import Text

    with Console(stderr=True).status("starting") as status:
        yield lambda rows, missing: status.update(Text(visible(f"waiting: {missing}")))  # a str would be markup


def printable(rows: Sequence[Mapping[str, object]]) -> list[dict[str, Any]]:
    """``rows`` for printing, without the fields that only `quorum` needs."""
    return [{key: value for key, value in row.items() if key != "members"} for row in rows]


def show(rows: Sequence[NodeRow | EdgeRow], *, form: str) -> int:
    """Prints the rows of logs and edges, describes any problems on standard error, and returns the exit code."""
    logs = rows_by_log(rows)
    edges = edges_among(rows)
    nodes = [row for log_rows in logs.values() for row in log_rows]
    if nodes:
        output.print_rows(printable(nodes), columns(nodes), form=form, droppable=DROPPABLE)
    if edges and nodes and output.is_table(form):
        output.echo("")
    if edges:
        output.print_rows(edges, edge_table.COLUMNS, form=form, droppable=_EDGE_DROPPABLE)
    for remark in _remarks(logs, edges):
        output.note(f"lanyinglog: {remark}")
    if _is_writable(logs, edges):
        return output.OK
    return output.NO_QUORUM


def _is_writable(logs: Mapping[str, list[NodeRow]], edges: Sequence[EdgeRow]) -> bool:
    if not logs:  # only edges were reached
        return any(edge.get("serving") for edge in edges)
    return all(has_quorum(rows) for rows in logs.values())


def _remarks(logs: Mapping[str, list[NodeRow]], edges: Sequence[EdgeRow]) -> Iterator[str]:
    """What is wrong. A node that is down altogether is named once, and again for each log that has no quorum."""
    down = _unreachable(logs.get(DEFAULT_LOG, ()))
    for log, rows in logs.items():
        said_of_main = None
        if log != DEFAULT_LOG and _unreachable(rows) <= down and has_quorum(rows):
            said_of_main = missing_votes(rows)
        for remark in remarks(rows):
            if remark != said_of_main:
                yield with_log_name(log, remark)
    for edge in edges:
        for finding in check_edge(edge):
            yield f"{finding.node}: {finding.found}"
    if not logs:
        yield THROUGH_EDGE


def _unreachable(rows: Sequence[NodeRow]) -> set[str]:
    return {row["node"] for row in rows if row["role"] == UNREACHABLE}
