"""The checker of the workload `matcher` finds each anomaly, and none in the results of a sound matcher."""

from __future__ import annotations

import json

import pytest
from suite.checkers import check, matcher
from suite.final_log import FinalLog
from suite.history import History
from suite.message_ids import MATCHER_LANES, message_id, payload_of, topic_of
from suite.order_book import RESULT, TABLE, TOPIC, Book

from lanyinglog.format.batch import Message
from lanyinglog.format.tables import table_topic

LANE = MATCHER_LANES[1]
SEQS = range(1, 41)


def matched(seqs, pid=1):
    """The results of a matcher that gets these orders."""
    book = Book()
    return [{"order": seq, "fills": book.match(seq, message_id(LANE, seq - 1)), "pid": pid} for seq in seqs]


def run_with(results):
    history, log = History(), FinalLog()
    for seq in SEQS:
        identity = message_id(LANE, seq - 1)
        history.add(
            {"f": "publish", "w": LANE, "t0": seq, "t1": seq, "r": "ok", "id": identity, "n": 1, "seq": seq, "ts": seq}
        )
        assert topic_of(identity) == TOPIC
        log.add_message(Message(seq, seq, TOPIC, None, {}, payload_of(identity)))
    for seq, result in enumerate(results, SEQS.stop):
        log.add_message(Message(seq, seq, table_topic(TABLE), RESULT.encode(), {}, json.dumps(result).encode()))
    return history, log


SOUND = matched(SEQS)
CASES = {
    "a sound matcher": (SOUND, set()),
    "a standby that does not catch up": (SOUND[:20] + matched(SEQS[20:]), {"wrong-fill"}),
    "an order enters the book twice": (SOUND[:20] + matched([*SEQS[:20], *SEQS[19:]])[21:], {"wrong-fill"}),
    "a replaced matcher commits": ([*SOUND[:25], SOUND[20], *SOUND[25:]], {"duplicate"}),
    "a result is lost": (SOUND[:20] + SOUND[21:], {"result-missing"}),
    "a result is late": ([*SOUND[1:], SOUND[0]], {"reordered"}),
}


@pytest.mark.parametrize(("results", "anomalies"), CASES.values(), ids=CASES)
def test_the_results_are_compared_with_a_replay(results, anomalies):
    assert check(*run_with(results)).counts.keys() == anomalies


def test_a_change_of_the_process_counts_as_a_takeover():
    _, log = run_with(SOUND[:10] + matched(SEQS, pid=2)[10:20] + SOUND[20:])
    assert matcher.counts(log)["takeovers"] == 2
