"""When data that is hidden or deleted now will have left the nodes' files.

``user forget``, ``log purge`` and ``delete`` say so.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics.holds import advice_for_hold, hold_of_rule, why_held
from lanyinglog.diagnostics.reports import LogReport
from lanyinglog.errors import LanyingError
from lanyinglog.format.archive_report import ARCHIVES_TABLE, ArchiveReport, archive_reports
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.format.routes import MAIN, in_words
from lanyinglog.text.escaping import command

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client

ERASURE_S = 600
"""The time from the end of retention to the end of erasure: twice the longest pause of `node.erasing` and
`log.indexer`."""
ERASURE_S_PER_GB = 180
"""The further time that erasure takes for each GB of a data file. It covers two passes on an SSD: the one that is under
way, and the next."""
PURGE_S = 86_400
"""The time from a purge until no block has its messages. It covers the pause between two scans of `log.cleaner`."""
PURGE_S_PER_GB = 3_600
"""The further time for each GB of a data file. A purge may compact all of it, at the pace of a busy log."""
COMPACTION_S = 3_600
"""The time from a message's expiry until it is compacted (`log.compaction_plan`)."""
USER_TOPICS = ("$push.>", "$table.push.>")
"""The topics whose messages have what ``user forget`` deletes, including the memberships of rooms.

A login and a delayed notification are in entries without messages. Those are compacted with the command to forget the
user, which follows them in ``$push.commands``.
"""
_MINUTES = len("2026-12-17 07:27")
_NS = 10**9

Erasure = tuple[int | None, str]
"""When a log will have erased some data, and a sentence that says so. The time is in seconds since the epoch, or None
if there is no fixed time."""
Estimate = Callable[[Mapping[str, Any], float], Erasure]
"""Takes a log's ``log_info`` and the present time."""


def report_erasure(client: Client, logs: Iterable[str], form: str, estimate: Estimate) -> str | None:
    """Says on standard error when each of ``logs`` will have erased the data, by ``estimate``. Returns the latest
    time, in UTC, or None if one of them has none.
    """
    times: list[int | None] = []
    for log in logs:
        try:
            at, words = estimate(client.log(log).ask("log_info", counts=False), time.time())
            if at is not None:
                at, words = with_archives(at, words, log, _archives(client))
        except LanyingError as error:  # the command itself has succeeded
            at, words = None, f"it is not known when the log {log} erases the data: {error.message}"
        if at is None:
            output.warn(words, form=form)
        elif output.is_table(form):
            output.note(words)
        times.append(at)
    known = [at for at in times if at is not None]
    return utc_time(max(known) * _NS) if known and len(known) == len(times) else None


def report_purge_erasure(client: Client, logs: Iterable[str], form: str) -> str | None:
    """Calls `report_erasure` for messages of ``logs`` that were just purged or deleted, and for their copies.

    ``main`` always counts, because it has the retained MQTT messages of all logs.
    """
    return report_erasure(client, dict.fromkeys([*logs, MAIN]), form, erasure_of_purge)


def _archives(client: Client) -> dict[str, ArchiveReport]:
    return archive_reports(client.log(MAIN).table(ARCHIVES_TABLE).scan(linearizable=True))


def with_archives(at: int, words: str, log: str, archives: Mapping[str, ArchiveReport]) -> Erasure:
    """Returns the time ``at`` and the sentence ``words`` of an `Erasure`, extended to the ``archives`` that have
    ``log``. The time is None if an archive keeps the data for ever.
    """
    latest = at
    for address, report in archives.items():
        if log not in report.times:
            continue
        if report.schedule.erasure_s is None:
            return None, f"{words}. The archive {address} keeps it for ever, because its archiver has no --keep"
        latest = max(latest, until := at + math.ceil(report.schedule.erasure_s))
        words += f". The archive {address} keeps it until {output.local_time(until * _NS)[:_MINUTES]}"
    return latest, words


def erasure_of_purge(info: Mapping[str, Any], now: float) -> Erasure:
    """When the log of ``info`` will have erased the messages that were purged or deleted ``now``."""
    by_limits = erasure_by_limits(info, now)
    if info["level"] < COMPACTION_SINCE:
        at, words = by_limits
        return at, f"{words}. From feature level {COMPACTION_SINCE} on, a purge is erased within about a day"
    if info.get("problem"):
        return _stopped_by_damage(info)
    at = _overwritten_at(info, now + PURGE_S + PURGE_S_PER_GB * info["file_bytes"] / 1e9)
    limits_at, _ = by_limits
    if limits_at is not None and not info.get("held_for"):
        at = min(at, limits_at)
    sooner = command("log compact", options=_log_options(info))
    return at, f"{_erases(info, at)}, or at once with {sooner}. Backups made until then may keep it"


