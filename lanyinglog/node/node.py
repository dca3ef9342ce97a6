"""Assembles and runs a node: store, log, peer network and client sessions.

At startup the node logs the sources of its settings, and its certificate. It binds its listeners first, so that a port
in use fails immediately, and then opens and checks its data directory. It serves clients once it logs ``{"event":
"ready", ...}``.

On SIGTERM or Ctrl-C it transfers leadership, stops accepting requests, writes a final checkpoint, and exits with code
0. A node that was removed from the cluster logs that, and also exits with 0.

It logs the reason and exits with 1 if continuing would be unsafe: after a failed sync, with a corrupt entry that the
log needs, or if a leader contradicts committed entries.

This process runs the log ``main``. The process of any other log runs the same code, with an `OtherLog`.
"""

from __future__ import annotations

import importlib
import random
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import structlog
import trio

from lanyinglog.errors import ConfigError, CorruptEntry, LanyingError, StorageFull, StoreError, Unavailable
from lanyinglog.format.routes import MAIN, NO_ROUTES, Routes
from lanyinglog.groups.group_census import GroupCensus
from lanyinglog.limits import Limits
from lanyinglog.log.applier import CHECKPOINT_ENTRIES
from lanyinglog.log.batcher import BatcherLimits
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.service import LogService
from lanyinglog.log.stage_latency import Stages, TimedBatcher
from lanyinglog.log.status import Figures, NodeEnvironment
from lanyinglog.machine.eras import elections
from lanyinglog.machine.members import Members
from lanyinglog.mqtt.leader.duties import run_mqtt_duties
from lanyinglog.mqtt.server.listener import MqttListener
from lanyinglog.net.address import Address, parse_address
from lanyinglog.net.child_calls import ChildChannel
from lanyinglog.net.inline_poll import InlinePoller
from lanyinglog.net.sockets import may_listen
from lanyinglog.net.tls.context import PublicTls, Tls, presented_certificate
from lanyinglog.node import gc_tuning, handshake
from lanyinglog.node.erasing import Erasing
from lanyinglog.node.handshake import PeerIdentity, Removed
from lanyinglog.node.health import Health
from lanyinglog.node.leadership import leave, return_to_preferred, transfer_when_full
from lanyinglog.node.log_output import configure_logging
from lanyinglog.node.logs.directories import log_directories
from lanyinglog.node.open_files import allow_files
from lanyinglog.node.peers import PeerNetwork
from lanyinglog.node.preflight import certified_hosts
from lanyinglog.node.rejoin import log_join_wait
from lanyinglog.node.settings import NodeConfig
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.engine import check_audited
from lanyinglog.raft.engine_guard import Diverged
from lanyinglog.session.context import ServerContext
from lanyinglog.session.listener import serve_clients
from lanyinglog.session.other_logs import addresses_in, serve_other_logs
from lanyinglog.session.registry import ClientRegistry
from lanyinglog.store.backup import MANIFEST_FILE
from lanyinglog.store.lmdb_store import LmdbStore

if TYPE_CHECKING:
    from lanyinglog.node.logs.other_log import OtherLog
    from lanyinglog.node.logs.supervisor import LogSupervisor

FILE_CHECK_S = 1.0
"""How often a node checks that its data file still exists."""
log = structlog.get_logger()


def run(config: NodeConfig, other: OtherLog | None = None) -> int:
    """Runs the node until it is told to stop. Returns the exit code."""
    configure_logging(config.log_format, **({} if other is None else {"log": other.name}))
    try:
        if not __debug__:
            raise ConfigError(_NO_ASSERTIONS)
        check_audited()
        allow_files()
        if config.web_listen or config.metrics_listen or config.metrics_tls_listen:
            importlib.import_module("lanyinglog.gateway.server")  # it takes 0.2 s, which would stall a running node
        elif config.mqtt_listen or config.mqtt_tls_listen:
            importlib.import_module("lanyinglog.gateway.internal_client")
        trio.run(_serve, config, other, strict_exception_groups=True)
    except (BaseExceptionGroup, LanyingError, OSError, Diverged, Removed) as error:
        return _exit_code(error, other)
    return 0


