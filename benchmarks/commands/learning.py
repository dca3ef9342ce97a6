"""``python benchmarks learning DIR``: runs the product's learning code on public data about people's behaviour.

docs/broadcasts.md has the results. None of the data is from notifications, so the figures show that a
method finds a pattern, and not what a push would cause.

The clicks include the trial and the hold-out group. Each test's rates are first drawn towards their mean, to remove the
variance of sampling. All of the trial's clicks are assumed to arrive in time; late ones lessen the gain.

DIR has these files, as CSV in gzip. They are not part of this repository.

- ``upworthy.csv.gz`` has the columns ``test``, ``impressions``, ``clicks``; a row for each variant. The exploratory
  part of the Upworthy Research Archive (https://upworthy.natematias.com), by J. Nathan Matias, Kevin Munger, Marianne
  Aubin Le Quere and Charles Ebersole (Cornell University), CC BY 4.0 (https://creativecommons.org/licenses/by/4.0/), as
  cleaned in upworthy-hierarchy (https://github.com/ains-arch/upworthy-hierarchy). Without the tests from 25 June 2013
  to 10 January 2014, whose randomisation the authors doubt, and those with one variant or one of under 1,000
  impressions.
- ``movietweetings.csv.gz`` has the columns ``time`` (Unix), ``user``. The 100K snapshot of MovieTweetings
  (https://github.com/sidooms/MovieTweetings), by Simon Dooms, Toon De Pessemier and Luc Martens (Ghent University), MIT
  licence.
- ``onlineretail.csv.gz`` has the columns ``time``, ``user``; a row for each invoice. Online Retail
  (https://doi.org/10.1057/dbm.2012.17), by Daqing Chen, Sai Liang Sain and Kun Guo, through Allan Quadros's R package
  (https://github.com/allanvc/onlineretail), CC0. British customers only, without cancellations.
"""

from __future__ import annotations

import csv
import gzip
import math
import random
import statistics
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from benchmarks.processes import BenchmarkError
from lanyinglog.push.broadcasts.learning import experiment, top_share
from lanyinglog.push.broadcasts.learning.hours import HOURS, WINDOW_HOURS, HourModel, Visits, summed
from lanyinglog.push.broadcasts.learning.lift import GroupSums, LiftVerdict, lift

T = TypeVar("T")
Event = tuple[int, str]
"""A Unix time, and a user."""
WEEK_S = 7 * 86_400
MONTH_S = 30 * 86_400
AUDIENCES = (10_000, 100_000)
ASSIGNMENTS = 4
"""Hashing all users anew for each of thousands of tests would take an hour, so tests share this many assignments."""


def report(directory: Path, seed: int) -> Iterator[str]:
    """Yields the lines of the report. `BenchmarkError` for a file that is missing or malformed."""
    for name in ("movietweetings", "onlineretail"):
        events = sorted(_read(directory / f"{name}.csv.gz", lambda row: (int(row["time"]), row["user"])))
        personal, common = visits_in_chosen_hours(events)
        yield f"hours, {name}: {personal:.1%} of next week's visits; one window for all: {common:.1%}"
        yield f"top 50%, {name}: {returning_in_top_half(events):.1%} of the known users who visit in the last 30 days"
    rates = _true_rates(directory / "upworthy.csv.gz")
    chance = random.Random(seed)
    for users in AUDIENCES:
        splits = [Split(f"broadcast {seed} {number}", users) for number in range(ASSIGNMENTS)]
        runs = [simulate(chance.choice(splits), test, chance) for test in rates]
        gain = sum(run.expected_clicks for run in runs) / sum(users * statistics.fmean(test) for test in rates) - 1
        verdicts = Counter(run.verdict for run in runs)
        yield (
            f"variants, {users:,} users: {gain:.1%} more clicks than an even split, hold-out included;"
            f" of {len(runs):,} reports {verdicts[LiftVerdict.BETTER] / len(runs):.1%} say better,"
            f" {verdicts[LiftVerdict.WORSE] / len(runs):.1%} worse"
        )
        same = [simulate(chance.choice(splits), [statistics.fmean(test)] * len(test), chance) for test in rates]
        false = sum(run.verdict is not LiftVerdict.UNKNOWN for run in same) / len(same)
        yield f"identical variants, {users:,} users: {false:.1%} of {len(same):,} reports claim a difference"
    yield f"identical variants, 20 broadcasts summed by user: {false_claims_over_broadcasts(chance):.1%} of reports"


def _read(path: Path, parse: Callable[[dict[str, str]], T]) -> list[T]:
    try:
        with gzip.open(path, "rt", encoding="utf-8-sig", newline="") as file:
            rows = [parse(row) for row in csv.DictReader(file)]
    except KeyError as error:
        raise BenchmarkError(f"{path} has no column {error}") from None
    except (OSError, EOFError, ValueError, TypeError, csv.Error) as error:
        raise BenchmarkError(f"cannot read {path}: {error}") from None
    if not rows:
        raise BenchmarkError(f"{path} has no rows")
    return rows


# ---------------------------------------------------------------------------------------------------------- hours
class Past:
    """What a pusher would know after the events that it was given."""

    def __init__(self) -> None:
        self.users: defaultdict[str, Visits] = defaultdict(Visits)

    def learn(self, at: int, user: str) -> bool:
        """Returns whether the event begins a visit."""
        is_new = self.users[user].is_new_visit(at)
        self.users[user] = self.users[user].with_event(at, _hour(at))
        return is_new


def _hour(at: int) -> int:
    return at // 3600 % HOURS


