"""The checker of the workload `lifetimes` finds each of its anomalies, and none in what retention may do."""

from __future__ import annotations

import pytest
from suite.checkers.findings import Findings
from suite.checkers.lifetimes import EXPIRING, KEPT, PURGED, check_lifetimes, untested
from suite.final_log import FinalLog
from suite.history import History
from suite.message_ids import message_id

ORDER, OLD_CHAT, OLD_CARD, CHAT, CARD, UNKNOWN, FAILED = range(1, 8)
"""The seqs. The old messages are gone at the time 25."""
LANES = dict(enumerate([KEPT[0], EXPIRING[0], PURGED[0], EXPIRING[0], PURGED[0], KEPT[0], KEPT[0]], 1))
STAYING = [ORDER, CHAT, CARD]
DURING, AFTER = 80, 200


def run_of(seq):
    return [seq, 1_000 + seq, message_id(LANES[seq], seq), 1]


def history_with(*polls, purge="ok"):
    history = History()
    for seq, lane in LANES.items():
        result = {UNKNOWN: "info", FAILED: "fail"}.get(seq, "ok")
        line = {"f": "publish", "w": lane, "t0": 7 * seq, "t1": 7 * seq + 1, "r": result, "e": "timeout", "n": 1}
        history.add(line | dict(zip(("seq", "ts", "id"), run_of(seq), strict=False)))
    history.add({"f": "purge", "topic": PURGED[0], "t0": 24, "t1": 25, "r": purge})
    history.add({"f": "expired", "seq": OLD_CARD, "t1": 100})
    for at, runs in polls:
        runs = [run_of(run) if isinstance(run, int) else run for run in runs]
        history.add({"f": "poll", "w": 1, "t0": at, "t1": at + 1, "at": "n1", "after": 0, "through": 7, "runs": runs})
    return history


def anomalies(history):
    check_lifetimes(history, findings := Findings())
    return findings.counts


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        pytest.param([(AFTER, STAYING)], {}, id="clean"),
        pytest.param([(DURING, [ORDER, OLD_CHAT, OLD_CARD, CHAT, CARD])], {}, id="a node lags"),
        pytest.param([(DURING, [CHAT, CARD])], {"lost-write": 1}, id="a kept message is missing"),
        pytest.param([(AFTER, [ORDER, CARD])], {"lost-write": 1}, id="one after the watermark is missing"),
        pytest.param([(AFTER, [ORDER, CHAT])], {"lost-write": 1}, id="one after the purge is missing"),
        pytest.param([(DURING, [*STAYING, UNKNOWN]), (AFTER, STAYING)], {"lost-write": 1}, id="one that was read"),
        pytest.param([(AFTER, [OLD_CHAT, *STAYING])], {"resurrected": 1}, id="an expired message is back"),
        pytest.param([(AFTER, [OLD_CARD, *STAYING])], {"resurrected": 1}, id="a purged message is back"),
        pytest.param([(AFTER, [*STAYING, FAILED])], {"aborted-read": 1}, id="a rejected message"),
        pytest.param([(AFTER, [*STAYING, [6, 1_006, -1, 1]])], {"garbled-message": 1}, id="changed bytes"),
        pytest.param([(AFTER, [[1, 5, *run_of(ORDER)[2:]], CHAT, CARD])], {"inconsistent-read": 1}, id="a new time"),
        pytest.param([(AFTER, [[2, *run_of(ORDER)[1:]], CHAT, CARD])], {"inconsistent-read": 1}, id="a new seq"),
    ],
)
def test_reads_are_judged(polls, expected):
    assert anomalies(history_with(*polls)) == expected


@pytest.mark.parametrize("runs", [[ORDER, CHAT], [ORDER, OLD_CARD, CHAT, CARD]])
def test_a_purge_with_an_unknown_outcome_may_have_happened_at_any_time_or_never(runs):
    assert anomalies(history_with((AFTER, runs), purge="info")) == {}


def test_a_run_without_blocks_is_inconclusive():
    assert untested(history_with(), FinalLog(), ["lifetimes"]) == ["lifetimes: nothing was compacted"]
    assert untested(history_with(), FinalLog(has_blocks=True), ["lifetimes"]) == []
