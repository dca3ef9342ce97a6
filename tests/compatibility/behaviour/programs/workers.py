"""Publishes a backlog, and has async workers take it. They share a process, so that their starts have one order."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextlib import AsyncExitStack

from compatibility.behaviour.programs.backlog import Backlog, mixed_duration_s
from compatibility.behaviour.programs.deployment import Deployment

import lanyinglog


async def drain(
    deployment: Deployment,
    backlog: Backlog,
    *,
    mode: str,
    workers: int = 1,
    slots: int = 1,
    duration_s: Callable[[int], float] = mixed_duration_s,
) -> None:
    """Each worker has its own client. ``duration_s`` gets the number of jobs that the worker has started before."""
    members: list[lanyinglog.Jobs] = []

    async def work(jobs: lanyinglog.Jobs) -> None:
        places = itertools.count()

        async def run_job(job: lanyinglog.Job) -> None:
            backlog.note_start(job.json())
            if backlog.is_drained():
                for member in members:
                    member.stop()
            if seconds := duration_s(next(places)):
                await asyncio.sleep(seconds)

        await jobs.run(run_job, concurrency=slots)

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(deployment.connect()) for _ in range(workers)]
        for batch in backlog.batches():
            await clients[0].publish_batch(batch)
        for client in clients:
            members.append(await stack.enter_async_context(client.work(deployment.name, backlog.topic, mode=mode)))
        await asyncio.gather(*map(work, members))
