"""Measures many small producers: 500 connections, each with one small message in flight.

The load is closed-loop, so the latencies say nothing about a fixed rate, which `tail` measures.

One producer alone does the same as in `latency`, but with the same load generator for every system. So this compares
the servers, and not their clients.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

PAYLOAD_BYTES = 128


def _variant(connections: int) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        closed = cluster.producers(connections, scale.pick(8.0, 1.5), PAYLOAD_BYTES)
        return {"messages/s": len(closed.latencies) / closed.seconds, **latency_metrics(closed.latencies)}

    return Variant(f"{connections} connections" if connections > 1 else "alone", measure)


def variants(scale: Scale) -> Sequence[Variant]:
    """One for each number of connections."""
    return [_variant(scale.pick(500, 100)), _variant(1)]


SCENARIO = Scenario("producers", "many producers, one 128 B message in flight each", "messages/s", variants)
