"""The fault ``revoke`` judges every revocation, also if the run ends first."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from simulated_machine import simulated_machine
from suite.faults import token_revocation as fault
from suite.nemesis import Nemesis


@pytest.mark.parametrize(
    ("admits_old", "admits_new", "anomalies"),
    [(False, True, []), (True, True, ["token-survived"]), (False, False, ["locked-out"])],
)
def test_a_revocation_is_judged_after_the_end_of_the_run(monkeypatch, admits_old, admits_new, anomalies):
    simulated_machine(monkeypatch)
    monkeypatch.setattr(fault, "POLL_S", 0)
    monkeypatch.setattr(fault, "_admits", lambda nemesis, node, token: admits_old if token == "old" else admits_new)
    cluster = SimpleNamespace(statuses=lambda: {"n1": {"pid": 7}}, stalls=[])
    nemesis = Nemesis(cluster, None, epoch_ns=0)
    nemesis.stopped.set()
    fault._check(nemesis, "anna", ["old"], "n1", 7)
    assert [name for name, _, _ in nemesis.anomalies] == anomalies
