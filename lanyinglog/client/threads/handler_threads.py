"""The threads in which ``lanyinglog work`` runs an ordinary handler, under asyncio.

They live as long as the worker, because a handler may keep a database connection in each. anyio ends its threads when
they are idle. So each of these is one long call in such a thread, which lets handlers use `anyio.from_thread`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from queue import SimpleQueue
from typing import Any

import anyio
import anyio.to_thread
import sniffio
from anyio.abc import TaskGroup

from lanyinglog.client.task_group import ClientTaskGroup


class _HandlerCall:
    def __init__(self, function: Callable[[], Any]) -> None:
        self._function = function
        self._context = copy_context()
        self._context.run(sniffio.current_async_library_cvar.set, None)  # no event loop runs in the thread
        self.ended = asyncio.Event()
        self.result: Any = None
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            self.result = self._context.run(self._function)
        except BaseException as error:
            self.error = error


_Inbox = SimpleQueue[_HandlerCall | None]
"""A thread's next call, or None to end it."""


class HandlerThreads:
    """A pool of threads for handlers. It starts a thread only if none is idle, so there are as many as calls have ever
    run at once.
    """

    def __init__(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._unlimited = anyio.CapacityLimiter(math.inf)
        self._idle: list[_Inbox] = []

    async def call(self, function: Callable[[], Any]) -> Any:
        """Runs ``function`` with a copy of the caller's context. If this is cancelled, ``function`` runs on."""
        await anyio.lowlevel.checkpoint_if_cancelled()
        call = _HandlerCall(function)
        if self._idle:
            self._idle.pop().put(call)
        else:
            self._tasks.start_soon(self._keep_thread, call)
        await call.ended.wait()
        try:
            if call.error is not None:
                raise call.error
            return call.result
        finally:
            call.error = None  # it would form a cycle with its traceback

    async def _keep_thread(self, first: _HandlerCall) -> None:
        inbox = _Inbox()
        inbox.put(first)
        del first  # its job must not live as long as the thread
        try:
            await anyio.to_thread.run_sync(self._serve, inbox, abandon_on_cancel=True, limiter=self._unlimited)
        except RuntimeError as error:  # the system has no more threads
            refused = inbox.get_nowait()
            assert refused is not None
            refused.error = error
            refused.ended.set()
        finally:
            inbox.put(None)

    def _serve(self, inbox: _Inbox) -> None:
        while (call := inbox.get()) is not None:
            call.run()
            with suppress(RuntimeError):  # the loop has ended
                self._loop.call_soon_threadsafe(self._end_call, call, inbox)
            del call

    def _end_call(self, call: _HandlerCall, inbox: _Inbox) -> None:
        self._idle.append(inbox)
        call.ended.set()


@asynccontextmanager
async def handler_threads() -> AsyncIterator[HandlerThreads]:
    """Yields a pool of threads for handlers. Leaving the block ends the threads, and does not wait for those whose
    handlers still run.
    """
    async with ClientTaskGroup() as tasks:
        yield HandlerThreads(tasks)
