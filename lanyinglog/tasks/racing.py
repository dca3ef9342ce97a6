"""Runs functions concurrently, and raises the first error by itself instead of in an exception group."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import anyio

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
