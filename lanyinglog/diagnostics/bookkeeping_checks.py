"""Suggests the rules of a new log (`format.default_rules`) for a log that lacks them, once they would free much."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.reports import GroupRow, LogReport
from lanyinglog.format.default_rules import DEFAULT_AGE_S, DEFAULT_TOPICS, PUSH_TOPICS
from lanyinglog.format.levels import RULES_SINCE
from lanyinglog.format.results import TopicStat
from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.push.names import PLANNER_GROUP
from lanyinglog.text.escaping import command

FREED_SHARE_MIN = 0.1
_DAYS = DEFAULT_AGE_S // 86_400


def check_bookkeeping(
    info: LogReport,
    groups: Sequence[GroupRow],
    *,
    first_young_seq: Callable[[], int],
    topics_of: Callable[[str], Sequence[TopicStat]],
) -> Iterator[Finding]:
    """Notes the commands that set the missing rules, if those would free about `FREED_SHARE_MIN` of the log.

    ``first_young_seq`` asks for the first seq that is younger than `DEFAULT_AGE_S`, and ``topics_of`` for the topics of
    a filter. Neither is called without need. The estimate assumes that each topic is spread evenly over the log.
    """
    rules = Rules(TopicRule(row["topics"], row["max_age_s"]) for row in info.get("rules", ()))
    missing = _missing_rules(rules, groups)
    if not missing or not _takes_rules(info) or not info["messages"]:
        return
    old_share = (first_young_seq() - info["first_seq"]) / (info["last_seq"] - info["first_seq"] + 1)
    if old_share < FREED_SHARE_MIN:
        return
    sizes = {topics: _bytes_of(topics, rules, topics_of(topics)) for topics in missing}
    freed_share = old_share * sum(sizes.values()) / max(1, info["bytes"])
    if freed_share < FREED_SHARE_MIN:
        return
    found = (
        f"about {min(freed_share, 1):.0%} of the log is bookkeeping that is older than {_DAYS} days, which a new log"
        " would not keep. It includes push's receipts and events, and the history of rooms' members"
    )
    commands = [_command_for(topics) for topics, size in sizes.items() if size]
    yield Finding("retention", None, True, found, f"if you don't need it, run: {'; '.join(commands)}")


def _takes_rules(info: LogReport) -> bool:
    """Whether the log would accept the rules, and keeps messages for longer than they do."""
    if info.get("level", 0) < RULES_SINCE or info["max_messages"] is not None:
        return False
    return _is_longer(info["max_age_s"])


def _is_longer(age_s: int | None) -> bool:
    return age_s is None or age_s > DEFAULT_AGE_S


def _missing_rules(rules: Rules, groups: Sequence[GroupRow]) -> list[str]:
    """The filters of the default rules that have neither a rule of their own, nor one around them that is as short."""
    has_planner = any(row["group"] == PLANNER_GROUP for row in groups)
    missing = []
    for topics in DEFAULT_TOPICS:
        if topics == PUSH_TOPICS and not has_planner:  # a user's rule would expire notifications that wait for a pusher
            continue
        rule = rules.deciding(topics)
        if rule is None or (rule.topics != topics and _is_longer(rule.age_s)):
            missing.append(topics)
    return missing


def _bytes_of(topics: str, rules: Rules, stats: Sequence[TopicStat]) -> int:
    """The bytes of those ``stats`` for which a new rule for ``topics`` would decide."""
    outer = rules.deciding(topics)
    return sum(stat.bytes for stat in stats if rules.deciding(stat.topic) == outer)


def _command_for(topics: str) -> str:
    return command("log set", options=("--topics", topics, "--max-age", f"{_DAYS}d"))
