"""Finds a node for a reader: any that answers, preferably one in the client's zone that has not failed."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.dialling import NodeDialler, first_opened
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.fan_out import fan_out
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.errors import LanyingError
from lanyinglog.net.address import Address


class NodeSearch:
    """One search for any node, in the order of `NodeTable.candidates`. It adds the servers that fail to ``failed``."""

    def __init__(self, servers: NodeDialler, failed: FailedServers, favourite: Address | None) -> None:
        self._servers = servers
        self._failed = failed
        self._favourite = favourite
        self._dialling: set[Address] = set()
        self._found: list[NodeConnection] = []
        self._error: LanyingError | None = None
        self._tasks: TaskGroup

    async def run(self) -> NodeConnection:
        """Returns a connection to the first node that answers, preferably in the client's zone. It has no timeout.
        Raises as `NodeDialler.try_open` does.
        """
        conn = await first_opened(self._found, self._dial_in_order)
        if conn is None:
            raise self._error or anyio.get_cancelled_exc_class()  # asyncio cancels every task when its loop ends
        zones = self._servers.nodes.zones
        if not zones.knows(conn.address):
            conn = await _prefer_own_zone(self._servers, conn, self._failed)
        zones.warn_if_unknown()
        return conn

    async def _dial_in_order(self) -> None:
        backoff = self._servers.timing.backoff()
        head_start_s = partial(_head_start_s, self._servers)
        async with anyio.create_task_group() as self._tasks:
            while True:
                # Only equals compete. Otherwise a near server that keeps refusing would always beat a distant one.
                for equals in self._servers.nodes.candidates(self._failed, self._favourite, anyio.current_time()):
                    await fan_out(equals, self._give_turn, is_enough=lambda: False, head_start_s=head_start_s)
                await anyio.sleep(backoff.next_s())

    async def _give_turn(self, address: Address) -> None:
        """Dials ``address``, and returns when that has failed, or when its handshake is overdue. An overdue one goes on
        beside the next ones.
        """
        if address in self._dialling:
            return
        self._dialling.add(address)
        turn_ended = anyio.Event()
        self._tasks.start_soon(self._dial, address, turn_ended)
        await turn_ended.wait()
        self._failed.note(address)

    async def _dial(self, address: Address, turn_ended: anyio.Event) -> None:
        try:
            conn = await self._servers.open_patiently(address, turn_ended.set)
        except LanyingError as error:
            self._error = error
            self._tasks.cancel_scope.cancel()
            return
        if conn is None:
            self._dialling.remove(address)
            turn_ended.set()
        else:
            self._found.append(conn)
            self._tasks.cancel_scope.cancel()


def _head_start_s(servers: NodeDialler, address: Address) -> float:
    if servers.nodes.is_reached(address):
        return math.inf  # it may take its whole timeout, since a burst of connections makes it slow
    return servers.timing.head_start_s + servers.link.queue_s


async def open_first(
    servers: NodeDialler, addresses: Sequence[Address], failed: FailedServers
) -> NodeConnection | None:
    """Tries each of ``addresses`` once, and connects preferably to an early one. Returns None if all fail."""
    opened: list[NodeConnection] = []

    async def attempt(address: Address) -> None:
        conn = await servers.try_open(address)
        if conn is None:
            failed.note(address)
        else:
            opened.append(conn)

    async def attempt_all() -> None:
        await fan_out(addresses, attempt, is_enough=lambda: bool(opened), head_start_s=partial(_head_start_s, servers))

    return await first_opened(opened, attempt_all)


async def _prefer_own_zone(servers: NodeDialler, conn: NodeConnection, failed: FailedServers) -> NodeConnection:
    """Swaps the connection for one in the client's zone, if the connected node knows a reachable node there."""
    zones = servers.nodes.zones
    in_zone = None
    try:
        await servers.learn_members(conn)
        ranks = failed.ranks(servers.nodes.addresses)
        if zones.is_remote(conn.address):
            near = [address for address in zones.order(ranks) if not ranks[address] and not zones.is_remote(address)]
            in_zone = await open_first(servers, near, failed)
        return in_zone or conn
    except (ConnectionLost, LanyingError):
        return conn  # the caller meets the error on first use
    except BaseException:
        await conn.aclose()
        raise
    finally:
        if in_zone is not None:
            await conn.aclose()


async def zone_is_healthy(servers: NodeDialler) -> bool:
    """Whether a node in the client's zone has a leader and has caught up."""
    healthy: list[Address] = []

    async def ask(address: Address) -> None:
        try:
            async with aclosing(await servers.open(address)) as conn:
                status = await servers.learn_members(conn)
        except (ConnectionLost, LanyingError) as error:
            servers.record(address, error)
            return
        if status.get("leader") is not None and status.get("catch_up") is None:
            healthy.append(address)

    near = [address for address in servers.nodes.addresses if not servers.nodes.zones.is_remote(address)]
    await fan_out(near, ask, is_enough=lambda: bool(healthy), head_start_s=lambda _: servers.timing.head_start_s)
    return bool(healthy)
