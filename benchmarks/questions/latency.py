"""Measures how long a lone publish takes: the next one is sent when the last is acknowledged."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.payloads import KIBIBYTE, SMALL, Payload
from benchmarks.question import Cell, Metrics, Question, Scale
from benchmarks.samples import latency_metrics
from benchmarks.system import Cluster, Load

WARM_UP, MEASURED = 50, 200
"""Publishes of each connection."""


def _cell(payload: Payload) -> Cell:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        load = Load(scale.pool(payload), count=WARM_UP + MEASURED)
        return latency_metrics(scale.at_any_node(lambda: cluster.publish_each(load)[WARM_UP:]))

    return Cell(payload.name, measure)


def cells(_: Scale) -> Sequence[Cell]:
    """One for each payload."""
    return [_cell(SMALL), _cell(KIBIBYTE)]


QUESTION = Question("latency", "one publish at a time, from call to acknowledgement", "p50 ms", cells)