def erasure_of_user(info: Mapping[str, Any], now: float) -> Erasure:
    """When the log of ``info`` will have erased a user who was forgotten ``now``: by its rules, or by its limits."""
    by_limits = erasure_by_limits(info, now)
    if info["level"] < COMPACTION_SINCE:
        return by_limits
    if info.get("problem"):
        return _stopped_by_damage(info)
    by_rules = _erasure_by_rules(info, now)
    limits_at, _ = by_limits
    rules_at, _ = by_rules
    if limits_at is not None and (rules_at is None or limits_at < rules_at):
        return by_limits
    if info["max_age_s"] is not None and _age_by_rules(info) is None:  # it says what keeps the log's age from applying
        return by_limits
    return by_rules


def _erasure_by_rules(info: Mapping[str, Any], now: float) -> Erasure:
    age_s = _age_by_rules(info)
    if age_s is None:
        topics = in_words(_filters_without_age(info))
        return None, f"{_stays(info)}, because no rule gives an age to {topics}. {_advice_for_rules(info)}"
    if info.get("drill"):
        return None, f"{_stays(info)}, because nothing expires in a drill. The rules apply again when that is ended"
    concerned = _rules_of(info).concerning(USER_TOPICS)
    for rule in info["rules"]:
        if rule["topics"] in concerned and rule["held_by"]:
            hold = hold_of_rule(cast(LogReport, info), rule)
            return None, f"{_stays(info)}, for as long as {why_held(hold)}: {advice_for_hold(hold)}"
    at = _overwritten_at(info, now + age_s + COMPACTION_S)
    return at, f"{_erases(info, at)}{_unless_held(info)}. Backups made until then keep it"


def _rules_of(info: Mapping[str, Any]) -> Rules:
    return Rules(TopicRule(rule["topics"], rule["max_age_s"]) for rule in info["rules"])


def _age_by_rules(info: Mapping[str, Any]) -> int | None:
    """The longest age that a rule gives to one of `USER_TOPICS`, or None if one has no rule or no age."""
    if _filters_without_age(info):
        return None
    concerned = _rules_of(info).concerning(USER_TOPICS)
    return max(int(rule["max_age_s"]) for rule in info["rules"] if rule["topics"] in concerned)


def _filters_without_age(info: Mapping[str, Any]) -> list[str]:
    """The filters that need a rule with an age, so that all of `USER_TOPICS` expire."""
    rules = _rules_of(info)
    filters = []
    for pattern in USER_TOPICS:
        deciding = rules.deciding(pattern)
        if deciding is None or deciding.age_s is None:
            filters.append(pattern)
        concerned = rules.concerning([pattern])
        narrower = [rule for rule in rules if rule.topics in concerned and rule != deciding]
        filters += [rule.topics for rule in narrower if rule.age_s is None]
    return filters


def _advice_for_rules(info: Mapping[str, Any]) -> str:
    if info["max_messages"] is not None:  # such a log refuses a rule
        return f"For a fixed time, set an age limit: {_age_limit_command(info)}"
    commands = [
        command("log set", options=("--topics", topics, "--max-age", "28d", *_log_options(info)))
        for topics in _filters_without_age(info)
    ]
    return f"To have it erased, give them one: {'; '.join(commands)}"


def erasure_by_limits(info: Mapping[str, Any], now: float) -> Erasure:
    """When the own limits of the log of ``info`` will have erased all that it has ``now``."""
    stays, remedy = _stays(info), _age_limit_command(info)
    if info["max_age_s"] is None:
        if info["max_bytes"] is None and info["max_messages"] is None:
            return None, f"no retention is set, so {stays}, for ever. To have it erased, set an age limit: {remedy}"
        return None, f"{stays}, until newer messages displace it. For a fixed time, set an age limit: {remedy}"
    if info.get("drill"):
        return None, f"{stays}, because nothing expires in a drill. The age limit applies again when that is ended"
    if info.get("problem"):
        return _stopped_by_damage(info)
    if info.get("held_bytes"):
        report = cast(LogReport, info)
        return None, f"{stays}, for as long as {why_held(report)}: {advice_for_hold(report)}"
    at = _overwritten_at(info, now + info["max_age_s"])
    return at, f"{_erases(info, at)}{_unless_held(info)}. Backups made until then keep it"


def _overwritten_at(info: Mapping[str, Any], deleted_at: float) -> int:
    return int(deleted_at + ERASURE_S + ERASURE_S_PER_GB * info["file_bytes"] / 1e9)


def _stopped_by_damage(info: Mapping[str, Any]) -> Erasure:
    return None, f"{_stays(info)}, because its leader cannot trim old entries: {info['problem']}"


def _stays(info: Mapping[str, Any]) -> str:
    return f"the data stays in the files of the log {info['log']}, and in new backups"


def _erases(info: Mapping[str, Any], at: int) -> str:
    return f"the log {info['log']} erases the data from the nodes' files by {output.local_time(at * _NS)[:_MINUTES]}"


def _unless_held(info: Mapping[str, Any]) -> str:
    if info.get("held_for"):
        return ", unless a group still holds jobs or dead letters of today by then"
    return ""


def _age_limit_command(info: Mapping[str, Any]) -> str:
    return command("log set", options=("--max-age", "30d", *_log_options(info)))


def _log_options(info: Mapping[str, Any]) -> tuple[str, ...]:
    if info["log"] == MAIN:
        return ()
    return ("--log", info["log"])
