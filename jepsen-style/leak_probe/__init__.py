"""Finds reference cycles that a node, an edge or a pusher would never free (`lanyinglog.process.gc_tuning`).

Each such process that starts within `probing` freezes its objects twice a second. At SIGTERM or at the end, it
reports the frozen cycles that nothing can reach, by the types of their objects. A killed process reports nothing.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest import mock

REPEATS_MIN = 3
"""A cycle with an object of the product is a leak if one process leaves it this often. Fewer can come from its start,
or from a rare, short-lived cycle that a freeze happened to catch. SQLAlchemy makes such cycles with each statement."""
REPORT_S_MAX = 120


@contextmanager
def probing() -> Iterator[Callable[[], list[str]]]:
    """Yields a function that ends the probing and describes the leaks. It prints the product's rarer cycles."""
    path = os.pathsep.join(filter(None, [str(Path(__file__).with_name("site")), os.environ.get("PYTHONPATH")]))
    with (
        tempfile.TemporaryDirectory(prefix="lanyinglog-leaks-") as directory,
        mock.patch.dict(os.environ, PYTHONPATH=path, LEAK_PROBE_DIRECTORY=directory),
    ):
        yield partial(_leaks, Path(directory))


def _leaks(directory: Path) -> list[str]:
    if not (reports := list(directory.iterdir())):
        return ["the leak probe ran in no process"]
    (directory / "ended").touch()
    most = Counter[str]()
    for report in reports:
        most |= Counter(types for types in _when_complete(report) if "lanyinglog." in types)
    leaks = []
    for types, repeats in most.most_common():
        text = f"a process left {repeats} unreachable cycles of {types}"
        if repeats >= REPEATS_MIN:
            leaks.append(text)
        else:
            print(f"  {text}", flush=True)
    return leaks


def _when_complete(report: Path) -> list[str]:
    deadline = time.monotonic() + REPORT_S_MAX
    with report.open() as file:
        while time.monotonic() < deadline:
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return file.read().splitlines()
            time.sleep(0.1)
    raise TimeoutError(f"the process {report.stem} did not report its cycles")
