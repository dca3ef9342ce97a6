"""How the ``group`` and ``dlq`` commands take the name of a consumer group, and print its status."""

from __future__ import annotations

from typing import Any

import click

from lanyinglog.cli.connect import log_option, with_client
from lanyinglog.cli.options import command_here, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.format.groups import format_backoff

_COLUMNS = ("group", "mode", "filters", "members", "held", "behind", "failed", "letters", "why")
_WORKER_COLUMNS = ("worker", "address", "held", "oldest")


of_group = stacked(
    click.argument("name", metavar="GROUP"),
    log_option("The log of GROUP, if several logs have a group of that name."),
    with_client(),
)


def group_cells(row: dict[str, Any]) -> dict[str, Any]:
    is_bound = row["behind"] and row.get("behind_exact") is False
    behind = f"<={row['behind']}" if is_bound else row["behind"]
    return row | {"filters": " ".join(row["filters"]), "behind": behind}


def group_columns(rows: list[dict[str, Any]]) -> tuple[str, ...]:
    log = ("log",) if any("log" in row for row in rows) else ()
    missed = ("missed",) if any(row["missed"] for row in rows) else ()
    return (_COLUMNS[0], *log, *_COLUMNS[1:-1], *missed, _COLUMNS[-1])


def print_group(row: dict[str, Any], form: str) -> None:
    if not output.is_table(form):
        output.print_json(row)
        return
    output.note(f"{row['group']}: {row['words']}")
    if row.get("stuck") and row["stuck"] not in row["words"]:
        output.note(f"its work is stuck: {row['stuck']}")
    if row.get("blocked_by"):
        reject = command_here("group reject", row["group"], row["blocked_by"])
        output.note(f"fix the cause, or make it a dead letter with {reject}")
    columns = group_columns([row])
    if "oldest_s" in row:
        columns += ("oldest_s",)
    output.print_table([group_cells(row)], columns, droppable=("mode", "filters"))
    output.note(_options(row["options"]))
    if row["missed"]:
        removed = f"retention, a seek, new filters or a full list of dead letters took up to {row['missed']:,} messages"
        output.note(f"{removed}; that includes other topics, so it may have lost fewer, or none")
    if row["workers"]:
        _print_workers(row)


def _print_workers(row: dict[str, Any]) -> None:
    output.note(f"slots: {row['busy_slots']:,} busy, {row['free_slots']:,} free")
    workers = [{**worker, "worker": worker["member"][:8]} for worker in row["workers"]]
    output.print_table(workers, (*_WORKER_COLUMNS, "busy_slots", "free_slots"))
    for worker in workers:
        _print_health(worker)


def _print_health(worker: dict[str, Any]) -> None:
    name = worker["worker"]
    if worker["host"]:
        name += f" on {worker['host']}"
    if worker["process"]:
        name += f", process {worker['process']}"
    output.note(f"{name}: {worker['recent_failures']:,} of {worker['recent_jobs']:,} recent jobs failed")
    if worker.get("active"):
        output.note("  it is the active worker, and any others are standbys")
    if worker["failing"]:
        output.note("  its last ten jobs have failed, so beside a healthy worker it gets one every 5 s")


def _options(options: dict[str, Any]) -> str:
    backoff = format_backoff(options.get("backoff_ms", ()))
    retries = f"ack timeout {options['ack_timeout_s']}s; max deliver {options['max_deliver']}; backoff {backoff}"
    return f"{retries}; {'hold' if options['hold'] else 'no hold'}"
