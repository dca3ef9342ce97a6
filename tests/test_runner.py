"""``python3 tests`` fails if any stage fails or hangs, still runs the other stages, and says what was skipped."""

from __future__ import annotations

import importlib.util
import re
import sys
import time
from pathlib import Path
from types import ModuleType

import prerequisites
import pytest
from suite import faults


@pytest.fixture
def runner(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ModuleType:
    monkeypatch.setattr(sys, "path", list(sys.path))  # the module changes it
    monkeypatch.setenv("LANYINGLOG_NO_VENV", "1")
    monkeypatch.setenv("TESTS_SKIPPED_FILE", "")  # the module changes this too
    monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", str(tmp_path))  # runs that share a root race to clean it up
    monkeypatch.chdir(tmp_path)
    spec = importlib.util.spec_from_file_location("runner", Path(__file__).with_name("__main__.py"))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.mark.parametrize("code", [0, 3])
def test_the_result_is_that_of_all_stages(
    runner: ModuleType, code: int, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    stages = {name: ["-c", f"print('{name}' * 2); exit({code * (name == 'b')})"] for name in "abc"}
    monkeypatch.setattr(runner, "phases", lambda _: [{"a": stages["a"], "b": stages["b"]}, {"c": stages["c"]}])
    assert runner.main([]) == bool(code)
    lines = capfd.readouterr().out.splitlines()
    assert [line for line in lines if len(line) == 2] == ["aa", "bb", "cc"]
    assert lines[-3:] == ["== b ended with", "   bb", "failed: b"] if code else lines[-1].startswith("passed")


def test_a_stage_that_hangs_is_ended_and_fails(runner: ModuleType, tmp_path: Path) -> None:
    stages = {"hangs": ["-c", "import signal; signal.pause()"]}
    failed = runner._run_phase(stages, tmp_path / "skipped", deadline=time.monotonic())
    assert list(failed) == ["hangs"]


WITH_NODE = "tests/web/test_slow_link.py"
COUNT = (Path(__file__).parent.parent / WITH_NODE).read_text().count("@needs_node")
SKIPPED = [f"{COUNT:5}  needs Node.js", "         install Node.js 20 or later (apt install nodejs)"]


def test_a_run_with_arguments_ends_with_what_it_skipped(
    runner: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert runner.main([WITH_NODE]) == 0
    *_, closing_line, heading, reason, remedy = capfd.readouterr().out.splitlines()
    assert closing_line.startswith(f"{COUNT} skipped")
    assert [heading, reason, remedy] == [f"== skipped: {COUNT}", *SKIPPED]


def test_the_skips_of_all_stages_and_workers_are_counted_once(
    runner: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    reason = "needs a network namespace for each node (not allowed); the program tc, of iproute2 (not installed)"
    phases = [
        {"tests": ["-m", "pytest", "--numprocesses=1", WITH_NODE]},
        {"faults": ["-c", f"print('  skipped: packets, which {reason}')"]},
    ]
    monkeypatch.setattr(runner, "phases", lambda _: phases)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert runner.main([]) == 0
    summary = capfd.readouterr().out.partition(f"== skipped: {COUNT + 1}\n")[2]
    *of_tests, of_fault, namespaces, tc, verdict = summary.splitlines()
    assert (of_tests, of_fault, tc.strip()) == (SKIPPED, f"    1  {reason}", "apt install iproute2")
    assert "user namespaces" in namespaces and verdict.startswith("passed")


def test_every_skip_has_a_remedy() -> None:
    tests = Path(__file__).parent
    skips = re.compile(r"pytest\.(?:skip|importorskip|mark\.skip(?:if)?)\(.*")
    reasons = [f"needs {one}" for one in faults.CAPABILITIES.values()]
    for file in tests.rglob("*.py"):
        if file.name != "prerequisites.py":
            for skip in skips.findall(file.read_text()):
                assert file.parent.name == "compatibility", f"{file} must skip with prerequisites.needs"
                reasons.append(re.findall(r'"([^"]*)"', skip)[-1])
    for file in (tests.parent / "jepsen-style" / "acceptance").rglob("*.py"):
        reasons += re.findall(r'raise Skipped\(\s*f?"([^"]*)"', file.read_text())
    assert [reason for reason in reasons if not prerequisites.remedies(reason)] == []
