"""A token bucket that throttles a follower's catch-up, so that it hardly affects publish latency.

If a leader sent old entries as fast as a follower accepts them, catch-up would monopolise its event loop, disk and
network, and each publish would wait behind 1 to 2 MB. So a follower that lags by more than the replication window has a
budget: ``bytes_s`` a second, plus twice the growth of the log. It therefore always gains on the log.

``now`` is in seconds on the caller's monotonic clock.
"""

from __future__ import annotations

BURST_BYTES = 1 << 20
"""The bytes that may be sent at once after a pause."""
GAIN = 2
ENTRY_BYTES = 2 << 10
"""Each entry counts for this much beside its own bytes, because the CPU time for a small one is in its handling."""


class CatchUpLimiter:
    """The budget of one follower. One append may overdraw it."""

    __slots__ = ("_at", "_budget", "_bytes_s")

    def __init__(self, bytes_s: float) -> None:
        self._bytes_s = bytes_s
        self._budget = float(BURST_BYTES)
        self._at = 0.0

    def grew(self, size: int) -> None:
        size += ENTRY_BYTES
        self._budget = max(self._budget, min(self._budget + GAIN * size, GAIN * size + BURST_BYTES))

    def spend(self, size: int, now: float, *, entries: int = 0) -> None:
        self._refill(now)
        self._budget -= size + entries * ENTRY_BYTES

    def ready_at(self, now: float) -> float:
        """The time at which more may be sent: ``now`` or later."""
        self._refill(now)
        return now if self._budget > 0 else now - self._budget / self._bytes_s

    def _refill(self, now: float) -> None:
        earned = (now - self._at) * self._bytes_s
        self._at = now
        self._budget = max(self._budget, min(self._budget + earned, BURST_BYTES))
