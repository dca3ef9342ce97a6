"""The commands ``list``, ``run``, ``compare``, ``since``, ``single``, ``push``, ``import``, ``mqtt``, ``scale``,
``calls``, ``compaction``, ``conditions``, ``deletions``, ``history``, ``outbox``, ``overload``, ``presence``,
``reads``, ``rooms``, ``shapes``, ``learning`` and ``report``.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from types import ModuleType

from benchmarks import overload
from benchmarks.commands import (
    calls,
    compaction,
    conditions,
    deletions,
    history,
    learning,
    mqtt,
    outbox,
    presence,
    reads,
    rooms,
    scale_out,
    single_publish,
)
from benchmarks.harness import machine_info, report, revisions
from benchmarks.harness.rounds import OURS, Outcome, compare
from benchmarks.loads.payloads import read_lines, synthetic_lines
from benchmarks.processes import BenchmarkError, raise_file_limit
from benchmarks.scenario import LOAD_S_MAX, Scale, Scenario
from benchmarks.scenarios import ALL as SCENARIOS
from benchmarks.system import System
from benchmarks.systems import ALL as SYSTEMS

ROUNDS = 5


def main(arguments: Sequence[str]) -> int:
    """Runs a command. Returns 0 if everything was measured, 1 if something failed, and 2 for a usage error."""
    options = _parser(with_shapes="shapes" in arguments).parse_args(arguments)
    if options.command == "list":
        _list()
        return 0
    if options.command == "report":
        return _report(options)
    raise_file_limit()
    signal.signal(
        signal.SIGTERM, signal.default_int_handler
    )  # like Ctrl-C: clusters end, and what was measured is shown
    try:
        others = {"since": _since, "single": _single, "lone": _single, "learning": _learning, "push": _push}
        others |= {"import": _import, "reads": _reads, "calls": partial(_parts, calls)}
        others |= {"mqtt": partial(_parts, mqtt), "scale": partial(_parts, scale_out)}
        others |= {"conditions": partial(_parts, conditions), "outbox": partial(_parts, outbox)}
        others |= {"history": partial(_parts, history), "presence": partial(_parts, presence)}
        others |= {"rooms": _rooms, "shapes": _shapes, "overload": partial(_parts, overload)}
        others |= {"compaction": partial(_parts, compaction), "deletions": partial(_parts, deletions)}
        return others.get(options.command, _measure)(options)
    except BenchmarkError as error:
        print(error, file=sys.stderr)
        return 1


def _parser(*, with_shapes: bool) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python benchmarks", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    commands.add_parser("list", help="show all scenarios and systems, and what is missing to measure them")
    run = commands.add_parser("run", help="run one scenario on lanyinglog, or on --systems")
    run.add_argument("scenarios", metavar="NAME", type=_names(SCENARIOS), help=f"one of {', '.join(SCENARIOS)}")
    run.set_defaults(systems=[OURS])
    versus = commands.add_parser("compare", help="run all scenarios, or --scenarios, on all installed systems")
    versus.add_argument("--scenarios", "--questions", metavar="A,B", type=_names(SCENARIOS), default=list(SCENARIOS))
    versus.set_defaults(systems=list(SYSTEMS))
    older = commands.add_parser("since", help="compare this checkout with an earlier revision")
    closely = commands.add_parser("single", aliases=["lone"], help="the same for one publish at a time, more precisely")
    closely.add_argument(
        "--rounds", metavar="N", type=int, default=single_publish.ROUNDS, help="bursts of each [%(default)s]"
    )
    closely.add_argument("--tls", action="store_true", help="encrypt all connections")
    closely.add_argument("--tail", action="store_true", help="1,000 messages a second, until a subscriber has them")
    reading = commands.add_parser("reads", help="the same for concurrent gets, inboxes, and one `lanyinglog publish`")
    reading.add_argument("--parts", metavar="A,B", type=_names(reads.PARTS), help=f"of {', '.join(reads.PARTS)} [all]")
    reading.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
    for one in (older, closely, reading):
        one.add_argument("revision", metavar="REVISION", help="a name that git knows, for example HEAD~10")
    unshared = [name for name, one in SCENARIOS.items() if not one.shares_cluster]  # the others load for minutes
    older.add_argument("--scenarios", "--questions", metavar="A,B", type=_names(SCENARIOS), default=unshared)
    for one in (run, versus):
        one.add_argument("--systems", metavar="A,B", type=_names(SYSTEMS), help=f"of {', '.join(SYSTEMS)}")
        one.add_argument("--lines", metavar="PATH", type=Path, action="append", help="log lines: files or directories")
        one.add_argument(
            "--sizes", metavar="N,M", type=_sizes, default=(), help="the sizes of topics, inbox, personal or table"
        )
        one.add_argument(
            "--load-seconds",
            metavar="S",
            type=_positive,
            default=LOAD_S_MAX,
            help="the time in which other systems must load a size; they are measured at what they reach [%(default)g]",
        )
    for one in (run, versus, older):
        one.add_argument("--rounds", metavar="N", type=int, help=f"runs; the median is reported [{ROUNDS}; --quick: 1]")
        one.add_argument("--quick", action="store_true", help="take only seconds, for the order of magnitude")
        one.add_argument("--json", metavar="FILE", type=Path, help="write all figures to this file")
    pushed = commands.add_parser("push", help="broadcasts beside plain senders; notifications and webhooks a second")
    pushed.add_argument("--devices", metavar="N", type=_positive, default=20_000, help="of a broadcast [%(default)s]")
    pushed.add_argument("--provider", choices=("webpush", "apns", "fcm", "huawei"), help="[fcm, then webpush]")
    pushed.add_argument("--rate", metavar="N", type=_positive, help="of the steady loads [the highest sustained]")
    pushed.add_argument("--seconds", metavar="S", type=_count, default=3, help="of each steady load [%(default)s]")
    pushed.add_argument("--urgent", metavar="N", type=_count, default=20, help="a second, meanwhile [%(default)s]")
    pushed.add_argument("--templates", action="store_true", help="instead, a template of 3 languages beside plain text")
    pushed.add_argument("--since", metavar="REVISION", help="also measure this revision, in turns with this checkout")
    pushed.add_argument("--rounds", metavar="N", type=_positive, default=3, help="the median is reported [%(default)s]")
    loads = ("broadcasts", "urgent", "notifications", "usual", "webhooks")
    pushed.add_argument("--only", choices=loads, action="append", help="measure only this load; can be repeated")
    imported = commands.add_parser("import", help="device import, and the latency of notifications meanwhile")
    imported.add_argument("--devices", metavar="N", type=_positive, default=50_000, help="in the list [%(default)s]")
    brokers = commands.add_parser("mqtt", help="MQTT beside NATS and Mosquitto; many sessions, and their failover")
    scaled = commands.add_parser("scale", help="the CPU time and memory of each process, with edges and several logs")
    guarded = commands.add_parser("conditions", help="conditional writes beside JetStream and etcd, and in a large log")
    relayed = commands.add_parser("outbox", help="the latency and rate of the SQL outbox, on PostgreSQL and MariaDB")
    in_parts = {brokers: mqtt.PARTS, scaled: scale_out.PARTS, guarded: conditions.PARTS, relayed: outbox.PARTS}
    paged = commands.add_parser("history", help="a page of history deep in a large log, and at the end of a small one")
    in_parts[paged] = history.PARTS
    aged = commands.add_parser("compaction", help="the disk, reads and restarts of a shop that has aged by three years")
    in_parts[aged] = compaction.PARTS
    deleted = commands.add_parser("deletions", help="memory, reads and writes after a million messages are deleted")
    in_parts[deleted] = deletions.PARTS
    watched = commands.add_parser("presence", help="the cost of quiet rooms, and false events after failures")
    in_parts[watched] = presence.PARTS
    crowded = commands.add_parser(
        "overload", help="elections under crowds, and goodput when callers time out and retry"
    )
    in_parts[crowded] = overload.PARTS
    called = commands.add_parser("calls", help="the CPU time of each ordinary call, through each interface")
    in_parts[called] = calls.PARTS
    for one, parts in in_parts.items():
        one.add_argument("--parts", metavar="A,B", type=_names(parts), help=f"of {', '.join(parts)} [all]")
        one.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
    shaped = commands.add_parser("shapes", help="look for cliffs: the CPU time of a message as one thing varies")
    if with_shapes:
        _add_shapes_options(shaped)
    joined = commands.add_parser("rooms", help="how soon a change of members takes effect, and what rooms cost")
    joined.add_argument("--quick", action="store_true", help="a tenth of the size, to see that it works")
    for name, default in asdict(rooms.Sizes()).items():
        joined.add_argument(f"--{name.replace('_', '-')}", metavar="N", type=type(default), help=f"[{default:,}]")
    learned = commands.add_parser("learning", help="run what broadcasts learn on public data")
    learned.add_argument("directory", metavar="DIR", type=Path, help="see benchmarks/commands/learning.py")
    learned.add_argument("--seed", metavar="N", type=int, default=1, help="of the simulated clicks [%(default)s]")
    shown = commands.add_parser("report", help="print the figures of --json as Markdown")
    shown.add_argument("files", metavar="FILE", type=Path, nargs="+", help="files of runs with different scenarios")
    shown.add_argument("--plots", metavar="DIR", type=Path, help="write SVG plots there, and link to them")
    shown.add_argument(
        "--into",
        metavar="FILE",
        type=Path,
        help="replace these scenarios in results.json, or all in a page, with plots",
    )
    return parser


def _add_shapes_options(shaped: argparse.ArgumentParser) -> None:
    # `shapes` imports every frame and route of this version, but `since` also runs this program on earlier ones.
    from benchmarks import shapes

    parts = dict.fromkeys((*shapes.CASES, "requests"))
    shaped.add_argument("--parts", metavar="A,B", type=_names(parts), help=f"of {', '.join(parts)} [all]")
    shaped.add_argument("--ways", metavar="A,B", type=_names(shapes.WAYS), help=f"of {', '.join(shapes.WAYS)} [all]")
    shaped.add_argument("--revision", metavar="REVISION", help="measure the servers of this revision instead")
    shaped.add_argument("--quick", action="store_true", help="fewer messages and sizes, in under five minutes")


def _names(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        for name in names:
            if name not in known:
                raise argparse.ArgumentTypeError(f"unknown name {name!r}; choose from {', '.join(known)}")
        return names

    return parse


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text)


def _count(text: str) -> int:
    return 0 if text == "0" else _positive(text)


def _sizes(text: str) -> list[int]:
    return [_positive(one) for one in text.split(",")]


def _check_sizes(scenarios: Sequence[Scenario], scale: Scale) -> None:
    if scale.sizes:
        if len(scenarios) != 1 or not scenarios[0].shares_cluster:
            sized = ", ".join(name for name, one in SCENARIOS.items() if one.shares_cluster)
            raise BenchmarkError(f"needs exactly one of the scenarios {sized}")
        scenarios[0].variants(scale)


def _list() -> None:
    print("scenarios")
    for scenario in SCENARIOS.values():
        print(f"  {scenario.name:18} {scenario.description}")
    print("\nsystems")
    for system in SYSTEMS.values():
        missing = system.missing()
        print(f"  {system.name:18} {system.durability}; {system.client}")
        print(f"  {'':18} {'missing: ' + '; '.join(missing) if missing else system.version()}")
    print(f"\ninstall Python packages with: {sys.executable} -m pip")


def _report(options: argparse.Namespace) -> int:
    try:
        results = report.merged([json.loads(file.read_text()) for file in options.files])
        if options.into and options.into.suffix == ".json":
            report.publish(results, options.into)
            return 0
    except (OSError, ValueError) as error:
        print(error, file=sys.stderr)
        return 2
    if options.plots:
        options.plots.mkdir(parents=True, exist_ok=True)
        page = report.markdown(results, pictures=options.plots, prefix=f"{options.plots.name}/")
    else:
        page = report.markdown(results, pictures=options.into and options.into.parent)
    if options.into:
        options.into.write_text(report.replace_results(options.into.read_text(), page))
    else:
        print(page, end="")
    return 0


def _since(options: argparse.Namespace) -> int:
    results = revisions.since(
        options.revision, options.scenarios, rounds=_rounds(options), quick=options.quick, log=_log
    )
    return _show(results, options.json)


def _single(options: argparse.Namespace) -> int:
    pairs = single_publish.measure(options.revision, max(1, options.rounds), tls=options.tls, tail=options.tail)
    print(single_publish.table(options.revision, pairs))
    return 0


def _reads(options: argparse.Namespace) -> int:
    reads.measure(options.revision, options.parts or reads.PARTS, options.quick, partial(print, flush=True))
    return 0


def _push(options: argparse.Namespace) -> int:
    from benchmarks.commands import push

    providers = [options.provider] if options.provider else ["fcm"] if options.templates else ["fcm", "webpush"]
    sizes = options.devices, providers, options.rate, options.seconds, options.urgent
    chosen = push.PushOptions(*sizes, options.templates, options.since, options.only or push.PARTS, options.rounds)
    push.measure(chosen, lambda line: print(line, flush=True))
    return 0


def _import(options: argparse.Namespace) -> int:
    from benchmarks.commands import device_import

    device_import.measure(options.devices, lambda line: print(line, flush=True))
    return 0


def _parts(benchmark: ModuleType, options: argparse.Namespace) -> int:
    sizes = benchmark.QUICK if options.quick else benchmark.Sizes()
    for name in options.parts or benchmark.PARTS:
        benchmark.PARTS[name](sizes, lambda line: print(line, flush=True))
    return 0


def _rooms(options: argparse.Namespace) -> int:
    sizes = rooms.QUICK if options.quick else rooms.Sizes()
    given = {name: getattr(options, name) for name in asdict(sizes) if getattr(options, name) is not None}
    rooms.run(replace(sizes, **given), lambda line: print(line, flush=True))
    return 0


def _shapes(options: argparse.Namespace) -> int:
    from benchmarks import shapes
    from benchmarks.shapes import largest, stalls

    parts = options.parts or [*shapes.CASES, *(() if options.quick or options.ways else ["requests"])]
    sizes, log, found = shapes.QUICK if options.quick else shapes.Sizes(), partial(print, flush=True), []
    if cases := [shapes.CASES[name] for name in parts if name != "requests"]:
        found += shapes.run(cases, options.ways or shapes.WAYS, sizes, options.revision, log)
    if "requests" in parts:
        found += stalls.run(largest.REQUESTS, options.revision, log)
    return 1 if found else 0


def _learning(options: argparse.Namespace) -> int:
    for line in learning.report(options.directory, options.seed):
        print(line, flush=True)
    return 0


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _rounds(options: argparse.Namespace) -> int:
    return options.rounds or (1 if options.quick else ROUNDS)


def _show(results: report.Results, file: Path | None) -> int:
    print(report.text(results), end="")
    if file:
        file.write_text(json.dumps(results, indent=1) + "\n")
    return 1 if results["troubles"] else 0


def _measure(options: argparse.Namespace) -> int:
    systems, skipped = _installed(options.systems)
    if not systems:
        print(f"nothing to measure: {skipped}", file=sys.stderr)
        return 1
    rounds = _rounds(options)
    try:
        lines = read_lines(options.lines) if options.lines else synthetic_lines()
    except (OSError, ValueError) as error:
        print(f"--lines: {error}", file=sys.stderr)
        return 2
    scenarios = [SCENARIOS[name] for name in options.scenarios]
    scale = Scale(options.quick, lines, sizes=options.sizes, load_s_max=options.load_seconds)
    try:
        _check_sizes(scenarios, scale)
    except BenchmarkError as error:
        print(f"--sizes: {error}", file=sys.stderr)
        return 2
    facts = {
        **machine_info.facts(),
        "log lines": f"{len(lines)} of {'--lines' if options.lines else 'a synthetic web server log'},"
        f" {sum(map(len, lines)) / len(lines):.0f} bytes each",
        "rounds": f"{rounds}{', quick' if options.quick else ''}",
    }
    if any(one.shares_cluster for one in scenarios):
        facts["loads"] = f"other systems stop loading a size after {scale.load_s_max:g} s; rows give the size reached"
    outcome = Outcome()
    try:
        compare(scenarios, systems, outcome, rounds=rounds, scale=scale, report=_log)
    except (KeyboardInterrupt, BaseExceptionGroup):  # trio wraps an interrupt into a group
        outcome.errors.append("the run was interrupted")
    return _show(report.as_json(facts, report.described(systems), skipped, outcome), options.json)


def _installed(names: Sequence[str]) -> tuple[list[System], dict[str, str]]:
    """The systems that can be measured, and what is missing for the others, by name."""
    missing = {name: "; ".join(SYSTEMS[name].missing()) for name in names}
    return [SYSTEMS[name] for name in names if not missing[name]], {n: why for n, why in missing.items() if why}
