"""Statistics: the median and range of runs, and quantiles of latencies.

A single run on a shared machine is noisy, so reports give the median of several runs with their minimum and maximum.
Latencies are never averaged: each run's quantiles come from all its samples, and reports give the median of these
quantiles.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

QUANTILES = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}


@dataclass(frozen=True, slots=True)
class Spread:
    """One metric over the runs of a benchmark, in the order of the runs."""

    runs: tuple[float, ...]

    def __post_init__(self) -> None:
        if not self.runs:
            raise ValueError("a spread of no runs")

    @property
    def median(self) -> float:
        return statistics.median(self.runs)

    @property
    def low(self) -> float:
        return min(self.runs)

    @property
    def high(self) -> float:
        return max(self.runs)


def quantile(ordered: Sequence[float], fraction: float) -> float:
    """The nearest-rank quantile: the least value that at least this ``fraction`` of all values do not exceed."""
    if not ordered:
        raise ValueError("a quantile of nothing")
    if not 0 < fraction <= 1:
        raise ValueError(f"a fraction is above 0 and at most 1, not {fraction}")
    return ordered[math.ceil(fraction * len(ordered)) - 1]


def latency_metrics(seconds: Sequence[float]) -> dict[str, float]:
    """``p50 ms``, ``p99 ms``, ``p99.9 ms`` and ``max ms`` of latencies in seconds."""
    ordered = sorted(seconds)
    metrics = {f"{name} ms": quantile(ordered, fraction) * 1e3 for name, fraction in QUANTILES.items()}
    return {**metrics, "max ms": ordered[-1] * 1e3}


def spreads(runs: Sequence[Mapping[str, float]]) -> dict[str, Spread]:
    """The metrics of several runs, by name. If only some runs have a metric, only those count."""
    names = dict.fromkeys(name for run in runs for name in run)
    return {name: Spread(tuple(run[name] for run in runs if name in run)) for name in names}


def longest_gap(moments: Sequence[float]) -> float:
    """The longest interval between consecutive ``moments``, of which there are at least two."""
    return max(after - before for before, after in pairwise(moments))
