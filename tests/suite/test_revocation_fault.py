"""The fault ``revoke`` judges every revocation, also if the run ends first."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from simulated_machine import simulated_machine
from suite.faults import token_revocation as fault
from suite.nemesis import Nemesis


@pytest.fixture
def nemesis(monkeypatch):
    simulated_machine(monkeypatch)
    monkeypatch.setattr(fault, "POLL_S", 0)
    cluster = SimpleNamespace(names=["n1", "n2"], stalls=[])
    cluster.statuses = lambda: {name: {"pid": 7} for name in cluster.names}
    return Nemesis(cluster, None, epoch_ns=0)


@pytest.mark.parametrize(
    ("admits_old", "admits_new", "anomalies"),
    [(False, True, set()), (True, True, {"token-survived"}), (False, False, {"locked-out"})],
)
def test_a_revocation_is_judged_after_the_end_of_the_run(nemesis, monkeypatch, admits_old, admits_new, anomalies):
    monkeypatch.setattr(fault, "_admits", lambda nemesis, node, token: admits_old if token == "old" else admits_new)
    nemesis.stopped.set()
    fault._check(nemesis, "anna", ["old"], "n1", 7)
    assert {name for name, _, _ in nemesis.anomalies} == anomalies
    assert not nemesis.cluster.stalls


def test_the_last_answers_of_a_removed_node_do_not_count(nemesis, monkeypatch):
    refusals = []

    def admits(nemesis, node, token):
        if node == "n1":
            return True
        refusals.append(token)
        if len(refusals) == fault.REFUSALS_MIN:
            nemesis.cluster.names.remove("n2")
        return False

    monkeypatch.setattr(fault, "_admits", admits)
    fault._check(nemesis, "anna", [], "n1", 7)
    assert len(refusals) == fault.REFUSALS_MIN
    assert not nemesis.anomalies
    assert not nemesis.cluster.stalls


def test_without_any_answer_the_run_is_inconclusive(nemesis, monkeypatch):
    monkeypatch.setattr(fault, "_admits", lambda nemesis, node, token: None)
    fault._check(nemesis, "anna", ["old"], "n1", 7)
    [stall] = nemesis.cluster.stalls
    assert not stall.is_violation
    assert not nemesis.anomalies


def test_with_answers_only_from_a_removed_node_the_run_is_inconclusive(nemesis, monkeypatch):
    def admits(nemesis, node, token):
        if node == "n1":
            return None
        nemesis.cluster.names.remove("n2")
        return False

    monkeypatch.setattr(fault, "_admits", admits)
    fault._check(nemesis, "anna", [], "n1", 7)
    [stall] = nemesis.cluster.stalls
    assert not stall.is_violation
    assert not nemesis.anomalies
