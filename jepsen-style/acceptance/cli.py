"""``python jepsen-style check [NAME ...]``: runs checks, and reports their results."""

from __future__ import annotations

import argparse
import importlib
import io
import json
import sys
import time
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import redirect_stderr, redirect_stdout
from multiprocessing import get_context
from pathlib import Path
from types import ModuleType
from typing import Any

from suite import starvation

from acceptance.assertions import SECOND_TRIES, Skipped, TooSlow, Violated, time_limits
from acceptance.checks import clients
from acceptance.scale import Scale

CHECKS = (
    # The longest quick checks come first, so that none of them runs alone at the end.
    "rollback",
    "rolling_upgrade",
    "operator_mistakes",
    "recovery",
    "takeover",
    "stop_all_upgrade",
    "http_fuzz",
    "tea_shop",
    "membership",
    "bit_rot",
    "disk_loss",
    "restart_time",
    "table_survival",
    "erasure",
    "roundtrip",
    "edge_access",
    "log_isolation",
    "failover",
    "http_failover",
    "mass_reconnect",
    "full_outage",
    "paused_follower",
    "throughput",
    "malformed_input",
    "leader_transfer",
    "retention",
    "full_disk",
    "hung_disk",
    "zone_loss",
    "zone_latency",
    "lossy_network",
    "production",
    "years",
    "clients",
    "edge_failover",
    "flash_sale",
    "row_expiry",
    "log_retention",
    "slow_links",
    "java_client",
    "java_package",
    "outbox_postgresql",
    "outbox_mariadb",
    "outbox_sqlite",
    "archive",
    "archive_speed",
    "archive_distance",
    "systemd",
)
"""The modules of `acceptance.checks`. The first line of each docstring states the guarantee. ``run(scale)`` returns
measurements, or raises `Violated`."""

ALIASES = {
    "bad_lines": "lossy_network",
    "blackout": "full_outage",
    "comeback": "mass_reconnect",
    "distance": "zone_latency",
    "handover": "leader_transfer",
    "hostile_input": "malformed_input",
    "members": "membership",
    "posts": "http_failover",
    "requests": "http_fuzz",
    "rot": "bit_rot",
    "wipe": "disk_loss",
    "restart": "restart_time",
    "upgrade": "rolling_upgrade",
}
"""Earlier names of checks. A result has the name by which the check was asked for."""
EXCLUSIVE = frozenset(
    {
        "flash_sale",
        "row_expiry",
        "throughput",
        "zone_latency",
        "retention",
        "paused_follower",
        "production",
        "years",
        "clients",
        "java_client",
        "archive_speed",
        "archive_distance",
        "systemd",
    }
)
"""The checks that measure speed or saturate the machine. They never run beside another one."""
FULL_ONLY = frozenset(
    {
        # These take minutes at any size.
        "rolling_upgrade",
        "rollback",
        "operator_mistakes",  # CI tries such mistakes in the simulator
        "recovery",
        "takeover",
        "tea_shop",
        "production",
        "years",
        "edge_failover",
        "log_retention",
        "slow_links",
        "java_client",
        "java_package",
        "outbox_postgresql",
        "outbox_mariadb",
        "outbox_sqlite",
        "archive",
        "systemd",
        # CI opens the recorded data of each release instead.
        "stop_all_upgrade",
        # These measure speed.
        "throughput",
        "zone_latency",
        "flash_sale",
        "row_expiry",
        "archive_speed",
        "archive_distance",
    }
)
"""``--quick`` leaves these out unless they are named, so that CI also ends in time on a slow machine."""
QUICK_JOBS = 3
"""The other checks spend most of their time waiting for elections and timeouts."""
VALID, VIOLATION, UNKNOWN = 0, 1, 2
_CODES = {"ok": VALID, "skipped": VALID, "violated": VIOLATION, "unknown": UNKNOWN}


def main(arguments: list[str]) -> int:
    """Runs the checks that ``arguments`` name, or all. Returns the exit code."""
    options = _parse(arguments)
    scale = Scale(
        quick=options.quick, lines_file=options.lines, minutes=options.minutes, selection=clients.selection_of(options)
    )
    results = _run_all(_chosen(options), scale, jobs=options.jobs or scale.pick(1, QUICK_JOBS))
    code = max(_CODES[result["verdict"]] for result in results)
    if any(result["verdict"] == "violated" for result in results):
        code = VIOLATION
    for line in [f"{one['name']}: {why}" for one in results for why in one["ran_twice"]] or ["nothing"]:
        print(f"ran twice: {line}", flush=True)
    for result in results:
        if result["verdict"] in ("violated", "unknown"):
            print(f"{result['verdict']}: {result['name']}: {result['why'].splitlines()[-1]}", flush=True)
    print(json.dumps({"valid": {VALID: True, VIOLATION: False, UNKNOWN: "unknown"}[code], "checks": results}))
    return code


def _chosen(options: argparse.Namespace) -> Sequence[str]:
    if options.names:
        return options.names
    if options.omitted:
        return [name for name in CHECKS if name in FULL_ONLY]
    if options.quick:
        return [name for name in CHECKS if name not in FULL_ONLY]
    return CHECKS


