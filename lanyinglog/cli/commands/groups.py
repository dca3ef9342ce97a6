"""The ``group`` commands, which inspect and change consumer groups."""

from __future__ import annotations

import time
from typing import Any

import click

from lanyinglog.cli import output
from lanyinglog.cli.commands.fate import list_jobs
from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.options import Command, stacked
from lanyinglog.cli.output import MISSED_NOTE
from lanyinglog.cli.retry_options import retry_arguments, retry_options
from lanyinglog.errors import ConfigError
from lanyinglog.format.groups import format_backoff
from lanyinglog.format.routes import MAIN
from lanyinglog.text.values import parse_time

_COLUMNS = ("group", "mode", "filters", "members", "held", "behind", "failed", "letters", "why")
_WORKER_COLUMNS = ("worker", "address", "held", "oldest")


of_group = stacked(
    click.argument("name", metavar="GROUP"),
    log_option("The log of GROUP, if several have one of that name."),
    with_client(),
)


@click.group()
def group() -> None:
    """Inspect, change, move, pause and remove consumer groups."""


group.add_command(list_jobs)


@group.command(name="list", cls=Command)
@log_option("Only the groups of this log.")
@with_client()
def list_groups(client: Client, form: str) -> None:
    """List groups with their workers, in-flight messages and lag."""
    rows = client.ask("groups")["rows"]
    columns = _columns(rows)
    if output.is_table(form):
        rows = [{"log": MAIN, **_as_cells(row)} for row in rows]
    droppable = ("failed", "letters", "mode", "filters")
    output.print_rows(rows, columns, form=form, empty="no groups yet", droppable=droppable)
    if "missed" in columns and output.is_table(form):
        output.note(MISSED_NOTE)


def _as_cells(row: dict[str, Any]) -> dict[str, Any]:
    is_bound = row["behind"] and row.get("behind_exact") is False
    behind = f"<={row['behind']}" if is_bound else row["behind"]
    return row | {"filters": " ".join(row["filters"]), "behind": behind}


def _columns(rows: list[dict[str, Any]]) -> tuple[str, ...]:
    log = ("log",) if any("log" in row for row in rows) else ()
    missed = ("missed",) if any(row["missed"] for row in rows) else ()
    return (_COLUMNS[0], *log, *_COLUMNS[1:-1], *missed, _COLUMNS[-1])


@group.command(cls=Command)
@of_group
def info(name: str, client: Client, form: str) -> None:
    """Show the state of GROUP and, if it is idle, why."""
    print_group(client.ask("group_info", group=name), form)


def print_group(row: dict[str, Any], form: str) -> None:
    if not output.is_table(form):
        output.print_json(row)
        return
    output.note(f"{row['group']}: {row['words']}")
    if row.get("stuck") and row["stuck"] not in row["words"]:
        output.note(f"its work is stuck: {row['stuck']}")
    columns = _columns([row])
    if "oldest_s" in row:
        columns += ("oldest_s",)
    output.print_table([_as_cells(row)], columns, droppable=("mode", "filters"))
    output.note(_options(row["options"]))
    if row["missed"]:
        removed = f"retention removed up to {row['missed']:,} messages before the group was done with them"
        output.note(f"{removed}; that includes other topics, so it may have lost fewer, or none")
    if row["workers"]:
        _print_workers(row)


def _print_workers(row: dict[str, Any]) -> None:
    columns: tuple[str, ...] = _WORKER_COLUMNS
    if "free_slots" in row:  # a leader of an earlier release does not count them
        output.note(f"slots: {row['busy_slots']:,} busy, {row['free_slots']:,} free")
        columns += ("busy_slots", "free_slots")
    workers = [_worker_cells(worker) for worker in row["workers"]]
    if "failures" in workers[0]:
        columns += ("host", "process", "failures")
    output.print_table(workers, columns, droppable=("oldest", "address", "held"))
    for worker in workers:
        if worker.get("failing"):
            output.note(f"worker {worker['worker']} fails nearly all of its jobs, so healthy workers are served first")


def _worker_cells(worker: dict[str, Any]) -> dict[str, Any]:
    cells = {**worker, "worker": worker["member"][:8]}
    if "recent_jobs" in worker:  # a leader up to 0.8.0 does not count them
        cells["failures"] = f"{worker['recent_failures']:,} of {worker['recent_jobs']:,}"
    return cells


