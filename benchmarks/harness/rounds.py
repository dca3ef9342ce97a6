"""Runs scenarios on systems. In each round, every system gets a fresh cluster, unless the scenario shares one.

Systems alternate, and a different one begins each round, so that noise from the machine affects all of them. A failure
is reported beside the other systems' results, and never ends the run.
"""

from __future__ import annotations

import contextlib
import math
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import TypeVar

from benchmarks.harness.samples import Spread, spreads
from benchmarks.processes import READY_S_MAX, BenchmarkError
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, System

T = TypeVar("T")
Report = Callable[[str], None]
OURS = "lanyinglog"


@dataclass(frozen=True, slots=True)
class Result:
    """One system's figures for one variant of a scenario."""

    scenario: str
    system: str
    variant: str
    metrics: dict[str, Spread]


@dataclass(slots=True)
class Outcome:
    """All measurements and errors of a run."""

    runs: dict[tuple[str, str, str], list[Metrics]] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)

    def results(self) -> list[Result]:
        """Medians and spreads, by scenario, then variant, then system."""
        return [
            Result(scenario, system, variant, spreads(runs))
            for (scenario, variant, system), runs in self.runs.items()
            if runs
        ]


def rotated(systems: Sequence[T], round_number: int) -> list[T]:
    """The order of a round. In ``len(systems)`` rounds each system is first once."""
    if not systems:
        return []
    first = round_number % len(systems)
    return [*systems[first:], *systems[:first]]


def compare(
    scenarios: Sequence[Scenario],
    systems: Sequence[System],
    outcome: Outcome,
    *,
    rounds: int,
    scale: Scale,
    report: Report,
) -> None:
    """Runs all ``scenarios`` on all ``systems``, ``rounds`` times. ``outcome`` is updated after each measurement, so it
    survives an interruption. ``report`` receives progress lines."""
    outcome.runs |= {key: [] for scenario in scenarios for key in _keys(scenario, systems, scale)}
    for scenario in scenarios:
        supporting = [one for one in systems if scenario.name in one.scenarios]
        if scenario.shares_cluster:
            _SharedClusters(scenario, outcome, report).run(supporting, rounds, scale)
            continue
        for round_number in range(rounds):
            for system in rotated(supporting, round_number):
                report(f"{scenario.name}, round {round_number + 1} of {rounds}: {system.name}")
                with _reporting_failure(scenario, system.name, outcome, report):
                    _run_scenario(scenario, system, scale, outcome, report)


@contextlib.contextmanager
def _reporting_failure(scenario: Scenario, system: str, outcome: Outcome, report: Report) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        message = str(error) if isinstance(error, BenchmarkError) else traceback.format_exc(limit=-5)
        outcome.errors.append(f"{scenario.name}, {system}: {message}")
        report(f"  {message}")


class _SharedClusters:
    """Runs a scenario on one cluster of each system. All of them are up, and they take turns within each variant.

    A system that can't be started or loaded drops out. A failed measurement costs only the rest of its variant.
    """

    def __init__(self, scenario: Scenario, outcome: Outcome, report: Report) -> None:
        self._scenario = scenario
        self._outcome = outcome
        self._report = report
        self._clusters: dict[str, Cluster] = {}

    def run(self, systems: Sequence[System], rounds: int, scale: Scale) -> None:
        with contextlib.ExitStack() as stack:
            for system in systems:
                with self._reporting_failure(system.name):
                    self._clusters[system.name] = stack.enter_context(_running(system, self._scenario))
            # Only the other systems are cut short: the full size of ours is what the scenario is about.
            scales = {name: replace(scale, load_s_max=math.inf) if name == OURS else scale for name in self._clusters}
            for variant in self._scenario.variants(scale):
                self._report(f"{self._scenario.name}, {variant.label}")
                names = [name for name in self._clusters if variant.only is None or name in variant.only]
                names = [name for name in names if self._prepare(variant, name, scales[name])]
                for round_number in range(rounds):
                    for name in rotated(names, round_number):
                        if not self._measure(variant, name, scales[name]):
                            names.remove(name)

    def _prepare(self, variant: Variant, name: str, scale: Scale) -> bool:
        if variant.prepare is None:
            return True
        with self._reporting_failure(name):
            began = time.perf_counter()
            variant.prepare(self._clusters[name], scale)
            loaded = time.perf_counter()
            self._clusters[name].group.wait_quiet(READY_S_MAX)
            self._report(f"  {name}: loaded in {loaded - began:.1f} s, idle {time.perf_counter() - loaded:.1f} s later")
            return True
        self._clusters.pop(name).group.end()
        return False

    def _measure(self, variant: Variant, name: str, scale: Scale) -> bool:
        with self._reporting_failure(name):
            metrics = variant.measure(self._clusters[name], scale)
            self._outcome.runs[self._scenario.name, variant.label, name].append(metrics)
            self._report(f"  {name}: {format_metrics(metrics)}")
            self._clusters[name].group.wait_quiet()
            return True
        return False

    def _reporting_failure(self, name: str) -> contextlib.AbstractContextManager[None]:
        return _reporting_failure(self._scenario, name, self._outcome, self._report)


def _keys(scenario: Scenario, systems: Sequence[System], scale: Scale) -> Iterator[tuple[str, str, str]]:
    for variant in scenario.variants(scale):
        for system in systems:
            yield scenario.name, variant.label, system.name


def _running(system: System, scenario: Scenario, *, tls: bool = False) -> contextlib.AbstractContextManager[Cluster]:
    tls = tls or scenario.tls
    if scenario.is_rented:
        return system.running_rented(tls=tls)
    if tls:
        return system.running_with_tls()
    return system.running()


def _run_scenario(scenario: Scenario, system: System, scale: Scale, outcome: Outcome, report: Report) -> None:
    supported = [variant for variant in scenario.variants(scale) if variant.only is None or system.name in variant.only]
    for (tls, _), variants in groupby(supported, lambda variant: (variant.tls, variant.has_own_cluster)):
        with _running(system, scenario, tls=tls) as cluster:
            for variant in variants:
                metrics = variant.measure(cluster, scale)
                outcome.runs[scenario.name, variant.label, system.name].append(metrics)
                report(f"  {variant.label}: {format_metrics(metrics)}")


def format_metrics(metrics: Metrics) -> str:
    """A run's figures on one line."""
    return ", ".join(f"{number(value)} {name}" for name, value in metrics.items())


def number(value: float) -> str:
    """``value`` with at least three significant digits."""
    if abs(value) >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) < 100 else f"{value:.0f}"
