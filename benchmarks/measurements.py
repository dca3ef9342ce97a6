"""Measurements that the scenarios with many topics and rows share."""

from __future__ import annotations

import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import TypeVar

from benchmarks.harness.samples import quantile
from benchmarks.raw_clients import BATCH, BROADCAST
from benchmarks.system import Cluster

T = TypeVar("T")
WARM_UP = 20
"""Requests before a measurement."""


@dataclass(frozen=True, slots=True)
class RequestCost:
    """The latency of one request at a time, and the mean CPU time of all nodes for each."""

    p50_ms: float
    p99_ms: float
    cpu_ms: float

    def metrics(self) -> dict[str, float]:
        """The figures for a report."""
        return {"p50 ms": self.p50_ms, "p99 ms": self.p99_ms, "CPU ms": self.cpu_ms}


def one_at_a_time(cluster: Cluster, request: Callable[[], object], seconds: float) -> RequestCost:
    """Repeats ``request`` for ``seconds``."""
    for _ in within(seconds / 4, range(WARM_UP)):
        request()
    took: list[float] = []
    cpu_s, deadline = cluster.cpu_s(), time.perf_counter() + seconds
    while (began := time.perf_counter()) < deadline or not took:
        request()
        took.append(time.perf_counter() - began)
    cpu_s = cluster.cpu_s() - cpu_s
    took.sort()
    return RequestCost(quantile(took, 0.5) * 1e3, quantile(took, 0.99) * 1e3, cpu_s / len(took) * 1e3)


def single_publishes(cluster: Cluster, seconds: float) -> RequestCost:
    """Publishes one message at a time to a topic that nobody reads."""
    with closing(cluster.topic_client()) as client:
        return one_at_a_time(cluster, lambda: client.publish(BROADCAST), seconds)


def within(seconds: float, items: Iterable[T]) -> Iterator[T]:
    """The first of ``items``, and further ones until ``seconds`` have passed."""
    deadline = time.perf_counter() + seconds
    for item in items:
        yield item
        if time.perf_counter() > deadline:
            return


def batches_of(numbers: range) -> Iterator[range]:
    """``numbers`` in ranges of `BATCH`."""
    return (numbers[at : at + BATCH] for at in range(0, len(numbers), BATCH))


def ratio(name: str, value: float, base: float) -> dict[str, float]:
    """The metric ``name``, or none if ``base`` was too small to measure."""
    return {name: value / base} if base > 0 else {}


class Baselines:
    """Figures at a scenario's first size, with which those at later sizes are compared."""

    def __init__(self) -> None:
        self._runs: defaultdict[tuple[Cluster, str], list[float]] = defaultdict(list)

    def add(self, cluster: Cluster, figures: dict[str, float]) -> None:
        """Records one round."""
        for name, value in figures.items():
            self._runs[cluster, name].append(value)

    def median(self, cluster: Cluster, name: str) -> float:
        """The median of a figure over the rounds."""
        return statistics.median(self._runs[cluster, name])
