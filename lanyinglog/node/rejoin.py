"""Logs what a node with an empty data directory is waiting for, and what the operator can do. Without this the node
would just look idle.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from lanyinglog.raft.replica import Replica
from lanyinglog.raft.status import join_wait

FIRST_S = 5.0
"""The nodes of a new cluster usually start within this time of each other."""
REPEAT_S = 60.0

log = structlog.get_logger()


async def log_join_wait(replica: Callable[[], Replica]) -> None:
    """Logs a warning each minute while the node waits to join, until cancelled. ``replica`` returns the current
    replica.
    """
    while True:
        await trio.sleep(FIRST_S)
        while waiting := join_wait(replica()):
            why, advice = waiting
            log.warning("join_waiting", why=why, advice=advice)
            await trio.sleep(REPEAT_S)
