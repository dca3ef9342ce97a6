"""Plays the same generated workloads on two versions, and lists those in which the second is clearly worse.

It also lists the second version's violations of the bounds, and then exits with 1.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support.groups.workloads.figures import Figures
from support.groups.workloads.generation import generate

ROOT = Path(__file__).resolve().parents[4]
sys.path.append(str(ROOT / "jepsen-style"))

from releases import PREVIOUS, RELEASES, Release  # noqa: E402

GROUPS = "tests/support/groups"


def tree_of(name: str | None, directory: Path) -> Path:
    """Extracts a release or revision with its own fake log, and today's workloads. None is the checkout."""
    if name is None:
        return ROOT
    release = RELEASES.get(name, Release(name, commit=name, level=0))
    if not release.is_in_history:
        sys.exit(f"{name} is not in the repository's history; a shallow clone needs git fetch --unshallow")
    release.extract(directory, "lanyinglog", "tests/session", "tests/support")
    shutil.copytree(ROOT / GROUPS, directory / GROUPS, dirs_exist_ok=True)
    return directory


def measure(tree: Path, seeds: range) -> list[Figures]:
    command = [sys.executable, "-m", "support.groups.workloads.figures", str(seeds[0]), str(seeds[-1])]
    environment = {**os.environ, "PYTHONPATH": str(tree)}
    output = subprocess.check_output(command, cwd=tree / "tests", env=environment, text=True)
    return [Figures(*json.loads(line)) for line in output.splitlines()]


def report(seeds: range, baseline: list[Figures], candidate: list[Figures]) -> None:
    worse = better = 0
    for seed, before, after in zip(seeds, baseline, candidate, strict=True):
        is_worse = after.is_worse_than(before)
        worse += is_worse
        better += before.is_worse_than(after)
        if is_worse or after.violations:
            print(generate(seed))
        if is_worse:
            print(f"    before: {before}\n    after:  {after}")
        for bound, violation in after.violations.items():
            print(f"    {bound}: {violation}")
    print(f"{len(seeds)} workloads: {worse} clearly worse, {better} clearly better")
    for name, runs in (("before", baseline), ("after", candidate)):
        lost = sum(run.lost for run in runs)
        good = sum(run.good for run in runs)
        violating = sum(bool(run.violations) for run in runs)
        print(f"{name}: {lost} of {good} good jobs lost, {violating} workloads violate a bound")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m support.groups.workloads", description=__doc__)
    parser.add_argument("baseline", nargs="?", default=PREVIOUS.name, help="a release or revision [the last release]")
    parser.add_argument("--with", dest="candidate", help="the release or revision to judge [the checkout]")
    parser.add_argument("--from-seed", type=int, default=1, metavar="N", help="the first seed [1]")
    parser.add_argument("--seeds", type=int, default=380, metavar="N", help="how many workloads [380]")
    options = parser.parse_args()
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    seeds = range(options.from_seed, options.from_seed + options.seeds)
    with tempfile.TemporaryDirectory() as directory:
        baseline_tree = tree_of(options.baseline, Path(directory, "baseline"))
        candidate_tree = tree_of(options.candidate, Path(directory, "candidate"))
        baseline = measure(baseline_tree, seeds)
        candidate = measure(candidate_tree, seeds)
    report(seeds, baseline, candidate)
    if any(run.violations for run in candidate):
        sys.exit(1)


if __name__ == "__main__":
    main()
