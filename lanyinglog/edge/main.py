"""Runs an edge until it is told to stop: in this process, or in ``processes`` children of it."""

from __future__ import annotations

from contextlib import ExitStack

import structlog

from lanyinglog.edge import process
from lanyinglog.edge.ports import addresses_of, bind_ports
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.edge.supervisor import EdgeSupervisor
from lanyinglog.net.tls.context import presented_certificate
from lanyinglog.node.log_output import configure_logging

log = structlog.get_logger()


def check_files(config: EdgeConfig) -> None:
    """Raises `ConfigError` if a certificate or key is unusable, or the nodes would reject the edge's certificate."""
    if config.tls is not None:
        presented_certificate(config.tls)
    process.mqtt_tls(config)


def run(config: EdgeConfig) -> int:
    """Returns the exit code. Raises `ConfigError` if a port is in use."""
    configure_logging(config.log_format)
    with ExitStack() as stack:
        sockets = bind_ports(config.shared_ports, config.processes, stack)
        config = config.bound_to(addresses_of(config.shared_ports, sockets[0]))
        log.info("settings", places=list(dict.fromkeys(config.sources.values())))
        if config.processes == 1:
            return process.run_until_stopped(process.EdgeProcess(config, sockets[0]).run)
        return process.run_until_stopped(EdgeSupervisor(config, sockets).run)
