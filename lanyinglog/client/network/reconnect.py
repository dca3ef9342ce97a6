"""The client's reconnect loop, which publishers, subscriptions, workers and reads all use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import anyio

from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.node_table import FailedServers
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
    need = Need.LEADER if failed is None else Need.ANY_NODE
    while True:
        conn = await connect()
        try:
            return await use(conn)
        except (ConnectionLost, LanyingError) as error:
            retries = isinstance(error, ConnectionLost | NotLeader) or not is_final(error)
            if retries:
                servers.note_loss(conn.address, need, error)
            if failed is not None:
                failed.note(conn.address)
            await conn.aclose()
            if not retries:
                raise
        except BaseException:
            await conn.aclose()
            raise
        await anyio.sleep(backoff.next_s())
