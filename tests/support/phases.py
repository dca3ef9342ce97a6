"""The commands of each tier of ``python3 tests``. This module needs only the standard library."""

from __future__ import annotations

import os
import secrets
from pathlib import Path

from support.project_files import FILES, FOLDERS
from support.tiers import DEFAULT, LONG, QUICK, SLOW, WEEKLY

Phase = dict[str, list[str]]
"""Maps stages, which run concurrently, to arguments for this interpreter."""

FIXED_SEED = 1
"""The seed of the quick and the default tier. A stranger's run thus fails only for what every other run would find."""
WORKERS_PER_CORE, WORKERS_MAX = 2, 8
"""There are more pytest workers than cores, because tests of real processes wait about half of the time."""
PARTS = {
    SLOW: ("cli", "others", "checks"),
    WEEKLY: ("tests", "defects", "faults", "compaction", "checks"),
    LONG: ("checks", "faults", "real-defects", "seeds", "lowest", "platforms", "shapes"),
}
"""The parts of a tier can run on different machines, and together they are that tier."""
_LINTED = [*FOLDERS, *(name for name in FILES if name.endswith((".md", ".toml")))]
_RUFF = {"format": ["-m", "ruff", "format", "--check", *_LINTED], "lint": ["-m", "ruff", "check", *_LINTED]}
_BEHAVIOUR = "tests/compatibility/test_behaviour.py"


def usable_cores() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def seeded(arguments: list[str]) -> list[str]:
    """``arguments`` of pytest with a fresh seed, unless they name one."""
    if any(argument.startswith("--hypothesis-seed") for argument in arguments):
        return arguments
    return [*arguments, f"--hypothesis-seed={secrets.randbelow(2**32)}"]


def phases(tier: str, report: Path) -> list[Phase]:
    """The phases of ``tier``, in order. Their files go to the directory ``report``."""
    if tier == QUICK:
        return [_RUFF, {"tests": _tests(QUICK)}]
    if tier == DEFAULT:
        return _default_phases(report)
    if tier == SLOW:
        return _slow_phases(report)
    if tier == WEEKLY:
        return _weekly_phases(report)
    return _long_phases(report)


def part_phases(tier: str, part: str, report: Path) -> list[Phase]:
    """The `phases` of one of a tier's `PARTS`."""
    whole = phases(tier, report)
    if tier == SLOW:
        *first, tests, faults, checks = whole
        if part == "cli":
            return [{"tests": [*tests["tests"], "tests/cli"]}]
        if part == "others":
            return [*first, {"tests": [*tests["tests"], "--ignore=tests/cli"]}]
        return [faults, checks]
    return [phase for phase in whole if part in phase]


def _default_phases(report: Path) -> list[Phase]:
    common_faults = ["--each-fault", "--faults=kill,pause,partition,power", "--seconds=15", "--operations=400"]
    return [
        {
            **_RUFF,
            "types": ["-m", "mypy"],
            "simulation": ["jepsen-style", "simulate", f"--from-seed={FIXED_SEED}", "--seeds=8"],
            "collection": _collection(DEFAULT, "test_layers"),
        },
        {"tests": _tests(DEFAULT)},
        # The faults' load would threaten the timeouts of other stages.
        {"faults": ["jepsen-style", "run", *common_faults, f"--seed={FIXED_SEED}", f"--report={report}"]},
    ]


def _slow_phases(report: Path) -> list[Phase]:
    return [
        {
            "site": ["docs", "--build-only", "--output", str(report / "site")],
            "collection": _collection(SLOW, "test_platforms"),
            "simulation": ["jepsen-style", "simulate", "--seeds=24"],
            "properties": seeded([*_pytest(DEFAULT), "-m", "hypothesis"]),
            # These also run on old releases, which can't reserve ports. No other stage of this phase starts a node.
            "compatibility": [*_pytest(SLOW), "tests/compatibility", f"--ignore={_BEHAVIOUR}"],
        },
        # Both releases must meet the same load.
        {"behaviour": [*_pytest(SLOW), _BEHAVIOUR]},
        {"tests": [*_tests(SLOW), "--ignore=tests/compatibility"]},
        {"faults": ["jepsen-style", "run", "--preset=smoke", f"--report={report / 'faults'}"]},
        # The checks measure recovery times, so they run alone.
        {"checks": ["jepsen-style", "check", "--quick"]},
    ]


def _weekly_phases(report: Path) -> list[Phase]:
    lifetimes = ["jepsen-style", "run", "--workload=lifetimes", "--faults=kill,power"]
    return [
        {"tests": _tests(WEEKLY)},
        {"defects": ["jepsen-style", "simulate", "--all-defects", f"--jobs={usable_cores()}"]},
        {"faults": ["jepsen-style", "run", "--workload=backlog", "--seconds=60", f"--report={report / 'faults'}"]},
        {"compaction": [*lifetimes, "--seconds=90", f"--report={report / 'compaction'}"]},
        {"checks": ["jepsen-style", "check", "--omitted", "--quick"]},
    ]


def _long_phases(report: Path) -> list[Phase]:
    platforms = ["tests/web/apps/in_hermes.py", "tests/web/in_build_tools.py", "tests/windows/in_wine.py"]
    return [
        {"checks": ["jepsen-style", "check", "--omitted"]},
        {"faults": ["jepsen-style", "run", "--preset=standard", f"--report={report / 'faults'}"]},
        {"real-defects": ["jepsen-style", "run", "--all-defects", f"--report={report / 'defects'}"]},
        {"seeds": ["jepsen-style", "simulate", "--seconds=3600", f"--jobs={usable_cores()}"]},
        {"lowest": ["tests/lowest.py", *_in_workers()]},
        {"platforms": ["-m", "pytest", *platforms]},
        {"shapes": ["benchmarks", "shapes"]},
    ]


def _pytest(tier: str) -> list[str]:
    return ["-m", "pytest", f"--tier={tier}"]


def _in_workers() -> list[str]:
    workers = min(WORKERS_PER_CORE * usable_cores(), WORKERS_MAX)
    return [f"--numprocesses={workers}", "--dist=loadfile", "--no-loadscope-reorder"]


def _tests(tier: str) -> list[str]:
    command = [*_pytest(tier), *_in_workers()]
    if tier == DEFAULT:  # the slow tier runs the same properties with the full number
        command.append("--hypothesis-profile=few_examples")
    if tier in (QUICK, DEFAULT):
        return [*command, f"--hypothesis-seed={FIXED_SEED}"]
    return seeded(command)


def _collection(tier: str, shown: str) -> list[str]:
    """Compiles the tests once, or each worker would. The selection only shortens the output."""
    return [*_pytest(tier), "--collect-only", "-q", "-k", shown]
