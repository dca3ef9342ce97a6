"""The commands ``log info``, ``log set`` and ``log purge``, and the listings ``topics`` and ``clients``."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import click

from lanyinglog.cli import doubts, output, spelling
from lanyinglog.cli.connect import Client, Connect, log_option, with_client, with_connect
from lanyinglog.cli.erasure_time import report_erasure
from lanyinglog.cli.options import Command, Count, Decorator, option, stacked
from lanyinglog.diagnostics.checks import UNINDEXED_ENTRIES_MAX
from lanyinglog.errors import BadTopic, ConfigError, Forbidden, LanyingError, UnknownLog
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.mqtt_sessions import OUTBOX
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.limits import RETENTION_BOUNDS
from lanyinglog.text import values

_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400}
_UNIT_NAMES = {"s": "second", "m": "minute", "h": "hour", "d": "day", "w": "week"}
_BYTES = {"TB": 10**12, "GB": 10**9, "MB": 10**6, "kB": 10**3}
_COLUMNS = ("limit", "maximum", "current")
_PREVIEW_TOPICS_MAX = 10_000
"""A purge counts at most this many topics for its question."""
_TOPIC_COLUMNS = ("topic", "messages", "bytes", "last_seq", "last_time")


def parse_age(text: str, option: str = "--max-age") -> int:
    """Parses an age into seconds. It needs a unit, because a bare 7 is more likely days. Raises `ConfigError`."""
    seconds = values.parse_duration(text, needs_unit=True)
    if seconds is None or not seconds.is_integer():
        raise ConfigError(f"{option} must be a duration in whole seconds with a unit, as in 7d or 1h30m, not {text!r}")
    return int(seconds)


def parse_size(text: str, option: str = "--max-bytes") -> int:
    """Parses a size into bytes. Raises `ConfigError`."""
    if (size := values.parse_size(text)) is None:
        raise ConfigError(f"{option} must be a size such as 256MB or 1GiB, not {text!r}")
    return size


def parse_count(text: str) -> int:
    if (count := values.parse_count(text)) is None:
        raise ConfigError(f"--max-messages must be a number such as 5000 or 1M, not {text!r}")
    return count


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


def names_of(client: Client, log: str | None) -> list[str]:
    """The logs that ``--log`` means: one, or all parts of one. Raises `UnknownLog`."""
    if log is None or log == MAIN:
        return [MAIN]
    routes = Routes(client.logs())
    if not (found := routes.named(log)):
        raise UnknownLog(f"the cluster has no log {log!r}, only {', '.join(routes.names)}")
    return [route.name for route in found]


def _limit(name: str, what: str) -> Decorator[Any]:
    """``--max-NAME VALUE`` and ``--no-max-NAME``."""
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
            doubts.confirm_or_warn(f"this permanently deletes about {_counted(count, 'message')}{age}", form=form)
        for name in names:
            _print(client.log(name).set_retention(**changes), form)
        warn_if_never_reached(client, changes.get("bytes"), form)


def warn_if_never_reached(client: Client, max_bytes: int | None, form: str) -> None:
    """Warns if a node would be full before retention by ``max_bytes`` applies."""
    from lanyinglog.diagnostics.checks import why_never_reached

    if max_bytes:
        with suppress(LanyingError):  # the limit is set, whether or not this client may see the nodes
            for row in client.status():
                if why := why_never_reached(max_bytes, row.get("health", {})):
                    output.warn(f"{row['node']}: {why}", form=form)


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
    what = f"{at_least}{_counted(sum(stat.messages for stat in stats), 'message')} of {_counted(len(stats), 'topic')}"
    if not stats:
        output.note(f"lanyinglog: no topic with messages matches {filter}")
        try:
            spelling.check_topics(client, filter)
        except BadTopic as error:  # scripts purge what may be gone already, and must not fail
            output.warn(error.message, form=form)
    elif not yes:
        output.confirm(f"Permanently purge {what}?")
    info = client.purge(filter)
    if stats and output.is_table(form):
        output.note(f"purged {what}")
    logs = Routes(client.logs()).logs_of([filter]) if stats else ()
    _print(info | {"erased_by": report_erasure(client, logs, form)}, form)


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def limits_in(limits: Mapping[str, Any]) -> dict[str, int | None]:
    """The retention limits that the options ``--max-...`` and ``--no-max-...`` give."""
    parsers: dict[str, tuple[str, Callable[[str], int]]] = {
        "age": ("age_s", parse_age),
        "bytes": ("bytes", parse_size),
        "messages": ("messages", parse_count),
    }
    changes: dict[str, int | None] = {}
    for name, (key, parse) in parsers.items():
        given, none = limits.get(f"max_{name}"), limits.get(f"no_max_{name}")
        if given is not None and none:
            raise ConfigError(f"--max-{name} and --no-max-{name} are mutually exclusive")
        if given is not None:
            limit = changes[key] = parse(given)
            low, high = RETENTION_BOUNDS[key]
            if not low <= limit <= high:
                shown = (shown_age(low), shown_age(high)) if name == "age" else (low, high)
                raise ConfigError(f"--max-{name} must be {shown[0]} to {shown[1]}, not {given}")
        elif none:
            changes[key] = None
    return changes


def shown_limits(info: Mapping[str, Any]) -> str:
    """The limits in an answer to ``log_info``, such as ``1h 256MB``."""
    age, most = info.get("max_age_s"), info.get("max_messages")
    shown = age and shown_age(age), shown_size(info.get("max_bytes")), most and _counted(most, "message")
    return " ".join(filter(None, shown))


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
    if "index_bytes" in info:
        index = f"topics: {_count(info, 'topics')}; the leader's topic index is {shown_size(info['index_bytes'])}"
        left = info["unindexed_entries"]
        output.note(index + (f", and lacks {left:,} entries so far" if left >= UNINDEXED_ENTRIES_MAX else ""))
    if info.get("tables"):
        output.note(f"tables: {info['tables']:,}; rows: {info['table_rows']:,}")
    if info.get("held_bytes"):
        size = shown_size(info["held_bytes"])
        why = f"group {info['held_by']} is behind or has no worker"
        why = "MQTT messages wait for another log" if info["held_by"] == OUTBOX else why
        output.note(f"{size} exceed the limits, and are kept only because {why}")
    if info.get("problem"):
        output.note(f"the leader cannot trim old entries: {info['problem']}")


def _count(info: dict[str, Any], name: str) -> str:
    """A count of ``info``. An estimate is within about 1 %, so it gets three digits."""
    count = info[name]
    return f"{count:,}" if info.get("counts_exact", True) else f"about {round(count, 3 - len(str(count))):,}"


def shown_age(seconds: int) -> str:
    unit = next(unit for unit in reversed(_SECONDS) if seconds % _SECONDS[unit] == 0)
    return f"{seconds // _SECONDS[unit]}{unit}"


def spelt_age(seconds: int) -> str:
    """With its unit as a word, because 6m may be meant as months."""
    shown = shown_age(seconds)
    return _counted(int(shown[:-1]), _UNIT_NAMES[shown[-1]])


def shown_size(size: int | None) -> str | None:
    if size is None:
        return None
    for unit in _BYTES:
        if size >= _BYTES[unit]:
            return f"{size / _BYTES[unit]:.4g}{unit}"
    return f"{size}B"


@click.command(cls=Command)
@click.argument("filter_", metavar="[FILTER]", default=">")
@click.option("--limit", type=Count(1), metavar="N", help="List only the first N topics.")
@log_option("Only the topics of this log.")
@with_client(10.0, "How long to wait for an answer.")
def topics(filter_: str, limit: int | None, client: Client, form: str) -> None:
    """List the topics that match FILTER, sorted by name, with message count, size and last seq."""
    stats = client.topics(filter_, limit=limit and limit + 1)
    if not stats:
        spelling.check_topics(client, filter_)
    as_text = output.local_time if output.is_table(form) else utc_time
    rows = [stat.as_dict() | {"last_time": as_text(stat.last_timestamp)} for stat in stats[:limit]]
    empty = "no topics yet" if filter_ == ">" else f"no topic matches {filter_}"
    columns: tuple[str, ...] = _TOPIC_COLUMNS
    if output.is_table(form) and any("log" in row for row in rows):
        rows, columns = [{"log": MAIN, **row} for row in rows], (*columns[:1], "log", *columns[1:])
    output.print_rows(rows, columns, form=form, empty=empty, droppable=("last_seq", "bytes"))
    if len(stats) > len(rows):
        output.note_more("topics", form)
