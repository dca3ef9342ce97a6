"""The ``verify`` command: checks every stored entry of a stopped node, or of all nodes of a local cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.local.directory import is_cluster, open_cluster
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.options import Command, format_option
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.format.routes import MAIN
from lanyinglog.store.layout import DATA_FILE


@click.command(cls=Command)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False, exists=True))
@format_option()
def verify(directory: Path, form: str) -> int:
    """Check every entry of all logs in a backup, a data directory or a cluster directory. Nodes must be stopped.

    Exits with 4 if anything is corrupt, and prints what.
    """
    from lanyinglog.store.verify import verify as verify_data

    worst = output.OK
    for name, data in _data_directories(directory):
        report = verify_data(data)
        worst = worst if report.ok else output.PROBLEM_FOUND
        row = {"node": name, "directory": str(data), "ok": report.ok, **asdict(report)}
        if output.is_table(form):
            _print_report(row)
        else:
            output.print_json(row)
    return worst


def _data_directories(directory: Path) -> Iterator[tuple[str | None, Path]]:
    """Yields ``(node, log directory)`` for a cluster, node, data or log directory. The node is None if unknown."""
    if is_cluster(directory):
        members = open_cluster(directory).members
        nodes: list[tuple[str | None, Path]] = [
            (member.node, member.data) for member in members if member.data.is_dir()
        ]
        if not nodes:
            raise ConfigError(f"{directory} is a cluster whose nodes have never run: there is no data to check")
        for lost in (member for member in members if not member.data.is_dir()):
            output.note(f"lanyinglog: {lost.node} was not checked: it never ran, or {lost.data} was deleted")
    elif (directory / "node.toml").is_file() and (directory / "data").is_dir():
        nodes = [(directory.name, directory / "data")]
    else:
        nodes = [(None, directory)]
    for node, data in nodes:
        if is_claimed(data):
            raise ConfigError(f"a node is running on {data}: stop it first, or take a backup, which checks every entry")
        # lost+found is owned by root.
        folders = [path for path in sorted(data.iterdir()) if path.is_dir() and path.name != "lost+found"]
        logs = [folder for folder in folders if DATA_FILE in os.listdir(folder)]
        for log in logs or [data]:
            yield node, log


def _print_report(row: dict[str, Any]) -> None:
    log = Path(row["directory"]).name
    node = row["node"] if log == MAIN else f"{row['node']}, log {log}"
    name = row["directory"] if row["node"] is None else node
    output.echo(f"{name}: {'ok' if row['ok'] else 'DAMAGED'}")
    for key, value in row.items():
        if key not in ("node", "ok", "problems"):
            output.echo(f"  {key.replace('_', ' ')}: {value}")
    for problem in row.get("problems", ()):
        output.echo(f"  problem: {problem}")
