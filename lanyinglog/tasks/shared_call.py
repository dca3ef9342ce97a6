"""`SharedCall`: many callers share one request, and yet none gets an answer that is older than its own call.

Linearizable reads rest on that rule. A request that is already under way may have been answered before a new caller's
last write was committed. So that caller waits for the next request, which it shares with all others who have arrived.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

import anyio

T = TypeVar("T")


class SharedCall(Generic[T]):
    """Runs ``function`` for its callers, at most once at a time, in the task of one of them.

    If that caller is cancelled, or ``function`` raises, only that caller is affected. The next one runs it again.
    """

    def __init__(self, function: Callable[[], Awaitable[T]]) -> None:
        self._function = function
        self._lock = anyio.Lock()
        self._runs_begun = 0
        self._newest_finished = 0
        """The number of the run that gave `_result`. Runs count from 1."""
        self._result: T

    async def call(self) -> T:
        """The result of a run of ``function`` that began after this call."""
        first_new_run = self._runs_begun + 1
        async with self._lock:
            if self._newest_finished < first_new_run:
                self._runs_begun += 1
                self._result = await self._function()
                self._newest_finished = self._runs_begun
            return self._result
