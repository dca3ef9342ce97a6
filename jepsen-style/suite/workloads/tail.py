"""Subscribers follow the whole log as it grows. Now and then they move to another node, and go on at the same seq.

Anomalies:

- **poll-skip**: a subscription passes a message without returning it.
- **nonmonotonic-poll**: a subscription returns a seq again, or goes back.
- **inconsistent-read**: a reader gets another message at a seq than the log has.
- **dirty-read**: a reader saw a message that the log does not keep.
- **garbled-message**: a message is not, byte for byte, one that was sent.
"""

from __future__ import annotations

import trio

import lanyinglog
from lanyinglog.errors import Unavailable, UnknownLog
from suite.client_session import Session

WRITES = False
WORKERS = 2
LANES = 1
TIMEOUT_S = 3.0


async def run(session: Session) -> None:
    """Starts at the beginning of the log, and keeps its position for the next node."""
    session.next_seq = 1
    subscription = 0
    while not session.stopping:
        server = session.rng.choice(list(session.servers.values()))
        subscription += 1
        with trio.move_on_after(session.rng.uniform(1, 12)):
            async with lanyinglog.connect(server, timeout=TIMEOUT_S) as client:
                await follow(session, client.log(session.log), subscription)


async def follow(session: Session, client: lanyinglog.Client, subscription: int) -> None:
    """Follows the log until the run stops or the caller cancels, and records every batch."""
    try:
        async with client.subscribe(">", start=session.next_seq) as messages:
            while not session.stopping:
                began = session.now()
                batch = await messages.next_batch()
                session.polled(
                    began,
                    batch,
                    subscription=subscription,
                    server=str(messages.server),
                    topic=-1,
                    after=session.next_seq - 1,
                    through=messages.next_seq - 1,
                )
                session.next_seq = messages.next_seq
    except (Unavailable, UnknownLog):
        return  # no node was of use, or knew the log yet, so the next subscription goes on here