def _exit_code(error: BaseException, other: OtherLog | None = None) -> int:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    kind = type(error).__name__
    if not isinstance(error, Exception):
        raise error  # Ctrl-C, before anything handled it
    if other is not None:
        other.report_failure(error)
    if isinstance(error, Removed):
        log.info("node_removed", why=str(error))
        return 0
    if isinstance(error, OSError):
        log.error("node_stops", why=str(error), kind=kind, advice=_FAILED_WRITE)
    elif isinstance(error, CorruptEntry | Diverged | LanyingError):
        log.error("node_stops", why=str(error), kind=kind, advice=getattr(error, "advice", "see docs/log-events.md"))
    else:
        log.critical("node_stops", why=str(error), kind=kind, advice="report this line as a bug", exc_info=error)
    return 1


_FAILED_WRITE = (
    "check the disk (dmesg), then restart the node: it has acknowledged nothing that it could not sync, and the other"
    " nodes have that data"
)


_NO_ASSERTIONS = (
    "Python runs with -O or PYTHONOPTIMIZE, which removes the assertions that keep a node from damaging its log: start"
    " the node without them"
)


class _Listeners(NamedTuple):
    """The listeners by name. All but the first two are empty if they are not wanted."""

    clients: list[trio.SocketListener]
    peers: list[trio.SocketListener]
    metrics: list[trio.SocketListener]
    metrics_tls: list[trio.SocketListener]
    web: list[trio.SocketListener]
    mqtt: list[trio.SocketListener]
    mqtt_tls: list[trio.SocketListener]


async def _serve(config: NodeConfig, other: OtherLog | None = None) -> None:
    name = MAIN if other is None else other.name
    if other is None:
        log.info("settings", places=list(dict.fromkeys(config.sources.values())))
    tls = None
    if config.tls is not None:
        tls = Tls(
            config.tls,
            on_error=lambda why: log.warning("tls_not_renewed", why=why),
            renewed=lambda: _log_certificate(config, tls),
        )
        _log_certificate(config, tls)
    listeners = _Listeners(
        await _listen("client_listen", config.client_listen),
        await _listen("peer_listen", config.peer_listen),
        await _listen("metrics_listen", config.metrics_listen),
        await _listen("metrics_tls_listen", config.metrics_tls_listen),
        await _listen("web_listen", config.web_listen),
        await _listen("mqtt_listen", config.mqtt_listen),
        await _listen("mqtt_tls_listen", config.mqtt_tls_listen),
    )
    if (config.data / name / MANIFEST_FILE).exists():
        error = StoreError(f"{config.data / name} is a backup, and lacks this node's later votes and entries")
        error.advice = (
            "start the node with an empty directory, and the others send it the log; or create a new cluster from the"
            " backup with lanyinglog restore"
        )
        raise error
    store = LmdbStore.open(
        config.data / name,
        log=name,
        node=config.node,
        cluster=config.cluster,
        map_bytes=config.limits.store_bytes_max,
    )
    try:
        store.begin_wal()
        await _run_log(config, store, listeners, tls, other)
    finally:
        store.close()


