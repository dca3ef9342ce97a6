"""Assembles and runs a node: the log ``main``, the public ports, and the processes of the other logs.

At startup the node logs the sources of its settings, and its certificate. It binds its listeners first, so that a port
in use fails immediately, and then opens and checks its data directory. It serves clients once it logs ``{"event":
"ready", ...}``.

On SIGTERM or Ctrl-C it drains its web port (`net.drain`), transfers leadership, writes a final checkpoint, and exits
with code 0. A node that was removed from the cluster logs that, and also exits with 0.

It logs the reason and exits with 1 if continuing would be unsafe: after a failed sync, with a corrupt entry that the
log needs, or if a leader contradicts committed entries.
"""

from __future__ import annotations

import importlib
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from lanyinglog.diagnostics.peers_setting import PeersDifference, peers_difference
from lanyinglog.errors import Unavailable
from lanyinglog.format.routes import NO_ROUTES
from lanyinglog.net.address import Address
from lanyinglog.node.leadership import return_to_preferred
from lanyinglog.node.log_server import (
    Listeners,
    LogServer,
    LogSetup,
    initial_members,
    open_log,
    peer_addresses,
    run_log,
)
from lanyinglog.node.logs.directories import log_directories
from lanyinglog.node.settings import NodeConfig
from lanyinglog.process.child_calls import ChildChannel
from lanyinglog.process.listeners import local_address, mqtt_tls
from lanyinglog.process.log_output import configure_logging
from lanyinglog.session.other_logs import addresses_in, serve_other_logs

if TYPE_CHECKING:
    from lanyinglog.node.logs.supervisor import LogSupervisor

FIRST_CONTACT_S_MAX = 3.0
"""How long a starting node's web port waits for it to find the leader and catch up."""

log = structlog.get_logger()


def run(config: NodeConfig) -> int:
    """Runs the node until it is told to stop. Returns the exit code."""
    configure_logging(config.log_format)
    if config.web_listen or config.metrics_listen or config.metrics_tls_listen:
        importlib.import_module("lanyinglog.gateway.server")  # it takes 0.2 s, which would stall a running node
    elif config.mqtt_listen or config.mqtt_tls_listen:
        importlib.import_module("lanyinglog.session.internal_client")
    return run_log(partial(_serve_main, config))


async def _serve_main(config: NodeConfig) -> None:
    log.info("settings", places=list(dict.fromkeys(config.sources.values())))
    setup = LogSetup(
        directory=config.data, peer_cluster=config.cluster, first_members=initial_members(config), listed=config.peers
    )
    async with open_log(config, setup) as server:
        nursery, service = server.nursery, server.service
        nursery.start_soon(return_to_preferred, server.driver, service.admin, server.network.preferred.get)
        _check_peers(server)
        await server.serve_clients()
        _serve_mqtt(server)
        other_logs = _OtherLogs(server)
        nursery.start_soon(other_logs.run)
        addresses = partial(addresses_in, service.reader)
        nursery.start_soon(serve_other_logs, server.context, config.secret, server.tls, addresses)
        if config.metrics_listen or config.metrics_tls_listen:
            nursery.start_soon(_serve_metrics, server, other_logs)
        if config.web_listen:
            nursery.start_soon(_serve_web, server)
        await server.wait_for_stop()
        await server.context.drain.run(config.drain_s)
        async with trio.open_nursery() as stopping:
            stopping.start_soon(other_logs.stop)
            await server.hand_over()


def _check_peers(server: LogServer) -> None:
    """Warns if the setting ``peers`` differs from the members, and has the health report compare them from then on.

    Any list is stale after ``cluster add``, which `doctor` notes only for that of a single node.
    """

    def difference() -> PeersDifference | None:
        replica = server.driver.replica
        members = replica.membership.current
        if replica.joining is not None or replica.node not in members.table:
            return None
        return peers_difference(server.config.peers.keys() - members.departed, set(members.table))

    if found := difference():
        log.warning("peers_differ", why=found["why"], advice=found["advice"])
    if found or len(server.config.peers) == 1:
        server.health.peers_difference = difference


