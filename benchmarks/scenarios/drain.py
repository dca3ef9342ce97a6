"""Measures how fast eight workers consume and acknowledge a queue of small messages.

The second variant has the messages of *realistic*, with mutual TLS, and its group reads their 500 topics by a wildcard.
The group does not order by key, because JetStream can't.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.payloads import SMALL
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.scenarios import realistic
from benchmarks.system import Cluster, Load

WORKERS = 8


def _measure(cluster: Cluster, scale: Scale) -> Metrics:
    count = scale.pick(200_000, 20_000)
    cluster.publish(Load(scale.pool(SMALL), count=count))
    return {"messages/s": count / cluster.drain(WORKERS, count)}


def variants(scale: Scale) -> Sequence[Variant]:
    """One queue that is full when the workers begin."""
    return [
        Variant(f"{scale.pick(200_000, 20_000):,} x {SMALL.name}, {WORKERS} workers", _measure),
        realistic.reading(scale.pick(100_000, 10_000), lambda cluster, count: cluster.drain(WORKERS, count)),
    ]


SCENARIO = Scenario("drain", "messages a second that eight workers share and confirm", "messages/s", variants)
