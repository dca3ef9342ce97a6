"""What the process of a log other than ``main`` does besides being a node (`node.node`).

It takes its keys from ``main``, over a feed without messages. While ``main`` has no leader it goes on with the keys
that it has, but after two election timeouts it admits no more tokens, since it may have missed their revocation.

It also hands its leadership to the node that its supervisor names, so that the leaders of all logs are spread.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import trio

from lanyinglog.access.authenticator import Authenticator, WhenCutOff
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.routes import MAIN, NO_ROUTES, Routes
from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.driver import Driver
from lanyinglog.log.remote.log import RemoteLog
from lanyinglog.log.remote.node_link import PeerCredentials
from lanyinglog.log.remote.reader import RemoteReader
from lanyinglog.machine.access import Access, Key
from lanyinglog.machine.members import Members
from lanyinglog.net.child_calls import answer_parent
from lanyinglog.net.tls.context import Tls
from lanyinglog.node.leadership import AssignedLeader, transfer
from lanyinglog.node.logs.assignment import LogAssignment
from lanyinglog.session.context import ServerContext

LEADER_CHECK_S = 0.25
KEYS_WAIT_S = 1.0
"""How long the log waits for its keys before it accepts clients. Until it has them, it admits no tokens."""
_OF_MAIN = ("keys", "key_set", "key_remove", "key_revoke", "tables", "mqtt_sessions", "mqtt_remove")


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
        return super().hosts or frozenset(one.host for one in (*config.peers.values(), *config.clients.values()))


class OtherLog:
    def __init__(self, assignment: LogAssignment, channel_fd: int) -> None:
        self.assignment = assignment
        self.name = assignment.name
        config = assignment.config
        self.first_members = Members.of({name: str(config.peers[name]) for name in assignment.founders})
        self.config_for_peers = replace(config, cluster=f"{config.cluster}/{self.name}/{assignment.route.id}")
        """With the log's id in the cluster's name, so that a process of a removed log is refused as a peer."""
        self.handlers: dict[str, Callable[..., Awaitable[Any]]] = {"prefer": self._prefer}
        """The calls that the supervisor can make."""
        self._channel_fd = channel_fd
        self._leader = AssignedLeader()
        self._main: RemoteReader | None = None

    def all_routes(self) -> Routes:
        """The cluster's routes, as far as this process has heard."""
        return NO_ROUTES if self._main is None else self._main.routes

    async def follow_keys(self, nursery: trio.Nursery, tls: Tls | None) -> Authenticator:
        """Starts to follow ``main``, and returns the authenticator for this log's clients."""
        config = self.assignment.config
        credentials = PeerCredentials(config.secret, tls, f"{config.node}-{self.name}")
        reader = self._main = _MainReader(self.assignment, credentials)
        main = RemoteLog(reader, config.limits)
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

    def start(self, nursery: trio.Nursery, context: ServerContext, driver: Driver, admin: LogAdmin) -> None:
        """Call it once the log serves clients."""
        context.operations = {**context.operations, **dict.fromkeys(_OF_MAIN, self._refuse)}
        nursery.start_soon(self._answer_supervisor)
        nursery.start_soon(self._hand_over, driver, admin)

    def report_failure(self, error: Exception) -> None:
        """Tells the supervisor why this process ends."""
        if isinstance(error, ConfigError) and isinstance(error.__cause__, OSError):
            offset = self.assignment.route.port_offset
            error.advice = f"free that port: the log {self.name} listens at the node's ports plus {offset}"
        with suppress(OSError):  # the supervisor is gone
            os.write(1, str(error).encode(errors="replace"))

    async def _refuse(self, **arguments: object) -> dict[str, Any]:
        raise BadRequest(f"keys, tables and MQTT sessions are in the log main, not in {self.name}")

    async def _answer_supervisor(self) -> None:
        await answer_parent(self._channel_fd, self.handlers)
        signal.raise_signal(signal.SIGTERM)

    async def _prefer(self, node: str | None) -> None:
        self._leader.assign(node)

    async def _hand_over(self, driver: Driver, admin: LogAdmin) -> None:
        while True:
            await trio.sleep(LEADER_CHECK_S)
            if (successor := self._leader.successor(driver.core.replica, trio.current_time())) is not None:
                await transfer(admin, "the leaders of the logs are spread over the nodes", successor)
