"""An archiver keeps up with 20 MB/s in 200 MB and hardly slows publishes, and extraction takes linear time.

The cluster is that of the check ``archive``. Messages of 1,000 random bytes go to both logs in turn, and a probe
publishes single ones. A period with the archiver is followed by one without it. Extraction's memory is without
the pages of mapped files, which belong to the kernel's cache.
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
from pathlib import Path
from typing import Any

import psutil

from acceptance.assertions import TooSlow, require
from acceptance.checks.archive import ADDRESS, LOSS_S_MAX, cluster_and_store
from acceptance.production.archive import start_archiver, wait_for_bases
from acceptance.production.deployment import EDGE, LOGS, NODES, Deployment
from acceptance.scale import Scale
from lanyinglog.format.values import parse_time

BYTES_S, MESSAGE_BYTES, BATCH_MESSAGES = 20e6, 1_000, 500
PROBE_PAUSE_S = 0.011
LIMITS = {"s of lag": LOSS_S_MAX, "MB in the archiver": 200, "median ratio": 1.1, "time ratio": 12, "memory ratio": 1.1}


def run(scale: Scale) -> dict[str, Any]:
    seconds = scale.pick(30, 6)
    with cluster_and_store() as (deployment, _):
        deployment.stop(EDGE)
        archiver = start_archiver(deployment, ADDRESS)
        wait_for_bases(deployment, ADDRESS)
        began, cpu_s = time.time_ns(), sum(psutil.Process(archiver.pid).cpu_times()[:2])
        beside = _load(deployment, seconds)
        ended = time.time_ns()
        status = Path(f"/proc/{archiver.pid}/status").read_text()
        figures = {
            "MB/s": BYTES_S * seconds / (ended - began) * 1e3,
            "MB in the archiver": int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6,
            "its share of a core": (sum(psutil.Process(archiver.pid).cpu_times()[:2]) - cpu_s) / seconds,
        }
        archiver.kill()
        alone_began = time.monotonic()
        alone = _load(deployment, seconds / 2)
        figures["MB/s alone"] = BYTES_S * seconds / 2 / (time.monotonic() - alone_began) / 1e6  # is it the machine?
        until = min(
            parse_time(row["until"], now_ns=0, is_local=False) for row in deployment.run("archive info", ADDRESS)
        )
        figures["s of lag"] = (ended - until) / 1e9
        figures |= {"median ms alone": alone, "median ms beside it": beside, "median ratio": beside / alone}
        deployment.say(", ".join(f"{key}: {value:.2f}" for key, value in figures.items()))
        small, large = (_extract(deployment, began + (until - began) // share) for share in (10, 1))
    figures |= {
        f"{key} of {name}": value for name, one in (("a tenth", small), ("all", large)) for key, value in one.items()
    }
    figures |= {"time ratio": large["s"] / small["s"], "memory ratio": large["MB of memory"] / small["MB of memory"]}
    figures = {key: round(value, 2) for key, value in figures.items()}
    if figures["MB/s"] < 0.97 * BYTES_S / 1e6 or any(figures[key] > limit for key, limit in LIMITS.items()):
        raise TooSlow(f"{figures} is not within {LIMITS}")
    return figures


def _load(deployment: Deployment, seconds: float) -> float:
    """The probe's median latency, in ms."""

    def publish(at: int) -> None:
        payloads = os.urandom(MESSAGE_BYTES * BATCH_MESSAGES)
        starts, topic = range(0, len(payloads), MESSAGE_BYTES), f"{LOGS[at % 2]}.load"
        deployment.client.publish_batch([(topic, payloads[start : start + MESSAGE_BYTES]) for start in starts])

    def probe() -> None:
        began = time.perf_counter()
        client.publish("probe", b"17 lots")
        latencies.append(time.perf_counter() - began)

    latencies: list[float] = []
    pause_s, batches = MESSAGE_BYTES * BATCH_MESSAGES / BYTES_S, []
    with (
        deployment.connect(*NODES) as client,
        deployment.repeating(probe, PROBE_PAUSE_S),
        ThreadPoolExecutor(8) as pool,
    ):
        began = time.monotonic()
        for at in range(round(seconds / pause_s)):
            time.sleep(max(0, began + at * pause_s - time.monotonic()))
            batches.append(pool.submit(publish, at))
    for batch in batches:
        batch.result()
    return statistics.median(latencies) * 1e3


def _extract(deployment: Deployment, until: int) -> dict[str, float]:
    target, began, peak = deployment.directory / "extracted", time.monotonic(), 0
    command = [sys.executable, "-m", "lanyinglog", "archive", "extract", ADDRESS, str(target), "--until", f"{until}ns"]
    with psutil.Popen(command, env=deployment.environment, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                memory = process.memory_info()
                peak = max(peak, memory.rss - memory.shared)
            time.sleep(0.01)
        require(process.poll() == 0, "the extraction failed")
    seconds, size = time.monotonic() - began, sum(one.stat().st_size for one in target.glob("*/data.mdb"))
    shutil.rmtree(target)
    return {"MB": size / 1e6, "s": seconds, "MB of memory": peak / 1e6}
