"""Measures a shop's whole job: from an order until a worker has stored its invoice (`benchmarks.loads.shop`).

One commit lowers a product's stock and enqueues a job. A worker in another process stores one row for each job, 16 at a
time. Afterwards each order must have its invoice, and the stock must match the orders. All systems have their async
Python clients, and no TLS. `benchmarks.systems.job_queues` gives the settings of the other systems.

At full load, 16 buyers with a product each wait for their commits, and the clock stops at the last invoice. At low
load, latency counts from the time at which an order was due.
"""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.samples import latency_metrics
from benchmarks.loads.shop import BUYERS, invoice_latencies, invoice_rate
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.schedule import Schedule
from benchmarks.system import Cluster

LOW_RATE = 50


def _measure_low_load(cluster: Cluster, scale: Scale) -> Metrics:
    schedule = Schedule.lasting(1, rate=LOW_RATE)
    return latency_metrics(scale.at_any_node(lambda: invoice_latencies(cluster.new_shop(), schedule)))


def _measure_full_load(cluster: Cluster, scale: Scale) -> Metrics:
    return {"orders/s": invoice_rate(cluster.new_shop(), scale.pick(4, 2))}


def variants(_: Scale) -> Sequence[Variant]:
    """Low load comes first, so that no cleanup after the full load delays its orders."""
    return [Variant(f"{LOW_RATE} orders a second", _measure_low_load), Variant(f"{BUYERS} buyers", _measure_full_load)]


SCENARIO = Scenario("invoice", "from an order to the invoice that its worker stores", "orders/s", variants)
