"""How many requests one receiver can have under way. No I/O.

A receiver with few workers queues the other requests, and says nothing. It still runs those that time out in its queue,
so each of them is run twice. Only the time and order of its answers show the queue.

If answers take ``t`` with ``n`` requests under way, even a single worker needs at most ``t / n`` for each. The limit is
the number that such a worker would answer within a third of the timeout. That would hold back a slow receiver with many
workers. So it also gets one more than it has been seen to run side by side, unless a request has lately timed out.

Explicit overload, such as a 429, halves a second limit, which recovers slowly. The lower one applies.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque

INITIAL = 2
IDLE_S = 30.0
"""After this long without an answer the limit starts afresh, because the next messages may take longer."""
SAMPLES = 32
ALIKE_RATIO = 1.4
"""If no recent answer took this many times as long as the fastest, none has waited in a queue."""
REORDERED_S = 0.1
"""Requests that begin within this time may reach the receiver in either order."""
CAUTIOUS_S = 600.0


class ConcurrencyLimit:
    """Adapts the number of requests that one receiver may have under way to its answers, up to ``most``.

    ``now`` is monotonic seconds, and ``under_way`` counts the requests when this one began.
    """

    def __init__(self, most: int, timeout_s: float) -> None:
        self._most, self._target_s = most, timeout_s / 3
        self._by_latency = float(INITIAL)
        self._by_overload = float(most)
        self._begun: list[float] = []  # of the requests under way, in order
        self._latencies: deque[float] = deque(maxlen=SAMPLES)
        self._loads: deque[int] = deque(maxlen=SAMPLES)
        self._workers: deque[int] = deque(maxlen=SAMPLES)  # the receiver had at least this many
        self._fastest_s = math.inf
        self._answered_at = self._timed_out_at = -math.inf

    @property
    def value(self) -> int:
        return max(1, int(min(self._by_latency, self._by_overload)))

    @property
    def under_way(self) -> int:
        return len(self._begun)

    @property
    def service_s(self) -> float:
        """The time of the fastest recent answer, or 0."""
        return min(self._latencies, default=0.0)

    def begin(self, now: float) -> None:
        if not self._begun and now - self._answered_at > IDLE_S:
            self._by_latency, self._fastest_s = min(self._by_latency, INITIAL), math.inf
            for samples in (self._latencies, self._loads, self._workers):
                samples.clear()
        self._begun.append(now)

    def end(self, began: float) -> None:
        self._begun.remove(began)

    def answered(self, began: float, under_way: int, now: float, *, is_success: bool) -> None:
        self._answered_at, seconds = now, max(now - began, 1e-6)
        if not is_success:  # an error may be quick without any work, so it shows no capacity
            return
        self._by_overload = min(self._by_overload + 1 / self._by_overload, self._most)
        self._latencies.append(seconds)
        self._loads.append(under_way)
        self._fastest_s = min(self._fastest_s, seconds)  # not a recent one, or a queue could grow unnoticed
        is_alike = max(self._latencies) < ALIKE_RATIO * self._fastest_s
        overtaken = bisect_left(self._begun, began - REORDERED_S)
        self._workers.append(under_way if is_alike else 1 + overtaken)
        safe = self._target_s * min(under_way / seconds, sum(self._loads) / sum(self._latencies))
        is_cautious = now - self._timed_out_at < CAUTIOUS_S
        seen = max(self._workers) + (0 if is_cautious else 1)
        self._by_latency = max(seen, min(safe, max(self._by_latency, 2 * under_way)))

    def timed_out(self, under_way: int, now: float) -> None:
        self._answered_at = self._timed_out_at = now
        self._by_latency = max(1.0, min(self._by_latency, under_way / 2))
        self._workers.clear()

    def overloaded(self) -> None:
        self._by_overload = max(1.0, self.value / 2)
