"""Cluster wall time, for decisions that must survive a wrong clock: revocations and delayed messages. No I/O.

Message timestamps are unsuitable: they only rise, so they stay ahead after a leader's clock has been ahead
(`log.core`). The leader's clock alone is unsuitable too. So nodes exchange their clock readings, and the majority
decides. A node that has no peers, or whose peers share its error, still detects a jump against its monotonic clock. It
can't know which side of the jump is right, so it remembers both, and each decision uses the side on which a mistake
does no lasting harm.

A clock is stored as its *offset* from the monotonic clock, which is constant until the clock is set.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

TOLERANCE_NS = 2 * 10**9
"""Clocks that differ by less count as equal. A peer's reading is stale by its network delay."""
HOLD_S = 30.0
"""For this long after a jump forwards, nothing becomes due because of it."""
MEMORY_S = 3600.0
"""For this long after a jump, a revocation allows for the possibility that the clock was right before it."""
OFFSETS_MAX = 6


class WallTime(NamedTuple):
    """The time, in ns since the epoch. With an odd number of clocks ``low_ns`` and ``high_ns`` are their median."""

    low_ns: int
    """A majority says that it is at least this late."""
    high_ns: int
    """A majority says that it is no later."""
    earliest_ns: int
    """``low_ns`` without the jumps forwards of the last `HOLD_S`."""
    alternatives_ns: tuple[int, ...] = ()
    """What the time would be without each jump of the last `MEMORY_S`."""
    steady_s: float = 0.0
    """Seconds since the last jump, or since the start of this process."""

    @property
    def candidates_ns(self) -> list[int]:
        """The current time and its alternatives, in the form that access commands carry."""
        return [max(0, time_ns) for time_ns in (self.high_ns, *self.alternatives_ns)]


class ClusterClock:
    """One node's view of the voters' clocks. ``now`` is monotonic seconds. Reports expire after ``report_s_max``."""

    def __init__(self, now: float, report_s_max: float) -> None:
        self._report_s_max = report_s_max
        self._reports: dict[str, tuple[int, float]] = {}  # peer -> its offset, and when it reported
        self._offsets: dict[int, float] = {}  # offset -> when it last counted, in that order
        self._present: tuple[int, int] | None = None
        self._steady_since = now
        self._slowest = 1 << 63  # the lowest offset so far

    def hear(self, peer: str, wall_ns: int, now: float) -> None:
        self._reports = {
            name: report for name, report in self._reports.items() if now - report[1] <= self._report_s_max
        }
        self._reports[peer] = wall_ns - round(now * 1e9), now
        self._slowest = min(self._slowest, self._reports[peer][0])

    def read(self, now: float, wall_ns: int, peers: Collection[str]) -> WallTime:
        """The time according to this node's ``wall_ns`` and the clocks of the other voters, ``peers``. Jumps are
        detected only between calls, so call it often.
        """
        now_ns = round(now * 1e9)
        self._slowest = min(self._slowest, wall_ns - now_ns)
        low, high = present = self._agreed(wall_ns - now_ns, peers, now)
        if self._present is not None and not all(map(_is_near, present, self._present)):
            self._steady_since = now
        self._present = present
        others = [
            (offset, seen_at)
            for offset, seen_at in self._offsets.items()
            if now - seen_at <= MEMORY_S and not _is_near(offset, low) and not _is_near(offset, high)
        ][-OFFSETS_MAX:]
        self._offsets = dict([*others, (low, now), (high, now)])
        earliest = min([low, *(offset for offset, seen_at in others if now - seen_at < HOLD_S)])
        alternatives = tuple(now_ns + offset for offset, _ in others)
        return WallTime(now_ns + low, now_ns + high, now_ns + earliest, alternatives, now - self._steady_since)

    def slowest_ns(self, now: float) -> int:
        """The time by the clock that has been furthest behind, on any node and at any moment. 0 before a `read`."""
        return 0 if self._present is None else round(now * 1e9) + self._slowest

    def _agreed(self, own: int, peers: Collection[str], now: float) -> tuple[int, int]:
        """The offsets for `WallTime.low_ns` and ``high_ns``. Without reports of a majority they are the node's own."""
        reports = [self._reports[peer] for peer in peers if peer in self._reports]
        offsets = sorted([own, *(offset for offset, reported_at in reports if now - reported_at <= self._report_s_max)])
        majority = (len(peers) + 1) // 2 + 1
        if len(offsets) < majority:
            return own, own
        low, high = offsets[-majority], offsets[majority - 1]
        return (own if _is_near(low, own) else low), (own if _is_near(high, own) else high)


def _is_near(offset: int, other_offset: int) -> bool:
    return abs(offset - other_offset) <= TOLERANCE_NS
