"""Decides for each member of an audience whether a broadcast wakes them, and when.

It chooses only among the hours that the rules allow. The rules themselves are applied later, by the limiter, so that
they are those of the moment of sending.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.format.notifications import created_at
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.broadcasts.learning import experiment, top_share
from lanyinglog.push.broadcasts.learning.hours import HOURS, HourModel, Visits, summed
from lanyinglog.push.broadcasts.progress import Survey
from lanyinglog.push.broadcasts.visits import VisitsRow, in_zone
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.profiles import Preferences
from lanyinglog.push.notifications.quiet_hours import QuietHours, local_time, quiet_until
from lanyinglog.push.notifications.rules import quiet_hours, zone_of

_HOUR_S = 3_600
_NO_SCORE = -1e300


class AudienceMember(NamedTuple):
    user: str
    score: float | None
    preferences: Preferences
    visits: Visits | None

    def local_visits(self, category: Category | None) -> Visits | None:
        """The visits by the clock on which the user is woken."""
        return self.visits and in_zone(self.visits, zone_of(self.preferences, category))


class Slot(NamedTuple):
    """When users are woken. ``due`` is a time in whole seconds, or 0 for as soon as possible.

    ``opted_out`` users have turned personalisation off: they get the first variant at once, and count for no lift.
    """

    after_trial: bool = False
    due: int = 0
    opted_out: bool = False


def survey(id: str, broadcast: Broadcast, sample: Sequence[AudienceMember], category: Category | None) -> Survey:
    """Estimates an audience's visits by hour, and the cutoff of its top share, from a random ``sample`` of it."""
    now, by_scores = created_at(id), any(member.score is not None for member in sample)
    everybody = summed(
        filter(None, (member.local_visits(category) for member in sample if member.preferences.personalise)), now
    )
    if broadcast.top is None:
        return Survey(VisitsRow.of(everybody))
    ranks = (_rank(id, member, by_scores) for member in sample if by_scores or member.preferences.personalise)
    return Survey(VisitsRow.of(everybody), top_share.cutoff(ranks, broadcast.top), by_scores)


def _rank(id: str, member: AudienceMember, by_scores: bool) -> top_share.Rank:
    if by_scores:
        return top_share.rank(id, member.user, _NO_SCORE if member.score is None else member.score)
    return top_share.rank(id, member.user, member.visits.recent(created_at(id)) if member.visits else 0.0)


class Assigner:
    """Decides for each member of one broadcast whether and when they are woken, as of ``now``."""

    def __init__(self, id: str, broadcast: Broadcast, survey: Survey, category: Category | None, now: float) -> None:
        self._id, self._broadcast, self._survey, self._category, self._now = id, broadcast, survey, category, now
        self._model = HourModel(survey.everybody.visits())
        self._starts: dict[tuple[str, QuietHours | None], dict[int, int]] = {}

    def slot_of(self, member: AudienceMember) -> Slot | None:
        """Returns when ``member`` is woken, or None for a member who is not in the top share."""
        broadcast = self._broadcast
        if not self._is_in_top_share(member):
            return None
        if not member.preferences.personalise:
            return Slot(opted_out=True)
        if broadcast.has_trial and experiment.is_in_trial(self._id, member.user):
            return Slot()
        return Slot(broadcast.has_trial, self._best_time(member) if broadcast.best_time else 0)

    def why_left_out(self, member: AudienceMember) -> str:
        without_scores = "recent visits" if member.preferences.personalise else "chance"
        measure = "score" if self._survey.by_scores else without_scores
        return f"not in the top {100 * (self._broadcast.top or 1):g}% of the audience, by {measure}"

    def _is_in_top_share(self, member: AudienceMember) -> bool:
        top, survey = self._broadcast.top, self._survey
        if top is None or top == 1:
            return True
        if survey.cutoff is None or not (survey.by_scores or member.preferences.personalise):
            return experiment.draw(f"rank {self._id}", member.user) < top
        return _rank(self._id, member, survey.by_scores) >= survey.cutoff

    def _best_time(self, member: AudienceMember) -> int:
        clock = zone_of(member.preferences, self._category), member.preferences.quiet
        if clock not in self._starts:
            self._starts[clock] = self._allowed_starts(*clock)
        starts = self._starts[clock]
        visits = None if experiment.is_held_out(member.user) else member.local_visits(self._category)
        hour = self._model.best_hour(visits, self._now, starts)
        return 0 if hour is None else starts[hour]

    def _allowed_starts(self, zone: str, quiet: QuietHours | None) -> dict[int, int]:
        """For each hour of the clock in ``zone``, its first moment in the next day that is not quiet, if any."""
        broadcast = self._broadcast
        spans = quiet_hours(quiet, self._category, is_broadcast=True)
        at = int(self._now + (broadcast.trial if broadcast.has_trial else 0))
        latest = created_at(self._id) + broadcast.ttl_s - _HOUR_S  # a large wave takes time to send
        starts: dict[int, int] = {}
        for _ in range(HOURS + 1):
            clock = local_time(at, zone)
            next_hour = at + _HOUR_S - clock.minute * 60 - clock.second
            allowed = quiet_until(at, spans, zone)
            if allowed is not None and allowed < min(next_hour, latest):
                starts.setdefault(clock.hour, allowed)
            at = next_hour
        return starts
