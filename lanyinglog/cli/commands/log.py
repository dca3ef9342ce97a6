"""The commands ``log info``, ``log set`` and ``log purge``, and the listing ``topics``."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

import click

from lanyinglog.cli.connect import Client, Connect, log_option, names_of, with_client, with_connect
from lanyinglog.cli.erasure_time import report_erasure
from lanyinglog.cli.options import Command, Count, Decorator, option, stacked
from lanyinglog.cli.retention_limits import limits_in, warn_if_never_reached
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import (
    counted,
    shown_age,
    shown_size,
    spelt_age,
)
from lanyinglog.cli.warnings import confirmation, escaped_names
from lanyinglog.diagnostics.checks import UNINDEXED_ENTRIES_MAX
from lanyinglog.diagnostics.holds import advice_for_hold, why_held
from lanyinglog.diagnostics.reports import LogReport
from lanyinglog.errors import BadTopic, ConfigError, Forbidden, LanyingError
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.text import values

_COLUMNS = ("limit", "maximum", "current")
_PREVIEW_TOPICS_MAX = 10_000
"""A purge counts at most this many topics for its question."""
_TOPIC_COLUMNS = ("topic", "messages", "bytes", "last_seq", "last_time")


@click.group()
def log() -> None:
    """Create, list and remove logs, show and set their retention limits, and purge topics."""


@log.command(cls=Command)
@log_option("The log to show, or all its parts.  [main]")
@with_connect()
def info(connect: Connect, form: str, log: str | None) -> None:
    """Show retention limits and current usage, as seen by the leader."""
    with connect() as client:
        for name in names_of(client, log):
            _print(client.log(name).log_info(), form)


def _limit(name: str, what: str) -> Decorator[Any]:
    """Returns a decorator that adds the options ``--max-NAME VALUE`` and ``--no-max-NAME``."""
    none = click.option(f"--no-max-{name}", is_flag=True, help=f"Remove the --max-{name} limit.")
    return stacked(option(f"--max-{name}", help=f"Maximum {what}."), none)


@log.command(name="set", cls=Command)
@_limit("age", "message age, such as 7d; older messages are removed")
@_limit("bytes", "log size, such as 256MB; the oldest messages are removed")
@_limit("messages", "message count; the oldest messages are removed")
@log_option("The log to change, or all its parts.  [main]")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_connect()
def set_limits(connect: Connect, form: str, log: str | None, yes: bool, **limits: Any) -> None:
    """Change retention limits on all nodes. Limits that you do not specify are unchanged.

    Messages beyond a limit are discarded immediately and permanently. On a terminal it asks first, and goes on if
    nobody answers.
    """
    if not (changes := limits_in(limits)):
        raise ConfigError("nothing to change: give --max-age, --max-bytes, --max-messages or their --no- forms")
    with connect() as client:
        names = names_of(client, log)
        if not yes and (count := sum(_count_discarded(client.log(name), changes) for name in names)):
            age = f", and keeps messages for {spelt_age(age_s)}" if (age_s := changes.get("age_s")) else ""
            confirmation.confirm_or_warn(f"this permanently deletes about {counted(count, 'message')}{age}", form=form)
        for name in names:
            _print(client.log(name).set_retention(**changes), form)
        warn_if_never_reached(client, changes.get("bytes"), form)


def _count_discarded(client: Client, changes: Mapping[str, int | None]) -> int:
    """About how many messages are beyond those of ``changes`` that tighten a limit."""
    try:
        info = client.log_info()
    except Forbidden:  # the right to set limits does not include that to see them
        return 0
    tighter = {name: limit for name, limit in changes.items() if limit and limit < (info[f"max_{name}"] or math.inf)}
    stored = kept = info["messages"]
    if "messages" in tighter:
        kept = min(kept, tighter["messages"])
    if "bytes" in tighter and info["bytes"]:
        kept = min(kept, stored * tighter["bytes"] // info["bytes"])
    if "age_s" in tighter and stored:
        since = values.as_datetime(max(0, time.time_ns() - tighter["age_s"] * 10**9))
        newer_count = 0  # if it can't be read, all count: setting a limit may be the remedy
        with suppress(LanyingError), client.subscribe(start=since) as newer:
            newer_count = info["last_seq"] - newer.next_seq + 1  # its first message would omit those of "$" topics
        kept = min(kept, newer_count)
    return int(stored - max(0, kept))


@log.command(cls=Command)
@click.argument("filter", metavar="FILTER")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_client()
def purge(filter: str, yes: bool, client: Client, form: str) -> None:
    """Purge the current messages of the topics that match FILTER.

    Nobody can read them afterwards. Other topics and all seqs are unchanged. They stay on disk until retention has
    passed them. The command says when that will be.
    """
    stats = client.topics(filter, limit=_PREVIEW_TOPICS_MAX)
    at_least = "at least " if len(stats) == _PREVIEW_TOPICS_MAX else ""
    what = f"{at_least}{counted(sum(stat.messages for stat in stats), 'message')} of {counted(len(stats), 'topic')}"
    if not stats:
        output.note(f"lanyinglog: no topic with messages matches {filter}")
        try:
            escaped_names.check_topics(client, filter)
        except BadTopic as error:  # scripts purge what may be gone already, and must not fail
            output.warn(error.message, form=form)
    elif not yes:
        output.confirm(f"Permanently purge {what}?")
    info = client.purge(filter)
    if stats and output.is_table(form):
        output.note(f"purged {what}")
    logs = Routes(client.logs()).logs_of([filter]) if stats else ()
    _print(info | {"erased_by": report_erasure(client, logs, form)}, form)


def _print(info: dict[str, Any], form: str) -> None:
    if not output.is_table(form):
        output.print_json(info)
        return
    if info["log"] != MAIN:
        output.echo(f"log {info['log']}")
    age, most = info["max_age_s"], info["max_messages"]
    is_whole = info["messages"] == info["last_seq"] - info["first_seq"] + 1  # no count of purged messages is in it
    messages = f"{info['messages']:,}" if is_whole else _count(info, "messages")
    rows = [
        {"limit": "age", "maximum": None if age is None else shown_age(age), "current": None},
        {"limit": "bytes", "maximum": shown_size(info["max_bytes"]), "current": shown_size(info["bytes"])},
        {"limit": "messages", "maximum": None if most is None else f"{most:,}", "current": messages},
    ]
    if info.get("tables"):
        rows.append(
            {
                "limit": "tables",
                "maximum": shown_size(info["max_table_bytes"]),
                "current": shown_size(info["table_bytes"]),
            }
        )
    output.print_table(rows, _COLUMNS)
    output.note(
        f"seq {info['first_seq']} to {info['last_seq']}; the leader's data file is {shown_size(info['file_bytes'])}"
    )
    index = f"topics: {_count(info, 'topics')}; the leader's topic index is {shown_size(info['index_bytes'])}"
    left = info["unindexed_entries"]
    output.note(index + (f", and lacks {left:,} entries so far" if left >= UNINDEXED_ENTRIES_MAX else ""))
    if info.get("tables"):
        output.note(f"tables: {info['tables']:,}; rows: {info['table_rows']:,}")
    if info.get("held_bytes"):
        size = shown_size(info["held_bytes"])
        report = cast(LogReport, info)
        output.note(
            f"{size} exceed the limits, and are kept only because {why_held(report)}: {advice_for_hold(report)}"
        )
    if info.get("problem"):
        output.note(f"the leader cannot trim old entries: {info['problem']}")


def _count(info: dict[str, Any], name: str) -> str:
    """Returns the count ``name`` of ``info`` as text. An estimate is within about 1 %, so it gets three digits."""
    count = info[name]
    return f"{count:,}" if info.get("counts_exact", True) else f"about {round(count, 3 - len(str(count))):,}"


@click.command(cls=Command)
@click.argument("filter_", metavar="[FILTER]", default=">")
@click.option("--limit", type=Count(1), metavar="N", help="List only the first N topics.")
@log_option("Only the topics of this log.")
@with_client(10.0, "How long to wait for an answer.")
def topics(filter_: str, limit: int | None, client: Client, form: str) -> None:
    """List the topics that match FILTER, sorted by name, with message count, size and last seq."""
    stats = client.topics(filter_, limit=limit and limit + 1)
    if not stats:
        escaped_names.check_topics(client, filter_)
    as_text = output.local_time if output.is_table(form) else utc_time
    rows = [stat.as_dict() | {"last_time": as_text(stat.last_timestamp)} for stat in stats[:limit]]
    empty = "no topics yet" if filter_ == ">" else f"no topic matches {filter_}"
    columns: tuple[str, ...] = _TOPIC_COLUMNS
    if output.is_table(form) and any("log" in row for row in rows):
        rows, columns = [{"log": MAIN, **row} for row in rows], (*columns[:1], "log", *columns[1:])
    output.print_rows(rows, columns, form=form, empty=empty, droppable=("last_seq", "bytes"))
    if len(stats) > len(rows):
        output.note_more("topics", form)
