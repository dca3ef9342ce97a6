"""The commands ``log info``, ``log set``, ``log purge`` and ``log compact``, and the listing ``topics``."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any, cast

import click

from lanyinglog.cli import compacting
from lanyinglog.cli.connect import Client, Connect, log_option, names_of, with_client, with_connect
from lanyinglog.cli.erasure_time import report_purge_erasure
from lanyinglog.cli.options import Command, Count, Decorator, client_options, option, stacked
from lanyinglog.cli.retention_limits import limits_in, warn_if_never_reached
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import (
    counted,
    shown_age,
    shown_size,
    spelt_age,
)
from lanyinglog.cli.topic_rules import confirm_rule, print_rules, rule_change
from lanyinglog.diagnostics.checks import UNINDEXED_ENTRIES_MAX
from lanyinglog.diagnostics.holds import advice_for_hold, why_held
from lanyinglog.diagnostics.reports import LogReport
from lanyinglog.errors import ConfigError, Forbidden, LanyingError, Trimmed
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.format.routes import MAIN, Routes, in_words
from lanyinglog.format.topics import check_filter
from lanyinglog.net.address import Address
from lanyinglog.text import values

_COLUMNS = ("limit", "maximum", "current")
_PREVIEW_TOPICS_MAX = 10_000
"""A purge counts at most this many topics for its question."""
_PREVIEW_S = 3.0
"""How long a purge counts them. After that, it asks without numbers."""
_SEARCH_MS = 100
_TOPIC_COLUMNS = ("topic", "messages", "bytes", "last_seq", "last_time")


@click.group()
def log() -> None:
    """Create, list and remove logs, show and set their retention, purge topics, and compact."""


@log.command(cls=Command)
@log_option("The log to show, or all its parts.  [main]")
@with_connect()
def info(connect: Connect, form: str, log: str | None) -> None:
    """Show retention limits, rules and usage, as seen by the leader."""
    with connect() as client:
        for name in names_of(client, log):
            _print(client.log(name).log_info(), form)


def _limit(name: str, what: str) -> Decorator[Any]:
    """Returns a decorator that adds the options ``--max-NAME VALUE`` and ``--no-max-NAME``."""
    none = click.option(f"--no-max-{name}", is_flag=True, help=f"Remove the --max-{name} limit.")
    return stacked(option(f"--max-{name}", help=f"Maximum {what}."), none)


@log.command(name="set", cls=Command)
@click.argument("name", metavar="[NAME]", required=False)
@_limit("age", "message age, such as 7d; older messages are removed")
@_limit("bytes", "log size, such as 256MB; the oldest messages are removed")
@_limit("messages", "message count; the oldest messages are removed")
@click.option("--topics", metavar="FILTER", help="Apply --max-age or --no-max-age only to these topics.")
@click.option("--remove-rule", is_flag=True, help="Remove the rule for --topics, so that any wider rule applies again.")
@log_option("The same as NAME.")
@click.option("--yes", is_flag=True, help="Do not ask before deleting stored messages.")
@with_connect()
def set_limits(
    name: str | None,
    connect: Connect,
    form: str,
    log: str | None,
    topics: str | None,
    remove_rule: bool,
    yes: bool,
    **limits: Any,
) -> None:
    """Change the retention limits of the log NAME, or of main. Limits that you do not specify are unchanged.

    Messages beyond a limit are deleted permanently, as soon as no group holds them. If there are such messages, the
    command asks for confirmation.

    With --topics it sets a rule, which gives those topics their own age. The narrowest rule decides for each topic,
    and the log's own limits still apply to all. The nodes erase expired messages, and reuse their space.
    """
    log = _chosen_log(name, log)
    changes: dict[str, Any] = limits_in(limits)
    if topics is not None:
        _set_rule(rule_change(check_filter(topics), changes, remove=remove_rule), log, connect, form, yes=yes)
        return
    if remove_rule:
        raise ConfigError("--remove-rule needs --topics")
    if not changes:
        raise ConfigError("nothing to change: give --max-age, --max-bytes, --max-messages or their --no- forms")
    with connect() as client:
        parts = [client.log(part) for part in names_of(client, log)]
        if not yes:
            _confirm_limits(log or MAIN, parts, changes)
        for part in parts:
            _print(part.set_retention(**changes), form)
        warn_if_never_reached(client, changes.get("bytes"), form)


def _chosen_log(name: str | None, log: str | None) -> str | None:
    """The log that the argument NAME or the option ``--log`` names."""
    if name is None:
        return log
    if log not in (None, name):
        raise ConfigError(f"NAME is {name}, but --log is {log}: give one of them")
    return name


def _set_rule(change: Mapping[str, Any], log: str | None, connect: Connect, form: str, *, yes: bool) -> None:
    with connect() as client:
        parts = [client.log(part) for part in names_of(client, log)]
        if not change.get("remove"):
            Routes(client.logs()).check_rule(log or MAIN, change["topics"])
        if not yes:
            confirm_rule(parts, change)
        for part in parts:
            _print(part.set_retention(**change), form)


def _confirm_limits(log: str, parts: Sequence[Client], changes: Mapping[str, int | None]) -> None:
    """Asks if ``changes`` put stored messages beyond a limit. Those that a group holds count, because they go later."""
    try:
        infos = [part.log_info() for part in parts]
    except Forbidden:  # the right to set limits does not include that to see them
        output.confirm(f"Permanently delete the messages of the log {log} that are beyond the new limits?")
        return
    count = sum(_count_discarded(part, info, changes) for part, info in zip(parts, infos, strict=True))
    if not count:
        return
    question = f"Permanently delete about {counted(count, 'message')} of the log {log}"
    if age_s := changes.get("age_s"):
        question += f", and keep messages for {spelt_age(age_s)}"
    question += "?"
    if changes.get("bytes") and any(map(_has_hidden, infos)):
        question += " It may be fewer, because purged and expired messages go first."
    if any(info.get("held_for") for info in infos):
        question += " If a group holds some, they go when it has finished them."
    output.confirm(question)


def _has_hidden(info: Mapping[str, Any]) -> bool:
    """Whether the log of ``info`` compacts, and has seqs that are purged or have expired."""
    return bool(info["level"] >= COMPACTION_SINCE and info["messages"] <= info["last_seq"] - info["first_seq"])


def _count_discarded(client: Client, info: Mapping[str, Any], changes: Mapping[str, int | None]) -> int:
    """About how many messages of the log of ``info`` are beyond those of ``changes`` that tighten a limit."""
    tighter = {name: limit for name, limit in changes.items() if limit and limit < (info[f"max_{name}"] or math.inf)}
    stored = kept = info["messages"]
    if "messages" in tighter:
        kept = min(kept, tighter["messages"])
    if "bytes" in tighter and info["bytes"]:
        kept = min(kept, stored * tighter["bytes"] // info["bytes"])
    if "age_s" in tighter and stored:
        kept = min(kept, _count_younger(client, info, tighter["age_s"]))
    return int(stored - max(0, kept))


def _count_younger(client: Client, info: Mapping[str, Any], age_s: int) -> int:
    """How many messages of the log of ``info`` are younger than ``age_s``, or 0 if it can't be read."""
    since = values.as_datetime(max(0, time.time_ns() - age_s * 10**9))
    try:
        with client.subscribe(start=since, skip_expired=True) as younger:
            return int(info["last_seq"] - younger.next_seq + 1)  # its first message would omit those of "$" topics
    except Trimmed:  # retention has passed that time already
        return int(info["messages"])
    except LanyingError:  # setting a limit may be the remedy
        return 0


