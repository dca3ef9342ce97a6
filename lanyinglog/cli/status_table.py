"""Prints the rows that `survey` has collected, and what is wrong with the cluster."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from lanyinglog.cli import output
from lanyinglog.cli.survey import OnPoll, with_log_name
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
    """Prints ``rows`` (`survey.all_rows`), describes any problems on standard error, and returns the exit code."""
    logs, edges = rows_by_log(rows), edges_among(rows)
    if nodes := [row for own in logs.values() for row in own]:
        output.print_rows(printable(nodes), columns(nodes), form=form, droppable=DROPPABLE)
    if edges and nodes and output.is_table(form):
        output.echo("")
    if edges:
        output.print_rows(edges, edge_table.COLUMNS, form=form, droppable=_EDGE_DROPPABLE)
    for remark in _remarks(logs, edges):
        output.note(f"lanyinglog: {remark}")
    is_writable = all(map(has_quorum, logs.values())) if logs else any(row.get("serving") for row in edges)
    return output.OK if is_writable else output.NO_QUORUM


def _remarks(logs: Mapping[str, list[NodeRow]], edges: Sequence[EdgeRow]) -> Iterator[str]:
    """A node that is down altogether is named once, except for the logs that have no quorum without it."""
    down = {row["node"] for row in logs.get(DEFAULT_LOG, ()) if row["role"] == UNREACHABLE}
    for log, rows in logs.items():
        silent = {row["node"] for row in rows if row["role"] == UNREACHABLE}
        known = missing_votes(rows) if log != DEFAULT_LOG and silent <= down and has_quorum(rows) else None
        yield from (with_log_name(log, remark) for remark in remarks(rows) if remark != known)
    yield from (f"{one.node}: {one.found}" for edge in edges for one in check_edge(edge))
    if not logs:
        yield THROUGH_EDGE
