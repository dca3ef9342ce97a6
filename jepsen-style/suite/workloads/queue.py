"""Workers of three groups share the same messages, one group for each mode. They fail, pause, leave and crash.

Anomalies:

- **job-lost**: a message was neither acknowledged nor dead-lettered.
- **job-again**: a worker started a message although another one knew that its ack was committed.
- **job-overtaken**: a worker started a message before an earlier one of its key was dealt with. In an exclusive group
  all messages have one order.
- **job-unattempted**: a message became a dead letter while a frozen worker had only prefetched it.
- **job-unread**: a worker read a table as of a seq before that of a job which it had been given.
- **no-recovery**: some messages are held for ever.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.errors import LanyingError
from suite import group_worker
from suite.client_session import OPERATION_S_MAX, Session
from suite.group_worker import GroupWorker
from suite.history import ACK, FAILED, REGISTER, REJECTED, RELEASED

WRITES = True
WORKERS = 1
LANES = 64
GROUP_WORKERS = 8
SIZES = (1, 1, 2, 5)
GROUPS = ("queue.shared", "queue.key_shared", "queue.exclusive")
JOB_RESULTS = (ACK, FAILED, REJECTED, RELEASED)
SHARES = (990, 5, 1, 4)
BEHIND_MAX = 50_000
"""While a group is further behind, nothing is published for it. Otherwise it would not get done in the end."""
ASK_S = 1.0
SLOW, SLOW_S = 0.005, (0.05, 0.5)
"""How often a job takes long, and how long."""
READS = 0.05
"""How often a worker reads a table after a job."""


async def run(session: Session) -> None:
    """Publishes until the run stops."""
    connecting = lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX)
    async with connecting as client, trio.open_nursery() as lanes:
        backpressure = _Backpressure()
        lanes.start_soon(backpressure.watch, session, client)
        for lane in session.lanes:
            lanes.start_soon(_publish, lane, client, backpressure)


class _Backpressure:
    """Knows whether some group is too far behind."""

    is_on = False

    async def watch(self, session: Session, client: lanyinglog.Client) -> None:
        """Asks until the run stops."""
        while not session.stopping:
            with suppress(LanyingError):  # expected during faults
                groups = (await client.ask("groups"))["rows"]
                self.is_on = any(one["behind"] > BEHIND_MAX for one in groups)
            await session.sleep(ASK_S)


async def _publish(session: Session, client: lanyinglog.Client, backpressure: _Backpressure) -> None:
    while await session.pace():
        if not backpressure.is_on:
            await session.publish(client, session.rng.choice(SIZES))


async def serve(session: Session) -> None:
    """A worker of each group."""
    async with trio.open_nursery() as nursery:
        for group in GROUPS:
            nursery.start_soon(group_worker.serve, session, group, handle)


async def finish(session: Session) -> None:
    """Processes the backlog."""
    async with trio.open_nursery() as nursery:
        for group in GROUPS:
            nursery.start_soon(partial(group_worker.drain, session, group, confirm))


async def confirm(worker: GroupWorker, job: Job) -> None:
    """Acknowledges a job at once."""
    worker.record_result(job, ACK)
    job.ack()


async def handle(worker: GroupWorker, job: Job) -> None:
    """Processes a job. Most are acknowledged; some are slow, fail, or are rejected or released."""
    rng = worker.session.rng
    if rng.random() < SLOW:
        with job:  # so that more time is asked for
            await trio.sleep(rng.uniform(*SLOW_S))
            worker.record_result(job, ACK)
        return
    result = rng.choices(JOB_RESULTS, SHARES)[0]
    worker.record_result(job, result)
    if result == ACK:
        job.ack()
    elif result == FAILED:
        job.fail("planned", delay=rng.uniform(0, 0.2))
    elif result == REJECTED:
        job.reject("planned")
    else:
        job.release()
    if rng.random() < READS:
        await _read_after(worker, job)


async def _read_after(worker: GroupWorker, job: Job) -> None:
    """Records a causal read, which must include the job's commit without asking the leader."""
    session = worker.session
    began = session.now()
    with suppress(LanyingError):  # expected during faults
        page = await worker.client.table(REGISTER).page(limit=1, linearizable=False, timeout=ASK_S)
        session.record({"f": "job_read", "t0": began, "t1": session.now(), "seq": job.seq, "as_of": page.seq})
