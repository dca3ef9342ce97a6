"""Opens a connection for subscriptions to share, and ends it when they should move to another node.

That is when the node ignores a ping (`shared_pings`), or when it is in another zone and the client's own has recovered.
"""

from __future__ import annotations

from functools import partial

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.closing import require_running
from lanyinglog.client.network.connection import ConnectionLost, NodeConnection
from lanyinglog.client.network.discovery import FailedServers, Servers
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.client.network.subscription_pool import SharedConnection
from lanyinglog.tasks.backoff import Backoff

ZONE_CHECK_S = 30.0
"""How often a connection to another zone checks whether the client's own zone has recovered."""


async def open_shared(servers: Servers, tasks: TaskGroup, failed: FailedServers, backoff: Backoff) -> SharedConnection:
    """Connects to any node, preferably to none that has ``failed``. The connection then runs in ``tasks``."""

    async def share(conn: NodeConnection) -> SharedConnection:
        lineage = servers.lineage
        await servers.learn_members(conn)
        await require_running(tasks)
        shared = SharedConnection(conn, lineage)
        servers.pings.add(tasks, conn, lambda: shared.waiting_slots > 0)
        tasks.start_soon(_serve, servers, shared)
        return shared

    return await with_reconnects(servers, partial(servers.open_for_reading, failed), share, backoff, failed=failed)


async def _serve(servers: Servers, shared: SharedConnection) -> None:
    try:
        await shared.run(partial(_watch_zone, servers, shared.conn))
    finally:
        servers.pings.remove(shared.conn)


async def _watch_zone(servers: Servers, conn: NodeConnection) -> None:
    while True:
        await anyio.sleep(ZONE_CHECK_S)
        if servers.zones.is_remote(conn.address) and await servers.zone_is_healthy():
            raise ConnectionLost(f"{conn.address} is in another zone, and the client's own zone has recovered")
