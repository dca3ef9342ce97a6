"""The checkers find every planted anomaly, and nothing in a clean history. They are quick, too."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
from suite.checkers import check
from suite.checkers.findings import ANOMALIES
from suite.history import OK, Poll, Publish, Run
from suite.message_ids import message_id
from synthetic_histories import PLANTERS, SyntheticRun, synthetic_run

SEEN_ELSEWHERE = {
    *("inbox-not-once", "push-lost", "receipt-twice", "cap-exceeded", "webhook-lost"),  # test_push_checkers.py
    *("wrong-user", "wrong-app", "quota-dropped", "order-held"),  # the same
    *("mqtt-lost", "mqtt-repeated", "mqtt-reordered", "mqtt-session-lost"),  # test_mqtt_checkers.py
    *("lost-update", "conflict-stored", "false-conflict", "not-linearizable"),  # test_row_checkers.py
    *("wrong-total", "negative-balance", "wrong-balance"),  # the same
    *("room-leak", "room-missed", "room-refused"),  # test_room_checkers.py
    "resurrected",  # test_lifetimes_checker.py
    "wrong-fill",  # test_matcher_checker.py
    "token-survived",
    "locked-out",
    "replica-divergence",
    "unreadable-data",
    "node-ended",
    "memory-leak",  # test_leak_probe.py
    "ignored-io-error",
    "self-stall",
    "no-recovery",
}
"""Anomalies that are found in data files, processes and faults, and not in a history."""


def test_a_thousand_clean_histories_have_no_findings() -> None:
    for seed in range(1_000):
        made = synthetic_run(seed)
        findings = check(made.history, made.final_log)
        assert not findings.counts, (seed, findings.described)


@pytest.mark.parametrize("plant", PLANTERS, ids=lambda plant: plant.__name__)
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_planted_anomaly_is_found_with_its_proof(plant: Callable[[SyntheticRun], None], seed: int) -> None:
    made = synthetic_run(seed)
    plant(made)
    findings = check(made.history, made.final_log)
    anomaly = PLANTERS[plant]
    assert findings.counts.get(anomaly), findings.counts
    described = [one for one in findings.described if one.anomaly == anomaly]
    assert described[0].description and len(described) <= 5


@pytest.mark.parametrize(("code", "found"), [("producer_unknown", True), ("not_leader", False), ("busy", False)])
def test_a_repetition_whose_producer_is_forgotten_is_an_anomaly_and_other_errors_are_none(
    code: str, found: bool
) -> None:
    made = synthetic_run(4)
    history = made.history
    one = made.publishes[made.acked()]
    history.add(
        {
            "f": "again",
            "w": one.worker,
            "t0": one.t1,
            "t1": one.t1 + 5,
            "r": "fail",
            "id": one.identity,
            "n": 1,
            "e": code,
        }
    )
    findings = check(history, made.final_log)
    assert findings.counts == ({"changed-answer": 1} if found else {})
    if found:
        assert findings.described[0].proof[0]["id"] == one.identity


def test_every_anomaly_that_a_history_can_show_is_planted() -> None:
    assert set(PLANTERS.values()) == set(ANOMALIES) - SEEN_ELSEWHERE


def test_many_anomalies_of_a_kind_are_counted_and_a_few_are_described() -> None:
    made = SyntheticRun(log=[(-1, i) for i in range(1, 101)])
    findings = check(made.history, made.final_log)
    assert findings.counts == {"phantom": 100}
    assert len(findings.described) == 5


def test_a_history_of_hundred_thousand_operations_is_checked_in_seconds() -> None:
    """The aim is two million in a minute. This checks a twentieth of both, with some time for a slow machine."""
    made = SyntheticRun()
    history, final_log = made.history, made.final_log
    count = 100_000
    for i in range(count):
        final_log.add(message_id(1 + i % 50, i // 50), 1_000 + i)
        t0 = i * 1_000
        history.add_publish(
            Publish(t0, t0 + 500, 1 + i % 50, OK, message_id(1 + i % 50, i // 50), 1, i + 1, 1_000 + i, again=False)
        )
        if i % 50 == 49:
            runs = tuple(Run(i - 48 + k, 1_000 + i - 49 + k, message_id(1 + k, i // 50), 1) for k in range(50))
            history.add_poll(Poll(1 << 50, 1 << 50, 9, 1, "n1", -1, i - 49, i + 1, 0, runs))
    began = time.process_time()
    findings = check(history, final_log)
    assert not findings.counts, findings.described
    assert time.process_time() - began < 6
