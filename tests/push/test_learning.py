"""The best hour, assignments, the top share and the lift."""

import random
from collections import Counter

import pytest

from lanyinglog.push.broadcasts.learning import experiment, top_share
from lanyinglog.push.broadcasts.learning.hours import HALF_LIFE_S, HourModel, Visits
from lanyinglog.push.broadcasts.learning.lift import GroupSums, Lift, lift

DAY = 86_400
NOW = 20_000 * DAY
USERS = [f"user{number}" for number in range(10_000)]


def visits(*hours, until=NOW):
    result = Visits()
    for number, hour in enumerate(hours):
        result = result.with_event(until - (len(hours) - number) * 3600, hour)
    return result


EVENINGS = HourModel(visits(*[19, 20] * 4, 8, 12))


def test_events_within_half_an_hour_of_each_other_are_one_visit():
    one = Visits().with_event(NOW, 9).with_event(NOW + 1_700, 9).with_event(NOW + 3_400, 9)
    assert one.recent(NOW) == pytest.approx(1, abs=0.01)
    assert one.with_event(NOW + 5_200, 10).recent(NOW) == pytest.approx(2, abs=0.01)
    assert one.with_event(NOW - DAY, 9) == one


@pytest.mark.parametrize(
    ("own", "hour"),
    [(None, 19), (visits(3, 4), 19), (visits(*[3, 4] * 8), 3), (visits(*[23, 0] * 8), 23)],
    ids=["no visits", "few visits", "a habit", "across midnight"],
)
def test_a_habit_outweighs_everybodys_hours(own, hour):
    assert EVENINGS.best_hour(own, NOW) == hour


def test_an_old_habit_fades():
    assert EVENINGS.best_hour(visits(*[3, 4] * 8), NOW + 3 * HALF_LIFE_S) == 19


def test_only_allowed_hours_are_chosen_and_none_without_any_visit():
    assert EVENINGS.best_hour(visits(*[3, 4] * 8), NOW, range(8, 22)) == 19
    assert HourModel(Visits()).best_hour(None, NOW) is None


def test_a_tenth_is_held_out_and_a_fifth_of_both_groups_is_in_the_trial():
    counts = Counter((experiment.is_held_out(user), experiment.is_in_trial("b", user)) for user in USERS)
    expected = {(True, True): 200, (True, False): 800, (False, True): 1_800, (False, False): 7_200}
    assert counts == pytest.approx(expected, rel=0.15)


def test_only_held_out_users_get_another_variant_than_the_best():
    others = [user for user in USERS if experiment.variant_for("b", user, variants=2, best=1) == 0]
    assert all(map(experiment.is_held_out, others)) and len(others) == pytest.approx(500, rel=0.15)


def test_the_best_variant_has_the_highest_rate_and_not_the_most_opens():
    assert experiment.best_variant([100, 50, 0], [10, 6, 0]) == 1
    assert experiment.best_variant([0, 0], [0, 0]) == 0


@pytest.mark.parametrize(("share", "count"), [(0.07, 7), (0.5, 50), (0.001, 1), (1, 100)])
def test_the_top_share_is_exact_even_among_equal_scores(share, count):
    ranks = [top_share.rank("b", user, number // 30) for number, user in enumerate(USERS[:100])]
    lowest = top_share.cutoff(ranks, share)
    assert sum(rank >= lowest for rank in ranks) == count


def test_the_interval_of_one_broadcast_is_the_textbook_one_of_a_risk_ratio():
    result = lift(learned=GroupSums.of_broadcast(9_000, 540), held_out=GroupSums.of_broadcast(1_000, 40))
    assert str(result) == "better: +50.0% opens (95% interval: +9.5% to +105.4%)"


@pytest.mark.parametrize(
    ("learned", "held_out", "verdict"),
    [
        ((9_000, 400), (1_000, 40), "not known yet"),
        ((9_000, 200), (1_000, 40), "worse"),
        ((50, 45), (5, 5), "not known yet"),
    ],
)
def test_a_difference_is_claimed_only_if_the_interval_excludes_zero(learned, held_out, verdict):
    result = lift(learned=GroupSums.of_broadcast(*learned), held_out=GroupSums.of_broadcast(*held_out))
    assert result.verdict == verdict


def test_nothing_is_estimated_from_a_handful_of_opens():
    assert lift(learned=GroupSums.of_broadcast(90, 30), held_out=GroupSums.of_broadcast(10, 0)) == Lift()


def test_users_who_always_open_do_not_make_the_sum_over_broadcasts_overconfident():
    chance, claims = random.Random(1), 0

    def group(users):
        openers = sum(chance.random() < 0.3 for _ in range(users))
        return GroupSums.of_user(20, 20) * openers + GroupSums.of_user(20, 0) * (users - openers)

    for _ in range(400):
        claims += lift(learned=group(900), held_out=group(100)).verdict != "not known yet"
    assert 8 <= claims <= 32
