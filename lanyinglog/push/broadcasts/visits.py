"""The rows that count each user's visits. `commands.visit` makes the messages that report them."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from functools import lru_cache
from typing import Annotated, Self

from msgspec import Meta, Struct

from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import Row
from lanyinglog.push.broadcasts.learning.hours import HOURS, Visits
from lanyinglog.push.notifications.profiles import Preferences
from lanyinglog.push.notifications.quiet_hours import DAY_S, local_time
from lanyinglog.push.rows import Seconds, decode_row
from lanyinglog.push.transaction import Changes

VISITS_GROUP = "push.visits"
VISITS_TABLE = "push.visits"
PRECISION_S = 60
"""An event this soon after the last one is not stored, so an app that reports each click costs few writes."""
_COUNT_RANGE = Meta(ge=0, lt=10**15)
_Count = Annotated[int, _COUNT_RANGE] | Annotated[float, _COUNT_RANGE]  # most are 0, which is shorter than 0.0


class VisitsRow(Struct, frozen=True, omit_defaults=True):
    """`Visits` as they are stored, with rounded numbers."""

    hours: Annotated[tuple[_Count, ...], Meta(min_length=HOURS, max_length=HOURS)]
    last: Seconds
    utc: bool = False

    @classmethod
    def of(cls, visits: Visits) -> Self:
        return cls(tuple(round(count, 5) or 0 for count in visits.by_hour), round(visits.last, 3), visits.in_utc)

    def visits(self) -> Visits:
        return Visits(self.hours, self.last, self.utc)


def count_visits(
    changes: Changes, user: str, preferences: Preferences, row: Row | None, times: Iterable[float]
) -> None:
    """Adds events at ``times`` to the ``row`` of ``user``, or deletes it if the user has turned personalisation off."""
    if not preferences.personalise:
        if row is not None:
            changes.delete(VISITS_TABLE, user_key(user))
        return
    visits = before = visits_of(row) or Visits(in_utc=True)
    if preferences.zone is not None:
        visits = in_zone(visits, preferences.zone)
    for at in times:
        if at - visits.last >= PRECISION_S:
            visits = visits.with_event(at, local_time(at, preferences.zone or "UTC").hour)
    if visits.last != before.last:
        changes.put(VISITS_TABLE, user_key(user), VisitsRow.of(visits))


def in_zone(visits: Visits, zone: str) -> Visits:
    """``visits`` by the clock of ``zone``. Those on a user's own clock stay, since habits move with a traveller."""
    return visits.on_clock(_hours_ahead(zone, int(visits.last // DAY_S))) if visits.in_utc else visits


@lru_cache(maxsize=4_096)  # a broadcast asks the same for many users
def _hours_ahead(zone: str, day: int) -> int:
    """Returns by how many hours the clock of ``zone`` is ahead of UTC on ``day``. It rounds down, so that a user is
    rather woken half an hour early than late.
    """
    return (local_time(day * DAY_S, zone).utcoffset() or timedelta()) // timedelta(hours=1)


def visits_of(row: Row | None) -> Visits | None:
    stored = decode_row(row, VisitsRow)
    return None if stored is None else stored.visits()
