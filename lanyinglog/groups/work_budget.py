"""Spreads the work of consumer groups over iterations of the event loop.

One step of one group is bounded, and takes some tens of milliseconds at most. But trio runs all runnable tasks in one
iteration, and after a leader election all groups have such steps at once. Without a shared budget the leader would send
no heartbeat for seconds, and its successor would face the same work.

Work is counted in messages and not in time, so that simulations are deterministic.
"""

from __future__ import annotations

from collections import deque

import trio

PASS_WORK_MAX = 2_048
"""The work admitted per iteration of the event loop, about 10 ms. A larger step is admitted alone."""
SMALL_WORK_MAX = 64
"""Steps up to this size have a queue of their own, so that a quiet group does not wait behind another's backlog."""


class WorkBudget:
    """Admits steps in arrival order, as fast as `PASS_WORK_MAX` allows."""

    def __init__(self) -> None:
        self._small, self._large = _Queue(), _Queue()

    async def spend(self, work: int) -> None:
        """Waits until the caller may do ``work``. Returns without a checkpoint while the budget lasts."""
        await (self._small if work <= SMALL_WORK_MAX else self._large).spend(work)

    async def wait_admitted(self) -> None:
        """Waits until all steps that are queued at the time of the call have been admitted."""
        await self._small.spend(0)
        await self._large.spend(0)


class _Queue:
    def __init__(self) -> None:
        self._spent = 0  # since `_admit` last ran: counting iterations would cost every step a task
        self._waiting: deque[tuple[int, trio.Event]] = deque()
        self._is_admitting = False

    async def spend(self, work: int) -> None:
        if not self._is_admitting and self._spent + work <= PASS_WORK_MAX:
            self._spent += work
            return
        admitted = trio.Event()
        self._waiting.append((work, admitted))
        if not self._is_admitting:
            self._is_admitting = True
            trio.lowlevel.spawn_system_task(self._admit)
        await admitted.wait()

    async def _admit(self) -> None:
        while self._waiting:
            spent = 0
            while self._waiting and (not spent or spent + self._waiting[0][0] <= PASS_WORK_MAX):
                work, admitted = self._waiting.popleft()
                spent += work
                admitted.set()
            self._spent = min(spent, PASS_WORK_MAX)
            await trio.lowlevel.checkpoint()
        self._is_admitting = False
