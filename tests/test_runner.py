"""``python3 tests`` runs every test in one tier, stops after a failed phase, and says what it skipped."""

from __future__ import annotations

import importlib.util
import os
import re
import shlex
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
from suite import faults
from support import phases as plan
from support import prerequisites, tiers


@pytest.fixture
def runner(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ModuleType:
    monkeypatch.setattr(sys, "path", list(sys.path))  # the module changes it
    monkeypatch.setenv("LANYINGLOG_NO_VENV", "1")
    monkeypatch.setenv("TESTS_NOTES", "")  # the module changes this too
    monkeypatch.delenv("TESTS_MAY_LACK", raising=False)
    monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", str(tmp_path))  # runs that share a root race to clean it up
    monkeypatch.chdir(tmp_path)
    spec = importlib.util.spec_from_file_location("runner", Path(__file__).with_name("__main__.py"))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def phases_of_parts(tier: str, report: Path) -> list[plan.Phase]:
    return [phase for part in plan.PARTS[tier] for phase in plan.part_phases(tier, part, report)]


def stages_of(phases: list[plan.Phase]) -> plan.Phase:
    return {name: command for phase in phases for name, command in phase.items()}


def test_the_tiers_together_collect_every_test_once(runner: ModuleType, tmp_path: Path) -> None:
    """The real commands run on a copy of tests/, in which each file has one test, and each directory a new file."""
    files = {file.relative_to(runner.ROOT) for file in tiers.TESTS.rglob("test_*.py")}
    files |= {directory / "test_new.py" for directory in {Path("tests/new"), *(file.parent for file in files)}}
    for file in files:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text("def test(): pass")
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(runner.ROOT / name, tmp_path / name)
    shutil.copytree(tiers.TESTS / "support", tmp_path / "tests/support")
    variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(tiers.TESTS), str(runner.ROOT / "jepsen-style")])}

    @cache
    def collected(*command: str) -> list[str]:
        listing = [sys.executable, *command, "--collect-only"]
        output = subprocess.check_output(listing, cwd=tmp_path, env=variables, text=True)
        return re.findall(r"^(\S+)::test$", output, re.MULTILINE)

    def run_by(phases: list[plan.Phase]) -> list[str]:
        commands = [phase[name] for phase in phases for name in phase.keys() - {"collection", "properties"}]
        return [file for command in commands if "pytest" in command for file in collected(*command)]

    quick, default, slow, weekly = (run_by(plan.phases(tier, tmp_path)) for tier in tiers.TIERS)
    assert sorted(default + slow + weekly) == sorted(map(str, files))
    assert sorted(run_by(phases_of_parts("slow", tmp_path))) == sorted(slow)
    assert "tests/raft/test_new.py" in quick and set(quick) < set(default)
    assert "tests/new/test_new.py" in default and "tests/cli/test_new.py" in slow


def test_the_tiers_together_have_every_stage(tmp_path: Path) -> None:
    quick, default, slow, weekly = (stages_of(plan.phases(tier, tmp_path)) for tier in tiers.TIERS)
    assert quick.keys() == {"format", "lint", "tests"}
    assert default.keys() == {*quick, "types", "simulation", "collection", "faults"}
    fresh = {"simulation", "properties", "faults"}
    assert slow.keys() == {*fresh, "site", "collection", "compatibility", "behaviour", "tests", "checks"}
    assert "--omitted" in weekly["checks"] and "--all-defects" in weekly["defects"]
    for tier in plan.PARTS:
        assert stages_of(phases_of_parts(tier, tmp_path)).keys() == stages_of(plan.phases(tier, tmp_path)).keys()


def test_the_default_tier_has_fixed_seeds_and_the_slow_one_fresh_ones(tmp_path: Path) -> None:
    default = plan.phases("default", tmp_path)
    assert default == plan.phases("default", tmp_path)
    for name in ("simulation", "tests", "faults"):
        assert any("-seed=" in word for word in stages_of(default)[name])
    assert plan.phases("slow", tmp_path) != plan.phases("slow", tmp_path)


def test_the_workers_follow_the_cores_that_the_process_may_use(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {5}, raising=False)
    assert "--numprocesses=2" in stages_of(plan.phases("default", tmp_path))["tests"]


def test_ci_runs_what_the_readme_says_and_the_workflow_runs_each_part(runner: ModuleType, tmp_path: Path) -> None:
    for program in ("python3", "bash", "node"):  # they only say how they were called
        (tmp_path / program).write_text(f'#!/bin/sh\necho {program} "$@"\n')
        (tmp_path / program).chmod(0o755)

    def run(*part: str) -> list[str]:
        command = [shutil.which("bash"), runner.ROOT / ".ci/run", *part]
        variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.check_output(command, env=variables, text=True).splitlines()[1:]

    default = ["bash .ci/compare-bundles", "python3 tests"]
    assert run() == [*default, "python3 tests --slow"]
    assert "python3 tests --slow" in (runner.ROOT / "README.md").read_text()
    parts, scheduled = re.findall(r"part: \[(.*)\]", (runner.ROOT / ".github/workflows/ci.yml").read_text())
    slow = [[f"python3 tests --slow={part}"] for part in plan.PARTS["slow"]]
    assert list(map(run, parts.split(", "))) == [default, *slow]
    long = [[f"python3 tests --long={part}"] for part in plan.PARTS["long"]]
    assert list(map(run, scheduled.split(", "))) == [["python3 tests --weekly"], *long]
    assert ".ci/run weekly" in (runner.ROOT / "CONTRIBUTING.md").read_text()
    with pytest.raises(subprocess.CalledProcessError):
        run("typo")


