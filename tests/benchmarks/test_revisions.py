"""Two versions of the project take turns, each measured by its own program."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from releases import PREVIOUS
from support.prerequisites import HISTORY, needs

from benchmarks import cli
from benchmarks.harness import report, revisions
from benchmarks.processes import BenchmarkError
from lanyinglog.cli.checkout import NO_VENV_VARIABLE


def test_versions_take_turns_and_stand_side_by_side(monkeypatch: pytest.MonkeyPatch) -> None:
    turns: list[str] = []

    def measure(checkout: Path, scenario: str, *, quick: bool) -> report.Results:
        turns.append("here" if checkout == revisions.ROOT else "earlier")
        metric = {"median": float(len(turns))}
        rows = [{"cell": variant, "metrics": {"p50 ms": metric}} for variant in ("128 B", "1 KiB")]
        system = {"version": "1", "client": "c", "durability": "d"}
        return {"systems": {"lanyinglog": system}, "troubles": [], "answers": rows}

    monkeypatch.setattr(revisions, "extract", lambda revision, directory: None)
    monkeypatch.setattr(revisions, "_measure", measure)
    results = revisions.since("v1", ["latency"], rounds=2, quick=True, log=lambda _: None)
    assert turns == ["earlier", "here", "here", "earlier"]
    rows = [(one["cell"], one["system"], one["metrics"]["p50 ms"]["runs"]) for one in results["answers"]]
    assert rows == [
        ("128 B", "v1", [1.0, 4.0]),
        ("128 B", revisions.HERE, [2.0, 3.0]),
        ("1 KiB", "v1", [1.0, 4.0]),
        ("1 KiB", revisions.HERE, [2.0, 3.0]),
    ]


def test_an_unknown_revision_is_one_sentence(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["since", "no-such-revision", "--quick"]) == 1
    assert "git has no revision 'no-such-revision'" in capsys.readouterr().err


def test_a_revision_without_a_scenario_runs_its_own_code_under_todays_program(monkeypatch: pytest.MonkeyPatch) -> None:
    programs: dict[str, bool] = {}

    def extract(_: str, directory: Path) -> None:
        (directory / "benchmarks" / "scenarios").mkdir(parents=True)
        (directory / "benchmarks" / "scenarios" / "fan_out.py").touch()
        (directory / "old code").touch()

    def measure(checkout: Path, scenario: str, *, quick: bool) -> report.Results:
        if (checkout / "old code").exists():
            programs[scenario] = (checkout / "benchmarks" / "scenarios" / "http.py").exists()
            raise BenchmarkError("too old")
        return {"systems": {"lanyinglog": {}}, "troubles": [], "answers": []}

    monkeypatch.setattr(revisions, "extract", extract)
    monkeypatch.setattr(revisions, "_measure", measure)
    results = revisions.since("v1", ["http", "fan-out"], rounds=1, quick=True, log=lambda _: None)
    assert programs == {"http": True, "fan-out": False}
    assert results["troubles"] == ["v1: too old"] * 2


@needs(HISTORY)
def test_todays_program_loads_on_the_code_of_the_previous_release(tmp_path: Path) -> None:
    earlier = PREVIOUS.extract(tmp_path / "earlier", "lanyinglog", "benchmarks", "pyproject.toml")
    checkout = revisions._with_scenario(earlier, "a-later-scenario")
    command = [sys.executable, checkout / "benchmarks", "run", "--help"]
    environment = os.environ | {NO_VENV_VARIABLE: "1"}
    done = subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_an_interrupted_measurement_gets_to_stop_its_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "benchmarks").write_text(
        "import signal, sys\n"
        "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])\n"
        "print('ready', file=sys.stderr, flush=True)\n"
        "signal.sigwait([signal.SIGTERM])\n"
        "open('stopped', 'w').close()\n"
    )

    def interrupt_once(program: subprocess.Popen[str], *_: object, **__: object) -> None:
        monkeypatch.undo()
        assert program.stderr is not None
        program.stderr.readline()
        raise KeyboardInterrupt

    monkeypatch.setattr(subprocess.Popen, "communicate", interrupt_once)
    with pytest.raises(KeyboardInterrupt):
        revisions._measure(tmp_path, "latency", quick=True)
    assert (tmp_path / "stopped").exists()
