"""A benchmark without a verdict: an archiver's lag, memory and effect on publishes at 20 MB/s, and extraction's cost.

Runs differ by more than that effect, so compare its figures only within one run.
The cluster is that of the check ``archive``. Messages of 1,000 random bytes go to both logs in turn, and a probe
publishes single ones. Extraction's memory is without the pages of mapped files, which belong to the kernel's cache.
It includes what glibc keeps of freed blocks, which varies by a fifth between runs. So two further extractions, in which
glibc returns those blocks at once, show whether the memory in use grows with the data.

The nodes, the generator and an S3 server together need more than two slow cores for 20 MB/s. So:

- The archiver follows that load into a directory. Its rate to S3 is that of catching up afterwards.
- For the latency, it and the S3 server get a core of their own, and the load is at most what the other cores carry.
  The latency on shared cores is reported too.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from operator import truediv
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from acceptance.assertions import require
from acceptance.checks.archive import ADDRESS, cluster_and_store
from acceptance.installation import EDGE, NODES, WAIT_S_MAX
from acceptance.production.archive import start_archiver, wait_for_bases
from acceptance.production.deployment import LOGS, Deployment, wait_until
from acceptance.scale import Scale
from lanyinglog.archive.layout import NS
from lanyinglog.text.values import parse_time

BYTES_S, MESSAGE_BYTES, BATCH_MESSAGES, POOL_BATCHES = 20e6, 1_000, 500, 40
CORE_BYTES_S = 7e6
"""What the nodes and the generator can carry on about half of a slow core."""
PROBE_PAUSE_S, PERIOD_S = 0.011, 6.0
LOAD_S, LATENCY_ROUNDS = 30, 5
"""Also with ``--quick``: less data would not fill an extraction's buffers, and one round varies too much."""
RETURNS_FREED_BLOCKS = {"MALLOC_MMAP_THRESHOLD_": str(128 << 10)}


class _Load(NamedTuple):
    """The rate that was stored, and the probe's latency meanwhile."""

    bytes_s: float
    median_ms: float


