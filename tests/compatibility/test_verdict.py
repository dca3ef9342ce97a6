"""What the comparison of two versions counts as worse, and how it says so."""

from __future__ import annotations

from unittest import mock

import pytest
from compatibility.behaviour import order, table
from compatibility.behaviour.verdict import ROUNDS_MAX, Observation, ProgramError, judge


def verdict_of(count, pairs):
    """``pairs`` has the values of the baseline and of the candidate in each round."""
    rounds = iter(pairs)
    return judge(lambda: [Observation({count: value}) for value in next(rounds)])


@pytest.mark.parametrize(
    ("count", "good", "bad"),
    [
        ("out of order", 0, 1),
        ("repeated", 0, 1),
        ("busy key's wait", 0, 400),
        ("quiet key's wait", 5, 150),
        ("bytes/op", 3_100, 4_700),
        ("entries/op", 0.75, 1.0),
        ("connections", 4, 28),
        ("threads", 1, 8),
        ("MiB", 60, 130),
        ("node MiB", 110, 220),
        ("warnings", 0, 1),
    ],
)
def test_a_clear_change_fails_only_if_it_is_to_the_worse(count, good, bad):
    assert not verdict_of(count, [(good, bad)] * ROUNDS_MAX).passes
    improved = verdict_of(count, [(bad, good)])
    assert improved.passes
    assert improved.changes[count].is_better


@pytest.mark.parametrize(
    ("count", "baseline", "candidate"),
    [("warnings", 0, 0), ("out of order", 1_200, 1_800), ("connections", 4, 6), ("entries/op", 0.03, 0.07)],
)
def test_a_change_within_the_margin_passes_in_one_round(count, baseline, candidate):
    assert verdict_of(count, [(baseline, candidate)]).passes


@pytest.mark.parametrize("last_round", [(0, 0), (60, 900)], ids=["a good candidate", "a bad baseline"])
def test_a_count_is_not_worse_if_the_rounds_of_both_versions_overlap(last_round):
    verdict = verdict_of("out of order", [(0, 90)] * (ROUNDS_MAX - 1) + [last_round])
    assert verdict.passes
    assert not verdict.changes["out of order"].is_better


def test_a_failed_program_gets_no_second_round():
    run_round = mock.Mock(side_effect=ProgramError("exited with 1"))
    verdict = judge(run_round)
    assert not verdict.passes
    assert run_round.call_count == 1
    assert list(table.lines({"worker": verdict})) == ["worker: FAILED: exited with 1"]


def test_a_better_count_does_not_make_up_for_a_worse_one():
    baseline = Observation({"connections": 40, "warnings": 0})
    candidate = Observation({"connections": 4, "warnings": 1}, ["careful"])
    verdict = judge(lambda: [baseline, candidate])
    assert not verdict.passes
    assert list(table.lines({"worker": verdict}))[:5] == [
        "program  bytes/op  entries/op  connections     threads  MiB  node MiB  warnings",
        "worker                         40 -> 4 better                          0 -> 1 WORSE",
        "",
        "worker: warnings is 1 / 1 / 1 / 1, and the limit is 0",
        "careful",
    ]


@pytest.mark.parametrize(
    ("starts", "keys", "overtaken"),
    [([0, 1, 2], [None] * 3, 0), ([2, 0, 1], [None] * 3, 2), ([2, 0, 1], "aab", 0), ([2, 0, 1], "aba", 1)],
)
def test_a_job_is_out_of_order_after_a_later_one_of_its_key(starts, keys, overtaken):
    assert order.out_of_order(starts, keys) == overtaken


def test_a_key_waits_until_its_last_job_has_started():
    assert order.longest_wait([0, 1, 2, 3], "aaab", "b") == 3
    assert order.longest_wait([0, 3, 1, 2], "aaab", "b") == 1


def test_a_key_is_delayed_only_by_later_jobs():
    assert order.longest_delay([0, 1, 2, 3], "abac", "a") == 0
    assert order.longest_delay([0, 2, 3, 1], "aabc", "a") == 2