async def _run_log(
    config: NodeConfig, store: LmdbStore, listeners: _Listeners, tls: Tls | None, other: OtherLog | None
) -> None:
    limits = config.limits
    client_address = _bound(config.advertised, listeners.clients)
    _finish_installation(store)
    stages = Stages(trio.current_time())
    renew = partial(_make_core, config, store, lambda peer: network.version_of(peer), stages, other)
    registry = ClientRegistry(limits.connections_max)
    web = None if config.web_listen is None else _bound(config.web_listen, listeners.web)
    health = Health(
        config.data if other is None else config.data / other.name,
        connections_max=limits.connections_max,
        connections=registry.__len__,
        web=web,
        timing=_timing(config),
        stages=stages,
    )
    driver = Driver(
        core=renew(),
        store=store,
        send=lambda to, message: network.send(to, message),
        renew=renew,
        wrote=health.wrote,
        stages=stages,
        members_changed=lambda members, departed: network.set_peers(_peer_addresses(config, members), departed),
    )
    among_peers = config if other is None else other.config_for_peers
    network: PeerNetwork = _make_network(among_peers, driver, client_address, _web_address(config, listeners), tls)
    environment = NodeEnvironment(
        own_client=client_address,
        own_peer=str(config.peers[config.node]),
        client_of=network.clients.get,
        connected=network.is_connected,
        health=lambda: health.report() | {"peers_heard_ns": network.heard_ns()},
        zone_of=network.zones.get,
        round_trip_ms=network.round_trip_ms,
        listens=[Address(*one.socket.getsockname()[:2]) for one in (*listeners.clients, *listeners.peers)],
        peer_of=network.advertised_by,
        may_listen=may_listen,
        first_routes=NO_ROUTES if other is None else Routes(other.assignment.parts),
    )
    service = LogService(MAIN if other is None else other.name, driver=driver, store=store, environment=environment)
    gc_tuning.settle()
    async with trio.open_nursery() as nursery:
        attend = await nursery.start(InlinePoller().run)
        nursery.start_soon(health.loop_lag.run)
        nursery.start_soon(driver.run)
        nursery.start_soon(network.run, listeners.peers, attend)
        nursery.start_soon(transfer_when_full, driver, service.admin)
        if other is None:
            nursery.start_soon(return_to_preferred, driver, service.admin, network.preferred.get)
        nursery.start_soon(_watch_file, store)
        erasing = Erasing(store, driver)
        nursery.start_soon(erasing.run)
        health.optional["erased_seq"] = lambda: erasing.erased_seq
        nursery.start_soon(log_join_wait, lambda: driver.core.replica)
        nursery.start_soon(service.admin.scrub, limits.scrub_bytes_s_max)
        nursery.start_soon(service.maintain_index)
        nursery.start_soon(run_mqtt_duties, service)
        serve = partial(serve_clients, listeners.clients, service, node=config.node, cluster=config.cluster)
        serve = partial(
            serve, limits=limits, tls=tls, registry=registry, attend=attend, token_leeway_s=config.token_leeway_s
        )
        if other is not None:
            serve = partial(serve, authenticator=await other.follow_keys(nursery, tls))
        context: ServerContext = await nursery.start(
            partial(serve, is_open=config.web_open, secret=config.secret, web_addresses=network.web_addresses)
        )
        nursery.start_soon(context.authenticator.issuers.run)
        mqtt = _serve_mqtt(config, listeners, context, nursery, tls)
        health.mqtt = partial(_mqtt_report, config, listeners, mqtt)
        health.optional["edges"] = context.edges.__len__
        other_logs = _OtherLogs(_as_bound(config, listeners), driver, service, network, health)
        if other is None:
            nursery.start_soon(other_logs.run)
            nursery.start_soon(serve_other_logs, context, config.secret, tls, partial(addresses_in, service.reader))
        else:
            other.start(nursery, context, driver, service.admin)
        figures = partial(_figures, driver, context, health, tls)
        census = GroupCensus(service.reader, context.coordinator, context.authenticator.is_end_user)
        nursery.start_soon(census.run)
        if other is not None:
            other.handlers |= {one: partial(_answer_node, one, figures, census) for one in ("metrics", "why_not_ready")}
        if listeners.metrics or listeners.metrics_tls:
            nursery.start_soon(_serve_metrics, listeners, tls, context, figures, census, mqtt, other_logs)
        if listeners.web:
            nursery.start_soon(_serve_web, listeners.web, context, tls, config)
        log.info("ready", node=config.node, client=client_address, peer=str(config.peers[config.node]))
        await _wait_for_stop(config)
        async with trio.open_nursery() as stopping:
            stopping.start_soon(other_logs.stop)
            await mqtt.stop()
            await leave(service.admin)
        nursery.cancel_scope.cancel()
    await _final_checkpoint(driver, store)