def run(scale: Scale) -> dict[str, Any]:
    require(len(os.sched_getaffinity(0)) > 1, "this measurement needs two cores")
    with cluster_and_store() as (deployment, store):
        deployment.stop(EDGE)
        _catch_up(deployment)  # so that the load is archived as entries, and not within a base
        directory, seconds = str(deployment.directory / "archive"), LOAD_S
        archiver = start_archiver(deployment, directory)
        wait_for_bases(deployment, directory)
        began = time.time_ns()
        figures = _keeping_up(deployment, psutil.Process(archiver.pid), directory, seconds)
        archiver.kill()
        figures["MB/s to S3"] = BYTES_S * seconds / _catch_up(deployment) / 1e6
        cuts = [began + seconds * NS // share for share in (10, 1)]
        small, large = (_extract(deployment, until, {}) for until in cuts)
        small_used, large_used = (_extract(deployment, until, RETURNS_FREED_BLOCKS)["MB of memory"] for until in cuts)
        figures |= _latencies(deployment, store.process.pid, rounds=LATENCY_ROUNDS)
    figures |= {
        f"{key} of {name}": value for name, one in (("a tenth", small), ("all", large)) for key, value in one.items()
    }
    figures |= {"time ratio": large["s"] / small["s"], "memory ratio": large_used / small_used}
    return {key: round(value, 2) for key, value in figures.items()}


def _archived_until(deployment: Deployment, address: str) -> int:
    return min(parse_time(row["until"], now_ns=0, is_local=False) for row in deployment.run("archive info", address))


def _catch_up(deployment: Deployment) -> float:
    """The seconds that it takes to bring the archive in S3 up to date."""
    began = time.monotonic()
    require(start_archiver(deployment, ADDRESS, "--once").wait(WAIT_S_MAX) == 0, "the archiver failed")
    return time.monotonic() - began


def _keeping_up(deployment: Deployment, archiver: psutil.Process, address: str, seconds: float) -> dict[str, float]:
    cpu_s = sum(archiver.cpu_times()[:2])
    load = _load(deployment, BYTES_S, seconds)
    ended = time.time_ns()
    archiver.suspend()
    status = Path(f"/proc/{archiver.pid}/status").read_text()
    return {
        "MB/s": load.bytes_s / 1e6,
        "median ms on shared cores": load.median_ms,
        "MB in the archiver": int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6,
        "its share of a core": (sum(archiver.cpu_times()[:2]) - cpu_s) / seconds,
        "s of lag": (ended - _archived_until(deployment, address)) / NS,
    }


def _latencies(deployment: Deployment, store_pid: int, *, rounds: int) -> dict[str, float]:
    """Periods with and without an archiver take turns. It and the store have a core to themselves."""
    cores = os.sched_getaffinity(0)
    own, rest = {max(cores)}, cores - {max(cores)}
    bytes_s = min(BYTES_S, CORE_BYTES_S * len(rest))
    deployment.stack.callback(_pin, os.getpid(), cores)
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        _pin(process.pid, own if process.pid == store_pid else rest)
    beside, alone = [], []
    for _ in range(rounds):
        started, archiver = time.time_ns(), start_archiver(deployment, ADDRESS)
        _pin(archiver.pid, own)
        wait_until(lambda at=started: _archived_until(deployment, ADDRESS) < at and "the archiver is behind")
        beside.append(_load(deployment, bytes_s, PERIOD_S).median_ms)
        archiver.kill()
        alone.append(_load(deployment, bytes_s, PERIOD_S).median_ms)
        deployment.say(f"the median publish takes {beside[-1]:.2f} ms beside the archiver, and {alone[-1]:.2f} alone")
    medians = {"median ms beside it": statistics.median(beside), "median ms alone": statistics.median(alone)}
    return {"MB/s for latency": bytes_s / 1e6, **medians, "median ratio": truediv(*medians.values())}


def _pin(pid: int, cores: set[int]) -> None:
    with suppress(psutil.NoSuchProcess):
        for thread in psutil.Process(pid).threads():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(thread.id, cores)


def _load(deployment: Deployment, bytes_s: float, seconds: float) -> _Load:
    def publish(at: int) -> None:
        deployment.client.publish_many(f"{LOGS[at % 2]}.load", pool[at % len(pool)])

    def probe() -> None:
        began = time.perf_counter()
        client.publish("probe", b"17 lots")
        latencies.append(time.perf_counter() - began)

    # Made beforehand, because the generator shares the cores. They repeat too seldom for compression to notice.
    pool = [[os.urandom(MESSAGE_BYTES) for _ in range(BATCH_MESSAGES)] for _ in range(POOL_BATCHES)]
    latencies: list[float] = []
    pause_s, batches = MESSAGE_BYTES * BATCH_MESSAGES / bytes_s, []
    with (
        deployment.connect(*NODES) as client,
        deployment.repeating(probe, PROBE_PAUSE_S),
        ThreadPoolExecutor(8) as threads,
    ):
        began = time.monotonic()
        for at in range(round(seconds / pause_s)):
            time.sleep(max(0, began + at * pause_s - time.monotonic()))
            batches.append(threads.submit(publish, at))
        for batch in batches:
            batch.result()
        took_s = max(seconds, time.monotonic() - began)
    return _Load(bytes_s * seconds / took_s, statistics.median(latencies) * 1e3)


def _extract(deployment: Deployment, until: int, variables: dict[str, str]) -> dict[str, float]:
    target, began, peak = deployment.directory / "extracted", time.monotonic(), 0
    command = [sys.executable, "-m", "lanyinglog", "archive", "extract", ADDRESS, str(target), "--until", f"{until}ns"]
    with psutil.Popen(command, env=deployment.environment | variables, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                memory = process.memory_info()
                peak = max(peak, memory.rss - memory.shared)
            time.sleep(0.01)
        require(process.poll() == 0, "the extraction failed")
    seconds, size = time.monotonic() - began, sum(one.stat().st_size for one in target.glob("*/data.mdb"))
    shutil.rmtree(target)
    return {"MB": size / 1e6, "s": seconds, "MB of memory": peak / 1e6}
