"""Task groups: the client's own, which any task may close under asyncio, `race` and `gather`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

import anyio
from anyio.abc import TaskGroup

T = TypeVar("T")


async def race(*functions: Callable[[], Awaitable[Any]]) -> Any:
    """Runs ``functions`` concurrently until one ends. Returns its result, or raises its error without a group."""
    outcomes: list[Any] = []
    async with anyio.create_task_group() as tasks:
        for function in functions:
            tasks.start_soon(run_in_race, function, outcomes, tasks.cancel_scope)
    if not outcomes:  # asyncio cancels every task by itself when its loop ends
        raise anyio.get_cancelled_exc_class()
    if isinstance(outcomes[0], Exception):
        raise outcomes[0]
    return outcomes[0]


async def gather(*functions: Callable[[], Awaitable[T]]) -> list[T]:
    """Runs ``functions`` concurrently, and returns their results in order. The first error ends all of them."""
    results: dict[int, T] = {}

    async def run(index: int) -> None:
        results[index] = await functions[index]()
        if len(results) < len(functions):
            await anyio.sleep_forever()

    if functions:
        await race(*(partial(run, index) for index in range(len(functions))))
    return [results[index] for index in range(len(functions))]


async def run_in_race(function: Callable[[], Awaitable[Any]], outcomes: list[Any], scope: anyio.CancelScope) -> None:
    try:
        outcomes.append(await function())
    except Exception as error:
        outcomes.append(error)
    scope.cancel()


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
