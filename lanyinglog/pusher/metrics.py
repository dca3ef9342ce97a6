"""The pusher's metrics port: ``/metrics`` for Prometheus, ``/live`` and ``/ready`` (docs/pusher.md)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING

import structlog
import trio
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from lanyinglog.client.client import Client
from lanyinglog.errors import LanyingError
from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.metrics import probes
from lanyinglog.gateway.metrics.joined_metrics import joined
from lanyinglog.gateway.metrics.metrics_port import Pages, serve_pages, serve_tls_pages
from lanyinglog.net.address import Address
from lanyinglog.net.tls.context import Tls
from lanyinglog.process.listeners import local_address, open_listeners
from lanyinglog.process.metrics import of_this_process, render
from lanyinglog.push.setup_failures import count_setup_failures
from lanyinglog.push.status import DELAY_BOUNDS_S
from lanyinglog.pusher.meters import Meters

if TYPE_CHECKING:
    from lanyinglog.pusher.outbox.service import OutboxService

READY_S = 2.0

log = structlog.get_logger()


class _MeterCollector(Collector):
    def __init__(self, meters: Meters) -> None:
        self._meters = meters

    def collect(self) -> Iterator[Metric]:
        labels = ["kind", "name"]
        outcomes = CounterMetricFamily("lanyinglog_push_outcomes", "Outcomes of attempts.", labels=[*labels, "outcome"])
        delays = HistogramMetricFamily("lanyinglog_push_delay_seconds", "Time until delivery.", labels=labels)
        problems = GaugeMetricFamily("lanyinglog_push_problem", "1 while deliveries do not proceed.", labels=labels)
        missed = GaugeMetricFamily(
            "lanyinglog_push_missed", "The most that retention took, of any topic.", labels=labels
        )
        quotas = GaugeMetricFamily(
            "lanyinglog_push_quota_spent", "1 while a provider holds a category.", labels=[*labels, "category"]
        )
        bounds = [*map(str, DELAY_BOUNDS_S), "+Inf"]
        for meter in self._meters:
            names = [meter.report.kind, meter.report.name]
            for outcome, count in meter.total.counts.items():
                outcomes.add_metric([*names, outcome], count)
            if any(meter.total.delays):
                buckets = list(zip(bounds, accumulate(meter.total.delays), strict=True))
                delays.add_metric(names, buckets, meter.delay_sum_s)
            problems.add_metric(names, meter.report.problem is not None)
            if meter.missed is not None:
                missed.add_metric(names, meter.missed)
            for scope in meter.quotas:
                quotas.add_metric([*names, scope], 1)
        yield from (outcomes, delays, problems, missed, quotas, self._setup_failures())

    def _setup_failures(self) -> Metric:
        """Builds a counter whose series start at 0, so that Prometheus sees the first failure as an increase."""
        counter = CounterMetricFamily(
            "lanyinglog_push_setup_failures", "Notifications that have failed because of the set-up.", labels=["cause"]
        )
        outcomes = ((meter.report.kind, meter.report.name, meter.total.counts) for meter in self._meters)
        for cause, count in count_setup_failures(outcomes)._asdict().items():
            counter.add_metric([cause], count)
        return counter


def _of_outbox(outbox: OutboxService | None) -> Iterator[Metric]:
    if outbox is None:
        return
    report = outbox.report
    yield CounterMetricFamily("lanyinglog_outbox_published", "Rows that this relay has published.", outbox.published)
    yield GaugeMetricFamily("lanyinglog_outbox_problem", "1 while the relay waits.", report.problem is not None)
    if report.oldest_s is not None:
        yield GaugeMetricFamily("lanyinglog_outbox_oldest_seconds", "Age of the oldest waiting row.", report.oldest_s)
        yield GaugeMetricFamily("lanyinglog_outbox_set_aside", "Rows that are set aside.", report.set_aside)


async def serve_metrics(
    address: Address,
    meters: Meters,
    client: Client,
    tls: Tls | None = None,
    outbox: OutboxService | None = None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serves ``/metrics``, ``/live`` and ``/ready`` at ``address`` until cancelled, one request on each connection.
    Raises `ConfigError` if it can't listen.
    """
    listeners = await open_listeners("metrics_listen" if tls is None else "metrics_tls_listen", address)

    async def metrics() -> Response:
        return joined([render([*_MeterCollector(meters).collect(), *_of_outbox(outbox), *of_this_process()])])

    pages: Pages = {"/metrics": metrics, "/live": probes.live, "/ready": partial(_ready, client)}
    log.info("metrics_served", at=str(local_address(listeners[0])))
    task_status.started()
    await (serve_pages(listeners, pages) if tls is None else serve_tls_pages(listeners, pages, tls))


async def _ready(client: Client) -> Response:
    with trio.move_on_after(READY_S), suppress(LanyingError):
        await client.log_info()
        return Response(200, b"ready\n")
    return Response(503, b"the cluster's leader does not answer\n")
