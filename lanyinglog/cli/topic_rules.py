"""The retention rules of ``log set --topics`` and ``log info``: checks a change, asks before it, and lists them."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any

from lanyinglog.cli.connect import Client
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import shown_age, spelt_age
from lanyinglog.diagnostics.holds import advice_for_hold, hold_of_rule, why_held
from lanyinglog.diagnostics.reports import LogReport, RuleRow
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.format.retention_rules import ALL_TOPICS, Rules, TopicRule
from lanyinglog.text import values

_COLUMNS = ("topics", "max_age", "first_seq", "held_by")


def rule_change(topics: str, limits: Mapping[str, int | None], *, remove: bool) -> dict[str, Any]:
    """The arguments of `Client.set_retention` for the options of ``log set --topics``."""
    if limits.keys() - {"age_s"}:
        raise ConfigError("--topics takes only an age: bytes and messages are limits of the whole log")
    if remove == bool(limits):
        raise ConfigError("with --topics, give one of --max-age, --no-max-age and --remove-rule")
    if remove:
        return {"topics": topics, "remove": True}
    return {"topics": topics, "age_s": limits["age_s"]}


def confirm_rule(parts: Sequence[Client], change: Mapping[str, Any]) -> None:
    """Asks if ``change`` makes stored messages expire. Those that a group holds count, because they expire later."""
    topics = change["topics"]
    for part in parts:
        try:
            age_s = _shorter_age(part, change)
            if age_s is None or not _has_older(part, topics, age_s):
                continue
            question = f"Permanently hide the messages of {topics} that are older than {spelt_age(age_s)}"
        except LanyingError:  # the permission to set a rule does not include that to read its topics
            question = f"Permanently hide any messages of {topics} that are older than their new age limit"
        output.confirm(f"{question}? Topics with a narrower rule keep theirs.")
        return


def _shorter_age(part: Client, change: Mapping[str, Any]) -> int | None:
    """The age that ``change`` gives its topics, if that is shorter than their present one."""
    rules = Rules(TopicRule(row["topics"], row["max_age_s"]) for row in part.log_info().get("rules", ()))
    topics = change["topics"]
    before = rules.deciding(topics)
    after = rules.around(topics) if change.get("remove") else TopicRule(topics, change["age_s"])
    if after is None or after.age_s is None:
        return None
    if before is not None and after.age_s >= (before.age_s or math.inf):
        return None
    return after.age_s


def _has_older(part: Client, topics: str, age_s: int) -> bool:
    cutoff = values.as_datetime(max(0, time.time_ns() - age_s * 10**9))
    if topics == ALL_TOPICS:  # as a rule it has reserved topics too, which no subscriber of it gets
        with part.subscribe(start=cutoff, skip_expired=True) as younger:
            return bool(younger.next_seq > part.log_info()["first_seq"])
    with part.subscribe(topics, start="first", until=cutoff) as older:
        return next(iter(older), None) is not None


def print_rules(info: LogReport) -> None:
    """Prints the table of a log's rules, and what to do about those that are held back."""
    rules = info["rules"]
    rows = [{**rule, "max_age": _age_of(rule)} for rule in rules]
    output.print_table(rows, _COLUMNS)
    for rule in rules:
        if rule["held_by"] is not None:
            hold = hold_of_rule(info, rule)
            output.note(f"{rule['topics']} is kept beyond its age, because {why_held(hold)}: {advice_for_hold(hold)}")


def _age_of(rule: RuleRow) -> str:
    if rule["max_age_s"] is None:
        return "none"
    age = shown_age(rule["max_age_s"])
    if rule["default"]:
        return f"{age} (default)"
    return age
