"""Decides when to give up a wait for the cluster, and whether that is a violation.

The speed of the machine must not decide a verdict, so a wait is judged by its progress:

1. It goes on while it makes progress.
2. A *standstill* is a period of ``standstill_s`` without progress, in which no process of the run was starved of CPU
   time. It is a violation.
3. A period in which one was starved proves nothing, and the next one begins.
4. After `PERIODS_MAX` times ``standstill_s`` the wait ends in any case, and the run is inconclusive.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple

import trio

from suite import starvation

STANDSTILL_S = 90.0
STANDSTILL_DEFECT_S = 20.0
"""With a planted defect, a standstill may be what we are looking for."""
PERIODS_MAX = 10
WAIT_S_MAX = PERIODS_MAX * STANDSTILL_S
LOOK_S, MEASURE_S = 0.1, 1.0


class Pending(NamedTuple):
    """What a wait still lacks. Progress is a new mark, or one that is higher than ever before.

    A mark must not rise while the goal comes no nearer. The number of attempts, for example, is none.
    """

    description: str
    marks: Mapping[str, float] = {}


class Stall(NamedTuple):
    """A wait that was given up. ``unfinished`` names the workloads that were left with a backlog."""

    description: str
    is_violation: bool
    unfinished: tuple[str, ...] = ()


Look = Callable[[], Pending | None]
"""Returns None when the wait is over."""


def standstill_s(defect: str | None) -> float:
    return STANDSTILL_DEFECT_S if defect else STANDSTILL_S


class Watch:
    """One wait, which began at ``now``. The run consists of the process ``root_pid`` and its descendants."""

    def __init__(self, now: float, standstill_s: float, root_pid: int) -> None:
        self._standstill_s, self._root_pid = standstill_s, root_pid
        self._began = self._advanced_at = self._period_began = self._measured_at = now
        self._best: dict[str, float] = {}
        self._totals_s: dict[starvation.Thread, float] | None = None
        self._in_period_s = Counter[starvation.Thread]()
        self._starved = ""

    def judge(self, now: float, pending: Pending) -> Stall | None:
        """None while the wait should go on."""
        self._measure(now)
        if risen := {name: mark for name, mark in pending.marks.items() if mark > self._best.get(name, -float("inf"))}:
            self._best |= risen
            self._advanced_at, self._starved = now, ""
            self._begin_period(now)
        still = f"{pending.description}, and nothing has advanced for {now - self._advanced_at:.0f} s"
        if (period_s := now - self._period_began) >= self._standstill_s:
            thread, waited_s = max(self._in_period_s.items(), key=lambda item: item[1], default=(None, 0.0))
            if thread is None or waited_s < starvation.STARVED_SHARE * period_s:
                return Stall(still, is_violation=True)
            self._starved = f"{thread.process} waited for a core for {waited_s:.0f} s of {period_s:.0f} s"
            self._begin_period(now)
        if now - self._began < PERIODS_MAX * self._standstill_s:
            return None
        if self._starved:
            return Stall(f"the machine is too busy, because {self._starved}: {still}", is_violation=False)
        return Stall(f"the run is too slow: {pending.description} after {now - self._began:.0f} s of progress", False)

    def _begin_period(self, now: float) -> None:
        self._period_began = now
        self._in_period_s.clear()

    def _measure(self, now: float) -> None:
        """Often enough to see the processes that live only briefly, and never in a short wait."""
        if now - self._measured_at >= MEASURE_S:
            before, self._totals_s, self._measured_at = self._totals_s, starvation.waited_s(self._root_pid), now
            if before is not None:
                for thread, total_s in self._totals_s.items():
                    self._in_period_s[thread] += total_s - before.get(thread, total_s)


def wait(look: Look, standstill_s: float = STANDSTILL_S) -> Stall | None:
    """Returns None if the wait has succeeded. It is for the suite's main process."""
    watch = Watch(time.monotonic(), standstill_s, os.getpid())
    while (pending := look()) is not None:
        if stall := watch.judge(time.monotonic(), pending):
            return stall
        time.sleep(LOOK_S)
    return None


async def wait_in_trio(look: Look, standstill_s: float, root_pid: int) -> Stall | None:
    """The same for a client process."""
    watch = Watch(trio.current_time(), standstill_s, root_pid)
    while (pending := look()) is not None:
        if stall := watch.judge(trio.current_time(), pending):
            return stall
        await trio.sleep(LOOK_S)
    return None
