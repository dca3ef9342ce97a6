"""Builds the metrics of a process for Prometheus, and renders them as text.

Each process renders its own series, with a label that names it, so that the parent only has to join text.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from lanyinglog.diagnostics.stuck_work import TASKS, StuckRow

Rendered = Mapping[str, bytes]
"""The text of each metric, by name."""


class _OneMetric(Collector):
    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterator[Metric]:
        yield self._metric


def of_this_process() -> Iterable[Metric]:
    """The metrics of this process's CPU time, memory and open files."""
    return ProcessCollector(registry=None).collect()


def stuck_metric(stuck: Iterable[StuckRow]) -> Metric:
    seconds = dict.fromkeys(TASKS, 0) | {row["task"]: row["seconds"] for row in stuck}
    return gauges("stuck_seconds", "How long a task has been stuck, or 0.", "task", seconds)


def render(metrics: Iterable[Metric], **labels: str) -> Rendered:
    """The text of ``metrics``, with ``labels`` on every series."""
    rendered = {}
    for metric in metrics:
        if labels:
            metric.samples = [sample._replace(labels=sample.labels | labels) for sample in metric.samples]
        rendered[metric.name] = generate_latest(_OneMetric(metric))
    return rendered


def gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"lanyinglog_{name}", text, value=float(value))


def counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(f"lanyinglog_{name}", text, value=float(value))


def gauges(name: str, text: str, label: str, values: Mapping[str, float]) -> Metric:
    return _filled(GaugeMetricFamily(f"lanyinglog_{name}", text, labels=[label]), values)


def counters(name: str, text: str, label: str, values: Mapping[str, float]) -> Metric:
    return _filled(CounterMetricFamily(f"lanyinglog_{name}", text, labels=[label]), values)


def _filled(family: GaugeMetricFamily | CounterMetricFamily, values: Mapping[str, float]) -> Metric:
    for key, value in values.items():
        family.add_metric([key], float(value))
    return family
