"""Defines a benchmark scenario: its variants, how each is measured, and its headline metric."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TypeVar

from benchmarks.loads.payloads import Payload
from benchmarks.processes import BenchmarkError
from benchmarks.system import Cluster

T = TypeVar("T")
Metrics = Mapping[str, float]
"""The figures of one run, by name. The name ends with the unit: ``messages/s``, ``p99 ms``."""
LOAD_S_MAX = 120.0


@dataclass(frozen=True, slots=True)
class Scale:
    """How much to measure. ``quick`` takes seconds and gives the order of magnitude. Reports need a full run."""

    quick: bool
    lines: Sequence[bytes] = field(repr=False, default=())
    pools: dict[Payload, list[bytes]] = field(repr=False, default_factory=dict)
    sizes: Sequence[int] = ()
    """The sizes that the user chose instead of the scenario's own."""
    load_s_max: float = LOAD_S_MAX
    """The time for loading one size. A system that is slower is measured at the size that it has reached."""

    def pick(self, full: T, quick: T) -> T:
        """``full`` or ``quick``, by the scale."""
        return quick if self.quick else full

    def growing_sizes(self, full: Sequence[int], quick: Sequence[int]) -> Sequence[int]:
        """The sizes of a log that grows. `BenchmarkError` unless they rise."""
        if any(before >= after for before, after in pairwise(self.sizes)):
            raise BenchmarkError("each size must be larger than the one before it")
        return self.sizes or self.pick(full, quick)

    def named_sizes(self, names: str, full: Sequence[int], quick: Sequence[int]) -> Sequence[int]:
        """One size for each of ``names``. `BenchmarkError` for another number of sizes."""
        if self.sizes and len(self.sizes) != len(full):
            raise BenchmarkError(f"this scenario takes {len(full)}: {names}")
        return self.sizes or self.pick(full, quick)

    def at_any_node(self, measure: Callable[[], Sequence[float]]) -> list[float]:
        """The samples of several calls of ``measure``, which connects anew each time.

        Clients choose their node by chance, and the leader is quicker than a follower. With one connection for a whole
        run, that choice would decide which of two close systems is ahead."""
        return [sample for _ in range(self.pick(10, 1)) for sample in measure()]

    def pool(self, payload: Payload) -> list[bytes]:
        """The payloads of a kind, which are made only once."""
        if payload not in self.pools:
            self.pools[payload] = payload.pool(self.lines)
        return self.pools[payload]


@dataclass(frozen=True, slots=True)
class Variant:
    """One variant of a scenario, such as a payload size: its label, and how to measure it."""

    label: str
    measure: Callable[[Cluster, Scale], Metrics]
    only: frozenset[str] | None = None
    """The systems that support this variant, or None for all."""
    prepare: Callable[[Cluster, Scale], None] | None = None
    """Loads a shared cluster, once before this variant's rounds."""
    tls: bool = False
    """Whether it gets a cluster with mutual TLS, although its scenario has none."""
    has_own_cluster: bool = False
    """Whether it needs a log without the messages of the variants before it."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A benchmark. Its ``variants`` are measured in order, on one cluster."""

    name: str
    description: str
    headline: str
    """The metric that plots show."""
    variants: Callable[[Scale], Sequence[Variant]]
    shares_cluster: bool = False
    """Whether all rounds use one cluster, because loading it takes minutes. Such a scenario takes ``--sizes``."""
    tls: bool = False
    """Whether its clusters have mutual TLS."""
    is_rented: bool = False
    """Whether its clusters have the delays of `benchmarks.harness.rented_machines`."""
