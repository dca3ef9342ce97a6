"""Checks the workload `matcher`: the log has the fills that a replay of its orders gives, each once."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from suite.checkers.findings import Checker, Findings
from suite.final_log import FinalLog
from suite.history import History, Line
from suite.message_ids import MATCHER_LANES, lane_of
from suite.order_book import RESULT, TABLE, Book
from suite.workloads import MATCHER


def check_fills(history: History, log: FinalLog, findings: Findings) -> None:
    """wrong-fill, result-missing, duplicate, reordered."""
    book, replayed = Book(), {}
    for seq, identity in enumerate(log.identities, 1):
        if identity >= 0 and lane_of(identity) in MATCHER_LANES:
            replayed[seq] = book.match(seq, identity)
    results = _results(log)
    for result in results:
        seq, fills = result["order"], result["fills"]
        if fills != replayed.get(seq):
            findings.add("wrong-fill", f"the order at seq {seq} has {fills}, and a replay gives {replayed.get(seq)}")
    counts = Counter(result["order"] for result in results)
    for seq in replayed:
        if counts[seq] > 1:
            findings.add("duplicate", f"the order at seq {seq} was matched {counts[seq]} times")
        elif not counts[seq] and findings.has_finished(MATCHER):
            findings.add("result-missing", f"the order at seq {seq} was never matched")
    for earlier, later in pairwise(counts):
        if later < earlier:
            findings.add("reordered", f"the order at seq {later} was matched after that at seq {earlier}")


def counts(log: FinalLog) -> dict[str, int]:
    """The numbers of orders, fills and takeovers, for the report."""
    results = _results(log)
    return {
        "orders": len(results),
        "fills": sum(len(result["fills"]) for result in results),
        "takeovers": sum(earlier["pid"] != later["pid"] for earlier, later in pairwise(results)),
    }


def _results(log: FinalLog) -> list[Line]:
    return [row.json() for row in log.rows.get(TABLE, []) if row.key == RESULT]


CHECKERS: tuple[Checker, ...] = (check_fills,)
