"""``python jepsen-style run``: parses the options, runs the rounds, and prints the verdict."""

from __future__ import annotations

import argparse
import json
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from suite import faults, report, sandbox, workloads
from suite.defects import DEFECTS
from suite.presets import OPERATIONS_S, PRESETS
from suite.progress import Progress
from suite.runner import Outcome, Run
from suite.sandbox import Sandbox
from suite.scenarios import SCENARIOS, faults_of
from suite.settings import Settings

VALID, VIOLATION, UNKNOWN = 0, 1, 2
ENTRY_POINT = Path(__file__).resolve().parents[1]
DEFECT_ROUNDS, DEFECT_S = 8, 20.0
"""A planted defect is looked for in this many rounds of this many seconds."""


def main(arguments: list[str]) -> int:
    """Runs the command. Returns 0 if every guarantee held, 1 after a violation, and 2 if the run is inconclusive."""
    options = _parser().parse_args(arguments)
    for listing in (options.list_faults, options.list_workloads, options.list_defects, options.list_scenarios):
        if listing:
            print(listing)
            return VALID
    seed = options.seed if options.seed is not None else secrets.randbelow(1 << 31)
    directory = options.report or Path("jepsen-report") / time.strftime("%Y%m%d-%H%M%S")
    directory.mkdir(parents=True, exist_ok=True)
    if options.all_defects:
        given = {word.partition("=")[0] for word in arguments if word.startswith("--")}
        if given - {"--all-defects", "--seed", "--report"}:
            _parser().error("--all-defects takes only --seed and --report")
        return _plant_each(seed, directory)
    _complete(options)
    if workloads.PUSH in options.workload and not shutil.which("node"):
        _parser().error("the workload push needs Node.js, for the mocks of the providers")
    rounds = 1 if options.seconds is not None else PRESETS[options.preset].rounds
    if options.defect:
        options.scenario = options.scenario or DEFECTS[options.defect].scenario
        rounds, options.seconds = DEFECT_ROUNDS, options.seconds or DEFECT_S
    settings = _settings(options, seed, directory.resolve())
    print(f"seed {seed}; replay: {settings.replay}", flush=True)

    def run(environment: Sandbox) -> int:
        signal.signal(signal.SIGTERM, _interrupt)
        return _rounds(settings, rounds, environment)

    code = sandbox.enter(run, isolate=not options.no_isolation)
    for work in directory.rglob("work"):
        work.rmdir()  # it is empty: the memory that was mounted here is gone
    return code


def _plant_each(seed: int, directory: Path) -> int:
    """Runs this command once for each defect. Returns 0 if each was caught, and otherwise 1."""
    missed = []
    for name in DEFECTS:
        arguments = ["run", f"--defect={name}", f"--seed={seed}", f"--report={directory / name}"]
        done = subprocess.run([sys.executable, ENTRY_POINT, *arguments], stdout=subprocess.PIPE, text=True, check=False)
        print(done.stdout, end="", flush=True)
        if '"found": true' in done.stdout:  # a traceback has the exit code of a violation too
            shutil.rmtree(directory / name)
        else:
            missed.append(name)
    print(json.dumps({"seed": seed, "defects": len(DEFECTS), "missed": missed}), flush=True)
    return VIOLATION if missed else VALID


def _complete(options: argparse.Namespace) -> None:
    """Fills in what follows from the preset or the defect. Exits if the options do not fit together."""
    source = DEFECTS[options.defect] if options.defect else PRESETS[options.preset]
    options.edges = source.edges if options.edges is None else options.edges
    options.logs = source.logs if options.logs is None else options.logs
    possible = faults.possible(edges=options.edges, logs=options.logs)
    if options.faults is None:
        options.faults = DEFECTS[options.defect].faults if options.defect else possible
    if options.workload is None:
        options.workload = (options.defect and DEFECTS[options.defect].workloads) or _usual_workloads(options)
    for name in sorted({*options.faults, *(faults_of(options.scenario) if options.scenario else ())} - set(possible)):
        needs = "--edges" if name in faults.OF_EDGES else "--logs" if name in faults.OF_LOGS else "a run without --logs"
        _parser().error(f"the fault {name} needs {needs}")
    if workloads.PUSH in options.workload and options.logs:
        _parser().error("the workload push needs a run without --logs")
    for name in workloads.ALONE:
        if name in options.workload and (len(options.workload) > 1 or options.logs):
            _parser().error(f"the workload {name} needs a run without other workloads and without --logs")


def _usual_workloads(options: argparse.Namespace) -> tuple[str, ...]:
    return (*workloads.NAMES, workloads.SPANNING) if options.logs else workloads.NAMES


def _interrupt(*_: object) -> None:
    raise KeyboardInterrupt


def _rounds(settings: Settings, rounds: int, environment: Sandbox) -> int:
    """Runs all rounds, until one finds something."""
    print(environment.description, flush=True)
    summary: dict[str, Any] = {"valid": "unknown", "seed": settings.seed}
    code = UNKNOWN
    began = time.monotonic()
    summaries: list[tuple[Path, dict[str, Any]]] = []
    try:
        for number in range(rounds):
            one = settings
            if rounds > 1:
                part = settings.report / f"round-{number + 1:03d}"
                part.mkdir(exist_ok=True)
                one = replace(settings, seed=settings.seed + number, report=part)
            outcome = _round(one, environment)
            summary = report.summary(outcome)
            summaries.append((one.report, summary))
            if rounds > 1:
                report.write_rounds(settings.report, summaries)
            code = {True: VALID, False: VIOLATION, None: UNKNOWN}[outcome.valid]
            if code != VALID:
                break
        if settings.defect:
            is_caught, found = DEFECTS[settings.defect].verdict(outcome.counts, settings.report)
            if code == VIOLATION and not is_caught:
                code = UNKNOWN
            summary |= {"found": is_caught, "after_s": round(time.monotonic() - began, 1), "rounds": number + 1}
            print(f"{settings.defect}: {found} after {summary['after_s']:g} s, {number + 1} rounds", flush=True)
    except KeyboardInterrupt:
        summary |= {"valid": "unknown", "why": "interrupted"}
        code = UNKNOWN
    print(json.dumps(summary), flush=True)
    return code


