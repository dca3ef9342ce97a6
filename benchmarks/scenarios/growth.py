"""Measures whether anything gets slower as the log grows: publish, tail, replay from the middle, restart, memory.

A disk may slow down after many writes, and the largest log has the most. So the disk's own limit is measured beside
each publish, by three plain files in the same place.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.loads.payloads import SMALL
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.scenarios.throughput import rates
from benchmarks.schedule import Schedule
from benchmarks.system import Cluster, Load
from benchmarks.systems.disk_baseline import RawFiles

REPLAYED = 200_000


def _variant(size: int, grown: int) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        pool = scale.pool(SMALL)
        cluster.publish(Load(pool, count=size - grown))
        seconds = scale.pick(4.0, 0.5)
        limit = rates(RawFiles(cluster.group).publish(Load(pool, seconds=seconds)))["messages/s"]
        publish = rates(cluster.publish(Load(pool, seconds=seconds)))["messages/s"]
        tail = latency_metrics(cluster.tail(Schedule.lasting(scale.pick(8.0, 1.0), rate=1_000), 128))
        replayed = min(REPLAYED, size // 2)
        return {
            "messages/s": publish,
            "% of the disk's limit": 100 * publish / limit,
            "tail p50 ms": tail["p50 ms"],
            "tail p99 ms": tail["p99 ms"],
            "replay from the middle messages/s": replayed / cluster.replay(replayed, behind=size // 2),
            "restart s": cluster.restart(),
            "memory MB": cluster.memory_bytes() / 1e6,
        }

    return Variant(f"{size:,} messages", measure)


def variants(scale: Scale) -> Sequence[Variant]:
    """The sizes, in one cluster that goes on growing."""
    sizes = scale.pick((1_000_000, 10_000_000, 50_000_000), (20_000, 100_000))
    return [_variant(size, before) for size, before in zip(sizes, (0, *sizes), strict=False)]


SCENARIO = Scenario("growth", "cost as the log grows: publish, tail, replay, restart, memory", "messages/s", variants)
