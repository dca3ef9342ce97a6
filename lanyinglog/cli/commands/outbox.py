"""The ``outbox`` commands, which create the SQL outbox, run its relay, and list and retry rows that are set aside."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli import tls_options
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.log_format import exported_log_format
from lanyinglog.cli.options import Command, Count, applies, cluster_options, format_option, option, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address
from lanyinglog.platforms import require_posix
from lanyinglog.process.settings import TLS_KEYS
from lanyinglog.push.outbox import TABLE_NAME
from lanyinglog.pusher.outbox.settings import database_url
from lanyinglog.pusher.settings import load_pusher_settings

if TYPE_CHECKING:
    from lanyinglog.pusher.outbox.table import OutboxTable

_COLUMNS = ("id", "time", "topic", "notify_user", "reason")


def _with_url(function: Callable[..., Any]) -> Any:
    """Adds ``--database`` and ``--database-file`` to a command, which gets the one that is given as ``url``."""

    @wraps(function)
    def callback(*, database: str | None, database_file: Path | None, **rest: Any) -> Any:
        given = applies(click.get_current_context(), "database", "database_file")
        if given is None:
            raise ConfigError("name the database: give --database URL or --database-file FILE")
        return function(
            url=database_url(database) if given == "database" else database_url(None, database_file), **rest
        )

    return stacked(
        option("--database", metavar="URL", help="postgresql://, mysql://, mariadb:// or sqlite:///FILE."),
        option("--database-file", type=click.Path(path_type=Path), metavar="FILE", help="A file with that URL."),
    )(callback)


@contextmanager
def _table_at(url: str) -> Iterator[OutboxTable]:
    from lanyinglog.pusher.outbox.table import OutboxTable

    table = OutboxTable(url)
    try:
        yield table
    finally:
        table.database.engine.dispose()


@click.group()
def outbox() -> None:
    """Publish the rows of an SQL table exactly once, when their transaction commits. See docs/outbox.md."""


@outbox.command(cls=Command)
@_with_url
@click.option("--print", "only_prints", is_flag=True, help="Print the SQL for a migration, and do not connect.")
@format_option()
def init(url: str, only_prints: bool, form: str) -> None:
    """Create the table lanyinglog_outbox, unless it exists."""
    with _table_at(url) as table:
        if only_prints:
            click.echo("\n".join(f"{statement};" for statement in table.schema()))
            return
        row = {"database": table.database.name, "table": TABLE_NAME, "created": table.create()}
    summary = "created {table} in {database}" if row["created"] else "{database} has {table} already"
    output.print_result(row, summary.format(**row), form=form)


@outbox.command(cls=Command)
@_with_url
@cluster_options("Local cluster directory, instead of --server.")
@click.option("--name", metavar="NAME", help="The name under which this process reports its status.  [the host's name]")
@click.option("--metrics-listen", metavar="H:P", help="Listen address for /metrics and /ready.  [off]")
@click.option("--log-format", metavar="FORMAT", help="text, json, or auto: text on a terminal.  [auto]")
def run(url: str, servers: tuple[Address, ...], directory: Path | None, **options: Any) -> int:
    """Publish committed rows until SIGTERM or Ctrl-C. Several relays may run at once."""
    require_posix("outbox run")
    from lanyinglog.pusher import process

    options["servers"] = [str(server) for server in servers] if directory is None else open_cluster(directory).servers
    if (tls := tls_options.files()) is not None:
        options |= zip(TLS_KEYS, tls.paths, strict=True)
    settings = load_pusher_settings(None, options, log_format=exported_log_format())
    return process.run(replace(settings, outbox=url), pushes=False)


@outbox.command(name="list", cls=Command)
@_with_url
@click.option("--limit", type=Count(1, 1_000_000), default=100, show_default=True, metavar="N", help="The first N.")
@format_option()
def list_rows(url: str, limit: int, form: str) -> None:
    """List the rows that are set aside, each with its reason."""
    with _table_at(url) as table:
        found = table.set_aside(limit=limit + 1)
    rows = []
    for id, created, *texts in found[:limit]:
        time = f"{created.astimezone(UTC) if created.tzinfo else created:%Y-%m-%dT%H:%M:%SZ}"
        shown = [text and str(text).encode(errors="backslashreplace").decode() for text in texts]
        rows.append(dict(zip(_COLUMNS, (id, time, *shown), strict=True)))
    output.print_rows(rows, _COLUMNS, form=form, empty="no row is set aside", droppable=("time", "notify_user"))
    if len(found) > limit:
        output.note_more("rows", form)


@outbox.command(cls=Command)
@click.argument("ids", nargs=-1, type=click.IntRange(0, 2**63 - 1), metavar="[ID]...")
@click.option("--all", "is_all", is_flag=True, help="All rows that are set aside.")
@_with_url
@format_option()
def retry(ids: tuple[int, ...], is_all: bool, url: str, form: str) -> int:
    """Try again to publish rows that were set aside. Exits with 1 if an ID is not set aside."""
    if bool(ids) == is_all:
        raise ConfigError("give either the ids from lanyinglog outbox list, or --all")
    with _table_at(url) as table:
        count = table.retry(None if is_all else ids)
    output.print_result({"retried": count}, f"rows that wait again: {count}", form=form)
    if missing := max(0, len(set(ids)) - count):
        output.warn(f"{missing} of these rows are not set aside: see lanyinglog outbox list", form=form)
    return output.FAILED if missing else output.OK
