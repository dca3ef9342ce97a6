"""A subscriber follows all logs at once. It begins before they are created, and resumes from its position elsewhere.

Each log's messages are checked as if they came from a subscription of their own. The anomalies are those of `tail`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import Unavailable
from suite.client_session import Session

WRITES = False
WORKERS = 1
LANES = 1
"""And one more for each log besides ``main``."""
TIMEOUT_S = 3.0


async def run(session: Session) -> None:
    place = "first"
    while not session.stopping:
        with trio.move_on_after(session.rng.uniform(3, 20)), suppress(Unavailable):
            async with (
                lanyinglog.connect(session.server_list(), timeout=TIMEOUT_S) as client,
                client.subscribe(">", start=place) as messages,
            ):
                while not session.stopping:
                    began = session.now()
                    _record(session, began, await messages.next_batch())
                    place = messages.place


def _record(session: Session, began: int, batch: Sequence[lanyinglog.Message]) -> None:
    """Records all as one subscription for each log, so that whatever is lost at a resume shows as a gap."""
    for lane in session.lanes:
        if own := [message for message in batch if message.log == lane.log]:
            after, lane.next_seq = lane.next_seq - 1, own[-1].seq + 1
            lane.polled(began, own, subscription=1, server="any server", topic=-1, after=after, through=own[-1].seq)
