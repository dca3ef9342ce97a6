"""The client's own task group, which any task may close under asyncio."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType

import anyio
from anyio.abc import TaskGroup


class ClientTaskGroup:
    """A task group that cancels and joins its tasks on exit, and propagates their errors.

    A task group must be exited by the task that entered it, but test fixtures and web frameworks often close a client
    from another task. So under asyncio a dedicated task hosts the group.
    """

    def __init__(self) -> None:
        self._opener: asyncio.Task[object] | None = None  # None under trio
        self._host: asyncio.Task[None]
        self._tasks: TaskGroup
        self._has_interrupted = False

    async def __aenter__(self) -> TaskGroup:
        with suppress(RuntimeError):  # not under asyncio
            self._opener = asyncio.current_task()
        if self._opener is None:
            self._tasks = await anyio.create_task_group().__aenter__()
        else:
            opened = asyncio.Event()
            self._host = asyncio.create_task(self._host_group(opened))
            try:
                await opened.wait()
            except BaseException:  # otherwise the host task would leak
                self._host.cancel()
                raise
        return self._tasks

    async def _host_group(self, opened: asyncio.Event) -> None:
        try:
            async with anyio.create_task_group() as self._tasks:
                opened.set()
                await anyio.sleep_forever()
        except Exception:
            # As in any task group, a failing task cancels the block. `__aexit__` raises the error there.
            if self._opener is not None and not self._opener.done():
                self._has_interrupted = self._opener.cancel()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._tasks.cancel_scope.cancel()
        if self._opener is None:
            await self._tasks.__aexit__(kind, error, trace)
            return
        with anyio.CancelScope(shield=True):
            await asyncio.wait([self._host])
        if self._has_interrupted:
            self._opener.uncancel()
        if not self._host.cancelled():
            self._host.result()