class _OtherLogs:
    """Starts the supervisor when the node first needs one. A cluster of one log never imports it."""

    def __init__(self, server: LogServer) -> None:
        self._server = server
        self._is_stopping = False
        self.supervisor: LogSupervisor | None = None

    async def run(self) -> None:
        server, reader = self._server, self._server.service.reader
        config = _as_bound(server.config, server.listeners)
        if not log_directories(config.data):
            await reader.wait_routes(NO_ROUTES)
        from lanyinglog.node.logs.supervisor import LogSupervisor

        def peers() -> dict[str, Address]:
            return peer_addresses(config, server.driver.contacts)

        self.supervisor = LogSupervisor(config, server.driver, reader, server.service.proposer, server.network, peers)
        server.health.other_logs = self.supervisor.report
        if not self._is_stopping:
            await self.supervisor.run()

    async def ask(self, name: str) -> dict[str, object]:
        """Calls ``name`` in the process of each log of this node. The result is None if that does not answer."""
        if self.supervisor is None:
            return {}
        results: dict[str, object] = {row["log"]: None for row in self.supervisor.report() if row["client"]}

        async def call(log: str, channel: ChildChannel) -> None:
            with suppress(Unavailable):
                results[log] = await channel.call(name)

        async with trio.open_nursery() as nursery:
            for log, channel in self.supervisor.channels().items():
                nursery.start_soon(call, log, channel)
        return results

    async def stop(self) -> None:
        self._is_stopping = True
        if self.supervisor is not None:
            await self.supervisor.stop()


def _as_bound(config: NodeConfig, listeners: Listeners) -> NodeConfig:
    """``config`` with the ports that the kernel chose, if any was 0."""
    client = Address(config.client_listen.host, local_address(listeners["client_listen"][0]).port)
    peer = Address(config.peer_listen.host, local_address(listeners["peer_listen"][0]).port)
    peers = {name: address if address.port else peer for name, address in config.peers.items()}
    return replace(config, client_listen=client, peer_listen=peer, peers=peers)


async def _serve_metrics(server: LogServer, other_logs: _OtherLogs) -> None:
    from lanyinglog.gateway.metrics import metrics, metrics_port
    from lanyinglog.gateway.metrics.archive_metrics import ArchiveCollector
    from lanyinglog.gateway.server import serve_web
    from lanyinglog.mqtt.server.metrics import MqttCollector

    plain, encrypted = server.listeners["metrics_listen"], server.listeners["metrics_tls_listen"]
    for bound in filter(None, (plain, encrypted)):
        log.info("metrics_served", at=str(local_address(bound[0])))
    mqtt = MqttCollector(server.context, server.mqtt)
    archives = ArchiveCollector(server.service.reader.tables)
    pages = metrics.routes(server.figures, mqtt, archives, ask_logs=other_logs.ask, ask_groups=server.census.newest)
    async with trio.open_nursery() as nursery:
        if plain:
            nursery.start_soon(partial(serve_web, plain, server.context, only=pages))
        if encrypted and server.tls is not None:
            nursery.start_soon(metrics_port.serve_tls_pages, encrypted, pages, server.tls)


async def _serve_web(server: LogServer) -> None:
    from lanyinglog.gateway.server import serve_web

    config, bound = server.config, server.listeners["web_listen"]
    # A proxy without health checks sends requests at once. They wait in the listen queue, where they would get 503.
    with trio.move_on_after(FIRST_CONTACT_S_MAX):
        while server.service.reader.why_behind is not None:
            await server.driver.wait_turn()
    log.info("web_served", at=str(local_address(bound[0])))
    await serve_web(bound, server.context, server.tls, config.web_origins, config.secret or b"", config.web_proxy_hops)


def _serve_mqtt(server: LogServer) -> None:
    for key, tls in (("mqtt_listen", None), ("mqtt_tls_listen", mqtt_tls(server.config))):
        if bound := server.listeners[key]:
            server.mqtt.listen(bound, tls)
            log.info("mqtt_served", at=str(local_address(bound[0])), tls=tls is not None)
