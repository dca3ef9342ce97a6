"""Measures how fast a restarted follower catches up."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.loads.payloads import KIBIBYTE
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, Load


def _measure(cluster: Cluster, scale: Scale) -> Metrics:
    published, seconds = cluster.catch_up(Load(scale.pool(KIBIBYTE), count=scale.pick(200_000, 10_000)))
    return {
        "seconds": seconds,
        "messages/s": published.acknowledged / seconds,
        "MB/s": published.payload_bytes / seconds / 1e6,
    }


def variants(scale: Scale) -> Sequence[Variant]:
    """A follower that missed 200 MB."""
    return [Variant(f"{scale.pick(200_000, 10_000):,} x 1 KiB missed", _measure)]


SCENARIO = Scenario("catch-up", "a follower that was down gets what it missed, from start to all", "MB/s", variants)
