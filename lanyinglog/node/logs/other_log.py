"""Assembles and runs the process of a log other than ``main``, from the same `LogServer`.

It takes its keys from ``main``, over a feed without messages. While ``main`` has no leader it goes on with the keys
that it has, but after two election timeouts it admits no more tokens, since it may have missed their revocation.

It also hands its leadership to the node that its supervisor names, so that the leaders of all logs are spread.
"""

from __future__ import annotations

import importlib
import os
import signal
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from lanyinglog.access.authenticator import Authenticator, WhenCutOff
from lanyinglog.errors import BadRequest, Busy, ConfigError, LanyingError
from lanyinglog.format.routes import MAIN, NO_ROUTES, LogRoute, Routes
from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.driver import Driver
from lanyinglog.machine.members import Members
from lanyinglog.machine.tokens.access import Access
from lanyinglog.machine.tokens.key import Key
from lanyinglog.net.tls.context import Tls
from lanyinglog.node.leadership import AssignedLeader, transfer
from lanyinglog.node.log_server import LogServer, LogSetup, open_log, run_log
from lanyinglog.node.logs.assignment import LogAssignment
from lanyinglog.node.settings import NodeConfig
from lanyinglog.process.child_calls import answer_parent
from lanyinglog.process.log_output import configure_logging
from lanyinglog.remote.log import RemoteLog
from lanyinglog.remote.node_link import PeerCredentials
from lanyinglog.remote.reader import RemoteReader

LEADER_CHECK_S = 0.25
KEYS_WAIT_S = 1.0
"""How long the log waits for its keys before it accepts clients. Until it has them, it admits no tokens."""
MAIN_PING_S = 0.1
_OF_LOGINS = ("logins", "login_set", "login_import", "login_remove")
_OF_MQTT = ("mqtt_sessions", "mqtt_remove", "mqtt_flush")
_OF_MAIN = ("keys", "key_set", "key_remove", "key_revoke", "tables", "table_set", *_OF_MQTT)


class _MainReader(RemoteReader):
    """Follows ``main`` without its messages. A feed needs a leader, so until there is one, it has the node's rules for
    certificates. Otherwise a log that restarts while ``main`` has no leader could serve no client.
    """

    def __init__(self, assignment: LogAssignment, credentials: PeerCredentials) -> None:
        super().__init__(MAIN, lambda: assignment.main_clients, credentials, messages=False)
        self._assignment = assignment
        self._first_rules = Access()
        self._first_rules.keys.update({name: Key.of(rule) for name, rule in (assignment.rules or {}).items()})

    @property
    def has_state(self) -> bool:
        return super().has_state or self._assignment.rules is not None

    @property
    def access(self) -> Access:
        return super().access if super().has_state else self._first_rules

    @property
    def hosts(self) -> frozenset[str]:
        config = self._assignment.config
        return super().hosts or frozenset(
            address.host for address in (*config.peers.values(), *config.clients.values())
        )

    async def wait_beyond(self, seq: int) -> None:
        """Waits until ``main`` has a message after ``seq``, and pings it meanwhile. Only the answer to a ping has the
        last seq. Pings are frequent while rooms wait for their changes.
        """
        while self.last_seq <= seq:
            with trio.move_on_after(MAIN_PING_S):
                await self.refresh()
                await super().wait_beyond(seq)


def peer_cluster(config: NodeConfig, route: LogRoute) -> str:
    """The cluster's name in a log's peer handshake. It has the log's id, to refuse the processes of a removed log."""
    return f"{config.cluster}/{route.name}/{route.id}"


def run(assignment: LogAssignment, channel_fd: int) -> int:
    """Runs the log until it is told to stop. Returns the exit code."""
    configure_logging(assignment.config.log_format, log=assignment.name)
    other = _OtherLog(assignment, channel_fd)
    return run_log(other.serve, on_failure=other.report_failure)


