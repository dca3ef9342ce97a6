"""The report begins with the verdict, proves it, and needs no network. The manual names all faults and anomalies."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from suite import faults, report, workloads
from suite.availability import Availability, Outage
from suite.checkers.findings import Finding
from suite.nemesis import FaultRecord
from suite.report.metrics import failovers, write_gaps
from suite.report.page import page
from suite.runner import Outcome
from suite.settings import Settings
from synthetic_histories import synthetic_run

SECOND = 1_000_000_000


def _outcome(directory: Path) -> Outcome:
    made = synthetic_run(3)
    settings = Settings(
        3, 10.0, 3, faults.NAMES, workloads.NAMES, directory, 100.0, replay="python jepsen-style run --seed 3"
    )
    outcome = Outcome(settings, "on loopback", {}, history=made.history, final_log=made.final_log, used_s=10.0)
    outcome.cluster_names = ("n1", "n2", "n3")
    outcome.faults = [FaultRecord(1, "kill", "SIGKILL of the leader n1", ("n1",), True, 2 * SECOND, 3 * SECOND)]
    return outcome


def _with_enough(outcome: Outcome) -> Outcome:
    outcome.history = synthetic_run(3, operations=200).history
    return outcome


@pytest.mark.parametrize(
    ("counts", "problems", "valid"),
    [
        pytest.param({}, [], True, id="nothing-found"),
        pytest.param({"lost-write": 1}, [], False, id="found"),
        pytest.param({"lost-write": 1}, ["a fault failed"], False, id="found-although-the-run-failed"),
        pytest.param({}, ["a fault failed"], None, id="the-run-failed"),
    ],
)
def test_the_verdict_is_unknown_rather_than_valid_when_the_run_failed(
    tmp_path: Path, counts: dict[str, int], problems: list[str], valid: bool | None
) -> None:
    outcome = _with_enough(_outcome(tmp_path))
    outcome.counts, outcome.problems = counts, problems
    assert outcome.valid is valid
    heading = {True: "VALID", False: "VIOLATION", None: "UNKNOWN"}[valid]
    assert f"<h1>{heading}" in page(outcome)


def test_a_run_in_which_hardly_anything_was_acknowledged_is_inconclusive(tmp_path: Path) -> None:
    outcome = _outcome(tmp_path)
    outcome.history = synthetic_run(3, operations=5).history
    assert outcome.valid is None


def test_a_page_shows_findings_with_proof_faults_and_the_replay_and_needs_no_network(tmp_path: Path) -> None:
    outcome = _with_enough(_outcome(tmp_path))
    outcome.findings = [Finding("lost-write", "<b>message 7</b> is gone", ({"f": "publish", "id": 77_123},))]
    outcome.counts = {"lost-write": 1}
    text = page(outcome)
    for piece in (
        "lost-write",
        "&lt;b&gt;message 7&lt;/b&gt; is gone",
        "77123",
        "SIGKILL of the leader n1",
        "--seed 3",
    ):
        assert piece in text, piece
    for far in ("http://", "https://", "src=", "@import"):
        assert far not in text.replace("http://www.w3.org/2000/svg", ""), far


def test_the_directory_holds_results_and_faults_as_json(tmp_path: Path) -> None:
    report.write(_with_enough(_outcome(tmp_path)))
    assert json.loads((tmp_path / "results.json").read_text())["valid"] is True
    assert json.loads((tmp_path / "faults.jsonl").read_text())["fault"] == "kill"


@pytest.mark.parametrize("has_samples", [True, False])
def test_a_failover_time_is_given_only_with_samples(tmp_path: Path, capsys, has_samples: bool) -> None:
    outcome = _with_enough(_outcome(tmp_path))
    outcome.faults[0].hit_leader = has_samples
    report.print_summary(outcome)
    takeover = report.summary(outcome)["takeover_s"]
    assert ("failover after" in capsys.readouterr().out) == ("p50 of" in page(outcome)) == has_samples
    assert {takeover[key] is not None for key in ("p50", "p99", "p50_whole", "p99_whole")} == {has_samples}


def test_a_failover_counts_against_p9_only_while_a_majority_was_healthy(tmp_path: Path) -> None:
    outcome = _outcome(tmp_path)
    cut = Outage(int(2.5 * SECOND), int(4.0 * SECOND), links=frozenset({"n2>n3"}))
    outcome.availability = Availability([cut], [(0, frozenset({"n1", "n2", "n3"}))])
    outcome.used_s = 9.0
    times = [*range(0, 2 * SECOND, SECOND // 100), *range(5 * SECOND, 9 * SECOND, SECOND // 100)]
    (failover,) = failovers(outcome, times)
    assert failover.seconds == pytest.approx(3.0)
    assert failover.healthy_s == pytest.approx(3.0), "nothing says that n1 was out: it and n2 were whole"
    down = Outage(2 * SECOND, 6 * SECOND, nodes=frozenset({"n1"}))
    outcome.availability = Availability([cut, down], [(0, frozenset({"n1", "n2", "n3"}))])
    (failover,) = failovers(outcome, times)
    assert failover.healthy_s == pytest.approx(1.0)
    assert [one.healthy_s for one in write_gaps(outcome, times)] == [pytest.approx(1.0)]
    assert write_gaps(outcome, times[:200])[0].healthy_s == pytest.approx(5.0), "the run's end ends the last silence"
    assert "SIGKILL of the leader n1" in write_gaps(outcome, times)[0].concurrent_faults(outcome)


def test_overlapping_faults_are_allowed_a_longer_pause_than_one(tmp_path: Path) -> None:
    outcome = _outcome(tmp_path)
    outcome.used_s = 9.0
    times = [*range(0, 2 * SECOND, SECOND // 100), *range(5 * SECOND, 9 * SECOND, SECOND // 100)]
    (write_gap,) = write_gaps(outcome, times)
    assert write_gap.promised_s(outcome) == 2
    outcome.faults.append(FaultRecord(2, "pause", "SIGSTOP of n2", ("n2",), False, 7 * SECOND, 8 * SECOND))
    assert write_gap.promised_s(outcome) == 2, "it came after the pause"
    outcome.faults.append(FaultRecord(3, "pause", "SIGSTOP of n2", ("n2",), False, 3 * SECOND, 4 * SECOND))
    assert write_gap.promised_s(outcome) == 4


def test_the_time_before_the_first_publish_is_no_write_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    outcome = _outcome(tmp_path)
    monkeypatch.setattr(outcome.history, "iter_publishes", lambda: [(3 * SECOND, 4 * SECOND)])
    (write_gap,) = write_gaps(outcome, list(range(4 * SECOND, 10 * SECOND, SECOND // 100)))
    assert (write_gap.t0, write_gap.t1) == (3 * SECOND, 4 * SECOND)


@pytest.mark.parametrize(("sent", "gaps"), [(0.5, [(1, 4)]), (3, [(3, 4)]), (3.9, [])])
def test_a_write_gap_counts_from_when_a_publish_was_waiting(tmp_path, monkeypatch, sent, gaps) -> None:
    outcome = _outcome(tmp_path)
    monkeypatch.setattr(outcome.history, "iter_publishes", lambda: [(SECOND // 2, SECOND), (sent * SECOND, 4 * SECOND)])
    found = write_gaps(outcome, [SECOND, *range(4 * SECOND, 10 * SECOND, SECOND // 100)])
    assert [(one.t0 / SECOND, one.t1 / SECOND) for one in found] == gaps


@pytest.mark.parametrize(
    ("valid", "heading"),
    [
        ((True, True), "VALID: every guarantee held in 2 rounds"),
        ((True, "unknown"), "UNKNOWN: at least one of 2 rounds"),
        (("unknown", False), "VIOLATION in 2 rounds: lost-write"),
    ],
    ids=str,
)
def test_the_page_of_several_rounds_has_the_worst_verdict(
    tmp_path: Path, valid: tuple[bool | str, ...], heading: str
) -> None:
    rounds = []
    for number, one in enumerate(valid):
        found = {"lost-write": 1} if one is False else {}
        results = {"valid": one, "seed": number, "operations": {"ok": 5}, "faults": {"kill": 2}, "anomalies": found}
        rounds.append((tmp_path / f"round-{number}", results))
    report.write_rounds(tmp_path, rounds)
    text = (tmp_path / "index.html").read_text()
    assert f"<h1>{heading}" in text
    assert all(f'href="round-{number}/index.html"' in text for number in range(len(valid)))
    assert "http" not in text
