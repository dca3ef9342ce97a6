"""Serves the logs other than ``main`` at the ports of a node or an edge, by following them (`remote`).

Each has a `ServerContext` of its own, which shares the authenticator, the registry, the poller and the limits with that
of ``main``. So rights and limits hold across logs. `log_leases` decides when a log is open.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import trio

from lanyinglog.format.routes import LogRoute
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.address import Address, parse_address
from lanyinglog.net.tls.context import Tls
from lanyinglog.session.context import RemoteContext, ServerContext

RING_BYTES_MAX = 16 << 20
"""Recent messages in memory, for each open log. Older ones are read from a node."""


async def serve_other_logs(
    main: ServerContext,
    secret: bytes | None,
    tls: Tls | None,
    servers_of: Callable[[str], Sequence[Address]],
    relay: Path | None = None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Lets ``main.logs`` open logs until cancelled. ``servers_of`` returns a log's client addresses."""

    async def serve(route: LogRoute, *, task_status: trio.TaskStatus[ServerContext]) -> None:
        # A cluster with one log never imports these.
        from lanyinglog.remote.log import RemoteLog
        from lanyinglog.remote.node_link import PeerCredentials
        from lanyinglog.remote.reader import RemoteReader

        credentials = PeerCredentials(secret, tls, main.node, main.has_slow_link)
        ring_bytes_max = min(RING_BYTES_MAX, main.limits.hot_cache_bytes_max)
        servers = partial(servers_of, route.name)
        reader = RemoteReader(route.name, servers, credentials, relay=relay, ring_bytes_max=ring_bytes_max)
        log = RemoteLog(reader, main.limits)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            await reader.wait_state()
            context = RemoteContext(log, **main.shared())
            nursery.start_soon(context.run_log)
            task_status.started(context)

    await main.logs.run(serve, task_status=task_status)


def addresses_in(main: ReadableLog, name: str) -> list[Address]:
    """The client addresses of the log ``name`` that the node of ``main`` knows, its own first."""
    route, status = main.routes.get(name), main.status()
    clients = {status.replica.node: status.client, **{node: peer.client for node, peer in status.replica.peers.items()}}
    return [
        parse_address("client", client).shifted(route.port_offset)
        for node, client in clients.items()
        if route is not None and client is not None and node in route.nodes
    ]