class _OtherLog:
    def __init__(self, assignment: LogAssignment, channel_fd: int) -> None:
        self._assignment = assignment
        self._name = assignment.name
        self._channel_fd = channel_fd
        self._leader = AssignedLeader()
        self._main: RemoteLog | None = None
        self._is_drill: bool | None = None

    async def serve(self) -> None:
        assignment, config = self._assignment, self._assignment.config
        setup = LogSetup(
            name=self._name,
            directory=config.data / self._name,
            peer_cluster=peer_cluster(config, assignment.route),
            first_members=Members.of({name: str(config.peers[name]) for name in assignment.founders}),
            listed={name: peer for name, peer in config.peers.items() if name in assignment.route.nodes},
            has_existed=assignment.has_begun,
            first_routes=Routes(assignment.parts),
            founding=assignment.founding,
            all_routes=self._all_routes,
            is_drill=lambda: self._is_drill,
        )
        async with open_log(config, setup) as server:
            await server.serve_clients(await self._follow_keys(server.nursery, server.tls))
            refused = dict.fromkeys((*_OF_MAIN, *_OF_LOGINS), self._refuse)
            passed_on = {verb: partial(self._pass_to_main, verb) for verb in ("retained_purge", "mqtt_copies_delete")}
            server.context.operations = {**server.context.operations, **refused, **passed_on}
            server.nursery.start_soon(self._answer_supervisor, server)
            server.nursery.start_soon(self._hand_over, server.driver, server.service.admin)
            await server.wait_for_stop()
            await server.hand_over()

    def _all_routes(self) -> Routes:
        """The cluster's routes, as far as this process has heard."""
        return NO_ROUTES if self._main is None else self._main.reader.routes

    async def _follow_keys(self, nursery: trio.Nursery, tls: Tls | None) -> Authenticator:
        """Starts to follow ``main``, and returns the authenticator for this log's clients."""
        config = self._assignment.config
        credentials = PeerCredentials(config.secret, tls, f"{config.node}-{self._name}")
        reader = _MainReader(self._assignment, credentials)
        main = self._main = RemoteLog(reader, config.limits)
        nursery.start_soon(main.run)
        with trio.move_on_after(KEYS_WAIT_S):
            await reader.wait_state()
        return Authenticator(
            main,
            config.cluster,
            is_open=config.web_open,
            tls=tls,
            leeway_s=config.token_leeway_s,
            secret=config.secret,
            when_cut_off=WhenCutOff.REFUSE_TOKENS,
        )

    def report_failure(self, error: Exception) -> None:
        """Tells the supervisor why this process ends."""
        if isinstance(error, ConfigError) and isinstance(error.__cause__, OSError):
            offset = self._assignment.route.port_offset
            error.advice = f"free that port: the log {self._name} listens at the node's ports plus {offset}"
        with suppress(OSError):  # the supervisor is gone
            os.write(1, str(error).encode(errors="replace"))

    async def _refuse(self, **arguments: object) -> dict[str, Any]:
        raise BadRequest(f"keys, tables and MQTT sessions are in the log main, not in {self._name}")

    async def _pass_to_main(self, verb: str, /, **arguments: object) -> dict[str, Any]:
        """Passes the operation ``verb`` to ``main``, which has the retained messages of all logs."""
        assert self._main is not None
        try:
            return await self._main.proposer.operation(verb, **arguments)
        except BadRequest:
            raise
        except LanyingError as error:  # its hint would send the client to main
            raise Busy(f"the log main has not deleted the retained messages yet: {error.message}") from error

    async def _answer_supervisor(self, server: LogServer) -> None:
        monitoring = {name: partial(_answer_monitoring, name, server) for name in ("metrics", "why_not_ready")}
        await answer_parent(self._channel_fd, {"prefer": partial(self._prefer, server.driver), **monitoring})
        signal.raise_signal(signal.SIGTERM)

    async def _prefer(self, driver: Driver, node: str | None, is_drill: bool | None) -> bool:
        """Notes that ``node`` should lead this log, and whether the cluster is a drill. Returns whether the log has
        committed an entry, which the supervisor has ``main`` record.
        """
        self._is_drill = is_drill
        self._leader.assign(node)
        return driver.machine.logs.own != MAIN

    async def _hand_over(self, driver: Driver, admin: LogAdmin) -> None:
        while True:
            await trio.sleep(LEADER_CHECK_S)
            if (successor := self._leader.successor(driver.replica, trio.current_time())) is not None:
                await transfer(admin, "the leaders of the logs are spread over the nodes", successor)


async def _answer_monitoring(name: str, server: LogServer) -> object:
    """Answers a call from the node's metrics port. It imports in a thread, so that this log is not stalled."""
    metrics = await trio.to_thread.run_sync(importlib.import_module, "lanyinglog.gateway.metrics.metrics")
    return await metrics.answers(server.figures, server.census.newest)[name]()
