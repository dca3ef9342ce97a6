"""Compares this checkout with an earlier revision of it: ``python benchmarks since REVISION``.

Each version is measured by its own ``benchmarks`` program, so that its own client and its own nodes are measured. The
two take turns, because a shared machine can be twice as fast ten minutes later.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from benchmarks import machine, report
from benchmarks.processes import Trouble
from benchmarks.runner import Outcome, in_words, rotated
from lanyinglog.cli.checkout import NO_VENV_VARIABLE

ROOT = Path(__file__).resolve().parent.parent
HERE = "this checkout"
OURS = "lanyinglog"


def since(
    revision: str, questions: Sequence[str], *, rounds: int, quick: bool, say: Callable[[str], None]
) -> report.Results:
    """Puts ``questions`` to both versions in turn; `Trouble` if git does not know ``revision``."""
    outcome = Outcome()
    systems: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        extract(revision, Path(directory))
        places = [(revision, Path(directory)), (HERE, ROOT)]
        try:
            for question in questions:
                for round_number in range(rounds):
                    for name, place in rotated(places, round_number):
                        say(f"{question}, round {round_number + 1} of {rounds}: {name}")
                        part = _measure(place, question, quick=quick)
                        systems[name] = part["systems"][OURS]
                        outcome.troubles += [f"{name}: {words}" for words in part["troubles"]]
                        for answer in part["answers"]:
                            figures = {metric: value["median"] for metric, value in answer["metrics"].items()}
                            outcome.runs.setdefault((question, answer["cell"], name), []).append(figures)
                            say(f"  {answer['cell']}: {in_words(figures)}")
        except KeyboardInterrupt:
            outcome.troubles.append("the run was interrupted")
    cells = list(dict.fromkeys(key[:2] for key in outcome.runs))
    outcome.runs = dict(sorted(outcome.runs.items(), key=lambda item: cells.index(item[0][:2])))
    facts = {**machine.facts(), "rounds": f"{rounds}{', quick' if quick else ''}"}
    return report.as_json(facts, systems, {}, outcome)


def extract(revision: str, directory: Path) -> None:
    """Writes the files of ``revision`` to ``directory``. The checkout stays as it is."""
    archive = subprocess.run(["git", "archive", revision], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        raise Trouble(f"git has no revision {revision!r}: {archive.stderr.decode(errors='replace').strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        # Python knows filters since 3.11.4. This archive is our own, so it needs none.
        files.extractall(directory, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))


def _measure(place: Path, question: str, *, quick: bool) -> report.Results:
    """Measures one round with the program of the version in ``place``, on this interpreter and its packages."""
    with tempfile.NamedTemporaryFile(prefix="lanyinglog-bench-", suffix=".json") as file:
        command = [sys.executable, str(place / "benchmarks"), "run", question, "--rounds", "1", "--json", file.name]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        done = subprocess.run(
            [*command, *(["--quick"] if quick else [])],
            cwd=place,
            env={**environment, NO_VENV_VARIABLE: "1"},
            capture_output=True,
            text=True,
            check=False,
        )
        written = file.read()
    if not written:
        raise Trouble(f"{' '.join(command)} measured nothing: {done.stderr.strip()[-500:]}")
    results: report.Results = json.loads(written)
    return results