class _OtherLogs:
    """Starts the supervisor when the node first needs one. A cluster of one log never imports it."""

    def __init__(
        self, config: NodeConfig, driver: Driver, service: LogService, network: PeerNetwork, health: Health
    ) -> None:
        self._config, self._driver, self._reader, self._network = config, driver, service.reader, network
        self._health = health
        self._is_stopping = False
        self.supervisor: LogSupervisor | None = None

    async def run(self) -> None:
        if not log_directories(self._config.data):
            await self._reader.wait_routes(NO_ROUTES)
        from lanyinglog.node.logs.supervisor import LogSupervisor

        self.supervisor = LogSupervisor(self._config, self._driver, self._reader, self._network, self._peers)
        self._health.optional["logs"] = self.supervisor.report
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

    def _peers(self) -> dict[str, Address]:
        return _peer_addresses(self._config, self._driver.core.members)

    async def stop(self) -> None:
        self._is_stopping = True
        if self.supervisor is not None:
            await self.supervisor.stop()


def _as_bound(config: NodeConfig, listeners: _Listeners) -> NodeConfig:
    """``config`` with the ports that the kernel chose, if any was 0."""
    client, peer = (
        Address(address.host, address.port or bound[0].socket.getsockname()[1])
        for address, bound in ((config.client_listen, listeners.clients), (config.peer_listen, listeners.peers))
    )
    peers = {name: address if address.port else peer for name, address in config.peers.items()}
    return replace(config, client_listen=client, peer_listen=peer, peers=peers)


async def _final_checkpoint(driver: Driver, store: LmdbStore) -> None:
    with trio.CancelScope(shield=True), trio.move_on_after(5):
        await driver.finish()
        with suppress(StorageFull):  # the next start reads the wal
            store.fold()


def _log_certificate(config: NodeConfig, tls: Tls | None) -> None:
    """Logs the node's certificate, and warns if others will reject it, which otherwise only their logs would show."""
    assert config.tls is not None and tls is not None
    file, source = str(config.tls.cert), config.sources.get("tls_cert")
    try:
        certificate = tls.nodes[config.node] = presented_certificate(config.tls)
        log.info("certificate", names=certificate.names, ends=certificate.ends.isoformat(), file=file, place=source)
        for host in certified_hosts(config):
            presented_certificate(config.tls, host)
    except ConfigError as error:
        log.warning("certificate_unfit", why=error.message, file=file, place=source)


def _figures(driver: Driver, context: ServerContext, health: Health, tls: Tls | None) -> Figures:
    core = driver.core
    batches, waiting_bytes = core.batcher.waiting
    return Figures(
        context.reader.status(),
        connections=len(context.registry),
        waiting_batches=batches,
        waiting_bytes=waiting_bytes,
        appended_bytes=core.applier.machine.end_bytes,
        kept_bytes=core.applier.trimmer.bytes_kept,
        writes=health.write_times,
        loop_lag=health.loop_lag.lag,
        loop_lag_cpu=health.loop_lag.cpu,
        stages=driver.stages.times,
        rejections=context.authenticator.rejections.counts,
        certificate_ends=None if tls is None else tls.ends(context.node),
        tables=list(core.applier.tables.sizes.values()),
        edges=context.edges.rows(),
    )


