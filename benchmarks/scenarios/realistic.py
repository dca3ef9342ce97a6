"""Measures messages as applications send them: one call each, with a key and two headers, and with mutual TLS between
the client and the nodes, and among the nodes.

One client has as many in flight as it likes. Each message has another topic than the one before, which is the worst
case for lanyinglog. JetStream has no keys, so it gets the key as a third header. The client's CPU time includes making
the topics, keys and headers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from benchmarks.loads.payloads import SMALL
from benchmarks.processes import own_cpu_s
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster, KeyedLoad

WARM_UP = 2_000
READ_TOPICS = 500
SYSTEMS = frozenset({"lanyinglog", "nats-always", "nats-always-py", "nats-default", "nats-default-py"})


def reading(count: int, read: Callable[[Cluster, int], float]) -> Variant:
    """A variant for another scenario: ``read`` returns the seconds for ``count`` such messages, by a wildcard."""

    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        cluster.publish_keyed(KeyedLoad(scale.pool(SMALL), count, READ_TOPICS))
        cluster.group.wait_quiet()
        return {"messages/s": count / read(cluster, count)}

    return Variant(f"{count:,} x realistic, {READ_TOPICS} topics", measure, only=SYSTEMS, tls=True)


def _variant(topics: int) -> Variant:
    def measure(cluster: Cluster, scale: Scale) -> Metrics:
        pool = scale.pool(SMALL)
        cluster.publish_keyed(KeyedLoad(pool, WARM_UP, topics))
        servers_s, client_s = cluster.cpu_s(), own_cpu_s()
        published = cluster.publish_keyed(KeyedLoad(pool, scale.pick(100_000, 10_000), topics))
        return {
            "messages/s": published.acknowledged / published.seconds,
            "client's CPU us": (own_cpu_s() - client_s) / published.acknowledged * 1e6,
            "servers' CPU us": (cluster.cpu_s() - servers_s) / published.acknowledged * 1e6,
        }

    return Variant(f"{topics:,} topics", measure)


def variants(_: Scale) -> Sequence[Variant]:
    """A few topics, and one for each user."""
    return [_variant(10), _variant(100_000)]


SCENARIO = Scenario(
    "realistic", "128 B with a key and two headers, one call each, TLS", "messages/s", variants, tls=True
)