def test_a_part_runs_only_its_phases(runner: ModuleType, monkeypatch: pytest.MonkeyPatch, capfd) -> None:
    monkeypatch.setattr(
        plan, "phases", lambda *_: [{name: printing(name[0])} for name in ("site", "tests", "faults", "checks")]
    )
    assert runner.main(["--slow=checks"]) == 0
    assert [line for line in capfd.readouterr().out.splitlines() if len(line) == 2] == ["ff", "cc"]


def printing(name: str, code: int = 0) -> list[str]:
    return ["-c", f"print('{name}' * 2); exit({code})"]


@pytest.mark.parametrize(("flags", "tier"), [([], "default"), (["--quick"], "quick"), (["--slow"], "slow")])
def test_a_tier_runs_its_phases_and_names_what_it_left_out(
    runner: ModuleType, flags: list[str], tier: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(runner, "phases", lambda chosen, _: [{"a": printing("a")}, {"b": printing(chosen)}])
    assert runner.main(flags) == 0
    stages, ending = capfd.readouterr().out.split("== left out")
    assert {"aa", tier * 2} <= set(stages.splitlines())
    assert ("outbox/" in ending) == (tier != "slow") and ending.splitlines()[-1].startswith("passed")


def test_a_run_stops_after_a_failed_phase_and_says_how_to_repeat_the_stage(
    runner: ModuleType, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    phases = [{"a": printing("a", 3), "b": printing("b")}, {"c": printing("c")}]
    monkeypatch.setattr(runner, "phases", lambda *_: phases)
    assert runner.main([]) == 1
    *lines, heading, output, repeat, not_run, verdict = capfd.readouterr().out.splitlines()
    assert [line for line in lines if len(line) == 2] == ["aa", "bb"]
    assert [heading, output, not_run, verdict] == ["== a ended with", "   aa", "== not run: c", "failed: a"]
    repeated = subprocess.run(shlex.split(repeat.removeprefix("== to repeat only a: ")), capture_output=True)
    assert (repeated.returncode, repeated.stdout) == (3, b"aa\n")


def test_the_ten_slowest_files_are_named(runner: ModuleType, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "durations").write_text("".join(f"{seconds} {seconds}.py\n" for seconds in [*range(12), 7]))
    runner._show_slowest(tmp_path)
    assert " ".join(re.findall(r"(\d+)\.py", capfd.readouterr().out)) == "7 11 10 9 8 6 5 4 3 2"


def test_a_stage_that_hangs_is_ended_and_fails(runner: ModuleType, tmp_path: Path) -> None:
    stages = {"hangs": ["-c", "import signal; signal.pause()"]}
    failed = runner._run_phase(stages, tmp_path / "skipped", silent_s_max=0.1)
    assert list(failed) == ["hangs"]


def test_a_stage_that_keeps_printing_outlasts_the_limit(runner: ModuleType, monkeypatch) -> None:
    minutes = []

    def print_for_a_minute(_: float) -> None:
        minutes.append(1)
        if len(minutes) <= 100:
            os.write(stage._file.fileno(), b".")

    monkeypatch.setattr(runner, "time", SimpleNamespace(monotonic=lambda: 60 * len(minutes), sleep=print_for_a_minute))
    with runner._Stage(["-c", "import signal; signal.pause()"]) as stage:
        assert not stage.follow(silent_s_max=300)
    assert len(minutes) == 105


def test_a_scheduled_run_goes_on_after_a_failed_phase(runner: ModuleType, monkeypatch, capfd) -> None:
    monkeypatch.setattr(runner, "phases", lambda *_: [{"a": printing("a", 3)}, {"b": printing("b", 3)}])
    assert runner.main(["--weekly"]) == 1
    assert capfd.readouterr().out.endswith("failed: a, b\n")


WITH_NODE = "tests/web/test_slow_link.py"
COUNT = (Path(__file__).parent.parent / WITH_NODE).read_text().count("@needs_node")
SKIPPED = [f"{COUNT:5}  needs Node.js", "         install Node.js 20 or later (conda-forge: nodejs)"]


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
    monkeypatch.setattr(runner, "phases", lambda *_: phases)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert runner.main([]) == 0
    before, summary = capfd.readouterr().out.split(f"== skipped: {COUNT + 1}\n")
    assert f" s  {WITH_NODE}\n" in before.partition("== slowest files")[2]
    *of_tests, of_fault, tc, namespaces, verdict = summary.splitlines()
    assert (of_tests, of_fault, tc.strip()) == (SKIPPED, f"    1  {reason}", "apt install iproute2")
    assert "user namespaces" in namespaces and verdict.startswith("passed")


@pytest.mark.parametrize(("may_lack", "code"), [("root\nnats-server", 0), ("root", 1), ("", 1)])
def test_in_ci_a_skip_fails_unless_the_machine_may_lack_its_program(
    runner: ModuleType, may_lack: str, code: int, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    stage = ["-c", "print('  skipped: nats, which needs nats-server; libnats')"]
    monkeypatch.setattr(runner, "phases", lambda *_: [{"checks": stage}])
    monkeypatch.setenv("TESTS_MAY_LACK", may_lack)
    assert runner.main([]) == code
    assert ("may not be skipped on this machine: needs nats-server" in capfd.readouterr().out) == bool(code)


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
