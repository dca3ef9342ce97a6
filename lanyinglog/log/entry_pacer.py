"""Decides when a small entry may follow those that are in flight. It has no clock, and no part in committing.

Each entry costs every node a sync and CPU time, so between nearby nodes it is better to wait and make one larger entry.
Between distant nodes, that wait would add a round trip. The pacer tells them apart by the *quorum wait*: the time from
the end of the leader's own write to the commit. It takes the time that two thirds of the last ones have reached,
because busy followers lengthen some, and slow syncs of the leader shorten others.

Pipelined entries are spread evenly over that time. Sent back to back, they would fill the window at once, and later
batches would wait for most of a round trip after all.
"""

from __future__ import annotations

import math
from collections import deque


class EntryPacer:
    """Decides how many small entries may be in flight, and when the next may leave. The window grows by an entry for
    each ``wait_per_entry_s`` of the quorum wait. ``now`` is monotonic seconds.
    """

    def __init__(self, *, window_max: int, wait_per_entry_s: float, waits_kept: int) -> None:
        self._window_max = window_max
        self._wait_per_entry_s = wait_per_entry_s
        self._waits_s = deque([0.0] * waits_kept, waits_kept)
        self._timed_index = 0  # the one entry whose quorum wait is being timed, or 0
        self._written_at = 0.0
        self._pause_s = math.inf
        self.window = 1
        """How many small entries may be in flight."""
        self.is_paused = True
        self.resumes_at = math.inf
        """When `resume` is due."""

    def written(self, index: int, now: float) -> None:
        """Notes that the leader has the entries up to ``index`` on its disk."""
        if not self._timed_index:
            self._timed_index = index
            self._written_at = now

    def committed(self, index: int, now: float) -> None:
        if not 0 < self._timed_index <= index:
            return
        self._timed_index = 0
        self._waits_s.append(now - self._written_at)
        wait_s = sorted(self._waits_s)[len(self._waits_s) // 3]
        self.window = min(1 + int(wait_s / self._wait_per_entry_s), self._window_max)
        if self.window > 1:
            self._pause_s = wait_s / self.window
        else:
            self._pause_s = math.inf

    def pause(self, now: float) -> None:
        """Begins the time in which the next entry's commands gather."""
        self.is_paused = True
        self.resumes_at = now + self._pause_s

    def resume(self) -> None:
        self.is_paused = False
        self.resumes_at = math.inf

    def lose_leadership(self) -> None:
        self._timed_index = 0
