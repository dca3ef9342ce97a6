"""Readers replay ranges of the log at any node, for all topics or one.

Anomalies:

- **poll-skip**: a matching message is missing, because an index skips too far, or a page is cut in the wrong place.
- **inconsistent-read**: the past reads differently than before.
- **wrong-start**: a read from a time begins after a message at or after that time.
"""

from __future__ import annotations

import trio

import lanyinglog
from lanyinglog.errors import LanyingError
from suite.client_session import Session
from suite.message_ids import NAMES, topic_prefix

WRITES = False
WORKERS = 1
LANES = 1
STRETCH = 3_000
TIMEOUT_S = 3.0


async def run(session: Session) -> None:
    """Reads one part after the other, in random order."""
    newest, number = 1, 0
    while not session.stopping:
        server = session.rng.choice(list(session.servers.values()))
        number += 1
        with trio.move_on_after(TIMEOUT_S):
            try:
                async with lanyinglog.connect(server, timeout=TIMEOUT_S) as client:
                    statuses = [row.get("last_seq") or 0 for row in await client.log(session.log).status()]
                    newest = max([newest, *statuses])
                    await _read(session, client.log(session.log), number, newest)
            except LanyingError:
                await session.sleep(0.2)
        await session.sleep(0.5)


async def _read(session: Session, client: lanyinglog.Client, number: int, newest: int) -> None:
    start = session.rng.randrange(1, newest + 1)
    topic = session.rng.choice((-1, session.rng.randrange(len(NAMES))))
    until = min(newest, start + STRETCH)
    began = session.now()
    pattern = ">" if topic < 0 else topic_prefix(session.lane) + NAMES[topic]
    async with client.subscribe(pattern, start=start, until=until) as subscription:
        after = start - 1
        async for batch in subscription.batches():
            through = subscription.next_seq - 1
            server = str(subscription.server)
            session.polled(began, batch, subscription=number, server=server, topic=topic, after=after, through=through)
            after, began = through, session.now()
