"""Compares clusters that all stay up and take turns, because the speed of a shared machine drifts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol, TypeVar

from benchmarks.harness import format_metrics, number
from benchmarks.processes import ProcessGroup
from benchmarks.samples import spreads
from benchmarks.scenario import Metrics

Log = Callable[[str], None]


class HasProcesses(Protocol):
    @property
    def group(self) -> ProcessGroup: ...


C = TypeVar("C", bound=HasProcesses)


def take_turns(title: str, clusters: Mapping[str, C], load: Callable[[C], Metrics], rounds: int, log: Log) -> None:
    """Logs the median and range of each cluster's rounds, and the first one's median as a multiple of the others'."""
    runs: dict[str, list[Metrics]] = {name: [] for name in clusters}
    for _ in range(rounds):
        for name, cluster in clusters.items():
            runs[name].append(load(cluster))
            cluster.group.wait_quiet()
    log(title)
    first = next(iter(runs))
    for name, figures in ((name, spreads(one)) for name, one in runs.items()):
        shown = (
            f"{number(one.median)} {key} ({number(one.low)} to {number(one.high)})" for key, one in figures.items()
        )
        log(f"  {name}: {', '.join(shown)}")
        if name != first:
            bases = {key: one.median for key, one in figures.items() if one.median}
            ratios = {key: one.median / bases[key] for key, one in spreads(runs[first]).items() if key in bases}
            log(f"    {first} / {name}: {format_metrics(ratios)}")
