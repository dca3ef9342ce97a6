"""The ``clients`` command: lists who publishes and subscribes, at the nodes, their other logs and the edges."""

from __future__ import annotations

from typing import Any

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command
from lanyinglog.cli.terminal import output
from lanyinglog.errors import Unavailable

_FILTERS_SHOWN = 8
_COLUMNS = (
    "node",
    "process",
    "log",
    "address",
    "mqtt_client_id",
    "since",
    "published",
    "topic",
    "filters",
    "behind",
    "late_s",
)
_OPTIONAL = {"process": None, "log": "main", "mqtt_client_id": None}
"""The columns that are shown only if a client has them, and their values for the others."""


@click.command(cls=Command)
@with_client(10.0, "How long to wait for an answer.")
def clients(client: Client, form: str) -> None:
    """List the clients of each node and edge, what they publish and subscribe to, and their lag.

    The slowest subscriber is listed first.
    """
    rows, notes = _list_all(client)
    rows.sort(key=lambda row: (row["late_s"] or 0, row["behind"] or 0), reverse=True)
    columns = [name for name in _COLUMNS if name not in _OPTIONAL or any(name in row for row in rows)]
    if any(row.get("user") for row in rows):
        columns.append("user")  # last, so that the other columns keep their places
    if output.is_table(form):
        rows = [_OPTIONAL | row for row in rows]
        for row in rows:
            row["since"] = output.local_time(row["since"])[5:16]
            row["filters"] = " ".join(row["filters"][:_FILTERS_SHOWN]) or None
    droppable = ("since", "published", "topic")
    output.print_rows(rows, columns, form=form, empty="no publishers or subscribers", droppable=droppable)
    for note in notes:
        output.note(note)


def _list_all(client: Client) -> tuple[list[dict[str, Any]], list[str]]:
    """Returns a row for each client of the nodes, their logs and the edges, and a note for each process that is missing
    from them.
    """
    statuses = client.status()
    healths = [status.get("health") or {} for status in statuses]
    through_edge = any(status.get("edge") for status in statuses)
    answer = {"rows": [], "silent": {}} if through_edge else client.ask("clients")
    rows, silent = list(answer["rows"]), dict(answer["silent"])
    for log in sorted(
        {process["log"] for health in healths for process in health.get("logs", ()) if process["client"]}
    ):
        try:
            answer = client.log(log).ask("clients")
        except Unavailable as error:
            answer = {"rows": [], "silent": {f"the log {log}": error.message}}
        rows += [row | {"log": log} for row in answer["rows"]]
        silent |= answer["silent"]
    if through_edge or any(health.get("edges") for health in healths):
        answer = client.ask("edge_clients")
        rows += [{"node": row["edge"]} | {key: row[key] for key in row if key != "place"} for row in answer["rows"]]
        silent |= answer.get("silent", {})
    if through_edge:
        silent["the nodes"] = "--server names an edge"
    return rows, [f"could not list the clients of {name}: {why}" for name, why in silent.items()]