def visits_in_chosen_hours(events: Sequence[Event]) -> tuple[float, float]:
    """The share of visits in each user's window, and in the one window for all.

    From the median visit on, week by week, windows are chosen from a copy of what was known when the week began.
    """
    counter = Past()
    starts = [at for at, user in events if counter.learn(at, user)]
    past, next_week = Past(), starts[len(starts) // 2]
    week, known, model = None, {}, HourModel(Visits())
    visits = personal = common = 0
    for at, user in events:
        while at >= next_week:
            week, known, model = next_week, dict(past.users), HourModel(summed(past.users.values(), next_week))
            next_week += WEEK_S
        if past.learn(at, user) and week is not None:
            visits += 1
            personal += _is_within(model.best_hour(known.get(user), week), at)
            common += _is_within(model.best_hour(None, week), at)
    return personal / visits, common / visits


def _is_within(first_hour: int | None, at: int) -> bool:
    return first_hour is not None and (_hour(at) - first_hour) % HOURS < WINDOW_HOURS


def returning_in_top_half(events: Sequence[Event]) -> float:
    """Of the known users who visit in the last 30 days, the share that ``--top 50%`` had selected before."""
    now, past = events[-1][0] - MONTH_S, Past()
    for at, user in events:
        if at < now:
            past.learn(at, user)
    ranks = {user: top_share.rank("top", user, visits.recent(now)) for user, visits in past.users.items()}
    lowest = top_share.cutoff(ranks.values(), 0.5)
    returning = {user for at, user in events if at >= now and user in ranks}
    if lowest is None or not returning:
        return math.nan
    return sum(ranks[user] >= lowest for user in returning) / len(returning)


# ------------------------------------------------------------------------------------------------------- variants
def _true_rates(path: Path) -> list[list[float]]:
    tests = defaultdict(list)
    for test, *counts in _read(path, lambda row: (row["test"], int(row["impressions"]), int(row["clicks"]))):
        tests[test].append(counts)
    return [shrunk(variants) for variants in tests.values()]


def shrunk(variants: Sequence[Sequence[int]]) -> list[float]:
    """Click rates for ``(impressions, clicks)``, drawn towards their mean until the variance of sampling is gone.

    Observed rates differ more than true ones, and would flatter any method that picks a winner.
    """
    observed = [clicks / impressions for impressions, clicks in variants]
    mean, variance = statistics.fmean(observed), statistics.variance(observed)
    sampling = statistics.fmean(mean * (1 - mean) / impressions for impressions, _ in variants)
    factor = math.sqrt(max(0.0, 1 - sampling / variance)) if variance else 0.0
    return [mean + factor * (rate - mean) for rate in observed]


class Split:
    """How the product assigns the users of one broadcast."""

    def __init__(self, broadcast: str, users: int) -> None:
        self._broadcast = broadcast
        self._users = defaultdict(list)
        for user in map("user {}".format, range(users)):
            self._users[experiment.is_in_trial(broadcast, user), experiment.is_held_out(user)].append(user)
        self._counts: dict[tuple[bool, int, int | None], Counter[int]] = {}

    def users_by_variant(self, is_held_out: bool, variants: int, best: int | None) -> Counter[int]:
        """For the trial if ``best`` is None, and otherwise for the rest."""
        key = is_held_out, variants, best
        if key not in self._counts:
            self._counts[key] = Counter(
                experiment.variant_for(self._broadcast, user, variants=variants, best=best)
                for user in self._users[best is None, is_held_out]
            )
        return self._counts[key]


@dataclass(frozen=True, slots=True)
class Run:
    expected_clicks: float
    verdict: LiftVerdict


def simulate(split: Split, rates: Sequence[float], chance: random.Random) -> Run:
    """One broadcast whose variants have these true ``rates``. The choice sees only the trial's simulated clicks."""
    users, opens = [0] * len(rates), [0] * len(rates)
    sums, expected = {False: GroupSums(), True: GroupSums()}, 0.0
    for is_trial in (True, False):
        best = None if is_trial else experiment.best_variant(users, opens)
        for is_held_out in sums:
            for variant, count in split.users_by_variant(is_held_out, len(rates), best).items():
                clicks = _binomial(count, rates[variant], chance)
                users[variant] += count
                opens[variant] += clicks
                sums[is_held_out] += GroupSums.of_broadcast(count, clicks)
                expected += count * rates[variant]
    return Run(expected, lift(learned=sums[False], held_out=sums[True]).verdict)


def _binomial(trials: int, rate: float, chance: random.Random) -> int:
    """Draws the gaps between successes, which is exact, and quick for low rates."""
    if not 0 < rate < 1:
        return trials if rate >= 1 else 0
    successes, position, scale = -1, 0, math.log(1 - rate)
    while position <= trials:
        successes += 1
        position += int(math.log(1 - chance.random()) / scale) + 1
    return successes


def false_claims_over_broadcasts(chance: random.Random, *, reports: int = 1_000, users: int = 1_000) -> float:
    """The share of summed reports that claim a difference where there is none. A few users do most of the opening."""
    held_out = [experiment.is_held_out(f"user {number}") for number in range(users)]
    claims = 0
    for _ in range(reports):
        sums = {False: GroupSums(), True: GroupSums()}
        for group in held_out:
            sums[group] += GroupSums.of_user(20, _binomial(20, chance.betavariate(0.5, 4.5), chance))
        claims += lift(learned=sums[False], held_out=sums[True]).verdict is not LiftVerdict.UNKNOWN
    return claims / reports
