"""The client's reconnect loop, which publishers, subscriptions, workers and requests all use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import anyio

from lanyinglog.client.network.connection import ConnectionLost, NodeConnection
from lanyinglog.client.network.discovery import FailedServers, Servers
from lanyinglog.errors import LanyingError, NotLeader
from lanyinglog.tasks.backoff import Backoff

T = TypeVar("T")


async def with_reconnects(
    servers: Servers,
    connect: Callable[[], Awaitable[NodeConnection]],
    use: Callable[[NodeConnection], Awaitable[T]],
    backoff: Backoff,
    *,
    is_final: Callable[[LanyingError], bool] = lambda _: True,
    failed: FailedServers | None = None,
) -> T:
    """Calls ``use`` with one new connection after another, until it returns. It has no timeout.

    It retries after `ConnectionLost`, `NotLeader`, and errors that ``is_final`` rejects. A connection is closed if
    ``use`` raises, and belongs to ``use`` otherwise. A caller that can use any node passes ``failed``, which records
    the nodes to avoid. Without it, the node that failed no longer counts as the leader.
    """
    while True:
        conn = await connect()
        try:
            return await use(conn)
        except BaseException as error:
            is_transient = isinstance(error, LanyingError) and not is_final(error)
            retries = is_transient or isinstance(error, ConnectionLost | NotLeader)
            if retries:
                servers.last_problem = str(error)
            if failed is not None:
                failed.note(conn.address)
            elif isinstance(error, NotLeader):
                servers.leader = servers.learn(error.hint)
            elif retries:
                servers.forget_leader(conn.address)
            await conn.aclose()
            if not retries:
                raise
        await anyio.sleep(backoff.next_s())
