"""The ``status`` command, also available as ``cluster status``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.options import Command, Seconds, cluster_options, format_option, option, timeout_option
from lanyinglog.cli.survey import (
    ANSWER_S,
    all_rows_of,
    survey_at,
    wait_until_ready,
)
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.status_table import show, spinner
from lanyinglog.client.network.connection import using_reserve
from lanyinglog.diagnostics.reports import (
    EdgeRow,
    NodeRow,
)
from lanyinglog.diagnostics.survey import all_rows
from lanyinglog.net.address import Address


@click.command(cls=Command)
@cluster_options("Local cluster directory, instead of --server.")
@timeout_option(ANSWER_S, "How long to wait for each node.")
@option(
    "--wait",
    "wait_s",
    type=Seconds(),
    metavar="DURATION",
    help="Wait until all nodes have caught up; give up after this long without progress.",
)
@format_option()
@using_reserve()
def status(
    directory: Path | None, servers: tuple[Address, ...], timeout_s: float, wait_s: float | None, form: str
) -> int:
    """Show the state of each node, log and edge.

    Exits with 3 if a log has no quorum, and explains why on standard error. A narrow terminal shows fewer columns.
    """

    def ask() -> Sequence[NodeRow | EdgeRow]:
        if directory is None:
            found, rows = survey_at(servers, timeout_s=timeout_s)
            return all_rows(rows, found)
        return all_rows_of(open_cluster(directory), timeout_s=timeout_s)

    if wait_s is None:
        rows = ask()
    else:
        with spinner() as on_poll:
            rows = wait_until_ready(ask, timeout_s=wait_s, on_poll=on_poll)
    code = show(rows, form=form)
    if directory is not None and output.is_table(form):
        pusher = LocalPusher(directory)
        if pusher.directory.exists():
            output.note(pusher.state())
    return code
