"""Measures how long a single publish takes: the next one is sent when the last is acknowledged."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.loads.payloads import KIBIBYTE, SMALL, Payload
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, Load

WARM_UP, MEASURED = 50, 200
"""Publishes of each connection."""


def _variant(payload: Payload) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        load = Load(scale.pool(payload), count=WARM_UP + MEASURED)
        return latency_metrics(scale.at_any_node(lambda: cluster.publish_each(load)[WARM_UP:]))

    return Variant(payload.name, measure)


def variants(_: Scale) -> Sequence[Variant]:
    """One for each payload."""
    return [_variant(SMALL), _variant(KIBIBYTE)]


SCENARIO = Scenario("latency", "one publish at a time, from call to acknowledgement", "p50 ms", variants)
