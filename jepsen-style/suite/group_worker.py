"""Consumer-group workers. Each is a full client that processes jobs, and after a while leaves or crashes.

Every attempt at a job is recorded, with the time at which the worker knew that its result was committed. A crashing
worker disconnects without leaving the group, as after SIGKILL. This process survives, so the history keeps its last
attempts.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.errors import LanyingError, Unavailable
from suite.client_session import OPERATION_S_MAX, Session
from suite.history import ACK, NOTHING
from suite.message_ids import GROUPS, identify

ACK_TIMEOUT_S = 5
"""Shorter than some pauses of a client process, so that its jobs are redelivered to others."""
MAX_DELIVER = 4
LIFE_S = (4.0, 30.0)
DIES = 0.6
"""The probability that a worker crashes instead of leaving."""
TASKS = 3
"""The jobs that a worker processes concurrently."""
QUIET_S = 0.05
UNFLUSHED_MAX = 50
"""A worker flushes its results after this many jobs, or after `QUIET_S` without one."""
ASK_S = 0.2

Handle = Callable[["GroupWorker", Job], Awaitable[None]]
"""Processes a job, and acknowledges, fails, rejects or releases it."""
_numbers = count(1)


class GroupWorker:
    """One member of a group, for the life of one connection."""

    def __init__(self, session: Session, client: lanyinglog.Client, group: str, jobs: Jobs) -> None:
        self.session, self.client, self.jobs = session, client, jobs
        self._about = {"f": "job", "w": session.lane << 16 | next(_numbers), "g": group}
        self._begun: dict[Job, dict[str, Any]] = {}
        self._ended: list[tuple[Job, dict[str, Any]]] = []

    async def work(self, handle: Handle) -> None:
        """Processes jobs until cancelled."""
        while True:
            job = await self._next()
            if job is not None:
                found = identify(job.topic, job.payload)
                line = {**self._about, "seq": job.seq, "id": -1 if found is None else found, "t0": self.session.now()}
                self._begun[job] = line | {"t1": 0, "r": NOTHING, "c": 0}
                await handle(self, job)
            if self._ended and (job is None or len(self._ended) >= UNFLUSHED_MAX):
                await self.flush()

    async def _next(self) -> Job | None:
        with trio.move_on_after(QUIET_S if self._ended else math.inf):
            try:
                return await anext(self.jobs)
            except Unavailable as error:  # expected during faults
                if self.jobs._connection.has_ended:
                    raise LanyingError(f"a worker ended by itself: {error.message}") from error
        return None

    def record_result(self, job: Job, result: str) -> None:
        """Records a job's result, just before the worker sends it."""
        line = self._begun.pop(job)
        line["t1"], line["r"] = self.session.now(), result
        self._ended.append((job, line))

    def record_commit_request(self, job: Job) -> int:
        """Records that a transaction is about to acknowledge a job. Returns the time."""
        now = self.session.now()
        self._begun[job] |= {"t1": now, "r": ACK}
        return now

    def record_commit(self, job: Job, *, lost: bool) -> None:
        """Records that the transaction of a job has ended."""
        self.session.record_job(self._begun.pop(job) | {"c": 0 if lost else self.session.now()})

    async def flush(self) -> None:
        """Waits until the results of all finished jobs are committed, and adds them to the history."""
        ended, self._ended = self._ended, []
        sure = 0
        try:
            while not sure:
                try:
                    await self.jobs.flush()
                except Unavailable:
                    continue
                sure = self.session.now()
        finally:
            for job, line in ended:
                self.session.record_job(line | {"c": 0 if job.lost else sure})

    def close(self) -> None:
        """Adds the remaining jobs to the history, as unconfirmed."""
        for line in (*self._begun.values(), *(line for _, line in self._ended)):
            self.session.record_job(line)


async def serve(session: Session, group: str, handle: Handle, away_s: tuple[float, float] | None = None) -> None:
    """Runs one worker of ``group`` after the other, until the run stops. ``away_s`` bounds a pause before each."""
    while not session.stopping:
        if away_s is not None:
            await session.sleep(session.rng.uniform(*away_s))
        try:
            async with lanyinglog.connect(list(session.servers.values()), timeout=OPERATION_S_MAX) as client:
                await _live(session, client, group, handle)
        except* Unavailable:
            await session.sleep(ASK_S)


def join(client: lanyinglog.Client, group: str, credit: int) -> Jobs:
    """Joins ``group`` with the options that all its workers name."""
    topic, mode = GROUPS[group]
    return client.work(group, topic, mode=mode, credit=credit, ack_timeout=ACK_TIMEOUT_S, max_deliver=MAX_DELIVER)


async def _live(session: Session, client: lanyinglog.Client, group: str, handle: Handle) -> None:
    dies = session.rng.random() < DIES
    with trio.CancelScope() as life:
        async with join(client, group, session.rng.choice((3, 30, 300))) as jobs:
            worker = GroupWorker(session, client, group, jobs)
            try:
                async with trio.open_nursery() as tasks:
                    for _ in range(TASKS):
                        tasks.start_soon(worker.work, handle)
                    await session.sleep(session.rng.uniform(*LIFE_S))
                    if dies and not session.stopping:
                        life.cancel()
                        jobs._connection.has_ended = True  # so that it does not leave the group
                    tasks.cancel_scope.cancel()
                await worker.flush()
            finally:
                worker.close()


async def drain(session: Session, group: str, handle: Handle) -> None:
    """Works until ``group`` has nothing left to do."""
    async with (
        lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client,
        join(client, group, 300) as jobs,
    ):
        worker = GroupWorker(session, client, group, jobs)
        try:
            async with trio.open_nursery() as tasks:
                for _ in range(TASKS):
                    tasks.start_soon(worker.work, handle)
                while not await _is_drained(session, client, group):  # noqa: ASYNC110 - it is in another process
                    await trio.sleep(ASK_S)
                tasks.cancel_scope.cancel()
            await worker.flush()
        finally:
            worker.close()


async def _is_drained(session: Session, client: lanyinglog.Client, group: str) -> bool:
    try:
        info = await client.ask("group_info", group=group)
    except LanyingError:
        return False
    session.counters.marks[group] = info["acked"] + info["letters"]
    return bool(info["why"] == "nothing_new")
