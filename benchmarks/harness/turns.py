"""Compares clusters that all stay up and take turns, because the speed of a shared machine drifts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol, TypeVar

from benchmarks.harness.rounds import format_metrics, number
from benchmarks.harness.samples import spreads
from benchmarks.processes import BenchmarkError, ProcessGroup
from benchmarks.scenario import Metrics

Log = Callable[[str], None]


class HasProcesses(Protocol):
    @property
    def group(self) -> ProcessGroup: ...


C = TypeVar("C", bound=HasProcesses)


def take_turns(title: str, clusters: Mapping[str, C], load: Callable[[C], Metrics], rounds: int, log: Log) -> None:
    """Logs the median and range of each cluster's rounds, and the first one's median as a multiple of the others'.

    A cluster whose load fails is named and left out. Only a failure of the first raises `BenchmarkError`.
    """
    runs: dict[str, list[Metrics]] = {name: [] for name in clusters}
    first = next(iter(runs))
    failures = []
    for _ in range(rounds):
        for name in list(runs):
            try:
                runs[name].append(load(clusters[name]))
            except (BenchmarkError, OSError) as error:
                if name == first:
                    raise BenchmarkError(f"{title}: {name}: {error}") from error
                failures.append(f"  {name}: failed: {error}")
                del runs[name]
            clusters[name].group.wait_quiet()
    for line in (title, *failures):
        log(line)
    for name, figures in ((name, spreads(one)) for name, one in runs.items()):
        shown = (
            f"{number(one.median)} {key} ({number(one.low)} to {number(one.high)})" for key, one in figures.items()
        )
        log(f"  {name}: {', '.join(shown)}")
        if name != first:
            bases = {key: one.median for key, one in figures.items() if one.median}
            ratios = {key: one.median / bases[key] for key, one in spreads(runs[first]).items() if key in bases}
            log(f"    {first} / {name}: {format_metrics(ratios)}")
