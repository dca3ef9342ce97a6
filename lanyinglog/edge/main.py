"""Runs an edge until it is told to stop: in this process, or in ``processes`` children of it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

import structlog
import trio

from lanyinglog.edge import process
from lanyinglog.edge.monitor import EdgeMonitor, OnlyProcess
from lanyinglog.edge.ports import Sockets, addresses_of, bind_ports, listen
from lanyinglog.edge.reporter import EdgeReporter
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.edge.supervisor import EdgeSupervisor
from lanyinglog.gateway.metrics.metrics_port import serve_pages, serve_tls_pages
from lanyinglog.net.tls.context import presented_certificate
from lanyinglog.process.listeners import local_address, mqtt_tls
from lanyinglog.process.log_output import configure_logging

log = structlog.get_logger()


def check_files(config: EdgeConfig) -> None:
    """Raises `ConfigError` if a certificate or key is unusable, or the nodes would reject the edge's certificate."""
    if config.tls is not None:
        presented_certificate(config.tls)
    mqtt_tls(config)


def run(config: EdgeConfig) -> int:
    """Runs the edge until it is told to stop, and returns the exit code. Raises `ConfigError` if a port is in use."""
    configure_logging(config.log_format)
    with ExitStack() as stack:
        sockets = bind_ports(config.shared_ports, config.processes, stack)
        config = config.bound_to(addresses_of(config.shared_ports, sockets[0]))
        metrics = bind_ports(config.metrics_ports, 1, stack)[0]
        log.info("settings", places=list(dict.fromkeys(config.sources.values())))
        return process.run_until_stopped(partial(_run_monitored, config, sockets, metrics))


async def _run_monitored(config: EdgeConfig, sockets: Sequence[Sockets], metrics: Sockets, stop: trio.Event) -> None:
    """Runs the edge until ``stop`` is set, together with its reports to the nodes and its metrics port. The reports and
    the metrics port begin before the edge has its feed, and last as long as it serves.
    """
    edge: process.EdgeProcess | EdgeSupervisor
    if config.processes == 1:
        edge = process.EdgeProcess(config, sockets[0])
        monitor = EdgeMonitor(config, [OnlyProcess(edge.answers.handlers())])
    else:
        edge = EdgeSupervisor(config, sockets)
        monitor = EdgeMonitor(config, edge.children)
    reporter = EdgeReporter(monitor, lambda: edge.main.nodes if edge.main else config.servers, edge.credentials)
    reporting, has_reported = trio.CancelScope(), trio.Event()

    async def report() -> None:
        with reporting:
            await reporter.run(stop)
        has_reported.set()

    async def say_goodbye() -> None:
        reporting.cancel()
        await has_reported.wait()

    if isinstance(edge, process.EdgeProcess):
        edge.before_closing = say_goodbye
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        for key in metrics:
            from lanyinglog.edge.metrics import pages

            listeners, served = listen(metrics, key), pages(monitor, stop, is_parent=config.processes > 1)
            log.info("metrics_served", at=str(local_address(listeners[0])))
            if key == "metrics_listen":
                nursery.start_soon(serve_pages, listeners, served)
            else:
                assert edge.credentials.tls is not None
                nursery.start_soon(serve_tls_pages, listeners, served, edge.credentials.tls)
        await edge.run(stop)
        nursery.cancel_scope.cancel()
