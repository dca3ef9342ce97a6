"""Opens a connection for subscriptions to share, and ends it when they can move back to the client's own zone."""

from __future__ import annotations

from functools import partial

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.closing import require_running
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.node_search import zone_is_healthy
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.client.network.subscription_pool import SharedConnection
from lanyinglog.tasks.backoff import Backoff

ZONE_CHECK_S = 30.0
"""How often a connection to another zone checks whether the client's own zone has recovered."""


async def open_shared(servers: Servers, tasks: TaskGroup, failed: FailedServers, backoff: Backoff) -> SharedConnection:
    """Connects to any node, preferably to none that has ``failed``. The connection then runs in ``tasks``."""

    async def share(conn: NodeConnection) -> SharedConnection:
        lineage = servers.lineage
        await servers.learn_members_later(conn)
        await require_running(tasks)
        shared = SharedConnection(servers, conn, lineage)
        tasks.start_soon(shared.serve, partial(_watch_zone, servers, conn))
        return shared

    return await with_reconnects(servers, partial(servers.open_for_reading, failed), share, backoff, failed=failed)


async def _watch_zone(servers: Servers, conn: NodeConnection) -> None:
    while True:
        await anyio.sleep(ZONE_CHECK_S)
        if servers.nodes.zones.is_remote(conn.address) and await zone_is_healthy(servers):
            raise ConnectionLost(f"{conn.address} is in another zone, and the client's own zone has recovered")
