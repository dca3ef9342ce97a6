"""One version's process in `reads`. It starts a cluster, and measures the part that each line of its input names.

All imports come from the version that is measured. So it uses only names that the previous release has, too.
"""

from __future__ import annotations

import json
import random
import resource
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median

import anyio

import lanyinglog
from benchmarks.measurements import batches_of
from benchmarks.processes import BenchmarkError
from benchmarks.raw_clients import PAYLOAD, TABLE, row_key
from benchmarks.scenario import Metrics, Scale
from benchmarks.scenarios import inbox
from benchmarks.systems.lanyinglog import SYSTEMS, LanyingCluster

QUICK = "--quick" in sys.argv
ROWS, MESSAGES, COMMANDS, SECONDS = (1_000, 10_000, 1, 0.1) if QUICK else (100_000, 1_000_000, 3, 0.5)
TASKS, THREADS = 256, 64
SETTLE_S_MAX = 60.0
KEYS = [row_key(row) for row in range(ROWS)]
PACKAGE = Path(lanyinglog.__file__).parent
Gets = tuple[int, float, float]
"""How many gets were made, in how many seconds, and with how many CPU seconds of the client."""


def _check(row: lanyinglog.Row | None, key: str) -> None:
    if row is None or row.key != key or row.value != PAYLOAD:
        raise BenchmarkError(f"a get of {key} returned {row}")


async def _get_in_tasks(servers: str, callers: int) -> Gets:
    async def get_on() -> None:
        nonlocal count
        while not count or time.perf_counter() < began + SECONDS:
            _check(await table.get(key := KEYS[int(random.random() * ROWS)], linearizable=False), key)
            count += 1

    async with lanyinglog.connect(servers) as client:
        table, count = client.table(TABLE), 0
        await table.get(KEYS[0])
        began, cpu_s = time.perf_counter(), time.process_time()
        async with anyio.create_task_group() as tasks:
            for _ in range(callers):
                tasks.start_soon(get_on)
        return count, time.perf_counter() - began, time.process_time() - cpu_s


def _in_tasks(backend: str, servers: str, callers: int) -> Gets:
    return anyio.run(_get_in_tasks, servers, callers, backend=backend)


def _in_threads(servers: str, callers: int) -> Gets:
    def get_on(_: int) -> int:
        count = 0
        while not count or time.perf_counter() < began + SECONDS:
            _check(table.get(key := KEYS[int(random.random() * ROWS)], linearizable=False), key)
            count += 1
        return count

    with lanyinglog.sync.connect(servers) as client, ThreadPoolExecutor(callers) as threads:
        table = client.table(TABLE)
        table.get(KEYS[0])
        began, cpu_s = time.perf_counter(), time.process_time()
        count = sum(threads.map(get_on, range(callers)))
        return count, time.perf_counter() - began, time.process_time() - cpu_s


def _in_javascript(servers: str, callers: int) -> Gets:
    script, library = Path(__file__).parent / "reads_worker.mjs", PACKAGE / "web/sdk/dist/lanyinglog.js"
    command = ["node", *map(str, (script, library.as_uri(), servers, TABLE, ROWS, callers, SECONDS))]
    return tuple(json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout))


def _gets(run: Callable[[str, int], Gets], callers: int, cluster: LanyingCluster) -> Metrics:
    alone, alone_s, alone_cpu_s = run(cluster.servers, 1)
    count, seconds, cpu_s = run(cluster.servers, callers)
    return {
        f"gets/s, {callers} callers": count / seconds,
        "  client CPU us": cpu_s / count * 1e6,
        "gets/s, 1 caller": alone / alone_s,
        "  its client CPU us": alone_cpu_s / alone * 1e6,
    }


def _load_table(cluster: LanyingCluster) -> Metrics:
    with closing(cluster.table_client()) as client:
        client.put(batches_of(range(ROWS)))
    cluster.group.wait_quiet(SETTLE_S_MAX)
    return {}


def _command(cluster: LanyingCluster) -> Metrics:
    def cpu_s() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    script = "from lanyinglog.__main__ import main; main()"  # what the installed command runs
    took, before = [], cpu_s()
    for _ in range(COMMANDS):
        began = time.perf_counter()
        command = [sys.executable, "-P", "-c", script, "publish", "x", "y", "--server", cluster.servers]
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
        took.append(time.perf_counter() - began)
    return {"ms": median(took) * 1e3, "CPU ms": (cpu_s() - before) / COMMANDS * 1e3}


class _InboxPart:
    """The scenario *inbox* at one size, which is loaded for the first round."""

    def __init__(self) -> None:
        self._scale = Scale(QUICK, sizes=[MESSAGES])
        self._first, self._last, *_, self._beside = inbox.variants(self._scale)
        self._load = self._first.prepare

    def __call__(self, cluster: LanyingCluster) -> Metrics:
        if self._load is not None:
            self._load(cluster, self._scale)
            self._load = None
            cluster.group.wait_quiet(SETTLE_S_MAX)
            return {}
        first, last, beside = (one.measure(cluster, self._scale) for one in (self._first, self._last, self._beside))
        return {
            "inboxes/s, 1 reader": 1e3 / first["p50 ms"],
            "  nodes' CPU us": first["CPU ms"] * 1e3,
            "the last 50, a second": 1e3 / last["p50 ms"],
            "publish p50 us, alone": beside["alone p50 ms"] * 1e3,
            "  beside inboxes": beside["beside p50 ms"] * 1e3,
            "  in % of alone": beside["p50 ratio"] * 100,
            "  at inboxes/s": beside["inboxes/s"],
        }


def main() -> None:
    """Runs until standard input ends."""
    parts: dict[str, Callable[[LanyingCluster], Metrics]] = {
        "table": _load_table,
        "command": _command,
        "asyncio": partial(_gets, partial(_in_tasks, "asyncio"), TASKS),
        "trio": partial(_gets, partial(_in_tasks, "trio"), TASKS),
        "threads": partial(_gets, _in_threads, THREADS),
        "javascript": partial(_gets, _in_javascript, TASKS),
        "inbox": _InboxPart(),
    }
    with SYSTEMS[0].running() as cluster:
        for line in sys.stdin:
            print(json.dumps(parts[line.strip()](cluster)), flush=True)


if __name__ == "__main__":
    main()
