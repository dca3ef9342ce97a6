"""Measures orders: one commit lowers a product's stock unless it is sold out, and stores an order and a notification.

Each buyer waits for its commit before it orders again. lanyinglog's buyers share one Python client, and use
``increment``. PostgreSQL's each have a connection of pgbench. Afterwards the stock must match the orders.

The blocking processes are those of a backend with Django or Flask. Each has a product, a connection and one call in
flight. They use ``lanyinglog.sync``, or psycopg.

In the last variant, a pusher plans the notifications meanwhile, on the same cores. The buyers have inboxes, but no
devices. If ``planned/s`` is lower than ``orders/s``, the pusher has fallen behind.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

SHAPES = {"one buyer": (1, 1), "64 buyers, a product each": (64, 64), "64 buyers of one product": (64, 1)}
PROCESSES = 16


def _measure(buyers: int, products: int, cluster: Cluster, scale: Scale) -> Metrics:
    return {"orders/s": cluster.order(buyers, products, scale.pick(4, 2))}


def _measure_blocking(cluster: Cluster, scale: Scale) -> Metrics:
    return {"orders/s": cluster.order_blocking(PROCESSES, scale.pick(4, 2))}


def _measure_with_pusher(cluster: Cluster, scale: Scale) -> Metrics:
    count_planned = cluster.start_planning()
    began = time.perf_counter()
    orders = _measure(64, 64, cluster, scale)
    return {**orders, "planned/s": count_planned() / (time.perf_counter() - began)}


def variants(_: Scale) -> Sequence[Variant]:
    alone = [Variant(label, partial(_measure, *shape)) for label, shape in SHAPES.items()]
    blocking = Variant(f"{PROCESSES} blocking processes, a product each", _measure_blocking)
    label = "64 buyers, a product each, and a pusher"
    with_pusher = Variant(label, _measure_with_pusher, only=frozenset({"lanyinglog"}), has_own_cluster=True)
    return [*alone, blocking, with_pusher]


SCENARIO = Scenario("order", "one commit of stock, order and notification", "orders/s", variants)