def _round(settings: Settings, environment: Sandbox) -> Outcome:
    title = (
        f"{settings.scenario or 'random faults'}, {settings.seconds:g} s, {settings.nodes} nodes, seed {settings.seed}"
    )
    with Progress(title) as progress:
        outcome = Run(settings, environment, progress).execute()
    report.write(outcome)
    report.print_summary(outcome)
    return outcome


def _settings(options: argparse.Namespace, seed: int, directory: Path) -> Settings:
    preset = PRESETS[options.preset]
    nodes = options.nodes or (SCENARIOS[options.scenario].nodes if options.scenario else 3)
    seconds = options.seconds if options.seconds is not None else preset.seconds
    if options.scenario and seconds < (seconds_min := SCENARIOS[options.scenario].seconds_min):
        _parser().error(f"the scenario {options.scenario} needs at least --seconds {seconds_min:g}")
    is_preset = options.seconds is None and not options.scenario
    operations_s = options.operations or (preset.operations_s if is_preset else OPERATIONS_S)
    # With fewer than three nodes, some faults never find a target.
    each_fault = options.each_fault or (is_preset and preset.each_fault and nodes >= 3)
    command = ["python", "jepsen-style", "run", "--seed", str(seed), "--seconds", f"{seconds:g}", "--nodes", str(nodes)]
    if each_fault:
        command.append("--each-fault")
    for name in ("edges", "logs"):
        if getattr(options, name):
            command += [f"--{name}", str(getattr(options, name))]
    if options.faults != faults.possible(edges=options.edges, logs=options.logs):
        command += ["--faults", ",".join(options.faults)]
    if options.workload != _usual_workloads(options):
        command += ["--workload", ",".join(options.workload)]
    for name in ("defect", "scenario"):
        if getattr(options, name):
            command += [f"--{name}", getattr(options, name)]
    if operations_s != OPERATIONS_S:
        command += ["--operations", f"{operations_s:g}"]
    return Settings(
        seed=seed,
        seconds=seconds,
        nodes=nodes,
        faults=options.faults,
        workloads=options.workload,
        report=directory,
        operations_s=operations_s,
        defect=options.defect,
        scenario=options.scenario,
        edges=options.edges,
        logs=options.logs,
        each_fault=each_fault,
        replay=shlex.join(command),
    )


def _parser() -> argparse.ArgumentParser:
    presets = "\n".join(f"  {name:10} {preset.description}" for name, preset in PRESETS.items())
    parser = argparse.ArgumentParser(
        prog="python jepsen-style run",
        description="Injects faults into real nodes under load, and checks the history. Presets:\n\n" + presets,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--preset", choices=sorted(PRESETS), default="smoke", help="the size of the run (smoke)")
    add("--seconds", type=float, metavar="S", help="how long faults are injected, instead of the preset's time")
    add("--seed", type=int, metavar="N", help="the seed of the schedule and the workloads")
    add("--faults", type=_names(faults.ALL_NAMES), metavar="A,B", help="only these faults, or none")
    add(
        "--workload",
        type=_names(workloads.ALL_NAMES),
        metavar="A,B",
        help="only these workloads (all but push, rooms, backlog, lifetimes, mqtt and mqtt_once)",
    )
    schedule = parser.add_mutually_exclusive_group().add_argument
    schedule("--scenario", choices=sorted(SCENARIOS), metavar="NAME", help="a script instead of random faults")
    schedule("--each-fault", action="store_true", help="inject each fault once, in random order, however long it takes")
    add("--nodes", type=int, metavar="N", help="nodes of the cluster (3)")
    add("--edges", type=int, choices=range(10), metavar="N", help="edges, which all clients then use (0)")
    add("--logs", type=int, choices=range(10), metavar="N", help="additional logs, created during the run (0)")
    add("--operations", type=float, metavar="N", help=f"target rate of writes a second ({OPERATIONS_S})")
    add("--report", type=Path, metavar="DIR", help="the directory for the report (jepsen-report/TIME)")
    add("--defect", choices=sorted(DEFECTS), metavar="NAME", help="plant a defect: the run must find it")
    add("--all-defects", action="store_true", help="plant each in turn; takes only --seed and --report")
    add("--no-isolation", action="store_true", help="use only loopback and the proxy, even if more is possible")
    lists = {
        "faults": _table((name, faults.purpose(name)) for name in faults.ALL_NAMES),
        "workloads": _table((name, workloads.purpose(name)) for name in workloads.ALL_NAMES),
        "defects": _table((name, one.description) for name, one in DEFECTS.items()),
        "scenarios": _table((name, one.description) for name, one in SCENARIOS.items()),
    }
    for name, text in lists.items():
        add(f"--list-{name}", action="store_const", const=text, help=f"show the {name} and exit")
    return parser


def _table(rows: Any) -> str:
    return "\n".join(f"{name:28} {description}" for name, description in rows)


def _names(known: tuple[str, ...]) -> Any:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(name for name in text.split(",") if name and name != "none")
        unknown = sorted(set(chosen) - set(known))
        if unknown:
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(unknown)}; choose from {', '.join(known)}")
        return chosen

    return parse
