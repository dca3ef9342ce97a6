"""The ``group`` commands, which inspect and change consumer groups."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

import click

from lanyinglog.cli.commands.fate import list_jobs
from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.group_status import group_cells, group_columns, of_group, print_group
from lanyinglog.cli.options import Command, Count, command_here
from lanyinglog.cli.retry_options import retry_arguments, retry_options
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.output import MISSED_NOTE
from lanyinglog.cli.terminal.units import counted
from lanyinglog.client.consumer.cursor import check_filters
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.groups import POLLED_S, check_group
from lanyinglog.format.routes import MAIN
from lanyinglog.text.values import parse_time
from lanyinglog.wire.fields import SEQ_MAX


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
    columns = group_columns(rows)
    if output.is_table(form):
        rows = [{"log": MAIN, **group_cells(row)} for row in rows]
    droppable = ("failed", "letters", "mode", "filters")
    output.print_rows(rows, columns, form=form, empty="no groups yet", droppable=droppable)
    if "missed" in columns and output.is_table(form):
        output.note(MISSED_NOTE)


@group.command(cls=Command)
@of_group
def info(name: str, client: Client, form: str) -> None:
    """Show the state of GROUP and, if it is idle, why."""
    print_group(client.ask("group_info", group=name), form)


@group.command(name="set", cls=Command)
@click.option("--filter", "filters", multiple=True, metavar="FILTER", help="Replaces all filters. May be repeated.")
@retry_options
@click.option("--hold/--no-hold", default=None, help="Whether retention keeps its unfinished jobs and dead letters.")
@click.option("--yes", is_flag=True, help="Do not ask before new filters discard unfinished jobs.")
@of_group
def set_options(
    name: str,
    filters: tuple[str, ...],
    ack_timeout: float | None,
    max_deliver: int | None,
    backoff: str | None,
    hold: bool | None,
    yes: bool,
    client: Client,
    form: str,
) -> None:
    """Change the options of GROUP. It keeps its progress and its workers.

    New filters apply to all messages that the group has not read or finished yet. If some unfinished jobs do not match
    the new filters, the command asks for confirmation, and those jobs count as missed. The last delay of --backoff
    repeats.
    """
    if not filters and (ack_timeout, max_deliver, backoff, hold) == (None, None, None, None):
        raise ConfigError("nothing to change: give --filter, --ack-timeout, --max-deliver, --backoff or --hold")
    retries = retry_arguments(ack_timeout, max_deliver, backoff)
    if filters and not yes:
        _confirm_filters(client, name, filters)
    row = client.set_group(name, filter=list(filters) or None, hold=hold, **retries)
    print_group(row, form)
    if row.get("unasked_filters"):
        unasked = f"running workers now get {', '.join(row['unasked_filters'])}, which they did not ask for"
        output.warn(f"{unasked}: if they can't handle it, pause the group until you have replaced them", form=form)


def _confirm_filters(client: Client, name: str, filters: Sequence[str]) -> None:
    """Asks if the group ``name`` has unfinished jobs that ``filters`` do not match."""
    plan = client.ask("group_set", group=check_group(name), filters=list(check_filters(filters)), dry_run=True)
    if plan["discarded"]:
        output.confirm(
            f"--filter replaces all filters of {name}, which are {' '.join(plan['filters'])}."
            f" Discard {counted(plan['discarded'], 'unfinished job')} in the log {plan.get('log', MAIN)}?"
        )


@group.command(cls=Command)
@click.option(
    "--to",
    required=True,
    metavar="first|new|SEQ|TIME|-N",
    help="The next message to deliver. TIME is a date, a time, or a time ago such as -2h.",
)
@click.option("--yes", is_flag=True, help="Do not ask before discarding unfinished jobs.")
@of_group
def seek(name: str, to: str, yes: bool, client: Client, form: str) -> None:
    """Move GROUP back to process messages again, or forward to skip them.

    All messages from the position on are delivered. If that would skip unfinished jobs, the command asks for
    confirmation, and the skipped jobs count as missed. Moving back skips no jobs. Workers lose the jobs that they have
    in progress. Dead letters stay.
    """
    time_ns = parse_time(to, now_ns=time.time_ns(), is_local=True)  # the node would take it for UTC
    position = to if time_ns is None else f"{time_ns}ns"
    if not yes:
        _confirm_seek(client, name, position)
    before = client.ask("group_info", group=name)["floor"] + 1
    row = client.seek_group(name, position)
    if output.is_table(form) and before != row["floor"] + 1:  # a seek back leaves it at an older unfinished job
        output.note(f"moved {name} from seq {before} to seq {row['floor'] + 1}")
    print_group(row | {"floor_before": before - 1}, form)


def _confirm_seek(client: Client, name: str, position: str) -> None:
    """Asks if a seek of the group ``name`` to ``position`` would skip unfinished jobs, or only seems to."""
    plan = client.ask("group_seek", group=check_group(name), to=position, number=1, dry_run=True)
    if plan["discarded"]:
        jobs = counted(plan["discarded"], "unfinished job")
        output.confirm(f"This moves {name} forward. Discard {jobs} in the log {plan.get('log', MAIN)}?")
    elif plan["kept"]:  # whoever seeks past a failed job may expect to skip it
        reject = command_here("group reject", name, plan["kept"])
        output.confirm(
            f"This moves {name} back, and repeats the jobs that it has finished from there on. It does not skip the"
            f" failed job {plan['kept']}: for that, run {reject}. Move the group back?"
        )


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


@group.command(cls=Command)
@of_group
@click.argument("seq", type=Count(1, SEQ_MAX))
def reject(name: str, seq: int, client: Client, form: str) -> None:
    """Make the unfinished job SEQ of GROUP a dead letter, so that the jobs behind it go on.

    If a worker is running the job, the command waits for that attempt to fail, until its --timeout.
    """
    deadline = time.monotonic() + click.get_current_context().params["timeout_s"]
    row = client.ask("group_reject", group=name, seq=seq)
    while row["running"] and time.monotonic() < deadline:
        row = client.ask("group_reject", group=name, seq=seq)
    if row["running"]:
        error = BadRequest(f"a worker of {name} is still running message {seq}, so it was not rejected")
        error.advice = "wait longer with --timeout, or stop that worker if its handler hangs"
        raise error
    if not row["rejected"]:
        error = BadRequest(f"message {seq} is not an unfinished job of {name}")
        error.advice = f"it may be finished or a dead letter already: see {command_here('group jobs', name)}"
        raise error
    output.print_result(row, f"made message {seq} a dead letter of {name}", form=form)


@group.command(name="clear-missed", cls=Command)
@click.argument("name", metavar="GROUP", required=False)
@click.option("--all", "every", is_flag=True, help="Every group that has missed messages.")
@log_option("The log of GROUP, if several logs have a group of that name.")
@with_client()
def clear_missed(name: str | None, every: bool, client: Client, form: str) -> None:
    """Clear the alarm about messages that GROUP has missed. Another loss raises the alarm again."""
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
    """Delete GROUP and its acknowledgements. Its messages stay in the log. Stop its workers first."""
    row = _group_without_workers(client, name)
    if not yes:
        backlog = f"up to {counted(row['behind'], 'unfinished job')} and {counted(row['letters'], 'dead letter')}"
        output.confirm(f"Remove the group {name} from the log {row.get('log', MAIN)}, with {backlog}?")
        _group_without_workers(client, name)  # one may have started before the answer
    client.ask("group_remove", group=name)
    output.print_result({"group": name, "removed": True}, f"removed {name}", form=form)


def _group_without_workers(client: Client, name: str) -> dict[str, Any]:
    """Describes the group ``name``. Raises `BadRequest` if it has workers."""
    row = client.ask("group_info", group=name)
    connected = sum(worker["address"] is not None for worker in row["workers"])
    if connected:
        error = BadRequest(f"{name} has {counted(connected, 'worker')}, so it was not removed")
    elif row["held"]:
        error = BadRequest(f"workers of {name} have {counted(row['held'], 'job')} in progress, so it was not removed")
    elif row.get("polled"):  # a worker over HTTP is connected only during its requests
        error = BadRequest(f"a worker has polled {name} over HTTP in the last {POLLED_S:g} s, so it was not removed")
    else:
        return row
    error.advice = "stop them first: a worker that starts again would create the group anew, and repeat all its jobs"
    raise error
