"""``python jepsen-style simulate``: runs seeds until there are enough or one fails, and reports what happened.

The exit code is 0 if every property held, 1 after a violation or a caught defect, and 2 if the run is inconclusive.
That includes a defect that is not caught, but crashes its own patch or violates other rules.
The last line is one JSON object.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import time
from collections.abc import Iterator
from contextlib import nullcontext

from simulator import self_check
from simulator.campaign import Summary, campaign, seeds_of
from simulator.defects import DEFECTS
from simulator.plan import EXTRA_RUNS
from simulator.world import Outcome, simulate

SEEDS = 200
DEFECT_SEEDS_MAX = 2_000
PROGRESS_SEEDS = 500


def main(arguments: list[str]) -> int:
    """Runs the command, and returns its exit code."""
    options = _parser().parse_args(arguments)
    if options.list_defects:
        return _list_defects()
    if options.defect is not None and options.defect not in DEFECTS:
        print(f"there is no defect {options.defect!r}: see --list-defects", file=sys.stderr)
        return 2
    if options.defect is not None:
        options.only = options.only or DEFECTS[options.defect].run
    first = random.SystemRandom().randrange(1 << 32) if options.from_seed is None else options.from_seed
    print(f"seed {first}", flush=True)
    if options.trace:
        return _trace(first, options)
    if options.check_determinism:
        return self_check.check_determinism(first, options.check_determinism)
    if options.all_defects:
        return self_check.score_all(first, options.seeds or DEFECT_SEEDS_MAX, options.jobs)
    if options.defect is not None:
        return _search_defect(first, options)
    return _simulate(first, options)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="jepsen-style simulate", description=__doc__.split("\n\n")[0])
    parser.add_argument("--seeds", type=int, metavar="N", help=f"how many seeds to run (default {SEEDS})")
    parser.add_argument("--from-seed", type=int, metavar="S", help="the first seed (default: random, and printed)")
    parser.add_argument("--seconds", type=float, metavar="T", help="start no new seed after this time")
    parser.add_argument("--jobs", type=int, default=1, metavar="J", help="number of parallel processes")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first violation")
    kinds = parser.add_mutually_exclusive_group()
    for name, run in EXTRA_RUNS.items():
        what = f"give every seed a run {run.what}, and no other"
        kinds.add_argument(f"--{name}", dest="only", action="store_const", const=name, help=what)
    parser.add_argument(
        "--conditions",
        action=argparse.BooleanOptionalAction,
        help="give every seed conditional writers, or none (default: half of the seeds)",
    )
    parser.add_argument("--defect", metavar="NAME", help="plant a defect, and run until it is caught")
    parser.add_argument("--list-defects", action="store_true", help="list the defects that can be planted")
    parser.add_argument("--all-defects", action="store_true", help="run each defect until it is caught; print a table")
    parser.add_argument("--check-determinism", type=int, metavar="N", help="run N seeds twice, in two processes each")
    parser.add_argument("--trace", action="store_true", help="print every event of one seed")
    return parser


def _list_defects() -> int:
    for defect in DEFECTS.values():
        print(f"{defect.name:32} {('audit ' + defect.audit) if defect.audit else '':10} {defect.what}")
    return 0


def _trace(seed: int, options: argparse.Namespace) -> int:
    defect = DEFECTS.get(options.defect)
    conditions = defect.needs_conditions if defect and options.conditions is None else options.conditions
    with defect.plant() if defect else nullcontext():
        outcome = simulate(seed, trace=True, digest=True, only=options.only, conditions=conditions)
    print(outcome.plan)
    for line in outcome.events:
        print(line)
    _report(outcome, options)
    print(json.dumps({"seed": seed, "hash": outcome.digest, "violation": _rule(outcome)}))
    return 1 if outcome.violation else 0


def _rule(outcome: Outcome) -> str | None:
    return None if outcome.violation is None else outcome.violation.rule


def _simulate(first: int, options: argparse.Namespace) -> int:
    """Runs seeds from ``first`` on."""
    summary = Summary(first)
    began = time.monotonic()
    for outcome in _outcomes(first, SEEDS, options):
        summary.add(outcome)
        if outcome.violation is not None:
            _report(outcome, options)
            if not options.keep_going:
                break
        elif summary.seeds % PROGRESS_SEEDS == 0:
            print(f"{summary.seeds} seeds, {time.monotonic() - began:.0f} s", flush=True)
    print(json.dumps(summary.as_json(time.monotonic() - began, options.jobs)))
    if not summary.seeds:
        return 2
    return 1 if summary.failing else 0


def _search_defect(first: int, options: argparse.Namespace) -> int:
    """Runs seeds from ``first`` on, until one catches the defect."""
    summary = Summary(first)
    search = self_check.DefectSearch(options.defect)
    began = time.monotonic()
    for outcome in _outcomes(first, DEFECT_SEEDS_MAX, options):
        summary.add(outcome)
        search.add(outcome)
        if search.found_by or outcome.seed in search.other_rules.values():
            _report(outcome, options)
        if search.is_over:
            break
        if summary.seeds % PROGRESS_SEEDS == 0:
            print(f"{summary.seeds} seeds, {time.monotonic() - began:.0f} s", flush=True)
    print(search.verdict())
    print(json.dumps(summary.as_json(time.monotonic() - began, options.jobs)))
    if search.found_by:
        return 1
    if summary.failing or not summary.seeds:
        return 2
    return 0


def _outcomes(first: int, default_count: int, options: argparse.Namespace) -> Iterator[Outcome]:
    count = options.seeds
    if count is None and options.seconds is None:
        count = default_count
    seeds = seeds_of(first, count)
    return campaign(seeds, options.seconds, options.jobs, options.defect, options.only, options.conditions)


def _report(outcome: Outcome, options: argparse.Namespace) -> None:
    """Prints the violation, the events that explain it, and the command that replays it."""
    if outcome.violation is None:
        return
    print(f"\nseed {outcome.seed}: {outcome.violation.rule}: {outcome.violation.detail}")
    print(f"  {outcome.plan}")
    for line in outcome.explanation:
        print(f"  {line}")
    flags = (f" --defect {options.defect}" if options.defect else "") + (f" --{options.only}" if options.only else "")
    flags += {True: " --conditions", False: " --no-conditions", None: ""}[options.conditions]
    print(f"replay: python jepsen-style simulate --from-seed {outcome.seed} --seeds 1{flags}\n", flush=True)