@log.command(cls=Command)
@click.argument("filter", metavar="FILTER")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_connect()
def purge(filter: str, yes: bool, connect: Connect, form: str) -> None:
    """Purge the current messages of the topics that match FILTER.

    Nobody can read them afterwards, nor their dead letters and retained MQTT messages. Other topics and all seqs are
    unchanged. The nodes erase the messages from their files within about a day,
    or at once after log compact. The command says when.

    Names of users and rooms are escaped in topics. If only the escaped spelling of FILTER matches, the command fails.
    """
    check_filter(filter)
    with connect() as client:
        logs = Routes(client.logs()).logs_of([filter])
        is_empty = False
        if yes:
            is_empty = _is_known_empty(client, filter, logs)
        else:
            what = f"{_preview(connect, filter)} from {in_words(logs)}"
            output.confirm(f"Permanently purge {what}, with any dead letters and retained messages of those topics?")
        info = client.purge(filter)
        if is_empty:
            output.note(f"lanyinglog: no topic with messages matches {filter}")
        erased_by = report_purge_erasure(client, logs, form)
    output.print_result(info | {"erased_by": erased_by}, f"purged {filter}", form=form)


def _preview(connect: Connect, filter: str) -> str:
    """Says how many messages and topics ``filter`` matches, or only names it if counting them fails or is slow."""
    try:
        with connect(timeout_s=_PREVIEW_S) as client:
            stats = client.topics(filter, limit=_PREVIEW_TOPICS_MAX)
    except LanyingError:
        return f"the messages of {filter}"
    what = f"{counted(sum(stat.messages for stat in stats), 'message')} of {counted(len(stats), 'topic')}"
    if len(stats) == _PREVIEW_TOPICS_MAX:
        return f"at least {what}"
    return what


def _is_known_empty(client: Client, filter: str, logs: Sequence[str]) -> bool:
    """Whether a short search of ``logs`` shows that ``filter`` has no messages, as after a typing error."""
    try:
        found = [client.log(log).ask("filter_match", filters=[filter], within_ms=_SEARCH_MS) for log in logs]
    except LanyingError:  # a note must not stop the purge
        return False
    return all(search["complete"] and search["filter"] is None for search in found)


@log.command(cls=Command)
@click.argument("name", metavar="[NAME]", required=False)
@log_option("The same as NAME.")
@client_options(60.0, "Give up after this long without progress.")
def compact(name: str | None, log: str | None, servers: Sequence[Address], timeout_s: float, form: str) -> None:
    """Erase a log's purged, deleted and expired data now.

    The nodes do that by themselves within about a day. This command waits until each node that is up has overwritten
    the bytes, and says how much the log has shrunk. It removes no message that can be read.

    It exits with 3 if a node is down, or makes no progress. That node carries out the request when it can, and so do
    all nodes if you interrupt the command.
    """
    log = _chosen_log(name, log)
    compacting.compact(servers, log, timeout_s=timeout_s, form=form)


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
    if info.get("rules"):
        output.echo("")
        print_rules(cast(LogReport, info))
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
    as_text = output.local_time if output.is_table(form) else utc_time
    rows = [stat.as_dict() | {"last_time": as_text(stat.last_timestamp)} for stat in stats[:limit]]
    empty = "no topics yet" if filter_ == ">" else f"no topic matches {filter_}"
    columns: tuple[str, ...] = _TOPIC_COLUMNS
    if output.is_table(form) and any("log" in row for row in rows):
        rows, columns = [{"log": MAIN, **row} for row in rows], (*columns[:1], "log", *columns[1:])
    output.print_rows(rows, columns, form=form, empty=empty, droppable=("last_seq", "bytes"))
    if len(stats) > len(rows):
        output.note_more("topics", form)
