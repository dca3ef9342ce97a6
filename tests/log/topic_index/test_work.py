"""What concerns one topic takes as much work in a log with ten times the topics and messages."""

from __future__ import annotations

import random
from functools import cache

import pytest
from log.topic_index.indexed_log import IndexedLog
from support.work_count import lines_run

SMALL, LARGE = 4_000, 40_000


@cache
def log_with(runs):
    """One inbox of 20 messages, one busy topic, and many users with a message each."""
    log, source = IndexedLog(), random.Random(runs)
    for entry in range(runs // 200):
        others = [f"user.{source.randrange(10**9)}.inbox" if at % 2 else "busy" for at in range(199)]
        log.publish(*others, "user.anna.inbox" if entry % (runs // 4_000) == 0 else "other")
        if entry % 5 == 4:
            log.settle()
    return log


@pytest.mark.parametrize(
    "query",
    [
        pytest.param(lambda log: log.read(["user.anna.inbox"]), id="inbox"),
        pytest.param(lambda log: log.read(["user.anna.>"]), id="inbox by prefix"),
        pytest.param(lambda log: log.seq_of_last(["user.anna.>"], 50), id="last 50 of an inbox"),
        pytest.param(lambda log: log.seq_of_last(["busy"], 50), id="last 50 of a busy topic"),
        pytest.param(lambda log: log.topics(["user.anna.>"]), id="topics of a user"),
        pytest.param(lambda log: log.topics(None, "user.5", 100), id="a page of topics"),
    ],
)
def test_a_query_takes_at_most_twice_the_work(query):
    small, large = log_with(SMALL), log_with(LARGE)
    assert query(small) and query(large)
    assert lines_run(lambda: query(large)) < 2 * lines_run(lambda: query(small))


def test_the_totals_of_a_busy_topic_do_not_visit_its_postings():
    log = log_with(LARGE)
    [stat] = log.topics(["busy"])
    assert lines_run(lambda: log.topics(["busy"])) < stat.messages / 2


def test_a_new_topic_is_applied_like_a_known_one_and_leaves_no_state():
    log = IndexedLog()
    log.publish(*[f"user.{number}" for number in range(1_000)])
    rows = log.machine.take_checkpoint().rows
    assert len(rows) < 10
    log.publish("warm.up")
    assert lines_run(lambda: log.machine.apply(4, log._unstored[-1].command)) < 200