def _parse(arguments: list[str]) -> argparse.Namespace:
    guarantees = "\n".join(f"  {name:17} {_guarantee(name)}" for name in CHECKS)
    parser = argparse.ArgumentParser(
        prog="python jepsen-style check",
        description=(
            "Tests one guarantee at a time, on real node processes. A check that only exceeds a time limit runs once\n"
            f"more, alone, if the machine was starved of CPU meanwhile. No other failure is retried.\n\n{guarantees}"
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="checks to run [all]")
    parser.add_argument("--quick", action="store_true", help="do less work: about ten minutes in all")
    parser.add_argument("--omitted", action="store_true", help="run only the checks that --quick alone leaves out")
    parser.add_argument("--jobs", type=int, metavar="N", help=f"checks that run at a time [1; --quick: {QUICK_JOBS}]")
    parser.add_argument("--lines", type=Path, metavar="FILE", help="publish the lines of this file, not synthetic ones")
    parser.add_argument("--minutes", type=float, metavar="N", help="how long production runs at least [5; --quick: 0]")
    clients.add_options(parser)
    options = parser.parse_args(arguments)
    if options.jobs is not None and options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.omitted and options.names:
        parser.error("--omitted chooses the checks itself, so name none")
    unknown = sorted(set(options.names) - {*CHECKS, *ALIASES})
    if unknown:
        parser.error(f"unknown check {', '.join(unknown)}; choose from {', '.join(CHECKS)}")
    return options


def _module(name: str) -> ModuleType:
    return importlib.import_module(f"acceptance.checks.{ALIASES.get(name, name)}")


def _guarantee(name: str) -> str:
    module = _module(name)
    return (module.__doc__ or "").splitlines()[0]


def _run_all(names: Sequence[str], scale: Scale, *, jobs: int) -> list[dict[str, Any]]:
    """The results of the checks ``names``, in that order. Up to ``jobs`` of them run at a time."""
    shared = [name for name in names if ALIASES.get(name, name) not in EXCLUSIVE]
    done = _run_concurrently(shared, scale, jobs) if jobs > 1 and len(shared) > 1 else {}
    results = []
    for name in names:
        result = done.pop(name, None) or _run(name, scale)
        if result.pop("may_repeat"):
            print(f"{name} runs once more: {result['why']}", flush=True)
            first, result = result, _run(name, scale)
            result |= {"first": first["why"], "ran_twice": [*first["ran_twice"], first["why"], *result["ran_twice"]]}
            del result["may_repeat"]
        results.append(result)
    return results


def _run_concurrently(names: Sequence[str], scale: Scale, jobs: int) -> dict[str, dict[str, Any]]:
    """Runs checks in ``jobs`` processes, and prints the output of each in one piece when it ends."""
    results = {}
    pool = ProcessPoolExecutor(jobs, mp_context=get_context("fork"))  # forked workers need not import again
    try:
        for future in as_completed([pool.submit(_run_captured, name, scale) for name in names]):
            result, output = future.result()
            print(output, end="", flush=True)
            results[result["name"]] = result
    finally:
        pool.shutdown(cancel_futures=True)
    return results


def _run_captured(name: str, scale: Scale) -> tuple[dict[str, Any], str]:
    with io.StringIO() as output, redirect_stdout(output), redirect_stderr(output):
        return _run(name, scale), output.getvalue()


def _run(name: str, scale: Scale) -> dict[str, Any]:
    """Runs one check once, and prints its result."""
    print(f"{name}: {_guarantee(name)}", flush=True)
    module = _module(name)
    began = time.monotonic()
    figures: dict[str, Any] = {}
    may_repeat = False
    SECOND_TRIES.set(second_tries := [])
    with starvation.measuring() as meter:
        try:
            with time_limits(meter):
                figures = module.run(scale)
            verdict, message = "ok", ""
        except Skipped as reason:
            verdict, message = "skipped", str(reason)
        except TooSlow as error:
            verdict, message = "violated", str(error)
            may_repeat = error.may_repeat
        except Exception as error:
            # A failing check is reported, and the others still run.
            violation = _violation_in(error)
            verdict, message = ("violated", str(violation)) if violation else ("unknown", traceback.format_exc())
        measured = meter.between(began, time.monotonic())
    seconds = round(time.monotonic() - began, 1)
    shown = ", ".join(f"{key} {value}" for key, value in figures.items())
    print(f"  {verdict} in {seconds} s{': ' + shown if shown else ''}", flush=True)
    print(f"  on the whole, the machine was {measured}", flush=True)
    if verdict == "skipped":
        print(f"  skipped: {name}, which {message}", flush=True)
    elif message:
        print(f"  {message}", file=sys.stderr, flush=True)
    return {
        "name": name,
        "verdict": verdict,
        "seconds": seconds,
        "figures": figures,
        "ran_twice": second_tries,
        "starvation": {field: round(value, 1) for field, value in measured._asdict().items()},
        "may_repeat": may_repeat,
        **({"why": message} if message else {}),
    }


def _violation_in(error: BaseException) -> Violated | None:
    """The violation among the errors of a check's tasks. A wrong result goes before a missed time limit."""
    if not isinstance(error, BaseExceptionGroup):
        return error if isinstance(error, Violated) else None
    violations = filter(None, map(_violation_in, error.exceptions))
    return min(violations, key=lambda violation: isinstance(violation, TooSlow), default=None)
