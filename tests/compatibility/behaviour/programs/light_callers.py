"""A light caller beside a heavy one. Each program counts the heavy calls that end while a light call waits."""

from __future__ import annotations

import asyncio
import os

from compatibility.behaviour.programs.deployment import Deployment

JOBS = 2_000
SLOTS = 64
RESULT_BYTES = 20_000
"""The results make commits about as slow as jobs, so that the worker always has transactions waiting."""
IMPORT_PARTS = 128
PART_BYTES = 600_000


async def beside_a_worker_on_its_row(deployment: Deployment) -> dict[str, float]:
    """Each job of a backlog adds to one row in its transaction. A web server adds to it too, one call at a time."""
    name = deployment.name
    done = []

    async def handle(job) -> None:
        await asyncio.sleep(job.seq * 7 % 20 / 1_000)
        async with jobs.transaction(job) as result:
            result.increment(name, "total", 1)
            result.publish(f"{name}.results", os.urandom(RESULT_BYTES))
        done.append(job.seq)

    overtaking = []
    async with deployment.connect() as worker, deployment.connect() as web:
        await web.publish_many(name, ["tea"] * JOBS)
        async with worker.work(name, name) as jobs:
            working = asyncio.create_task(jobs.run(handle, concurrency=SLOTS))
            while len(done) < JOBS:
                done_before = len(done)
                await web.table(name).increment("total")
                overtaking.append(len(done) - done_before)
            working.cancel()
            await asyncio.wait([working])
    return {"operations": JOBS + len(overtaking), "overtaking calls": max(overtaking)}


async def beside_an_import_of_its_client(deployment: Deployment) -> dict[str, float]:
    """One task of a client imports 77 MB in parts, and another stores small orders."""
    name = deployment.name
    stored = []

    async def import_part(number: int) -> None:
        await client.publish_once(f"{name}-part-{number}", [(f"{name}.import", os.urandom(PART_BYTES))])
        stored.append(number)

    overtaking = []
    async with deployment.connect() as client:
        await client.publish_once(f"{name}-first", [(f"{name}.orders", "tea")])
        importing = asyncio.gather(*map(import_part, range(IMPORT_PARTS)))
        await asyncio.sleep(0)  # the parts are ahead of the first order
        while not importing.done():
            stored_before = len(stored)
            await client.publish_once(f"{name}-order-{len(overtaking)}", [(f"{name}.orders", "tea")])
            overtaking.append(len(stored) - stored_before)
        await importing
    return {"operations": IMPORT_PARTS + len(overtaking), "overtaking calls": max(overtaking)}
