"""Clients publish, and then read up to the newest message at any node. Their own message must be there.

Jepsen calls this session guarantee "read your writes".

Anomalies:

- **stale-read**: a client's read up to the newest message ends before a message that this client had seen acknowledged.
- **torn-read**: such a read ends inside a batch.
"""

from __future__ import annotations

import lanyinglog
from lanyinglog.errors import LanyingError
from suite.client_session import OPERATION_S_MAX, Session

WRITES = True
WORKERS = 4
LANES = 1
SLOWER = 6
"""This workload is slower than other writers by this factor, because it opens a connection for each read."""


async def run(session: Session) -> None:
    """Publishes, and reads back through a client that prefers another node each time."""
    while not session.stopping:
        server = session.rng.choice(list(session.servers.values()))
        async with lanyinglog.connect(server, timeout=OPERATION_S_MAX) as client:
            for _ in range(20):
                for _ in range(SLOWER):
                    if not await session.pace():
                        return
                acked = await session.publish(client, session.rng.choice((1, 3)))
                if acked is not None:
                    await _read_latest(session, client.log(session.log), acked)


async def _read_latest(session: Session, client: lanyinglog.Client, acked: int) -> None:
    began = session.now()
    messages: list[lanyinglog.Message] = []
    server = ""
    try:
        async with client.subscribe(">", start=acked, until="last") as subscription:
            until = subscription.until
            async for batch in subscription.batches():
                messages += batch
                server = str(subscription.server)
    except LanyingError:
        return  # the read did not reach the end, so it proves nothing
    session.read_latest(began, messages, server=server, acked=acked, until=until or 0)
