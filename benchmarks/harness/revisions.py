"""Compares this checkout with an earlier revision of it: ``python benchmarks since REVISION``.

Each version is measured by its own ``benchmarks`` program, so that its own client and its own nodes are measured. The
two take turns, because a shared machine can be twice as fast ten minutes later. For a scenario that the revision lacks,
this checkout's program runs the revision's client and nodes.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from benchmarks.harness import machine_info, report
from benchmarks.harness.rounds import OURS, Outcome, format_metrics, rotated
from benchmarks.processes import BenchmarkError
from lanyinglog.cli.checkout import NO_VENV_VARIABLE

ROOT = Path(__file__).resolve().parents[2]
HERE = "this checkout"


def since(
    revision: str, scenarios: Sequence[str], *, rounds: int, quick: bool, log: Callable[[str], None]
) -> report.Results:
    """Runs ``scenarios`` on both versions alternately. Raises `BenchmarkError` if git does not know ``revision``."""
    outcome = Outcome()
    systems: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        earlier = Path(directory, "earlier")
        extract(revision, earlier)
        try:
            for scenario in scenarios:
                checkouts = [(revision, _with_scenario(earlier, scenario)), (HERE, ROOT)]
                for round_number in range(rounds):
                    for name, checkout in rotated(checkouts, round_number):
                        log(f"{scenario}, round {round_number + 1} of {rounds}: {name}")
                        try:
                            part = _measure(checkout, scenario, quick=quick)
                        except BenchmarkError as error:
                            outcome.errors.append(f"{name}: {error}")
                            continue
                        systems[name] = part["systems"][OURS]
                        outcome.errors += [f"{name}: {message}" for message in part["troubles"]]
                        for row in part["answers"]:
                            figures = {metric: value["median"] for metric, value in row["metrics"].items()}
                            outcome.runs.setdefault((scenario, row["cell"], name), []).append(figures)
                            log(f"  {row['cell']}: {format_metrics(figures)}")
        except KeyboardInterrupt:
            outcome.errors.append("the run was interrupted")
    variants = list(dict.fromkeys(key[:2] for key in outcome.runs))
    outcome.runs = dict(sorted(outcome.runs.items(), key=lambda item: variants.index(item[0][:2])))
    facts = {**machine_info.facts(), "rounds": f"{rounds}{', quick' if quick else ''}"}
    return report.as_json(facts, systems, {}, outcome)


def _with_scenario(checkout: Path, scenario: str) -> Path:
    """``checkout``, or if it lacks ``scenario``, a copy beside it that has this checkout's benchmarks."""
    scenarios = checkout / "benchmarks" / "scenarios"
    if not scenarios.exists() or (scenarios / f"{scenario.replace('-', '_')}.py").exists():
        return checkout  # without that folder, it is too old for this checkout's program
    copy = checkout.with_name("updated")
    if not copy.exists():
        shutil.copytree(checkout, copy, ignore=shutil.ignore_patterns("benchmarks"))
        shutil.copytree(ROOT / "benchmarks", copy / "benchmarks")
    return copy


def extract(revision: str, directory: Path) -> None:
    """Writes the files of ``revision`` to ``directory``. The checkout stays as it is."""
    archive = subprocess.run(["git", "archive", revision], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        raise BenchmarkError(f"git has no revision {revision!r}: {archive.stderr.decode(errors='replace').strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        # Python knows filters since 3.11.4. This archive is our own, so it needs none.
        files.extractall(directory, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))


def _measure(checkout: Path, scenario: str, *, quick: bool) -> report.Results:
    """Measures one round with the program of the version in ``checkout``, on this interpreter and its packages."""
    with tempfile.NamedTemporaryFile(prefix="lanyinglog-bench-", suffix=".json") as file:
        command = [sys.executable, str(checkout / "benchmarks"), "run", scenario, "--rounds", "1", "--json", file.name]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        with subprocess.Popen(
            [*command, *(["--quick"] if quick else [])],
            cwd=checkout,
            env={**environment, NO_VENV_VARIABLE: "1"},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,  # so that Ctrl-C reaches it only once, from here
        ) as program:
            try:
                _, errors = program.communicate()
            except KeyboardInterrupt:
                program.terminate()  # `subprocess.run` would kill it, and its nodes would keep running
                program.communicate()
                raise
        written = file.read()
    if not written:
        raise BenchmarkError(f"{' '.join(command)} measured nothing: {errors.strip()[-500:]}")
    results: report.Results = json.loads(written)
    return results
