"""The scenarios in which the suite decides when and how each job of a worker ends.

The request ``work`` starts a worker whose handler waits inside each job's transaction. ``finish`` lets it go on, and is
answered with what the handler sees at the end of that transaction. So no scenario has to guess when a job runs.
"""

from __future__ import annotations

import asyncio

from acceptance.assertions import require
from acceptance.contract.cell import Cell
from acceptance.contract.driver import Line

FAILURES = 12
"""More than the ten after which a job of a shared group becomes a dead letter."""
BACKOFF_S = 0.01


async def _begin_job(cell: Cell, **options: object) -> str:
    """Starts a worker, and returns the text of a job that its handler has begun."""
    await cell.connect()
    await cell.work(**options)
    job = await cell.add()
    await cell.receive(job)
    return job


async def _require_begun(cell: Cell, expected: list[str]) -> None:
    await cell.until(lambda: cell.end or len(cell.received) >= len(expected), "the next job has not begun")
    cell.require_running()
    require(cell.received == expected, f"the handler got {cell.received} instead of {expected}")


def _require_lost(error: Line) -> None:
    require(error.get("code") == "lost", f"the transaction has failed with {error}")
    require(error.get("definite") is True, f"the error is not definite: {error}")


async def _keep_order(cell: Cell, mode: str) -> None:
    """The client creates the group with only its mode. The backend then shortens the backoff, which sums to minutes."""
    first = await _begin_job(cell, mode=mode)
    await cell.backend.client.set_group(cell.name, backoff=[BACKOFF_S])
    second = await cell.add()
    for failures in range(1, FAILURES + 1):
        await cell.do("fail")
        await _require_begun(cell, [first] * (failures + 1))
    await cell.do("finish")
    await _require_begun(cell, [first] * (FAILURES + 1) + [second])
    await cell.do("finish")
    await cell.require_results()
    await cell.require_stored(f"{cell.name}.done", [first, second])


async def key_shared_order(cell: Cell) -> None:
    cell.message_key = "account"
    await _keep_order(cell, "key_shared")


async def exclusive_order(cell: Cell) -> None:
    await _keep_order(cell, "exclusive")


async def lost_job(cell: Cell) -> None:
    """A seek takes the job from its handler. One failure would make it a dead letter, but it runs again."""
    client = cell.backend.client
    job = await _begin_job(cell, max_deliver=1)
    await client.ask("group_pause", group=cell.name, paused=True)  # or the worker may get the job back too soon
    await client.seek_group(cell.name, "first")
    _require_lost(await cell.error_of("finish"))
    await cell.require_stored(f"{cell.name}.done", [])
    await client.ask("group_pause", group=cell.name, paused=False)
    await _require_begun(cell, [job, job])
    await cell.do("finish")
    await cell.require_stored(f"{cell.name}.done", [job])


async def lost_commit(cell: Cell) -> None:
    """The transaction never arrives, and another worker does the job. That must not pass for the first one's commit."""
    await _begin_job(cell)
    for relay in cell.network.links:
        relay.go_silent()
    finishing = asyncio.ensure_future(cell.error_of("finish"))
    async with asyncio.timeout(cell.wait_s_max), cell.backend.client.work(cell.name, cell.name) as jobs:
        job = await anext(jobs)
        async with jobs.transaction(job) as result:
            result.publish(f"{cell.name}.done", "other")
    for relay in cell.network.links:
        relay.restart()
    _require_lost(await finishing)
    await cell.require_stored(f"{cell.name}.done", ["other"])


async def lost_commit_reply(cell: Cell) -> None:
    """The transaction is committed, and its connection breaks before the reply. The handler learns what is stored."""
    job = await _begin_job(cell)
    cell.network.drop_replies()
    finishing = cell.send("finish")
    await cell.require_results()
    for relay in cell.network.links:
        relay.restart()
    seq = await cell.result(finishing)
    results = (await cell.backend.client.history(f"{cell.name}.done")).messages
    stored = [(message.seq, message.text) for message in results]
    require(stored == [(seq, job)], f"the handler was told the seq {seq}, and {stored} are stored")
