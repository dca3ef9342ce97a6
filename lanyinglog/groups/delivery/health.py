"""Tells a member that fails nearly everything from one that works, by the outcomes of its jobs. No I/O.

A failure takes one point from a member's score, and a success adds nine. So the score stays at 0 only while over nine
jobs in ten fail, and a single success ends that.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import IntEnum

FIRST_SCORE = 10
SUCCESS_POINTS = 9
SCORE_MAX = 25
FRAME_POINTS_MAX = FIRST_SCORE - 1
"""What the failures of one frame cost at most, because they may be one batch with a single bad job."""
OUTAGE_FAILURES = 3
"""A success after this many failures in a row is taken for the end of an outage."""
PROBE_S = 5.0
"""How often a failing member gets a job although others could take it."""
_PERIOD_NS = 10 * 10**9
_RECENT_PERIODS = 6


class Precedence(IntEnum):
    """The order in which members with a free slot are served."""

    PROBED = 0
    """It is failing, and is due for one job, by which it may recover."""
    HEALTHY = 1
    FAILING = 2


@dataclass(slots=True)
class RecentOutcomes:
    jobs: int = 0
    failures: int = 0


class MemberHealth:
    def __init__(self) -> None:
        self.precedence = Precedence.HEALTHY
        self.may_be_broken = False
        """Whether its last job has failed."""
        self.failed_ns = 0
        """The wall time of its last failure."""
        self.recovered_ns = 0
        """The wall time at which its last outage ended."""
        self._failures_in_a_row = 0
        self.risked_attempts = 0
        """How many last attempts it has got as probes since its last success."""
        self._score = FIRST_SCORE
        self._score_min = 0  # after the frame of the last failure
        self._probe_at: float | None = None
        self._periods: deque[tuple[int, RecentOutcomes]] = deque(maxlen=_RECENT_PERIODS)

    @property
    def is_failing(self) -> bool:
        return self.precedence is not Precedence.HEALTHY

    @property
    def is_reliable(self) -> bool:
        """Whether it does better than a failing member that has had one lucky job."""
        return self._score >= FIRST_SCORE

    def note_successes(self, jobs: int, wall_ns: int) -> None:
        if self._failures_in_a_row >= OUTAGE_FAILURES:
            self.recovered_ns = wall_ns
        self._failures_in_a_row = 0
        self.may_be_broken = False
        self.risked_attempts = 0
        self._period_of(wall_ns).jobs += jobs
        self._score = min(SCORE_MAX, self._score + jobs * SUCCESS_POINTS)
        self.precedence = Precedence.HEALTHY
        self._probe_at = None

    def note_failure(self, wall_ns: int, *, is_scored: bool) -> None:
        period = self._period_of(wall_ns)
        period.jobs += 1
        period.failures += 1
        self.may_be_broken = True
        if wall_ns != self.failed_ns:
            self._score_min = max(0, self._score - FRAME_POINTS_MAX)
        self.failed_ns = wall_ns
        if not is_scored:
            return
        self._failures_in_a_row += 1
        self._score = max(self._score_min, self._score - 1)
        if not self._score:
            self.precedence = Precedence.FAILING

    def tick(self, now: float) -> None:
        """Runs the timer of a failing member's next probe."""
        if self._probe_at is None:
            self._probe_at = now + PROBE_S
        elif now >= self._probe_at:
            self.precedence = Precedence.PROBED

    def note_delivery(self, now: float) -> None:
        """Any job is a chance to recover, so the next probe is timed from the last one."""
        if self.is_failing:
            self.precedence = Precedence.FAILING
            self._probe_at = now + PROBE_S

    def recent(self, wall_ns: int) -> RecentOutcomes:
        """The outcomes of about the last minute."""
        total = RecentOutcomes()
        for number, period in self._periods:
            if number > wall_ns // _PERIOD_NS - _RECENT_PERIODS:
                total.jobs += period.jobs
                total.failures += period.failures
        return total

    def _period_of(self, wall_ns: int) -> RecentOutcomes:
        number = wall_ns // _PERIOD_NS
        if not self._periods or self._periods[-1][0] != number:
            self._periods.append((number, RecentOutcomes()))
        return self._periods[-1][1]
