"""Tests the simulator: whether it catches each planted defect, and whether a seed gives the same run everywhere."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import tomllib
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from simulator.campaign import campaign, seeds_of
from simulator.defects import DEFECTS
from simulator.world import simulate

ENTRY_POINT = Path(__file__).resolve().parent.parent / "__main__.py"
CATCHING_SEEDS = Path(__file__).with_name("defects") / "seeds.toml"


def seeds_for(defect: str, first: int, count: int) -> list[int]:
    """The seed that is known to catch ``defect``, and then ``count`` from ``first`` on: code changes what seeds do."""
    known = tomllib.loads(CATCHING_SEEDS.read_text())
    return [*([known[defect]] if defect in known else []), *seeds_of(first, count)]


def score_all(first: int, seeds_max: int, jobs: int) -> int:
    """Prints a table of all defects, ``jobs`` of them at a time. Returns 0 if each was caught by one of its
    `seeds_for`, and otherwise 1."""
    work = [(name, first, seeds_max) for name in DEFECTS]
    rows = []
    print("| defect | audit | seeds | last seed | seconds | found by |\n|---|---|---|---|---|---|", flush=True)
    with get_context("spawn").Pool(jobs) as pool:
        for row in pool.imap(_score, work):
            rows.append(row)
            audit = DEFECTS[row["defect"]].audit
            found = row["found_by"] or "NOT FOUND"
            cells = row["defect"], audit, row["seeds"], row["seed"], row["seconds"], found
            print(f"| {' | '.join(map(str, cells))} |", flush=True)
    missed = [row["defect"] for row in rows if row["found_by"] is None]
    print(json.dumps({"first_seed": first, "defects": len(rows), "missed": missed, "rows": rows}))
    return 1 if missed else 0


def _score(work: tuple[str, int, int]) -> dict[str, Any]:
    """One line of the table. Seconds are this process' processor time."""
    name, first, seeds_max = work
    began = time.process_time()
    seeds, seed, rule = 0, None, None
    for outcome in campaign(seeds_for(name, first, seeds_max), None, 1, name, DEFECTS[name].run):
        seeds, seed = seeds + 1, outcome.seed
        if outcome.violation is not None:
            rule = outcome.violation.rule
            break
    seconds = round(time.process_time() - began, 1)
    return {"defect": name, "seeds": seeds, "seed": seed, "seconds": seconds, "found_by": rule}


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
