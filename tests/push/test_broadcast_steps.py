"""Who gets a broadcast, when, and with which variant. No I/O, and fixed times."""

from datetime import UTC, datetime

import pytest

from lanyinglog.client.push.log_access import first_rows
from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import notification_id
from lanyinglog.format.tables import Row, RowPage
from lanyinglog.gateway.push.broadcast_schemas import STATES
from lanyinglog.push.broadcasts import assignment
from lanyinglog.push.broadcasts.assignment import Assigner, AudienceMember, Slot
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.broadcasts.learning.experiment import is_held_out
from lanyinglog.push.broadcasts.learning.hours import Visits
from lanyinglog.push.broadcasts.learning.lift import GroupSums
from lanyinglog.push.broadcasts.progress import BroadcastProgress, Comparison
from lanyinglog.push.broadcasts.report import BroadcastState
from lanyinglog.push.broadcasts.steps import BroadcastRun, OutcomeRows
from lanyinglog.push.broadcasts.visits import count_visits, visits_of
from lanyinglog.push.broadcasts.waves import Wave
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.profiles import Preferences
from lanyinglog.push.notifications.quiet_hours import local_time
from lanyinglog.push.rows import decode_row
from lanyinglog.push.transaction import Changes

NOW = datetime(2026, 3, 28, 12, 20, tzinfo=UTC).timestamp()  # Europe's clocks go forward in the next night
ID = notification_id(int(NOW) * 10**9)
USERS = [f"user{number}" for number in range(100)]
LEARNER = next(user for user in USERS if not is_held_out(user))
HELD_OUT = next(user for user in USERS if is_held_out(user))


def habit(hour, visits=50.0):
    return Visits(tuple(visits if one in (hour, hour + 1) else 0.0 for one in range(24)), NOW)


def member(user=LEARNER, visits=None, score=None, **choices):
    return AudienceMember(user, score, Preferences().updated(choices), visits)


def assigner(sample, category=None, **options):
    broadcast = Broadcast.of("all", "Tea", **options)
    return Assigner(ID, broadcast, assignment.survey(ID, broadcast, sample, category), category, NOW)


@pytest.mark.parametrize(
    ("one", "quiet", "ttl", "expected"),
    [
        (member(visits=habit(7), zone="Europe/Berlin"), None, None, "29 07:00"),
        (member(visits=habit(7), zone="Asia/Kolkata"), None, None, "29 07:00"),
        (member(visits=habit(12)), None, None, "28 12:20"),
        (member(zone="America/Lima"), None, None, "28 19:00"),
        (member(HELD_OUT, habit(7)), None, None, "28 19:00"),
        (member(visits=habit(7)), "22:00-07:30", None, "29 07:30"),
        (member(visits=habit(2)), "22:00-08:00", None, "28 19:00"),
        (member(visits=habit(7), quiet="05:00-11:00"), "22:00-23:00", None, "28 19:00"),
        (member(visits=habit(7)), None, 10 * 3_600, "28 19:00"),
    ],
    ids=["clock change", "half hour", "now", "new", "held out", "partly quiet", "quiet", "own quiet", "after the ttl"],
)
def test_the_hour_is_the_best_one_that_the_rules_allow(one, quiet, ttl, expected):
    slot = assigner([member(visits=habit(19))], Category.of("offers", quiet=quiet), best_time=True, ttl=ttl).slot_of(
        one
    )
    assert f"{local_time(slot.due, one.preferences.zone or 'UTC'):%d %H:%M}" == expected


@pytest.mark.parametrize("user", [LEARNER, HELD_OUT])
@pytest.mark.parametrize(
    "zones", [[None], [None, "Asia/Shanghai"], ["Asia/Shanghai"]], ids=["no zone", "a zone later", "a zone"]
)
@pytest.mark.parametrize("last_zone", [None, "Asia/Shanghai"])
def test_the_hour_is_that_of_the_visits_whenever_the_zone_became_known(user, zones, last_zone):
    row = None
    for day, zone in enumerate(zones):
        changes = Changes()
        count_visits(changes, user, Preferences(zone=zone), row, [NOW - (5 - day) * 86_400 - 3_600])  # 11:20 UTC
        [row] = [Row(user, one.payload, 1, 1, {}) for one in changes]
    one = member(user, visits_of(row), zone=last_zone)
    slot = assigner([one], Category.of("offers", zone="Asia/Shanghai"), best_time=True).slot_of(one)
    assert local_time(slot.due, "Asia/Shanghai").hour in (18, 19)


def test_without_visits_or_without_personalisation_a_user_is_woken_at_once():
    assert assigner([member()], best_time=True).slot_of(member()) == Slot()
    private = member(visits=habit(7), personalise=False)
    assert assigner([member(visits=habit(19))], best_time=True).slot_of(private) == Slot(opted_out=True)


@pytest.mark.parametrize("by", ["score", "recent visits"])
def test_the_top_share_goes_by_scores_and_without_any_by_visits(by):
    members = [member(user, habit(9, 100 - at), at if by == "score" and at else None) for at, user in enumerate(USERS)]
    top = assigner(members, top=0.1)
    assert [one.user for one in members if top.slot_of(one)] == (USERS[-10:] if by == "score" else USERS[:10])
    assert top.why_left_out(members[50]) == f"not in the top 10% of the audience, by {by}"


def test_the_overall_sums_are_those_of_each_users_counts():
    rows = {}

    def commit(step, *arguments):
        changes = Changes()
        step(changes, *arguments, OutcomeRows(rows, rows.get("lift")))
        rows.update({one.key.decode(): Row(one.key.decode(), one.payload, 1, 1, {}) for one in changes if one.key})

    for number in range(3):
        run = BroadcastRun.new(notification_id(number), Broadcast.of("all", ["A", "B"]))
        commit(run.release, [Wave("wave", Slot(), [LEARNER, HELD_OUT])])
        commit(run.count, {"opened": 1}, [LEARNER, LEARNER, "stranger"] if number else [])
    assert decode_row(rows["lift"], Comparison) == Comparison(GroupSums.of_user(3, 2), GroupSums.of_user(3, 0))
    assert decode_row(rows[f"progress.{run.id}"], BroadcastProgress) == run.progress


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ({"audience": "a.b"}, "audience's name"),
        ({"variants": []}, "1 to 10 variants"),
        ({"variants": [{"title": "A", "category": "x"}]}, "no field 'category'"),
        ({"variants": ["A", "x" * 4_000]}, "at most 3072"),
        ({"top": 50}, "like 0.5"),
        ({"best_time": "yes"}, "true or false"),
        ({"variants": ["A", "B"], "ttl": 600}, "would end during the trial"),
    ],
)
def test_a_bad_broadcast_is_refused_with_its_cause(arguments, cause):
    with pytest.raises(BadRequest, match=cause):
        Broadcast.of(**{"audience": "all", "variants": "Tea"} | arguments)


def test_the_openapi_document_has_every_state():
    assert list(STATES) == list(BroadcastState)


@pytest.mark.trio
async def test_a_page_of_rows_that_were_just_deleted_is_not_taken_for_the_end():
    class Table:
        async def page(self, prefix, *, after, **_):
            return {None: RowPage((), 1, "a"), "a": RowPage((Row("b", b"{}", 1, 1, {}),), 1, None)}[after]

    assert [row.key for row in (await first_rows(Table(), limit=1)).rows] == ["b"]