async def _serve_metrics(
    listeners: _Listeners,
    tls: Tls | None,
    context: ServerContext,
    read: Callable[[], Figures],
    census: GroupCensus,
    mqtt: MqttListener,
    other_logs: _OtherLogs,
) -> None:
    from lanyinglog.gateway import metrics, metrics_port, server
    from lanyinglog.mqtt.server.metrics import MqttCollector

    for bound in filter(None, (listeners.metrics, listeners.metrics_tls)):
        log.info("metrics_served", at=str(Address(*bound[0].socket.getsockname()[:2])))
    pages = metrics.routes(read, MqttCollector(mqtt), ask_logs=other_logs.ask, ask_groups=census.newest)
    async with trio.open_nursery() as nursery:
        if listeners.metrics:
            nursery.start_soon(partial(server.serve_web, listeners.metrics, context, only=pages))
        if listeners.metrics_tls and tls is not None:
            nursery.start_soon(metrics_port.serve_tls_pages, listeners.metrics_tls, pages, tls)


async def _answer_node(name: str, read: Callable[[], Figures], census: GroupCensus) -> object:
    """Answers a call from the node's metrics port. It imports in a thread, so that this log is not stalled."""
    metrics = await trio.to_thread.run_sync(importlib.import_module, "lanyinglog.gateway.metrics")
    return await metrics.answers(read, census.newest)[name]()


async def _serve_web(
    listeners: Sequence[trio.SocketListener], context: ServerContext, tls: Tls | None, config: NodeConfig
) -> None:
    from lanyinglog.gateway.server import serve_web

    log.info("web_served", at=str(Address(*listeners[0].socket.getsockname()[:2])))
    await serve_web(listeners, context, tls, config.web_origins, config.secret or b"", config.web_proxy_hops)


def _serve_mqtt(
    config: NodeConfig, listeners: _Listeners, context: ServerContext, nursery: trio.Nursery, tls: Tls | None
) -> MqttListener:
    mqtt = MqttListener(context, nursery, tls, is_open=config.mqtt_open)
    mqtt.listen(listeners.mqtt)
    if listeners.mqtt_tls and config.mqtt_tls_cert and config.mqtt_tls_key:
        public = PublicTls(
            config.mqtt_tls_cert,
            config.mqtt_tls_key,
            None if config.tls is None else config.tls.ca,
            on_error=lambda why: log.warning("tls_not_renewed", why=why),
        )
        mqtt.listen(listeners.mqtt_tls, public)
    for bound, is_tls in ((listeners.mqtt, False), (listeners.mqtt_tls, True)):
        if bound:
            log.info("mqtt_served", at=str(Address(*bound[0].socket.getsockname()[:2])), tls=is_tls)
    return mqtt


def _mqtt_report(config: NodeConfig, listeners: _Listeners, mqtt: MqttListener) -> dict[str, object]:
    return {
        "address": None if config.mqtt_listen is None else _bound(config.mqtt_listen, listeners.mqtt),
        "tls_address": None if config.mqtt_tls_listen is None else _bound(config.mqtt_tls_listen, listeners.mqtt_tls),
        "certificate_ends": None if mqtt.public_tls is None else mqtt.public_tls.expiry_s,
        **mqtt.report(),
    }


def _make_network(
    config: NodeConfig, driver: Driver, client_address: str, web_address: str | None, tls: Tls | None
) -> PeerNetwork:
    own_peer, term = str(config.peers[config.node]), driver.core.replica.engine.term
    network = PeerNetwork(
        identity=PeerIdentity(
            config.node,
            config.cluster,
            client_address,
            own_peer,
            config.secret,
            versions=handshake.PEER_VERSIONS,
            zone=config.zone,
            preferred=config.preferred,
            web=web_address,
            era=term - elections(term),
        ),
        peers=_peer_addresses(config, driver.core.members),
        queue_bytes_max=config.limits.peer_outbox_bytes_max,
        receive=driver.receive,
        link_changed=driver.peer_link_changed,
        heard=driver.heard,
        has_capacity=driver.may_hear,
        wait_capacity=driver.wait_unwritten,
        level=lambda: driver.core.applier.machine.level,
        tls=tls,
    )
    network.set_peers(_peer_addresses(config, driver.core.members), driver.core.departed)
    network.clients.update({name: str(address) for name, address in config.clients.items()})
    return network


