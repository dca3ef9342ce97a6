"""Learns the hours of the day in which a user visits.

It counts visits, and not opened notifications: those follow our own sending, so they would confirm any choice. Hours
are those of the user's own clock, so that users in all time zones can share one count of everybody's visits.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

HOURS = 24
WINDOW_HOURS = 2
HALF_LIFE_S = 45 * 86_400
VISIT_GAP_S = 1_800
"""A visit begins after this long without an event of the user."""
PRIOR_VISITS = 8
"""Each user starts with this many visits, spread like everybody's. So two or three visits do not decide."""


@dataclass(frozen=True, slots=True)
class Visits:
    """Visits by hour of the day, as they weigh at the time ``last``, which is that of the latest event.

    ``in_utc`` says that the user's clock was unknown, so that the hours are those of UTC.
    """

    by_hour: tuple[float, ...] = (0.0,) * HOURS
    last: float = 0.0
    in_utc: bool = False

    def is_new_visit(self, at: float) -> bool:
        return at - self.last >= VISIT_GAP_S

    def with_event(self, at: float, hour: int) -> Visits:
        """The visits after an event, which either begins a visit or prolongs one."""
        weight = self.weight(at)
        counts = [count * weight for count in self.by_hour]
        counts[hour] += self.is_new_visit(at)
        return Visits(tuple(counts), max(at, self.last), self.in_utc)

    def on_clock(self, hours_ahead: int) -> Visits:
        """Visits that were counted in UTC, by the hours of a clock that is ``hours_ahead`` of it."""
        midnight = -hours_ahead % HOURS
        return Visits(self.by_hour[midnight:] + self.by_hour[:midnight], self.last)

    def recent(self, now: float) -> float:
        """The number of visits, each weighed by its age."""
        return sum(self.by_hour) * self.weight(now)

    def weight(self, now: float) -> float:
        """The factor by which the counts have decayed since ``last``."""
        return float(0.5 ** (max(0.0, now - self.last) / HALF_LIFE_S))


def summed(users: Iterable[Visits], now: float) -> Visits:
    """The visits of all ``users`` together."""
    counts = [0.0] * HOURS
    for visits in users:
        weight = visits.weight(now)
        counts = [total + weight * count for total, count in zip(counts, visits.by_hour, strict=True)]
    return Visits(tuple(counts), now)


class HourModel:
    """Chooses windows of `WINDOW_HOURS`, from the visits of ``everybody`` and those of each user."""

    def __init__(self, everybody: Visits) -> None:
        total = sum(everybody.by_hour)
        self._prior = [PRIOR_VISITS * count / total if total else 0.0 for count in everybody.by_hour]

    def best_hour(self, visits: Visits | None, now: float, among: Iterable[int] = range(HOURS)) -> int | None:
        """The first hour of the best window that begins in one of the hours ``among``; the earlier of equals.

        Without ``visits`` it is the best window for everybody. None if nobody has visited in any of these windows.
        """
        expected = self._prior
        if visits is not None:
            own, weight = visits.by_hour, visits.weight(now)
            expected = [
                prior + weight * (own[hour - 1] + 2 * own[hour] + own[(hour + 1) % HOURS]) / 4
                for hour, prior in enumerate(expected)
            ]
        best, most = None, 0.0
        for hour in among:
            if (window := expected[hour] + expected[(hour + 1) % HOURS]) > most:
                best, most = hour, window
        return best
