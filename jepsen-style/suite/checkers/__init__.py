"""Checkers: pure functions that compare a history with the guarantees, and with the log on the nodes' disks.

Each checker looks for a few of the anomalies in `findings.ANOMALIES`, and reports them with the operations that prove
them. A test plants each anomaly in a synthetic history.
"""

from __future__ import annotations

from suite.checkers import bank, consumer_groups, matcher, mqtt, push, readers, rooms, rows, writers
from suite.checkers.findings import Findings
from suite.final_log import FinalLog
from suite.history import History


def check(history: History, log: FinalLog, findings: Findings | None = None) -> Findings:
    """Runs all checkers, and returns ``findings`` with what they found."""
    findings = findings or Findings()
    for module in (writers, readers, consumer_groups, push, mqtt, rows, bank, rooms, matcher):
        for checker in module.CHECKERS:
            checker(history, log, findings)
    return findings
