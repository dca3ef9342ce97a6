"""Runs many seeds, one after the other or in several processes, and sums up the results."""

from __future__ import annotations

import gc
import itertools
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from multiprocessing import get_context
from typing import Any

from simulator.defects import (  # noqa: F401  # they register themselves
    DEFECTS,
    access,
    compaction,
    conditional_writes,
    delivery,
    edges,
    eras,
    group_changes,
    holds,
    keys,
    log,
    logs,
    loop,
    membership,
    mqtt,
    raft,
    reads,
    repair,
    retention,
    rules,
    tables,
    topic_index,
    wal,
    web,
    zones,
)
from simulator.history import Violation
from simulator.world import Outcome, simulate

CHUNK = 8
"""The number of seeds that a worker process takes at a time."""
FAILING_MAX = 20
"""The maximum number of failing seeds that a summary lists."""


def seeds_of(first: int, count: int | None) -> Iterator[int]:
    """``count`` seeds from ``first`` on. They never end if ``count`` is None."""
    return iter(itertools.count(first) if count is None else range(first, first + count))


def run_seed(seed: int, defect: str | None, only: str | None = None, conditions: bool | None = None) -> Outcome:
    """Runs one seed, perhaps with a planted defect. An error of the simulator itself counts as a violation too."""
    if defect and conditions is None:
        conditions = DEFECTS[defect].needs_conditions
    try:
        with DEFECTS[defect].plant() if defect else nullcontext(), _garbage_at_the_end():
            return simulate(seed, only=only, conditions=conditions)
    except Exception as error:
        if defect is None:
            raise RuntimeError(f"the simulator failed on seed {seed}") from error
        if isinstance(error, Violation):
            violation = error
        else:
            violation = Violation("simulator", f"{type(error).__name__}: {error}")
        return Outcome(seed, violation, 0, 0.0, 0, 0, {}, "")


@contextmanager
def _garbage_at_the_end() -> Iterator[None]:
    """Delays garbage collection. A run keeps all its events, so a collection would find little and cost a tenth of the
    time."""
    was = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.collect(0)  # the run's objects are all in the youngest generation
        if was:
            gc.enable()


def _run_chunk(work: tuple[list[int], str | None, str | None, bool | None]) -> list[Outcome]:
    seeds, defect, only, conditions = work
    return [run_seed(seed, defect, only, conditions) for seed in seeds]


def campaign(
    seeds: Iterable[int],
    seconds: float | None,
    jobs: int,
    defect: str | None,
    only: str | None = None,
    conditions: bool | None = None,
) -> Iterator[Outcome]:
    """Outcomes in the order of the seeds, until these end or ``seconds`` are over."""
    ends = None if seconds is None else time.monotonic() + seconds
    in_time = itertools.takewhile(lambda _: ends is None or time.monotonic() < ends, seeds)
    if jobs <= 1:
        for seed in in_time:
            yield run_seed(seed, defect, only, conditions)
        return
    with get_context("spawn").Pool(jobs) as pool:
        some_seeds = iter(lambda: list(itertools.islice(in_time, CHUNK)), [])
        chunks = ((chunk, defect, only, conditions) for chunk in some_seeds)
        for outcomes in _bounded_map(pool, chunks, 2 * jobs):
            yield from outcomes


def _bounded_map(pool: Any, chunks: Iterator[Any], ahead: int) -> Iterator[list[Outcome]]:
    """Like `Pool.imap`, which would read all seeds at once, although they may never end."""
    waiting = [pool.apply_async(_run_chunk, (chunk,)) for chunk in itertools.islice(chunks, ahead)]
    while waiting:
        yield waiting.pop(0).get()
        waiting += [pool.apply_async(_run_chunk, (chunk,)) for chunk in itertools.islice(chunks, 1)]


class Summary:
    """Sums up outcomes."""

    def __init__(self, first: int) -> None:
        self.first = first
        self.seeds = 0
        self.failing: list[int] = []
        self._steps = self._acknowledged = self._elections = 0
        self._virtual_s = 0.0
        self._faults: Counter[str] = Counter()
        self._rules: Counter[str] = Counter()

    def add(self, outcome: Outcome) -> None:
        """Adds one run."""
        self.seeds += 1
        self._steps += outcome.steps
        self._virtual_s += outcome.virtual_s
        self._acknowledged += outcome.acknowledged
        self._elections += outcome.elections
        self._faults.update(outcome.faults)
        if outcome.violation is not None:
            self._rules[outcome.violation.rule] += 1
            self.failing.append(outcome.seed)

    def as_json(self, seconds: float, jobs: int) -> dict[str, Any]:
        """The last line of the output."""
        return {
            "first_seed": self.first,
            "seeds": self.seeds,
            "violations": sum(self._rules.values()),
            "rules": dict(self._rules),
            "failing_seeds": self.failing[:FAILING_MAX],
            "steps": self._steps,
            "virtual_seconds": round(self._virtual_s, 1),
            "seconds": round(seconds, 1),
            "jobs": jobs,
            "seeds_per_minute_per_core": round(self.seeds / max(seconds, 1e-9) * 60 / jobs),
            "messages_acknowledged": self._acknowledged,
            "elections": self._elections,
            "faults": dict(sorted(self._faults.items())),
        }
