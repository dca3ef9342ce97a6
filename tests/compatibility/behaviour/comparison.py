"""The command ``python tests/compatibility compare``."""

from __future__ import annotations

import itertools
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from compatibility.behaviour import table
from compatibility.behaviour.catalog import PROGRAMS
from compatibility.behaviour.cluster import Cluster
from compatibility.behaviour.measurement import observe
from compatibility.behaviour.verdict import Verdict, judge
from compatibility.behaviour.versions import SetupError, checked_out
from releases import PREVIOUS

from lanyinglog.cli.local.processes import ended_by_signals


def compare(programs: Sequence[str], *, candidate: str | None) -> int:
    """Prints the comparison with the previous release, and returns the exit code. No candidate means the checkout."""
    try:
        _check_programs(programs)
        with ended_by_signals(), ExitStack() as stack:
            clusters = _start_clusters(stack, candidate)
            verdicts = {name: _run_program(name, clusters) for name in dict.fromkeys(programs)}
    except SetupError as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    title = " -> ".join(cluster.version.name for cluster in clusters)
    print("", title, "", *table.lines(verdicts), sep="\n")
    failed = [name for name, verdict in verdicts.items() if not verdict.passes]
    if failed:
        print(f"failed; to repeat these programs, add --only {','.join(failed)}")
        return 1
    print("passed: no count is clearly worse")
    return 0


def _check_programs(programs: Sequence[str]) -> None:
    for name in programs:
        if name not in PROGRAMS:
            raise SetupError(f"there is no program {name!r}; choose from {', '.join(PROGRAMS)}")
        executable = PROGRAMS[name].command[0]
        if not shutil.which(executable):
            raise SetupError(f"{name} needs {executable} in the PATH; install it, or choose programs with --only")


def _start_clusters(stack: ExitStack, candidate: str | None) -> list[Cluster]:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-compare-")))
    clusters = []
    for role, name in (("baseline", PREVIOUS.name), ("candidate", candidate)):
        version = checked_out(name, directory / f"{role}-code")
        clusters.append(Cluster(version, directory / role, stack))
    for cluster in clusters:
        cluster.wait_ready()
    return clusters


def _run_program(name: str, clusters: Sequence[Cluster]) -> Verdict:
    began = time.monotonic()
    round_numbers = itertools.count(1)
    verdict = judge(lambda: observe(PROGRAMS[name], f"{name}-{next(round_numbers)}", clusters))
    progress = f"ran {name} in {time.monotonic() - began:.0f} s"
    if verdict.rounds > 1:
        progress += f", {verdict.rounds} rounds"
    print(progress, file=sys.stderr)
    return verdict
