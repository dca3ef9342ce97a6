"""The metrics port of an edge, which covers all its processes (docs/monitoring.md)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import trio
from prometheus_client.core import InfoMetricFamily, Metric

from lanyinglog._version import __version__
from lanyinglog.diagnostics.stuck_work import StuckRow
from lanyinglog.edge.monitor import EdgeMonitor
from lanyinglog.errors import Unavailable
from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.metrics import probes
from lanyinglog.gateway.metrics.joined_metrics import joined
from lanyinglog.gateway.metrics.metrics_port import Pages
from lanyinglog.mqtt.server.listener import MqttListener
from lanyinglog.mqtt.server.metrics import of_connections
from lanyinglog.process.metrics import (
    Rendered,
    counters,
    gauge,
    gauges,
    of_this_process,
    render,
    stuck_metric,
)
from lanyinglog.session.context import ServerContext


def pages(monitor: EdgeMonitor, stop: trio.Event, *, is_parent: bool) -> Pages:
    """Returns the handlers of an edge's ``/metrics``, ``/live`` and ``/ready``. ``stop`` is set when the edge begins to
    drain.
    """

    async def metrics() -> Response:
        results = await monitor.ask_all("metrics")
        answered = {number: result for number, result in results.items() if not isinstance(result, Unavailable)}
        parent = render(of_this_process() if is_parent else (), process="parent")
        return joined([render(_of_edge(monitor, answered)), parent, *answered.values()])

    async def ready() -> Response:
        if stop.is_set():
            return probes.not_ready("it is stopping")
        report = await monitor.report()
        return probes.READY if report["serving"] else probes.not_ready("; ".join(report["problems"]))

    return {"/metrics": metrics, "/live": probes.live, "/ready": ready}


def render_process(
    number: int, context: ServerContext | None, mqtt: MqttListener | None, stuck: Sequence[StuckRow] = ()
) -> Rendered:
    """Renders the metrics of one process of the edge, which has a ``context`` once it serves."""
    is_ready = context is not None and probes.why_not_ready(context.status().replica) is None
    text = "1 if the process has its feed and reaches the leader."
    metrics = [gauge("edge_serving", text, is_ready), stuck_metric(stuck), *of_this_process()]
    if context is not None and mqtt is not None:
        metrics += [*_of_clients(context), *_of_feeds(context), *of_connections(mqtt)]
    return render(metrics, process=str(number))


def _of_clients(context: ServerContext) -> Iterator[Metric]:
    yield gauge("client_connections", "Number of connected clients.", len(context.registry))
    rejections = context.authenticator.rejections.counts
    yield counters("refusals", "Requests rejected by access control or overload.", "reason", rejections)


def _of_feeds(context: ServerContext) -> Iterator[Metric]:
    feeds = [
        served.remote.reader.statistics() for served in (context, *context.logs.contexts) if served.remote is not None
    ]

    def by_log(field: str) -> dict[str, float]:
        return {feed.log: value for feed in feeds if (value := getattr(feed, field)) is not None}

    yield gauges("edge_last_seq", "The newest seq that the process has.", "log", by_log("last_seq"))
    yield gauges("edge_feed_silence_seconds", "Time since the feed's last sign of life.", "log", by_log("silent_s"))
    yield counters("edge_feed_reconnects", "Times that the feed was opened again.", "log", by_log("reconnects"))
    yield gauges("edge_ring_bytes", "Bytes of the messages in memory.", "log", by_log("ring_bytes"))


def _of_edge(monitor: EdgeMonitor, answered: Mapping[int, Rendered]) -> Iterator[Metric]:
    yield InfoMetricFamily(
        "lanyinglog_edge", "Has the labels edge and version.", {"edge": monitor.name, "version": __version__}
    )
    up = {str(process.number): process.number in answered for process in monitor.processes}
    yield gauges("edge_process_up", "1 if the process has answered this scrape.", "process", up)
    restarts = {str(process.number): process.restarts for process in monitor.processes}
    yield counters("edge_process_restarts", "Restarts of the process.", "process", restarts)
    if (ends := monitor.certificate_ends()) is not None:
        yield gauge("certificate_end_time_seconds", "Certificate expiry (Unix time).", ends)
