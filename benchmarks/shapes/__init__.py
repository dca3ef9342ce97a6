"""``python benchmarks shapes``: looks for cliffs, where a message costs much more although there is no more to do.

Each case (`cases`) varies one thing. Each of its ways to write or read (`ways`) is a line of its table, at the leader
and at an edge, from memory and from disk. A cell is the CPU time of all servers for one message, in microseconds.

A cell is marked if it costs `CLIFF` times as much as an earlier one of its line, or as the way that it is like.
Such a cell is measured twice, and the lower figure counts. "Disk" means the store, whose pages the kernel has cached.
"""

from __future__ import annotations

import math
import tempfile
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness.revisions import extract
from benchmarks.harness.rounds import number
from benchmarks.harness.turns import Log
from benchmarks.processes import READY_S_MAX, BenchmarkError, process_group
from benchmarks.shapes.cases import CASES, Case
from benchmarks.shapes.cluster import Messages, ShapeCluster
from benchmarks.shapes.ways import WAYS, Steps, Task

__all__ = ["CASES", "QUICK", "WAYS", "Sizes", "run"]

CLIFF = 3
IN_MEMORY_MAX = 50_000
"""A read from memory passes no more messages than these, which a node has there."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """A cell moves ``messages``, or fewer if they have more than ``bytes``, or what it can in ``seconds``."""

    messages: int = 20_000
    bytes: int = 8 << 20
    seconds: float = 5.0
    is_quick: bool = False


QUICK = Sizes(2_000, 4 << 20, 1.0, is_quick=True)


class Line(NamedTuple):
    way: str
    place: str
    source: str = ""

    def __str__(self) -> str:
        return f"{self.way}, {self.place}{self.source and ', '}{self.source}"


Costs = dict[Line, dict[int, float]]
"""The microseconds of each line, by the case's value."""


def is_cliff(case: Case, costs: Costs, line: Line, value: int) -> bool:
    earlier = takewhile(lambda other: other != value, costs[line])
    usual = [costs[line][other] * max(1, case.work(value) / case.work(other)) for other in earlier]
    if (like := line._replace(way=WAYS[line.way].like or "")) in costs:
        usual.append(costs[like][value])
    return costs[line][value] >= CLIFF * min(usual, default=math.inf)


