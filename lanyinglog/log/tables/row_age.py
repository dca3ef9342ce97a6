"""A lower bound for the age of a row, which holds although wall clocks jump or differ. No I/O.

It is the larger of two:

1. How long this process has had the row, by its monotonic clock. That is certain, but begins anew with each start.
2. The age of the row's timestamp by the slowest wall clock that this process has seen on any node. So neither a jump
   forwards nor a leader whose clock was behind adds to it. A process may start while all clocks are wrong, so this
   counts only after `STEADY_CLOCK_S`, as for retention. It can't tell a jump before its start from time that has
   passed, so `UNSEEN_JUMP_S_MAX` is subtracted.

Only a larger jump before the start breaks the bound. But with the first measure alone, no row would ever expire on
nodes that restart more often than its age.
"""

from __future__ import annotations

from lanyinglog.log.message_age import Arrivals
from lanyinglog.log.trimmer import STEADY_CLOCK_S

UNSEEN_JUMP_S_MAX = 86_400
"""It covers the correction of a clock that has drifted, or was set to local time. A restart delays a row by as much."""


class RowAges:
    """Gives lower bounds for the ages of rows, as of the last `note`. ``now`` is monotonic seconds."""

    def __init__(self, now: float) -> None:
        self._arrivals = Arrivals()
        self._now, self._trusted_at = now, now + STEADY_CLOCK_S
        self._wall_ns = 0

    def note(self, last_seq: int, slowest_ns: int, now: float) -> None:
        """Brings the ages up to date, given the end of the log and `ClusterClock.slowest_ns`."""
        self._arrivals.mark(last_seq, now)
        self._now, self._wall_ns = now, slowest_ns if now >= self._trusted_at else 0

    def age_s(self, seq: int, timestamp: int) -> float:
        """A lower bound for the age of the row that message ``seq`` has put. It is never larger for a later message."""
        return max(self._arrivals.age_s(seq, self._now), (self._wall_ns - timestamp) / 1e9 - UNSEEN_JUMP_S_MAX)
