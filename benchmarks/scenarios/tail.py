"""Measures end-to-end latency at a fixed rate, from each message's due time (`schedule`) to its delivery."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.schedule import Schedule
from benchmarks.system import Cluster

PAYLOAD_BYTES = 128
CONNECTION_S = 1.0


def _variant(rate: int) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        cluster.tail(Schedule.lasting(0.5, rate=rate), PAYLOAD_BYTES)
        schedule = Schedule.lasting(CONNECTION_S, rate=rate)
        return latency_metrics(scale.at_any_node(lambda: cluster.tail(schedule, PAYLOAD_BYTES)))

    return Variant(f"{rate:,}/s", measure)


def variants(_: Scale) -> Sequence[Variant]:
    """One for each rate."""
    return [_variant(1_000), _variant(10_000)]


SCENARIO = Scenario("tail", "end to end at a fixed rate, 128 B, from when each message was due", "p99 ms", variants)
