"""The ``audit`` command: merges the audit trails of a cluster's logs."""

from __future__ import annotations

import json
import sys
from datetime import datetime
from typing import Any

import click

from lanyinglog.cli.connect import Connect, log_option, with_connect
from lanyinglog.cli.options import Command, Count, parse_time, parsed_by
from lanyinglog.cli.terminal import output
from lanyinglog.errors import LanyingError
from lanyinglog.format.per_log import MAIN


@click.command(cls=Command)
@click.option("--since", metavar="TIME", callback=parsed_by(parse_time), help="Only from this time on, such as -2h.")
@click.option("--limit", type=Count(1, sys.maxsize), metavar="N", help="List only the newest N.")
@log_option("List only the changes in this log.  [all]")
@with_connect(10.0, "How long to wait for each log.")
def audit(since: datetime | None, limit: int | None, log: str | None, connect: Connect, form: str) -> None:
    """List who has made which administrative change, oldest first. It needs admin rights.

    The column "until" has a time just before the change. To go back to that moment, pass it to archive extract --until.
    """
    since_ns = None if since is None else round(since.timestamp() * 1e6) * 1_000
    rows: list[dict[str, Any]] = []
    errors: list[LanyingError] = []
    with connect() as client:
        for name in [log] if log else [MAIN, *(route["name"] for route in client.ask("logs")["logs"])]:
            try:
                rows += [{"log": name, **row} for row in client.log(name).ask("audit", since=since_ns)["rows"]]
            except LanyingError as error:  # the other logs may say why this one is down
                errors.append(error)
    rows = merged(rows)[-(limit or 0) :]
    if output.is_table(form):
        rows = [row | {"by": _who(row), "change": _what(row)} for row in rows]
    if rows or not errors:
        output.print_rows(rows, ("until", "by", "log", "outcome", "change"), form=form, empty="no changes")
    if errors:
        raise errors[0]


def merged(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns ``rows`` sorted by time, and gives all records of one purge the ``until`` of the first. A purge has a
    record for each log and retry, and only the first lies before all of it.
    """
    rows = sorted(rows, key=lambda row: row["timestamp"])
    first: dict[int, str] = {}
    for row in rows:
        if (number := row["arguments"].pop("number", None)) is not None:
            row["until"] = first.setdefault(number, row["until"])
    return rows


def _who(row: dict[str, Any]) -> str:
    return f"{row['by']} via {row['via'].rpartition(' at ')[0]}" if row["via"] else str(row["by"])


def _what(row: dict[str, Any]) -> str:
    given = {
        name: value for name, value in row["arguments"].items() if value is not None or row["operation"] == "log_set"
    }
    return " ".join(
        [row["operation"], *(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in given.items())]
    )
