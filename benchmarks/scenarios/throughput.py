"""Measures acknowledged messages a second, by payload and by batch. One client has as many in flight as it likes."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.loads.payloads import KIBIBYTE, LARGE, LINES, SMALL, Payload
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, Load, PublishResult

OURS = frozenset({"lanyinglog"})
WARM_UP = 0.25
"""This share of the time is spent before the measurement, to open connections and fill caches."""


def rates(published: PublishResult) -> dict[str, float]:
    """The figures of a load."""
    return {
        "messages/s": published.acknowledged / published.seconds,
        "MB/s": published.payload_bytes / published.seconds / 1e6,
    }


def _variant(payload: Payload, *, batch: int | None = None, compression: str | None = None) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        seconds = scale.pick(4.0, 0.8)
        pool = scale.pool(payload)
        cluster.publish(Load(pool, seconds=WARM_UP * seconds, batch=batch, compression=compression))
        return rates(cluster.publish(Load(pool, seconds=seconds, batch=batch, compression=compression)))

    variants = [f"batches of {batch}"] * (batch is not None) + [str(compression)] * (compression is not None)
    return Variant(", ".join([payload.name, *variants]), measure, only=OURS if variants else None)


def variants(_: Scale) -> Sequence[Variant]:
    """Each payload in the batches that the client makes. For lanyinglog also in fixed batches, and compressed."""
    return [
        _variant(SMALL),
        _variant(KIBIBYTE),
        _variant(LARGE),
        _variant(LINES),
        _variant(LINES, compression="zstd"),
        _variant(LINES, compression="lz4"),
        _variant(SMALL, batch=1),
        _variant(SMALL, batch=100),
    ]


SCENARIO = Scenario("throughput", "acknowledged messages a second, by payload and batch", "messages/s", variants)
