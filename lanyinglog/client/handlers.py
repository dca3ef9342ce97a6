"""Calls the handler of ``lanyinglog work``, and lets it reach its worker through `current_worker`.

An async handler runs in the worker's event loop. An ordinary one runs in a thread, and gets blocking wrappers around
the same client and the same jobs.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any

import anyio
import anyio.lowlevel

from lanyinglog.client import blocking
from lanyinglog.client.client import Client
from lanyinglog.client.consumer.handler_errors import check_has_run
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.threads.handler_threads import handler_threads
from lanyinglog.client.threads.portal import BorrowedLoop
from lanyinglog.client.transaction import Transaction
from lanyinglog.errors import BadRequest

Handler = Callable[[Job], Any]


@dataclass(frozen=True)
class CurrentWorker:
    """The worker that is running an async handler."""

    client: Client
    """The worker's own client, which is open."""
    transaction: Callable[[Job], Transaction]
    """Acknowledges the job and publishes its results atomically. See `Jobs.transaction`."""


@dataclass(frozen=True)
class BlockingWorker:
    """The worker that is running an ordinary handler: `CurrentWorker` with blocking wrappers."""

    client: blocking.Client
    transaction: Callable[[Job], blocking.Transaction]


_workers: ContextVar[tuple[CurrentWorker, BlockingWorker]] = ContextVar("lanyinglog_workers")


def current_worker() -> CurrentWorker:
    """In an async handler of ``lanyinglog work``, returns its worker. Raises `BadRequest` elsewhere."""
    worker, _ = _current_workers()
    if not _is_in_event_loop():
        raise BadRequest("this function is not async: write lanyinglog.sync.current_worker()")
    return worker


def current_blocking_worker() -> BlockingWorker:
    """In an ordinary handler of ``lanyinglog work``, returns its worker. Raises `BadRequest` elsewhere."""
    _, worker = _current_workers()
    if _is_in_event_loop():
        raise BadRequest("this handler is async: write lanyinglog.current_worker()")
    return worker


def _current_workers() -> tuple[CurrentWorker, BlockingWorker]:
    try:
        return _workers.get()
    except LookupError:
        raise BadRequest(
            "current_worker() is for handlers that `lanyinglog work` calls: in a test, use lanyinglog_cluster.handle()"
        ) from None


def _is_in_event_loop() -> bool:
    try:
        anyio.lowlevel.current_token()
    except anyio.NoEventLoopError:
        return False
    return True


@asynccontextmanager
async def calling(handler: Handler, client: Client, jobs: Jobs) -> AsyncIterator[Callable[[Job], Awaitable[Any]]]:
    """Yields a function that calls ``handler`` with one of ``jobs``, and returns its result."""
    loop = BorrowedLoop()
    async_worker = CurrentWorker(client, jobs.transaction)
    blocking_worker = BlockingWorker(blocking.Client(lambda _: (loop, client)), blocking.Jobs(loop, jobs).transaction)

    is_async = iscoroutinefunction(handler)
    if not is_async:
        jobs._expect_threads()

    async def call(job: Job) -> Any:
        _workers.set((async_worker, blocking_worker))
        if is_async:
            result = handler(job)
        else:
            result = await threads.call(partial(handler, job))
        if isawaitable(result):
            result = await result
        check_has_run(result)
        return result

    async with loop.serving(), handler_threads() as threads:
        yield call