def _options(options: dict[str, Any]) -> str:
    backoff = format_backoff(options.get("backoff_ms", ()))
    return f"ack timeout {options['ack_timeout_s']}s; max deliver {options['max_deliver']}; backoff {backoff}"


@group.command(name="set", cls=Command)
@click.option("--filter", "filters", multiple=True, metavar="FILTER", help="Replaces all filters. May be repeated.")
@retry_options
@of_group
def set_options(
    name: str,
    filters: tuple[str, ...],
    ack_timeout: float | None,
    max_deliver: int | None,
    backoff: str | None,
    client: Client,
    form: str,
) -> None:
    """Change the options of GROUP. It keeps its progress and its workers.

    New filters apply to all messages that the group has not read or finished yet. The last delay of --backoff repeats.
    """
    if not filters and (ack_timeout, max_deliver, backoff) == (None, None, None):
        raise ConfigError("nothing to change: give --filter, --ack-timeout, --max-deliver or --backoff")
    row = client.set_group(name, filter=list(filters) or None, **retry_arguments(ack_timeout, max_deliver, backoff))
    print_group(row, form)
    if row.get("unasked_filters"):
        unasked = f"running workers now get {', '.join(row['unasked_filters'])}, which they did not ask for"
        output.warn(f"{unasked}: if they can't handle it, pause the group until you have replaced them", form=form)


@group.command(cls=Command)
@click.option(
    "--to",
    required=True,
    metavar="first|new|SEQ|TIME|-N",
    help="The next message to deliver. TIME is a date, a time, or a time ago such as -2h.",
)
@of_group
def seek(name: str, to: str, client: Client, form: str) -> None:
    """Move GROUP back to process messages again, or forward to skip them.

    All messages before the position count as finished, and all others are delivered. Jobs in progress are lost to their
    workers. Dead letters stay.
    """
    time_ns = parse_time(to, now_ns=time.time_ns(), is_local=True)  # the node would take it for UTC
    before = client.ask("group_info", group=name)["floor"] + 1
    position = to if time_ns is None else f"{time_ns}ns"
    row = client.seek_group(name, position)
    if output.is_table(form):
        output.note(f"moved {name} from seq {before} to seq {row['floor'] + 1}")
    print_group(row | {"floor_before": before - 1}, form)


@group.command(cls=Command)
@of_group
def pause(name: str, client: Client, form: str) -> None:
    """Pause delivery to GROUP. Workers finish their in-flight messages."""
    print_group(client.ask("group_pause", group=name, paused=True), form)


@group.command(cls=Command)
@of_group
def resume(name: str, client: Client, form: str) -> None:
    """Resume delivery to a paused GROUP."""
    print_group(client.ask("group_pause", group=name, paused=False), form)


@group.command(cls=Command)
@of_group
def retry(name: str, client: Client, form: str) -> None:
    """Redeliver the failed messages of GROUP now, whatever their backoff. Dead letters stay."""
    row = client.ask("group_retry", group=name)
    output.print_result(row, f"made {row['retried']:,} failed messages of {name} due", form=form)


@group.command(name="clear-missed", cls=Command)
@click.argument("name", metavar="GROUP", required=False)
@click.option("--all", "every", is_flag=True, help="Every group that has missed messages.")
@log_option("The log of GROUP, if several have one of that name.")
@with_client()
def clear_missed(name: str | None, every: bool, client: Client, form: str) -> None:
    """End the alarm about messages that retention took from GROUP. A further loss raises it again."""
    if every == (name is not None):
        raise ConfigError("give either GROUP or --all")
    if every:
        rows = [row for row in client.ask("groups")["rows"] if row["missed"]]
    else:
        rows = [client.ask("group_info", group=name)]
    for row in rows:
        client.log(row.get("log", MAIN)).ask("group_clear_missed", group=row["group"])
    cleared = [{"group": row["group"], "log": row.get("log", MAIN), "cleared": row["missed"]} for row in rows]
    output.print_rows(cleared, ("group", "log", "cleared"), form=form, empty="no group has missed messages")
    if cleared and output.is_table(form):
        output.note(MISSED_NOTE)


@group.command(cls=Command)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@of_group
def remove(name: str, yes: bool, client: Client, form: str) -> None:
    """Delete GROUP and its acknowledgements. Its messages stay in the log."""
    row = client.ask("group_info", group=name)
    if not yes:
        output.confirm(f"Remove group {name}, which has acknowledged {row['acked']} messages?")
    client.ask("group_remove", group=name)
    output.print_result({"group": name, "removed": True}, f"removed {name}", form=form)
