"""One connection to the leader for all HTTP workers of a web port, and their long polls.

It is not that of the port's publishes, whose acknowledgements would wait behind large jobs.
"""

from __future__ import annotations

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.pipelined_pool import PipelinedPool
from lanyinglog.wire.fetch import SHARED_FEATURE


class FetchPool(PipelinedPool):
    """An older leader can't cancel a single fetch, and an edge may relay to one. There, requests share nothing."""

    async def take(self) -> NodeConnection:
        shared = await super().take()
        if SHARED_FEATURE in shared.welcome.features and not shared.welcome.edge:
            return shared
        return await self.servers.reuse_leader()

    async def give(self, conn: NodeConnection) -> None:
        is_shared = not isinstance(conn, NodeConnection)
        if not is_shared and not self.servers.spare.keep(conn):
            await conn.aclose()
