"""Measures orders: one commit lowers a product's stock unless it is sold out, and stores an order and a notification.

Each buyer waits for its commit before it orders again. lanyinglog's buyers share one Python client, and use
``increment``. PostgreSQL's each have a connection of pgbench. Afterwards the stock must match the orders.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

SHAPES = {"one buyer": (1, 1), "64 buyers, a product each": (64, 64), "64 buyers of one product": (64, 1)}


def _measure(buyers: int, products: int, cluster: Cluster, scale: Scale) -> Metrics:
    return {"orders/s": cluster.order(buyers, products, scale.pick(4, 2))}


def variants(_: Scale) -> Sequence[Variant]:
    return [Variant(label, partial(_measure, *shape)) for label, shape in SHAPES.items()]


SCENARIO = Scenario("order", "one commit of stock, order and notification", "orders/s", variants)
