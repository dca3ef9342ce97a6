"""Measures how fast one client reads history, from the first message on.

The second variant has the messages of *realistic*, with mutual TLS, and reads their 500 topics by a wildcard. In a full
run, a lanyinglog node has more than half of them only on disk.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.loads.payloads import SMALL
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.scenarios import realistic
from benchmarks.system import Cluster, Load


def _measure(cluster: Cluster, scale: Scale) -> Metrics:
    count = scale.pick(300_000, 30_000)
    cluster.publish(Load(scale.pool(SMALL), count=count))
    seconds = cluster.replay(count)
    return {"messages/s": count / seconds, "MB/s": count * SMALL.random_bytes / seconds / 1e6}


def variants(scale: Scale) -> Sequence[Variant]:
    """Small messages, because a message costs more than its bytes."""
    return [
        Variant(f"{scale.pick(300_000, 30_000):,} x {SMALL.name}", _measure),
        realistic.reading(scale.pick(150_000, 10_000), lambda cluster, count: cluster.replay(count)),
    ]


SCENARIO = Scenario("replay", "messages a second to one subscriber that reads history", "messages/s", variants)
