"""Tests the simulator: whether it catches each planted defect, and whether a seed gives the same run everywhere."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from simulator.campaign import run_seed, seeds_of
from simulator.defects import BROKEN_PATCH, DEFECTS
from simulator.world import Outcome, simulate

ENTRY_POINT = Path(__file__).resolve().parent.parent / "__main__.py"
CATCHING_SEEDS = Path(__file__).with_name("defects") / "seeds.toml"


@dataclass(slots=True)
class DefectSearch:
    """What the runs with one planted defect have shown so far."""

    defect: str
    seeds: int = 0
    seed: int | None = None
    """The last one that was run."""
    seconds: float = 0.0
    """CPU time."""
    found_by: str | None = None
    patch_crash: str | None = None
    """The traceback, if the defect's own patch has crashed."""
    other_rules: dict[str, int] = field(default_factory=dict)
    """Each violated rule that the defect does not name, with its first seed."""

    def add(self, outcome: Outcome) -> None:
        """Adds one run."""
        self.seeds += 1
        self.seed = outcome.seed
        violation = outcome.violation
        if violation is None:
            return
        if violation.rule == BROKEN_PATCH:
            self.patch_crash = violation.detail
        elif DEFECTS[self.defect].is_caught_by(violation):
            self.found_by = violation.rule
        else:
            self.other_rules.setdefault(violation.rule, outcome.seed)

    @property
    def is_over(self) -> bool:
        """Whether further seeds would not change the verdict."""
        return self.found_by is not None or self.patch_crash is not None

    def verdict(self) -> str:
        """The result in words, which begin with the defect's name."""
        if self.patch_crash is not None:
            return f"{self.defect}: its patch is broken (seed {self.seed})\n{self.patch_crash}"
        if self.found_by is not None:
            return f"{self.defect}: caught after {self.seeds} seeds"
        lines = [f"{self.defect}: not caught in {self.seeds} seeds"]
        for rule, seed in self.other_rules.items():
            lines.append(f"  seed {seed} violates {rule!r}, which the defect does not name")
        return "\n".join(lines)


def known_seeds() -> dict[str, int]:
    """For each defect, a seed that has caught it."""
    return tomllib.loads(CATCHING_SEEDS.read_text())


def search_defect(name: str, *, first: int, count: int) -> DefectSearch:
    """Tries the defect's known seed, and then ``count`` from ``first`` on, because code changes what seeds do."""
    began = time.process_time()
    seeds = list(seeds_of(first, count))
    known_seed = known_seeds().get(name)
    if known_seed is not None:
        seeds.insert(0, known_seed)
    search = DefectSearch(name)
    for seed in seeds:
        search.add(run_seed(seed, name, DEFECTS[name].run))
        if search.is_over:
            break
    search.seconds = round(time.process_time() - began, 1)
    return search


def score_all(first: int, seeds_max: int, jobs: int) -> int:
    """Searches for all defects, ``jobs`` of them at a time. Returns 0 if each was caught, and otherwise 1."""
    with get_context("spawn").Pool(jobs) as pool:
        return report_searches(first, pool.imap(partial(search_defect, first=first, count=seeds_max), DEFECTS))


def report_searches(first: int, searches: Iterable[DefectSearch]) -> int:
    """Prints a row as each search ends, then the failures, the new seeds and a summary. Returns the exit code."""
    finished = []
    print("| defect | audit | seeds | last seed | seconds | found by |\n|---|---|---|---|---|---|", flush=True)
    for search in searches:
        finished.append(search)
        found = search.found_by or "NOT FOUND"
        cells = search.defect, DEFECTS[search.defect].audit, search.seeds, search.seed, search.seconds, found
        print(f"| {' | '.join(map(str, cells))} |", flush=True)
    missed = []
    for search in finished:
        if search.found_by is None:
            missed.append(search.defect)
            print(f"\n{search.verdict()}")
    _print_new_seeds(finished)
    rows = [asdict(search) for search in finished]
    print(json.dumps({"first_seed": first, "defects": len(rows), "missed": missed, "rows": rows}))
    return 1 if missed else 0


def _print_new_seeds(searches: Iterable[DefectSearch]) -> None:
    known = known_seeds()
    lines = []
    for search in searches:
        if search.found_by is not None and search.seed != known.get(search.defect):
            lines.append(f"{search.defect} = {search.seed}")
    if lines:
        print("\nReplace or add these lines in jepsen-style/simulator/defects/seeds.toml:")
        print("\n".join(sorted(lines)), end="\n\n")


def check_determinism(first: int, count: int) -> int:
    """Runs ``count`` seeds in two processes with different hash seeds. Returns 0 if all traces are equal."""
    began = time.monotonic()
    runs = [_digests_in_subprocess(first, count, hash_seed) for hash_seed in ("1", "2")]
    differing = [first + n for n, (one, other) in enumerate(zip(*runs, strict=True)) if one != other]
    for seed in differing[:20]:
        print(f"seed {seed} is not deterministic")
    seconds = round(time.monotonic() - began, 1)
    print(json.dumps({"first_seed": first, "seeds": count, "differing": differing, "seconds": seconds}))
    return 1 if differing else 0


def _digests_in_subprocess(first: int, count: int, hash_seed: str) -> list[str]:
    application = (
        "import sys; sys.path[:0] = sys.argv[1:3]\n"
        "from simulator.self_check import hashes\n"
        "print(*hashes(int(sys.argv[3]), int(sys.argv[4])), sep='\\n')"
    )
    arguments = [str(ENTRY_POINT.parent), str(ENTRY_POINT.parent.parent), str(first), str(count)]
    done = subprocess.run(
        [sys.executable, "-c", application, *arguments],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        check=True,
        capture_output=True,
        text=True,
    )
    return done.stdout.split()


def hashes(first: int, count: int) -> list[str]:
    """The digest of each seed's trace."""
    return [simulate(seed, digest=True).digest for seed in range(first, first + count)]
