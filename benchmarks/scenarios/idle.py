"""Measures what a publish costs while thousands of subscribers wait for other topics, one for each user for example."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.loads.payloads import SMALL
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, Load


def _variant(subscribers: int) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        load = Load(scale.pool(SMALL), count=scale.pick(2_000, 300))
        with cluster.idle(subscribers):
            cluster.publish_each(load)
            return latency_metrics(cluster.publish_each(load))

    return Variant(f"{subscribers:,} waiting", measure)


def variants(scale: Scale) -> Sequence[Variant]:
    """One for each number of subscribers."""
    return [_variant(1), _variant(scale.pick(20_000, 2_000))]


SCENARIO = Scenario("idle", "one publish at a time, while others wait for other topics", "p99 ms", variants)
