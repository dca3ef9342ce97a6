"""Measures the delivery latency to 1 to 5,000 subscribers of one topic, and the memory of a node."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.schedule import Schedule
from benchmarks.system import Cluster

PAYLOAD_BYTES = 128


def _variant(subscribers: int, rate: int, *, one_node: bool = False) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        schedule = Schedule.lasting(scale.pick(10.0, 2.0), rate=rate)
        delivered = cluster.fan_out(subscribers, schedule, PAYLOAD_BYTES, one_node=one_node)
        return {
            "delivered %": 100 * len(delivered.latencies) / delivered.expected,
            **(latency_metrics(delivered.latencies) if delivered.latencies else {}),
            "memory MB": cluster.memory_bytes() / 1e6,
        }

    where = "at one node" if one_node else "at three nodes"
    return Variant(f"{subscribers:,} x {rate}/s {where}", measure)


def variants(scale: Scale) -> Sequence[Variant]:
    """One for each number of subscribers."""
    few = [_variant(1, 100), _variant(100, 100)]
    return few if scale.quick else [*few, _variant(1_000, 100), _variant(5_000, 5, one_node=True)]


SCENARIO = Scenario(
    "fan-out", "delivery to many subscribers, 128 B, from when each message was due", "p99 ms", variants
)
