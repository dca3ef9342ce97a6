"""Measures how long a producer waits when the leader is killed: the longest time between two acknowledgements."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import quantile
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster


def _measure(cluster: Cluster, scale: Scale) -> Metrics:
    gaps = sorted(cluster.kill_leader() for _ in range(scale.pick(10, 2)))
    return {"p50 ms": quantile(gaps, 0.5) * 1e3, "p99 ms": quantile(gaps, 0.99) * 1e3, "max ms": gaps[-1] * 1e3}


def variants(scale: Scale) -> Sequence[Variant]:
    """10 kills a run. Five runs make 50."""
    return [Variant(f"{scale.pick(10, 2)} kills a run", _measure)]


SCENARIO = Scenario("failover", "the gap in acknowledgements when the leader is killed", "p50 ms", variants)
