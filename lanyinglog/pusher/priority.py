"""Lets urgent notifications overtake a broadcast in the pusher's event loop.

An urgent notification needs about a hundred passes of the loop on its way through planner and sender. A broadcast fills
each pass, and competes with the nodes for the machine. So bulk work slows down while an urgent step is in progress.
"""

from __future__ import annotations

import math

import trio

STEP_S_MAX = 0.3
"""An urgent step that takes longer waits for something else, such as a provider that is down."""
BETWEEN_STEPS_S = 0.008
"""After a step, the next one usually begins within this time."""
CHECK_S = 0.004
"""The longest delay of one bulk request. So a broadcast goes on under any urgent load, at up to 250 a second."""
QUIET_S = 1.0


class UrgentFirst:
    """Tracks the urgent steps that are in progress, so that bulk work can give way to them. Steps overlap: the planner
    has one notification while a sender has another. So each names its ``worker``.
    """

    def __init__(self) -> None:
        self._steps: dict[str, float] = {}
        self._until = -math.inf

    @property
    def is_quiet(self) -> bool:
        """Whether there has been no urgent step lately, so that bulk work may take longer passes of the event loop."""
        return trio.current_time() >= self._until + QUIET_S

    def begin_step(self, worker: str) -> None:
        self._until = self._steps[worker] = trio.current_time() + STEP_S_MAX

    def end_step(self, worker: str) -> None:
        if self._steps.pop(worker, None) is not None:
            self._until = max([trio.current_time() + BETWEEN_STEPS_S, *self._steps.values()])

    async def give_way(self, seconds_max: float = CHECK_S) -> None:
        """Waits while an urgent step is in progress, for ``seconds_max`` at most. Otherwise it is no checkpoint."""
        deadline = trio.current_time() + seconds_max
        while (now := trio.current_time()) < (until := min(self._until, deadline)):  # noqa: ASYNC110
            await trio.sleep_until(min(until, now + CHECK_S))
