"""One serving process of an edge: a node's sessions, gateway and MQTT server, on logs that it follows (`remote`).

It listens once it has the state of ``main``, since it can't authenticate anybody before. From then on it never gives up
on the cluster. While it is cut off, it fails ``/ready``, and disconnects and refuses clients.

To stop, it drains its web port (`net.drain`). Then it refuses new writes, waits for the outcomes of those that it has
forwarded, and sends each client `ShuttingDown`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import structlog
import trio

from lanyinglog.access.authenticator import Authenticator, WhenCutOff
from lanyinglog.edge.answers import ProcessAnswers
from lanyinglog.edge.ports import Sockets, listen
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.errors import BadToken, ConfigError, LanyingError
from lanyinglog.gateway.server import serve_web
from lanyinglog.mqtt.server.listener import MqttListener
from lanyinglog.net.inline_poll import InlinePoller
from lanyinglog.net.loop_budget import LoopBudget
from lanyinglog.net.peer_proof import peer_proof
from lanyinglog.net.tls.context import Tls
from lanyinglog.process import gc_tuning
from lanyinglog.process.lifetime import run_until_signal
from lanyinglog.process.listeners import mqtt_tls, warn_not_renewed
from lanyinglog.process.watchdog import Watchdog, overload_probe
from lanyinglog.remote.log import RemoteLog
from lanyinglog.remote.node_link import PeerCredentials
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.session.context import RemoteContext
from lanyinglog.session.listener import serve_context
from lanyinglog.session.other_logs import serve_other_logs
from lanyinglog.session.poller import Poller
from lanyinglog.session.registry import ClientRegistry
from lanyinglog.tasks.racing import race
from lanyinglog.wire.requests import DEFAULT_LOG

ANSWERS_S_MAX = 2.0
"""How long a stopping edge waits for the leader's answers to what it has forwarded."""
CLOSING_S_MAX = 3.0
"""How long it then takes to tell its clients, at 0.4 ms each. The rest see only a close, and reconnect all the same."""

log = structlog.get_logger()


class EdgeProcess:
    """One process of an edge, which serves clients at ``sockets``. A child of the supervisor has a ``number``, and
    takes its feeds from ``relay``.
    """

    def __init__(
        self, config: EdgeConfig, sockets: Sockets, *, number: int | None = None, relay: Path | None = None
    ) -> None:
        self._config, self._sockets, self._relay = config, sockets, relay
        self.name = config.name if number is None else f"{config.name}-{number}"
        self.credentials = credentials_of(config, self.name)
        self.context: RemoteContext | None = None
        """None until it serves."""
        self.main: RemoteReader | None = None
        self.before_closing: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """The last thing that is sure to run in a process that stops."""
        self.answers = ProcessAnswers(number or 1, has_metrics=bool(config.metrics_ports))

    async def run(self, stop: trio.Event) -> None:
        """Serves until ``stop`` is set. Raises `ConfigError` if the nodes refuse the edge at its start."""
        LoopBudget().install()
        config = self._config
        reader = self.main = RemoteReader(
            DEFAULT_LOG,
            lambda: config.servers,
            self.credentials,
            relay=self._relay,
            ring_bytes_max=config.limits.hot_cache_bytes_max,
        )
        main = RemoteLog(reader, config.limits)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(main.run)
            await race(partial(wait_for_feed, reader), stop.wait)
            if not stop.is_set():
                await self._serve(main, stop)
            nursery.cancel_scope.cancel()

    async def _serve(self, main: RemoteLog, stop: trio.Event) -> None:
        config, tls = self._config, self.credentials.tls
        context = self._make_context(main)
        main.proposer.connect()
        gc_tuning.settle()
        async with trio.open_nursery() as nursery:
            attend = await nursery.start(InlinePoller().run)
            await nursery.start(serve_other_logs, context, config.secret, tls, main.reader.servers_of, self._relay)
            await nursery.start(
                serve_context, listen(self._sockets, "client_listen"), context, tls, config.secret, attend
            )
            nursery.start_soon(context.authenticator.issuers.run)
            mqtt = MqttListener(context, nursery, tls, is_open=config.mqtt_open, unaltered=config.mqtt_unaltered)
            mqtt.listen(listen(self._sockets, "mqtt_listen"))
            mqtt.listen(listen(self._sockets, "mqtt_tls_listen"), mqtt_tls(config))
            web = listen(self._sockets, "web_listen")
            if web:
                nursery.start_soon(
                    serve_web, web, context, tls, config.web_origins, config.secret or b"", config.web_proxy_hops
                )
            self.context = context
            watchdog = Watchdog({"requests": overload_probe(context.authenticator.rejections.counts)})
            nursery.start_soon(watchdog.run)
            self.answers.serve(context, mqtt, watchdog)
            if self._relay is None:
                log_ready(config)
            await stop.wait()
            await context.drain.run(config.drain_s)
            await mqtt.stop()
            with trio.move_on_after(ANSWERS_S_MAX):
                async with trio.open_nursery() as finishing:
                    for log_context in (context, *context.logs.contexts):
                        assert log_context.remote is not None
                        finishing.start_soon(log_context.remote.proposer.finish)
            await self.before_closing()
            # In a thread, because a cancellation has no deadline. An edge has nothing to save.
            deadline = threading.Timer(CLOSING_S_MAX, os._exit, [0])
            deadline.daemon = True
            deadline.start()
            nursery.cancel_scope.cancel()

    def _make_context(self, main: RemoteLog) -> RemoteContext:
        config, cluster = self._config, main.reader.cluster
        authenticator = Authenticator(
            main,
            cluster,
            is_open=config.web_open,
            tls=self.credentials.tls,
            leeway_s=config.token_leeway_s,
            when_cut_off=WhenCutOff.DISCONNECT,
        )
        registry = ClientRegistry(config.limits.connections_max)
        registry.serves_all_accounts = config.open_network
        return RemoteContext(
            main,
            authenticator,
            self.name,
            cluster,
            config.limits,
            Poller.make(),
            registry,
            is_edge=True,
            has_slow_link=config.slow_link,
        )


def credentials_of(config: EdgeConfig, name: str) -> PeerCredentials:
    tls = None
    if config.tls is not None:
        tls = Tls(config.tls, on_error=warn_not_renewed)
        tls.proof = peer_proof(config.secret)
    return PeerCredentials(config.secret, tls, name, config.slow_link)


async def wait_for_feed(reader: RemoteReader) -> None:
    """Waits for the first state. Raises `ConfigError` if a node refuses the edge, which no retry would change."""
    while True:
        with trio.move_on_after(0.1):
            return await reader.wait_state()
        if isinstance(reader.problem, BadToken):
            raise ConfigError(f"the cluster does not admit this edge: {reader.problem.message}")


def log_ready(config: EdgeConfig) -> None:
    ports = {key.removesuffix("_listen"): str(address) for key, address in config.shared_ports.items()}
    log.info("edge_ready", edge=config.name, processes=config.processes, **ports)


def run_until_stopped(serve: Callable[[trio.Event], Awaitable[None]]) -> int:
    """Runs ``serve`` with an event that SIGTERM or Ctrl-C sets. Logs what ends it otherwise. Returns the exit code."""
    try:
        run_until_signal(serve, on_signal=lambda: log.info("edge_stopping"))
    except Exception as error:
        kind = type(error).__name__
        if isinstance(error, LanyingError):
            log.error("edge_stops", why=str(error), kind=kind, advice=error.advice)
        else:
            log.critical("edge_stops", why=str(error), kind=kind, advice="report this line as a bug", exc_info=error)
        return 1
    return 0
