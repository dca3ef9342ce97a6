"""Measures how much later jobs start than under an ideal scheduler (`job_load`), with mutual TLS.

Jobs use 60 % of the workers' slots. Nine in ten take 20 ms, and the others 0.2 to 4 s. The delay includes the publish.
lanyinglog's workers have the default options. JetStream has its best setting for this load, one pull of one message for
each slot, and can't order by key. Both have their Python clients, under asyncio.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from benchmarks.harness.samples import latency_metrics
from benchmarks.loads.job_load import JobLoad
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

WORKERS = {"workers with 1, 4 and 16 slots": (1, 4, 16), "8 workers with 1 slot": (1,) * 8}


def _variant(label: str, slots: Sequence[int], *, is_keyed: bool) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        return latency_metrics(cluster.jobs(JobLoad(slots, scale.pick(20, 2), is_keyed=is_keyed)))

    return Variant(label, measure)


def variants(_: Scale) -> Sequence[Variant]:
    """Each set of workers, without an order and by key."""
    found = []
    for label, slots in WORKERS.items():
        by_key = _variant(f"{label}, by key", slots, is_keyed=True)
        found += [_variant(label, slots, is_keyed=False), replace(by_key, only=frozenset({"lanyinglog"}))]
    return found


SCENARIO = Scenario("jobs", "how much later a job starts than under an ideal scheduler", "p99 ms", variants, tls=True)
