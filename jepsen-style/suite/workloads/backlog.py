"""The groups of `queue` work under a tight retention limit, with workers that stay away, and dead letters that wait.

An operator redrives the dead letters now and then, and all of them after healing. So in the end a worker must have
acknowledged each job. One more group has no worker, and no message matches it.

Anomalies:

- **job-lost**: a message was acknowledged to its publisher, and no worker of a group has acknowledged it.
- **no-recovery**: a backlog is left, or the log does not shrink to its limit although nothing is held.
"""

from __future__ import annotations

from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import LanyingError
from suite import group_worker
from suite.client_session import OPERATION_S_MAX, Session
from suite.workloads import queue

WRITES = True
WORKERS = 1
LANES = 16
GROUP_WORKERS = 2
MESSAGES_MAX = 50
ENTRY_MESSAGES_MAX = LANES * max(queue.SIZES)
"""A trim removes only whole entries, and an entry may have a batch of each lane."""
AWAY_S = (2.0, 8.0)
REDRIVE_S = (2.0, 8.0)
IDLE_GROUP, IDLE_TOPIC = "backlog.idle", "suite.nothing"


async def run(session: Session) -> None:
    """Creates the groups and sets the limit. Then it publishes and redrives, until the run stops."""
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        await _prepare(session, client)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(queue.run, session)
            while not session.stopping:
                await session.sleep(session.rng.uniform(*REDRIVE_S))
                with suppress(LanyingError):  # expected during faults
                    await _redrive(client)


async def _prepare(session: Session, client: lanyinglog.Client) -> None:
    """The groups come first, because a group holds nothing before it exists."""
    is_prepared = False
    while not (is_prepared or session.stopping):
        try:
            for group in queue.GROUPS:
                async with group_worker.join(client, group, credit=1):
                    pass
            async with client.work(IDLE_GROUP, IDLE_TOPIC):
                pass
            await client.set_retention(messages=MESSAGES_MAX)
            is_prepared = True
        except* LanyingError:  # expected during faults
            await session.sleep(group_worker.ASK_S)


async def _redrive(client: lanyinglog.Client) -> None:
    for group in queue.GROUPS:
        await client.ask("letters_redrive", group=group)


async def serve(session: Session) -> None:
    """A worker of each group, which stays away before each of its lives."""
    async with trio.open_nursery() as nursery:
        for group in queue.GROUPS:
            nursery.start_soon(group_worker.serve, session, group, queue.handle, AWAY_S)


async def finish(session: Session) -> None:
    """Processes the backlog and the dead letters, until the log has shrunk to its limit."""
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        while True:
            await _redrive(client)
            await queue.finish(session)
            info = await client.log_info()
            if info["messages"] <= MESSAGES_MAX + ENTRY_MESSAGES_MAX and await _is_drained(client):
                return
            session.counters.marks["first seq"] = info["first_seq"]
            await trio.sleep(queue.ASK_S)


async def _is_drained(client: lanyinglog.Client) -> bool:
    """Whether no group has a job or a dead letter. The other process may have redriven some since the last look."""
    rows = (await client.ask("groups"))["rows"]
    return not any(row["letters"] or row["failed"] or row["held"] for row in rows)