class _CaseRun:
    def __init__(self, cluster: ShapeCluster, case: Case, ways: Collection[str], sizes: Sizes) -> None:
        self._cluster, self._case, self._sizes = cluster, case, sizes
        self._ways = [way for way in case.ways if way in ways]
        self.costs: Costs = {}
        self.memory_bytes = 0
        """The most that a server has grown during one cell."""

    def measure(self) -> None:
        cluster, case, stored = self._cluster, self._case, {}
        reading = [way for way in self._ways if WAYS[way].reads_stored]
        for value in case.quick if self._sizes.is_quick else case.values:
            shape, prefix = case.shape(value), f"{case.name}{value}"
            count = min(self._sizes.messages, max(4, self._sizes.bytes // shape.size))
            cluster.purge(shape.purges)
            writing = [way for way in self._ways if way not in reading]
            self._measure_ways(writing, "", value, Messages(shape, f"{prefix}w"), count, range(0))
            if reading:
                # Each topic and key occurs, and readers do not all begin at one place.
                matching = max(count * min(shape.readers, 10), shape.topics, shape.other_topics, shape.keys, shape.run)
                messages = Messages(shape, prefix)
                seqs = cluster.store(messages, matching if count == self._sizes.messages else count)
                stored[value] = messages, count, seqs
                in_memory = min(count, IN_MEMORY_MAX // (1 + shape.other_messages))
                self._measure_ways(reading, "memory", value, messages, in_memory, seqs[-IN_MEMORY_MAX:])
        if reading:
            cluster.displace()
        for value, (messages, count, seqs) in stored.items():
            self._measure_ways(reading, "disk", value, messages, count, seqs)

    def _measure_ways(
        self, ways: Sequence[str], source: str, value: int, messages: Messages, count: int, seqs: range
    ) -> None:
        self._cluster.group.wait_quiet(READY_S_MAX if ways else 0)
        for way in ways:
            for place, ports in self._cluster.places.items():
                line, task = Line(way, place, source), Task(self._cluster, ports, messages, count, seqs)
                costs = self.costs.setdefault(line, {})
                costs[value] = self._cost(way, task)
                if is_cliff(self._case, self.costs, line, value):
                    self._cluster.group.wait_quiet()
                    costs[value] = min(costs[value], self._cost(way, task))

    def _cost(self, way: str, task: Task) -> float:
        cluster, tasks = self._cluster, list(_of_readers(task))
        stop = threading.Event()
        with ExitStack() as stack, ThreadPoolExecutor(len(tasks)) as threads:
            readers = [stack.enter_context(closing(WAYS[way].steps(task))) for task in tasks]  # type: ignore[type-var]
            for steps in readers:
                next(steps)
            memory, began = self._memory(), cluster.precise_cpu_s()
            timer = threading.Timer(self._sizes.seconds * len(tasks) ** 0.5, stop.set)
            timer.start()
            stack.callback(timer.cancel)
            try:
                moved = sum(threads.map(lambda steps: _move(steps, task.count, stop), readers))
            finally:
                stop.set()  # after a failure or Ctrl-C, the other readers end too
            took_s = cluster.precise_cpu_s() - began
            grown = max(now - memory[name] for name, now in self._memory().items())
        self.memory_bytes = max(self.memory_bytes, grown)
        if not moved:
            raise BenchmarkError(f"{way} moved no message of {task.messages.shape}")
        return took_s / moved * 1e6

    def _memory(self) -> Mapping[str, int]:
        return {name: self._cluster.group.memory_bytes(name) for name in self._cluster.group.processes}


def _of_readers(task: Task) -> Iterator[Task]:
    """The task of each reader, with the seqs that it needs. One reader gets the last ones."""
    shape = task.messages.shape
    span = task.count * (1 + shape.other_messages)
    for reader in range(shape.readers):
        stop = len(task.seqs) - (len(task.seqs) - span) * reader // shape.readers
        yield replace(task, seqs=task.seqs[max(0, stop - span) : stop])


def _move(steps: Steps, count: int, stop: threading.Event) -> int:
    moved = 0
    for messages in steps:
        moved += messages
        if moved >= count or (moved and stop.is_set()):
            break
    return moved


def table(case: Case, costs: Costs) -> tuple[list[str], list[str]]:
    """The lines to print, and a sentence for each cliff whose reason is not stated."""
    values = next(iter(costs.values()))
    rows, cliffs = [f"{case.name:32}" + "".join(f"{value:>10,} " for value in values)], []
    for line in sorted(costs, key=lambda line: case.ways.index(line.way)):
        marked = [value for value in values if is_cliff(case, costs, line, value)]
        cells = "".join(f"{number(cost):>10}{'!' if value in marked else ' '}" for value, cost in costs[line].items())
        rows.append(f"  {line!s:30}{cells}{'  ' + case.stated[line.way] if marked and line.way in case.stated else ''}")
        if marked and line.way not in case.stated:
            cliffs.append(f"{line}: with {case.name} at {', '.join(map(str, marked))}")
    return rows, cliffs


def run(cases: Sequence[Case], ways: Collection[str], sizes: Sizes, revision: str | None, log: Log) -> list[str]:
    """Prints the table of each case. Returns the cliffs whose reason is not stated."""
    cliffs, began = [], time.monotonic()
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as source, process_group() as group:
        if revision is not None:
            extract(revision, Path(source))
        cluster = ShapeCluster(group, None if revision is None else Path(source))
        cluster.start_all()
        log("The servers' CPU time for a message, in microseconds. ! marks a cliff.")
        for case in cases:
            terms = max(row["term"] for row in cluster.status().values())
            measured = _CaseRun(cluster, case, ways, sizes)
            measured.measure()
            if measured.costs:
                rows, found = table(case, measured.costs)
                elections = max(row["term"] for row in cluster.status().values()) - terms
                grown = f"a server grew by at most {measured.memory_bytes / 1e6:.0f} MB in one cell"
                log(
                    "\n".join(["", *rows, f"  {elections} elections; {grown}; {time.monotonic() - began:.0f} s so far"])
                )
                cliffs += found
    log("\n".join(["", f"{len(cliffs)} cliffs without a stated reason", *cliffs]))
    return cliffs
