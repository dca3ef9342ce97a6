"""Measures how fast eight workers consume and acknowledge a queue of small messages.

The second variant has the messages of *realistic*, with mutual TLS, and its group reads their 500 topics by a wildcard.
The group does not order by key, because JetStream can't.

Two more have those messages too, and one worker of lanyinglog. In the first it uses the blocking client, and calls a
plain function in ``with job``. In the second it has 64 slots, and publishes a result for each job in a transaction.
Eight blocking workers that share two busy cores can wait so long for them that their jobs are no longer prefetched.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from benchmarks.loads.payloads import SMALL
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.scenarios import realistic
from benchmarks.system import Cluster, Load

WORKERS = 8


def _measure(cluster: Cluster, scale: Scale) -> Metrics:
    count = scale.pick(200_000, 20_000)
    cluster.publish(Load(scale.pool(SMALL), count=count))
    return {"messages/s": count / cluster.drain(WORKERS, count)}


def _with_handler(handler: str, label: str, count: int) -> Variant:
    variant = realistic.reading(count, lambda cluster, count: cluster.drain_with(handler, 1, count))
    return replace(variant, label=f"{count:,} x realistic, one worker, {label}", only=frozenset({"lanyinglog"}))


def variants(scale: Scale) -> Sequence[Variant]:
    """One queue that is full when the workers begin."""
    return [
        Variant(f"{scale.pick(200_000, 20_000):,} x {SMALL.name}, {WORKERS} workers", _measure),
        realistic.reading(scale.pick(100_000, 10_000), lambda cluster, count: cluster.drain(WORKERS, count)),
        _with_handler("function", "a plain function", scale.pick(30_000, 3_000)),
        _with_handler("transaction", "a transaction each", scale.pick(15_000, 3_000)),
    ]


SCENARIO = Scenario("drain", "messages a second that eight workers share and confirm", "messages/s", variants)