def _web_address(config: NodeConfig, listeners: _Listeners) -> str | None:
    """The web address to advertise, or None if browsers can't use it directly: a loopback address would mean a
    different machine to those of remote peers.
    """
    web = config.web_listen
    if web is None or web.is_wildcard:
        return None
    if web.is_loopback and not config.peers[config.node].is_loopback:
        return None
    return _bound(web, listeners.web).replace("localhost", "127.0.0.1")


def _make_core(
    config: NodeConfig,
    store: LmdbStore,
    version_of: Callable[[str], int],
    stages: Stages,
    other: OtherLog | None = None,
) -> LogCore:
    """Creates the core for the log in ``store``, with per-stage latency measurement."""
    core = LogCore(
        node=config.node,
        members=_initial_members(config) if other is None else other.first_members,
        store=store,
        timing=_timing(config),
        uniform=random.Random().uniform,  # seeded by the OS, so that nodes' timeouts differ
        now=trio.current_time(),
        batcher=TimedBatcher(_batcher_limits(config.limits), stages),
        cache_bytes_max=config.limits.hot_cache_bytes_max,
        catch_up_bytes_s=config.limits.catch_up_bytes_s_max,
        newcomer=not store.joined(),
        version_of=version_of,
        founding=None if other is None else other.assignment.founding,
        # A checkpoint slows its write. Jitter keeps the nodes from checkpointing together, which would delay acks.
        checkpoint_entries=CHECKPOINT_ENTRIES - random.randrange(CHECKPOINT_ENTRIES // 4),
    )
    if other is not None:
        core.applier.machine.logs.all_routes = other.all_routes
    return core


def _timing(config: NodeConfig) -> ElectionTiming:
    return ElectionTiming(config.heartbeat_s, config.election_timeout_s)


def _initial_members(config: NodeConfig) -> Members:
    """The members in the settings, which count until the log has some. A node that is still to join is left out."""
    peers = {name: str(address) for name, address in config.peers.items()}
    if config.join:
        del peers[config.node]
    return Members.of(peers)


def _peer_addresses(config: NodeConfig, members: Members) -> dict[str, Address]:
    """The members' peer addresses. Those in the settings override the log's, because the operator can change them."""
    known = {name: parse_address(f"members.{name}", member.peer) for name, member in members.table.items()}
    return {name: config.peers.get(name, address) for name, address in known.items()}


def _finish_installation(store: LmdbStore) -> None:
    """Completes a snapshot installation that the previous process left unfinished. It needs no other node."""
    if store.installing():
        log.info("snapshot_installed")
    while store.install_step():
        pass


def _batcher_limits(limits: Limits) -> BatcherLimits:
    return BatcherLimits(
        backpressure_bytes=limits.queue_bytes_max,
        backpressure_batches=limits.queue_batches_max,
        entry_bytes_max=limits.entry_bytes_max,
        entries_in_flight_max=limits.entries_inflight_max,
    )


async def _watch_file(store: LmdbStore) -> None:
    """Stops a node whose data file was deleted. An idle node would not notice, and would hold its ports forever."""
    while True:
        store.check_file()
        await trio.sleep(FILE_CHECK_S)


async def _wait_for_stop(config: NodeConfig) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        await anext(signals)
    log.info("stopping", node=config.node)


async def _listen(key: str, address: Address | None) -> list[trio.SocketListener]:
    try:
        return [] if address is None else await trio.open_tcp_listeners(address.port, host=address.host)
    except OSError as error:
        raise ConfigError(f"{key}: can't listen on {address}: {error}") from error


def _bound(address: Address, listeners: Sequence[trio.SocketListener]) -> str:
    """The address, with the port that the kernel chose if it was 0."""
    return str(Address(address.host, address.port or listeners[0].socket.getsockname()[1]))
