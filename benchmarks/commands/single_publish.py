"""``python benchmarks single REVISION``: compares the latency and CPU time of a single publish with an earlier
revision.

`revisions` starts a new cluster for each round, and the speed of a shared machine can drift by 20 % meanwhile. Here a
cluster of each version stays up, and they alternate about every second. That resolves a difference of 5 %.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median

from benchmarks.harness import revisions
from benchmarks.processes import BenchmarkError
from benchmarks.scenario import Metrics

ROUNDS = 60
BURSTS = Path(__file__).parent / "single_publish_worker.py"


def measure(revision: str, rounds: int, *, tls: bool, tail: bool) -> list[tuple[Metrics, Metrics]]:
    """Pairs of bursts: that of ``revision``, and that of this checkout right after it. With ``tail``, messages come at
    a fixed rate, and count until a subscriber has them."""
    options = ["--tls"] * tls + ["--tail"] * tail
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as directory:
        revisions.extract(revision, Path(directory))
        with started(Path(directory), options) as earlier:
            burst(earlier)  # it warms up, and has taken its ports before the other one looks for some
            with started(revisions.ROOT, options) as here:
                burst(here)
                return [(burst(earlier), burst(here)) for _ in range(rounds)]


def started(checkout: Path, options: list[str], worker: Path = BURSTS) -> subprocess.Popen[bytes]:
    """The ``worker`` of the version in ``checkout``."""
    environment = {**os.environ, "PYTHONPATH": str(checkout)}
    command = [sys.executable, "-P", str(worker), *options]
    return subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)


def burst(version: subprocess.Popen[bytes], part: str = "") -> Metrics:
    """Has a worker measure once."""
    assert version.stdin is not None and version.stdout is not None
    with suppress(BrokenPipeError):
        version.stdin.write(f"{part}\n".encode())
    if not (line := version.stdout.readline()):
        raise BenchmarkError("a version could not be measured: see its error above")
    return json.loads(line)


def table(revision: str, pairs: Sequence[tuple[Metrics, Metrics]]) -> str:
    """The medians of both versions, and the median of the ratios within each pair."""
    lines = [f"{'':22}{revision:>15}{revisions.HERE:>15}{'ratio':>8}"]
    for name in pairs[0][0]:
        earlier, here = (median(pair[side][name] for pair in pairs) for side in (0, 1))
        ratio = median(new[name] / old[name] for old, new in pairs)
        lines.append(f"{name:22}{earlier:15,.0f}{here:15,.0f}{ratio:8.2f}")
    return "\n".join(lines)
