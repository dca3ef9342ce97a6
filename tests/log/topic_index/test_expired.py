"""Listings and counts leave out what has expired, and a watermark that moves costs only what it has passed."""

from __future__ import annotations

import random

import pytest
from log.topic_index.indexed_log import TOPICS, IndexedLog, expected_topics, finish, shrink

from lanyinglog.log.topic_index import hidden_count
from lanyinglog.log.topic_index.topic_count import LogCounts

RULES = (">", "a.>", "a.b", "busy", "$dead.>")


@pytest.mark.parametrize("seed", range(12))
def test_counts_equal_a_full_scan(seed, monkeypatch):
    shrink(monkeypatch)
    monkeypatch.setattr(hidden_count, "ENTRY_COST", 1 + seed % 3)
    source, log, counts = random.Random(seed), IndexedLog(), LogCounts()
    log.checkpoint()

    def publish():
        log.publish(*[(source.choice(TOPICS), source.randrange(1, 4)) for _ in range(source.randrange(1, 6))])

    def expire():
        topics = source.choice(RULES)
        rule = log.machine.rules.rules.get(topics)
        run_ends = [seq - 1 for seq in sorted({one.run[0] for one in log.sent}) if rule is None or seq > rule.watermark]
        log.expire(topics, source.choice(run_ends[:20] or [0]))

    def check():
        finish(counts.update(log.view()))
        assert log.topics() == expected_topics(log, None)
        assert counts.topics.count == len(log.topics())
        assert counts.purged_messages == sum(message.is_purged for message in log.sent)

    actions = {
        publish: 30,
        log.checkpoint: 15,
        log.step: 40,
        expire: 25,
        (lambda: log.trim(source.randrange(1, 6))): 1,
        (lambda: log.purge(source.choice(("a", "*.c", "busy")))): 0.5,
        check: 15,
    }
    for action in source.choices(list(actions), list(actions.values()), k=400):
        action()
    check()


def test_a_watermark_that_moves_costs_no_pass_over_the_log():
    log, counts = IndexedLog(), LogCounts()
    for _ in range(100):
        log.publish(*[f"chat.{user}" for user in range(100)])
    log.settle()
    log.expire("chat.>", 5_000)
    first_work = sum(counts.update(log.view()))
    log.expire("chat.>", 5_100)
    assert sum(counts.update(log.view())) < first_work / 20
    assert counts.purged_messages == 5_100
