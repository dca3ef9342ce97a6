"""Measures event loop lag, and how much of it is the node's own work.

A task sleeps for `TICK_S` at a time, and *lag* is how late it wakes. Heartbeats, clients and disk writes were delayed
by as much.

Lag alone does not show the cause: the process may have been stopped, swapped out, starved of CPU, or waiting for a
disk. None of these advance the CPU time of the loop's thread, so the task reads that too. Lag that is CPU time is work
that the node should have split into smaller steps.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable

import structlog
import trio

from lanyinglog.log.histogram import Histogram
from lanyinglog.log_throttle import LogLimiter

TICK_S = 0.05
"""A stall is measured short by up to this much, because it may begin while the task sleeps."""
BOUNDS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
STALL_S_MAX = 0.5
"""Lag of at least this is logged. It is half the default election timeout, when followers may start an election."""
RECENT_S = 60.0
"""The status has the longest lag of this period."""

log = structlog.get_logger()


class _RecentMaximum:
    """The maximum over a sliding window of `RECENT_S`. Every status reads it, so reading must not scan all ticks."""

    def __init__(self) -> None:
        self._peaks: deque[tuple[float, float]] = deque()  # the time and value of each sample above all later ones

    def add(self, now: float, value: float) -> None:
        peaks = self._peaks
        while peaks and peaks[-1][1] <= value:
            peaks.pop()
        peaks.append((now, value))
        while peaks[0][0] < now - RECENT_S:
            peaks.popleft()

    def read(self, now: float) -> float:
        for added_at, value in self._peaks:
            if added_at >= now - RECENT_S:
                return value
        return 0.0


class LoopLag:
    """The lag of the event loop in which `run` runs. ``cpu_clock`` gives the calling thread's CPU seconds."""

    def __init__(self, *, election_timeout_s: float, cpu_clock: Callable[[], float] = time.thread_time) -> None:
        self.lag = Histogram(BOUNDS_S)
        """The lag of every tick."""
        self.cpu = Histogram(BOUNDS_S)
        """The part of each that the loop's thread spent computing."""
        self._stall_s = min(STALL_S_MAX, election_timeout_s / 2)
        self._cpu_clock = cpu_clock
        self._lag_s_max = _RecentMaximum()
        self._cpu_s_max = _RecentMaximum()
        # Each cause has its own rate limit, so that a busy machine can't hide a node that stalls itself.
        self._log_limiter = LogLimiter()

    async def run(self) -> None:
        now, cpu = trio.current_time(), self._cpu_clock()
        while True:
            due, cpu_before = now + TICK_S, cpu
            await trio.sleep_until(due)
            now, cpu = trio.current_time(), self._cpu_clock()
            lag_s = max(0.0, now - due)
            self._record(now, lag_s, min(lag_s, cpu - cpu_before))

    def _record(self, now: float, lag_s: float, cpu_s: float) -> None:
        self.lag.add(lag_s)
        self.cpu.add(cpu_s)
        self._lag_s_max.add(now, lag_s)
        self._cpu_s_max.add(now, cpu_s)
        if lag_s < self._stall_s:
            return
        cause = "cpu" if cpu_s >= self._stall_s else "mixed" if cpu_s >= lag_s / 2 else "waiting"
        if count := self._log_limiter.due(now, cause):
            log.warning("event_loop_stalled", cause=cause, lag_ms=_ms(lag_s), cpu_ms=_ms(cpu_s), count=count)

    def recent(self, now: float) -> dict[str, float]:
        """The longest lag of the last `RECENT_S`, and the longest that was CPU time, for the status."""
        return {
            "loop_lag_ms_max": _ms(self._lag_s_max.read(now)),
            "loop_lag_cpu_ms_max": _ms(self._cpu_s_max.read(now)),
        }


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 1)
