"""``doctor`` suggests the default rules only where they would be accepted, lose no job, and free a tenth of the log."""

from __future__ import annotations

import pytest

from lanyinglog.diagnostics.bookkeeping_checks import check_bookkeeping
from lanyinglog.format.default_rules import DEFAULT_AGE_S, DEFAULT_TOPICS
from lanyinglog.format.results import TopicStat
from lanyinglog.format.topics import covers
from lanyinglog.push.names import PLANNER_GROUP

LOG = {"first_seq": 1, "last_seq": 100, "messages": 100, "bytes": 1_000, "level": 18}
NO_LIMITS = {"max_age_s": None, "max_messages": None}
SIZES = {"$push.receipts": 400, "$table.push.inbox": 300, "orders": 300}
PUSH, ROWS = "'$push.>'", "'$table.push.>'"


def rules(*filters, age_s=None):
    return {"rules": [{"topics": topics, "max_age_s": age_s} for topics in filters]}


def check(changes, *, old=50, group=PLANNER_GROUP, sizes=SIZES):
    def topics_of(pattern):
        return [TopicStat(topic, 1, size, 1, 1) for topic, size in sizes.items() if covers(pattern, topic)]

    info = LOG | NO_LIMITS | changes
    return list(check_bookkeeping(info, [{"group": group}], first_young_seq=lambda: old + 1, topics_of=topics_of))


@pytest.mark.parametrize(
    ("changes", "options", "suggested"),
    [
        pytest.param({}, {}, [PUSH, ROWS], id="an upgraded log"),
        pytest.param({}, {"old": 15}, [PUSH, ROWS], id="just over a tenth"),
        pytest.param({}, {"old": 14}, [], id="just under a tenth"),
        pytest.param({}, {"group": "billing"}, [ROWS], id="no pusher has planned"),
        pytest.param(rules("$push.>"), {}, [ROWS], id="the user keeps all of push"),
        pytest.param(rules("$push.receipts"), {}, [ROWS], id="the user keeps receipts"),
        pytest.param(rules(">", age_s=10 * DEFAULT_AGE_S), {}, [PUSH, ROWS], id="a longer rule around them"),
        pytest.param(rules(">", age_s=DEFAULT_AGE_S), {}, [], id="a short rule around them"),
        pytest.param({"max_age_s": 60}, {}, [], id="a short age"),
        pytest.param({"max_messages": 1_000}, {}, [], id="a limit on messages"),
        pytest.param({"level": 17}, {}, [], id="a level without rules"),
        pytest.param({"messages": 0, "last_seq": 0}, {}, [], id="empty"),
    ],
)
def test_the_missing_rules_are_a_note(changes, options, suggested):
    commands = "; ".join(f"lanyinglog log set --topics {topics} --max-age 28d" for topics in suggested)
    found = [(finding.ok, finding.advice.partition("run: ")[2]) for finding in check(changes, **options)]
    assert found == ([(True, commands)] if suggested else [])


def test_no_topics_are_listed_in_a_log_that_is_young_or_has_the_rules():
    assert check({}, old=9, sizes=None) == []
    assert check(rules(*DEFAULT_TOPICS, age_s=DEFAULT_AGE_S), old=None, sizes=None) == []
