"""``python benchmarks reads REVISION``: compares concurrent causal gets, inboxes and one ``lanyinglog publish`` with
an earlier revision. As in `single_publish`, a cluster of each version stays up, and they take turns.

Each version uses its own clients, for five rounds after one that warms up. The figures are the medians, and the median
of the ratios within a round. ``--parts`` selects:

- ``command`` times ``lanyinglog publish x y`` three times a round, from the start of the process to its exit, with
  compiled modules on disk.
- ``asyncio``, ``trio`` and ``javascript`` get random rows of 100 bytes among 100,000 through one client, for half a
  second. First one caller does so, and then 256 that each wait for their row. The client chooses its node by chance.
- ``threads`` does the same with the blocking client and 64 threads.
- ``inbox`` is that scenario with 1,000,000 messages. The rate of one reader is the inverse of its median time.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks.commands.single_publish import burst, started, table
from benchmarks.harness import revisions

WORKER = Path(__file__).parent / "reads_worker.py"
ROUNDS = 5
PARTS = ("command", "asyncio", "trio", "threads", "javascript", "inbox")


def measure(revision: str, parts: Sequence[str], quick: bool, log: Callable[[str], None]) -> None:
    """Logs a table for each of ``parts``."""
    options = ["--quick"] * quick
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        revisions.extract(revision, Path(directory))
        with started(Path(directory), options, WORKER) as earlier:
            burst(earlier, "table")  # it has taken its ports before the other one looks for some
            with started(revisions.ROOT, options, WORKER) as here:
                burst(here, "table")
                for part in parts:
                    if part == "javascript" and shutil.which("node") is None:
                        log("javascript: not measured, because Node.js is not installed")
                        continue
                    pairs = [(burst(earlier, part), burst(here, part)) for _ in range(1 + (1 if quick else ROUNDS))]
                    log(f"{part}\n{table(revision, pairs[1:])}")  # the first pair loads and warms up
