"""Finds the leader of a log by polling all of its servers concurrently.

A hung server delays no other, so writes resume as soon as a leader is elected (P9). All clients of a cluster search at
the same time, and a new connection costs a node far more than a status request. So each server is polled on one
connection, and that is the one on which the client continues.
"""

from __future__ import annotations

from typing import NamedTuple

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.closing import raise_closed
from lanyinglog.client.network.connection import Channel, NodeConnection
from lanyinglog.client.network.dialling import NodeDialler, first_opened
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.node_table import SERVERS_MAX
from lanyinglog.errors import LanyingError, Unavailable, UnknownLog, UnsupportedVersion
from lanyinglog.net.address import Address
from lanyinglog.tasks.backoff import Backoff


async def why_not_leader(servers: NodeDialler, conn: Channel, within_s: float) -> ConnectionLost | None:
    """Asks the node for its status. Returns None if it leads."""
    status = await servers.learn_members(conn, within_s)
    if status.get("role") == "leader":
        return None
    if conn.welcome.edge:
        why = f"the edge {conn.address} can't serve the log {servers.log}: {status.get('catch_up')}"
        return ConnectionLost(why, FailureKind.NO_LEADER)
    return _redirect(servers, conn.address, status.get("leader_client"))


def _redirect(servers: NodeDialler, follower: Address, leader: object) -> ConnectionLost:
    if not leader:
        return ConnectionLost(f"{follower} knows no leader", FailureKind.NO_LEADER)
    servers.nodes.named_leader = servers.nodes.learn(leader)
    return ConnectionLost(f"{follower} redirects to {leader}", FailureKind.NOT_LEADER)


class HeadStart(NamedTuple):
    """The servers that a search tries first. The ``favourites`` are tried alone for ``seconds``, or until one of them
    has failed.
    """

    favourites: tuple[Address, ...] = ()
    seconds: float = 0.0


class LeaderSearch:
    """One search for the leader, which polls all servers and ends with the first success."""

    def __init__(self, servers: NodeDialler, head_start: HeadStart) -> None:
        self._servers = servers
        self._nodes = servers.nodes
        self._head_start = head_start
        self._polled: set[Address] = set()
        self._found: list[NodeConnection] = []
        self._error: LanyingError | None = None
        self._favourite_has_failed = anyio.Event()
        self._tasks: TaskGroup

    async def run(self) -> NodeConnection | None:
        """Returns a connection to the leader, or None if all its addresses have been replaced meanwhile, as those of a
        log that is created again are.

        Raises `UnsupportedVersion` or `UnknownLog` if no node could ever serve this client.
        """
        found = await first_opened(self._found, self._poll_all)
        if found is not None:
            self._nodes.note_leader(found.address)
        elif self._error is not None:
            raise self._error
        return found

    async def _poll_all(self) -> None:
        async with anyio.create_task_group() as self._tasks:
            self._poll_new_servers()

    def _poll_new_servers(self) -> None:
        for address in self._nodes.addresses:
            if address not in self._polled and len(self._polled) < SERVERS_MAX:
                self._polled.add(address)
                self._tasks.start_soon(self._poll, address)

    async def _poll(self, address: Address) -> None:
        timing = self._servers.timing
        favourites = self._head_start.favourites
        if favourites and address not in favourites:
            with anyio.move_on_after(self._head_start.seconds):
                await self._favourite_has_failed.wait()
        backoff = timing.backoff()
        backoff_unreachable = timing.refused_backoff()  # a cluster may name many servers that are gone
        status_limits = Backoff(timing.connect_s, max(timing.connect_s, timing.stall_s))
        try:
            while address in self._nodes.addresses and not self._found:
                conn = await self._servers.open_patiently(address, self._go_on)
                if conn is None or not await self._poll_on(conn, backoff, status_limits.next_s()):
                    self._go_on()
                    await anyio.sleep(backoff_unreachable.next_s())
            self._polled.discard(address)  # it may have been evicted, and may be learnt again
        except (UnsupportedVersion, UnknownLog, Unavailable) as error:
            self._error = error
            self._tasks.cancel_scope.cancel()

    def _go_on(self) -> None:
        """Ends the head start, and polls any newly learnt servers. It follows each answer that is not the leader's."""
        self._favourite_has_failed.set()
        self._poll_new_servers()

    async def _poll_on(self, conn: NodeConnection, backoff: Backoff, within_s: float) -> bool:
        """Polls one server for as long as ``conn`` suits. Returns False if the next connection should come later."""
        try:
            if await self._leads_at_once(conn, within_s):
                self._finish(conn)
                return True
            self._go_on()
            if conn.welcome.edge:  # a load balancer may have a better one
                await anyio.sleep(backoff.next_s())
                return True
            if not await self._wait_elected(conn, backoff, within_s):
                return False
            if conn.welcome.lineage != () and not conn.routes_changed:  # otherwise the welcome is too stale
                self._finish(conn)
            return True
        except UnknownLog:
            raise
        except (ConnectionLost, LanyingError) as error:
            self._servers.record(conn.address, error)
            return False
        finally:
            if conn not in self._found:
                await conn.aclose()

    async def _leads_at_once(self, conn: NodeConnection, within_s: float) -> bool:
        leads = self._nodes.leads_by(conn.welcome)
        if leads is None:
            return await self._leads(conn, within_s)
        if leads:
            await self._servers.learn_members_later(conn)
        else:
            self._servers.record(conn.address, _redirect(self._servers, conn.address, conn.welcome.leader_client))
        return leads

    async def _wait_elected(self, conn: NodeConnection, backoff: Backoff, within_s: float) -> bool:
        """Polls the node of ``conn`` until it leads, and returns True. Returns False instead if a new connection is the
        only hope, or if the server has been evicted.
        """
        fastest_s = conn.greeting_s
        load_s = 0.0  # how long the last request has waited at the node, which polls must not keep busy
        while conn.address in self._nodes.addresses and not self._nodes.may_be_balancer(conn.address):
            await anyio.sleep(backoff.next_s() + min(load_s, self._servers.timing.refused_max_s))
            if self._servers.is_closed:
                await raise_closed()
            asked_at = anyio.current_time()
            if await self._leads(conn, within_s):
                return True
            took_s = anyio.current_time() - asked_at
            fastest_s = min(fastest_s, took_s)
            load_s = took_s - fastest_s
            self._go_on()
        return False

    async def _leads(self, conn: NodeConnection, within_s: float) -> bool:
        refusal = await why_not_leader(self._servers, conn, within_s)
        if refusal is not None:
            self._servers.record(conn.address, refusal)
        return refusal is None

    def _finish(self, conn: NodeConnection) -> None:
        self._found.append(conn)
        self._tasks.cancel_scope.cancel()
