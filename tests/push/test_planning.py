"""What becomes of notifications, from their messages to their send jobs, without I/O."""

import json
import re

import pytest
from push.memory_pipeline import NOON, MemoryPipeline

from lanyinglog.diagnostics.push_checks import check_reports
from lanyinglog.format.notifications import Notification, notification_id
from lanyinglog.push import names
from lanyinglog.push.limiting import USERS_PER_SLICE, LimiterRound
from lanyinglog.push.notifications.commands import CommandType, token_expiry
from lanyinglog.push.notifications.inbox import put_for_audience
from lanyinglog.push.notifications.planning import PlannerRound
from lanyinglog.push.notifications.profiles import DEVICES_MAX
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.registrations import registration_batch
from lanyinglog.push.notifications.wakes import Wake, wake_users
from lanyinglog.push.sending.reports import report
from lanyinglog.push.status import DeliveryStatus
from lanyinglog.push.transaction import Changes

HOUR, DAY = 3_600, 86_400


@pytest.fixture
def push():
    pipeline = MemoryPipeline()
    pipeline.register("anna", "phone")
    return pipeline


def broadcast(push, users, title="Sale", *, variant=None, **options):
    id = push.publish(("$push.broadcasts", b"{}", None))
    push.put(names.SETUP_TABLE, names.broadcast_key(id), {"audience": "all"})
    changes = Changes()
    wake_users(changes, Wake(id, Notification(title, **options), tuple(users), broadcast=True, variant=variant))
    push.commit(changes)
    return id


def verdict(push, job, device):
    changes = Changes()
    report(changes, job, job.targets[0], ReceiptStatus.FAILED, "Unregistered", push.now, device=device)
    push.commit(changes)
    push.run()


def test_the_limiter_pauses_after_each_slice_of_a_round(push):
    broadcast(push, [f"user{number}" for number in range(3 * USERS_PER_SLICE)])
    round, changes = LimiterRound(wakes := push._queues["limiter"]), Changes()
    slices = round.plan_in_slices(push._read(round.keys), changes, push.now)
    assert next(slices) < len(wakes)
    assert USERS_PER_SLICE <= changes.counts[None, "skipped"] < 2 * USERS_PER_SLICE
    assert (max(slices), changes.counts[None, "skipped"]) == (len(wakes), 3 * USERS_PER_SLICE)


def test_a_round_that_is_not_committed_leaves_the_parsed_profile_as_it_was(push):
    push.register("anna", "tablet")
    push.plan()
    push.command("forget", "anna")
    round = PlannerRound(push._queues["planner"])
    round.plan(push._read(round.keys), Changes(), push.now)
    push._queues["planner"].clear()
    push.notify("anna", "Hello")
    push.plan()
    assert len(push.take_send_jobs()[0].targets) == 2


def test_devices_are_woken_after_ten_seconds_unless_the_app_has_confirmed(push):
    push.register("anna", "tablet")
    unseen, seen = push.notify("anna", "unseen", wake_after=None), push.notify("anna", "seen", wake_after=None)
    push.run(9.9)
    assert (push.inbox("anna"), push.sent) == (["unseen", "seen"], [])
    push.command("report", "anna", id=seen, status="confirmed")
    push.run(1)
    assert [one[1:] for one in push.sent] == [("anna", "phone", "unseen"), ("anna", "tablet", "unseen")]
    assert push.receipts(seen) == [
        ("delivered", "confirmed in the app"),
        ("skipped", "the user has seen it in the app"),
    ]
    assert push.why("anna", unseen) == "waited 10 s for the app; sent to 2 devices"
    assert re.fullmatch(r"confirmed in the app at \d\d:\d\d; no device was woken", push.why("anna", seen))


def test_why_puts_a_confirmation_after_the_wait_even_if_the_planner_was_behind(push):
    id = push.notify("anna", "seen", wake_after=3)
    push.command("report", "anna", id=id, status="confirmed")
    push.now += 1
    push.run(5)
    assert re.fullmatch(r"confirmed in the app at \d\d:\d\d; no device was woken", push.why("anna", id))


def test_a_wake_up_does_not_wait_for_a_log_whose_time_is_ahead(push):
    push.now += HOUR
    push.notify("anna", "On its way", wake_after=10)
    push.now -= HOUR
    push.run(11)
    assert push.titles == ["On its way"]


def test_a_newer_notification_replaces_one_with_its_collapse_key_at_every_stage(push):
    queued = push.notify("anna", "packed", collapse="order")
    push.plan()
    waiting = push.notify("anna", "shipped", collapse="order", wake_after=5)
    push.notify("anna", "other")
    newest = push.notify("anna", "arrived", collapse="order")
    push.run(10)
    assert push.inbox("anna") == push.titles == ["other", "arrived"]
    assert push.receipts(queued) == push.receipts(waiting) == [("skipped", f"replaced by {newest}")]


def stream(push, every_s, count, *, confirm_behind=None, **options):
    """Updates with one collapse key. An open app confirms each when ``confirm_behind`` more have come."""
    ids = []
    for number in range(count):
        ids.append(push.notify("anna", str(number), collapse="chat", **options))
        if confirm_behind is not None and number >= confirm_behind:
            push.command("report", "anna", id=ids[number - confirm_behind], status="confirmed")
        push.run(every_s)
    return ids


@pytest.mark.parametrize("category", [None, "capped"])
def test_updates_that_keep_coming_wake_a_device_after_each_wait_with_the_newest(push, category):
    push.set_category("capped", cap="100/day")
    ids = stream(push, 3, 12, wake_after=10, category=category)
    assert [(round(at - NOON), title) for at, *_, title in push.sent] == [(10, "3"), (22, "7"), (34, "11")]
    assert push.why("anna", ids[-1]) == "waited 1 s for the app; sent to 1 device"
    assert [len(push.receipts(id)) for id in ids] == [1] * 12


@pytest.mark.parametrize("behind", [0, 2])
def test_updates_that_an_open_app_confirms_wake_no_device(push, behind):
    stream(push, 1, 30, confirm_behind=behind, wake_after=10)
    assert push.sent == []


def test_updates_that_overtake_every_timer_still_wake_a_device(push):
    for number in range(12):
        push.notify("anna", str(number), collapse="chat", wake_after=10)
        push.plan(), push.send()
        push.now += 1
    assert push.titles == ["10"]


def test_updates_that_were_published_while_no_pusher_ran_wake_a_device_once(push):
    for number in range(100):
        push.notify("anna", str(number), collapse="chat", wake_after=10)
        push.now += 5
    push.run(60)
    assert push.titles == ["99"]


@pytest.mark.parametrize("category", [None, "capped"])
@pytest.mark.parametrize("wake_after", [0, 2])
def test_updates_that_overtake_every_send_still_wake_a_device(push, monkeypatch, wake_after, category):
    push.set_category("capped", cap="100/day")
    send, late = push.send, []
    monkeypatch.setattr(push, "send", lambda: late.extend(push.take_send_jobs()))
    for number in range(12):
        push.notify("anna", str(number), collapse="chat", wake_after=wake_after, category=category)
        earlier, late = late, []
        push.run(3)
        send(earlier)
    assert len(push.sent) >= 3 and push.titles == sorted(push.titles, key=int)


def test_an_overdue_update_does_not_follow_its_successor_to_the_device(push):
    push.notify("anna", "first", collapse="chat")
    push.plan()
    push.now += 10
    push.notify("anna", "overdue", collapse="chat")
    push.plan()
    jobs = push.take_send_jobs()
    assert [job.overdue for job in jobs] == [False, True]
    push.notify("anna", "newest", collapse="chat")
    push.run()
    push.send(jobs)
    assert push.titles == ["newest"]


@pytest.mark.parametrize("cap", [None, "2/day"])
def test_what_quiet_hours_release_waits_apart_from_new_notifications(push, cap):
    push.set_category("offers", quiet="11:00-13:00", cap=cap)
    push.notify("anna", "held", category="offers")
    push.notify("anna", "new", wake_after=HOUR)
    push.run()
    timers = [b"".join(row.value for row in push.tables[name].values()) for name in ("push.timers", "push.wakeups")]
    assert [(b"held" in one, b"new" in one) for one in timers] == [(True, False), (False, True)]
    push.run(HOUR + 1)
    for queue, title in ((names.ProviderQueue.DELAYED, "held"), (names.ProviderQueue.URGENT, "new")):
        assert [job["notification"]["title"] for job in push.messages(queue.topic("console"))] == [title]


@pytest.mark.parametrize("ignore_quiet", [False, True])
def test_a_category_may_ignore_the_users_own_quiet_hours(push, ignore_quiet):
    push.set_category("login", ignore_quiet=ignore_quiet)
    push.prefer("anna", quiet="11:00-13:00")
    push.notify("anna", "code", category="login", ttl=300)
    push.run()
    assert push.titles == ["code"] * ignore_quiet


def test_with_strict_categories_one_that_is_not_set_reaches_nobody(push):
    push.put(names.SETUP_TABLE, names.STRICT_CATEGORIES_KEY, {})
    push.set_category("offers")
    *_, id = [push.notify("anna", str(category), category=category) for category in (None, "offers", "offer")]
    broadcast(push, ["anna"], category="offer")
    push.run()
    assert push.inbox("anna") == push.titles == ["None", "offers"]
    assert push.receipts(id) == [("skipped", "the category offer is not set, and categories are strict")]
    [finding] = check_reports([DeliveryStatus("component", "planner", push.counts)])
    assert not finding.ok and "strict categories have refused 2 of" in finding.found


BROADCAST_RULES = {
    "read": (lambda push, id: push.command("report", "anna", id=id, status="confirmed"), "has seen it"),
    "replaced": (lambda push, id: push.notify("anna", "newer", collapse="sale", wake_after=DAY / 2), "replaced by"),
    "left": (lambda push, id: push.put(names.MEMBERS_TABLE, "all.anna", b""), "has left the audience all"),
    "muted": (lambda push, id: push.prefer("anna", off=["offers"]), "turned offers off"),
    "no consent": (lambda push, id: push.prefer("anna", consent={"offers": False}), "withdrawn consent"),
    "forgotten": (lambda push, id: push.command("forget", "anna"), "device"),
    "cancelled": (lambda push, id: push.put(names.SETUP_TABLE, names.cancel_key(id), {}), "cancelled"),
    "expired": (lambda push, id: setattr(push, "now", push.now + DAY), "TTL"),
}


@pytest.mark.parametrize("waits_for", ["its wave", "quiet hours", "a sender"])
@pytest.mark.parametrize("rule", BROADCAST_RULES)
def test_the_rules_of_single_notifications_stop_a_broadcast_that_waits(push, rule, waits_for):
    change, reason = BROADCAST_RULES[rule]
    push.set_category("offers", quiet="11:00-13:00" if waits_for == "quiet hours" else None)
    push.put(names.MEMBERS_TABLE, "all.anna", {})
    id = push.publish(("$push.broadcasts", b"{}", None))
    push.put(names.SETUP_TABLE, names.broadcast_key(id), {"audience": "all"})
    sale, release = Notification("Sale", category="offers", collapse="sale"), Changes()
    wake_users(release, Wake(id, sale, ("anna",), broadcast=True, audience="all"))
    if waits_for != "its wave":
        push.commit(release)
    push.plan()
    change(push, id)
    push.plan()
    if waits_for == "its wave":
        push.commit(release)
    push.run(2 * HOUR)
    assert push.sent == [] and reason in push.receipts(id)[-1][1]


@pytest.mark.parametrize(("quiet", "sent"), [("11:00-13:00", ["new"]), (None, ["old", "new"])])
def test_a_broadcast_replaces_one_that_is_held_but_not_one_that_is_being_sent(push, quiet, sent):
    push.set_category("offers", quiet=quiet)
    old, new = (broadcast(push, ["anna"], title, category="offers", collapse="sale") for title in ("old", "new"))
    push.put(names.SETUP_TABLE, names.replaced_key(old), {"by": new})
    push.run(2 * HOUR)
    assert push.titles == sent


@pytest.mark.parametrize("stage", ["planner", "sender"])
def test_after_its_ttl_a_notification_reaches_only_the_inbox(push, stage):
    id = push.notify("anna", "late", ttl=60)
    if stage == "sender":
        push.plan()
    push.now += 61
    push.run()
    assert (push.inbox("anna"), push.sent, push.receipts(id)) == (["late"], [], [("expired", "its TTL has ended")])


@pytest.mark.parametrize(
    ("opt_in", "choices", "in_inbox", "reason"),
    [
        (True, {}, False, "the user has not given consent to offers"),
        (False, {"consent": {"offers": False}}, False, "the user has withdrawn consent to offers"),
        (True, {"consent": {"offers": True}, "off": ["offers"]}, True, "the user has turned offers off"),
        (True, {"consent": {"offers": True}, "off": ["news"]}, True, None),
    ],
)
def test_the_inbox_needs_consent_and_devices_need_the_preferences_too(push, opt_in, choices, in_inbox, reason):
    push.set_category("offers", opt_in=opt_in)
    push.prefer("anna", **choices)
    id = push.notify("anna", "Sale", category="offers")
    push.run()
    assert push.inbox("anna") == ["Sale"] * in_inbox
    assert push.receipts(id) == [("skipped" if reason else "sent", reason)]


def test_consent_that_is_withdrawn_while_a_send_job_waits_is_respected(push):
    id = push.notify("anna", "Sale", category="offers")
    push.prefer("anna", consent={"offers": False})
    push.run()
    assert (push.sent, push.receipts(id)) == ([], [("skipped", "the user has withdrawn consent to offers")])


def test_quiet_hours_hold_a_category_on_the_users_own_clock_and_never_an_orders_status(push):
    push.set_category("offers", quiet="22:00-08:00", zone="Europe/London")
    push.register("li", "huawei", zone="Asia/Shanghai")
    push.run(3 * HOUR)  # 23:00 in Shanghai
    held, short = push.notify("li", "held", category="offers"), push.notify("li", "short", category="offers", ttl=HOUR)
    push.notify("li", "status")
    push.notify("anna", "London", category="offers")
    push.run(9 * HOUR + 180)
    assert [(at - NOON) / HOUR for at, *_ in push.sent] == [3, 3, 12]
    assert push.titles == ["status", "London", "held"]
    assert push.receipts(short) == [("expired", "its TTL ends during quiet hours in Asia/Shanghai")]
    push.command("report", "li", id=held, status="opened")
    push.run()
    assert push.why("li", held) == "held until 08:00: quiet hours in Asia/Shanghai; sent to 1 device; opened 08:03"


def test_a_device_sets_the_zone_only_while_the_user_has_chosen_none(push):
    for choice, expected in (
        ({}, "Europe/Rome"),
        ({"zone": "UTC"}, "UTC"),
        ({}, "UTC"),
        ({"zone": None}, "Europe/Rome"),
    ):
        push.prefer("anna", **choice)
        push.run()
        push.register("anna", "phone", zone="Europe/Rome")
        push.run()
        assert push.profile("anna").preferences.zone == expected


def test_a_send_job_that_waits_into_quiet_hours_is_held_until_their_end(push):
    push.prefer("anna", quiet=["13:00", "14:00"])
    push.notify("anna", "Sale", category="offers")
    push.plan()
    push.now += 1.5 * HOUR
    push.run(HOUR)
    assert [at for at, *_ in push.sent] == [NOON + 2 * HOUR]


def test_a_cap_counts_single_notifications_and_broadcasts_within_any_day(push):
    push.set_category("offers", cap="2/day")
    first = push.notify("anna", "1", category="offers")
    push.run(20 * HOUR)
    broadcast(push, ["anna"], "2", category="offers")
    third = push.notify("anna", "3", category="offers")
    push.run(4 * HOUR + 1)
    push.notify("anna", "4", category="offers")
    broadcast(push, ["anna"], "5", category="offers")
    push.run()
    assert push.titles == ["1", "2", "5"]
    assert push.why("anna", first) == "sent to 1 device"
    assert push.why("anna", third) == "skipped: the cap of 2/day for offers is reached"
    assert push.inbox("anna") == ["1", "3", "4"]


@pytest.mark.parametrize(
    ("cap", "is_first_queued", "wake_after", "sent"),
    [("1/day", False, 0, "new"), ("1/day", True, 0, "old"), ("1/day", True, 5, "old"), ("2/day", True, 0, "new")],
)
def test_a_cap_and_a_collapse_key_together_wake_the_user_once(push, cap, is_first_queued, wake_after, sent):
    push.set_category("offers", cap=cap)
    push.notify("anna", "old", category="offers", collapse="sale")
    if is_first_queued:
        push.plan()
    push.notify("anna", "new", category="offers", collapse="sale", wake_after=wake_after)
    push.run(10)
    assert (push.titles, push.inbox("anna")) == ([sent], ["new"])


def test_a_broadcast_makes_bulk_jobs_of_a_hundred_devices_and_stops_when_it_is_cancelled(push, monkeypatch):
    monkeypatch.setattr("lanyinglog.push.limiting.USERS_PER_ROUND", 500)  # each round ends its own jobs
    users = [f"user {number}" for number in range(250)]
    for user in users:
        push.register(user, user.replace(" ", ""))
    id = broadcast(push, [*users, "nobody"])
    push.plan()
    assert [len(job["targets"]) for job in push.messages(names.send_topic("console", bulk=True))] == [100, 100, 50]
    push.put(names.SETUP_TABLE, names.cancel_key(id), {})
    push.run()
    assert push.sent == []
    assert sorted(set(push.receipts(id))) == [
        ("skipped", "the broadcast was cancelled"),
        ("skipped", "the user has no device"),
    ]
    assert len(push.receipts(id)) == 251


@pytest.mark.parametrize("chosen_before", ["the limiter", "the sender"])
def test_a_users_quiet_hours_hold_a_broadcast_without_a_category(push, chosen_before):
    if chosen_before == "the sender":
        broadcast(push, ["anna"])
        push.plan()
    push.prefer("anna", quiet="11:00-13:00")
    push.plan()
    if chosen_before == "the limiter":
        broadcast(push, ["anna"])
    push.run(2 * HOUR)
    assert [at for at, *_ in push.sent] == [NOON + HOUR]


def test_a_single_notification_without_a_category_and_an_emergency_pass_quiet_hours(push):
    push.set_category("emergency", ignore_quiet=True)
    push.prefer("anna", quiet="11:00-13:00")
    push.notify("anna", "code")
    push.run()
    broadcast(push, ["anna"], "fire", category="emergency")
    push.run()
    assert push.titles == ["code", "fire"]


def test_a_broadcast_that_was_read_during_quiet_hours_wakes_nobody_afterwards(push):
    push.set_category("offers", quiet="11:00-13:00")
    push.register("bob", "tablet")
    id = broadcast(push, ["anna", "bob"], category="offers", variant=1)
    push.run(60)
    for _ in range(2):
        push.command("report", "anna", id=id, status="opened")
    push.run(HOUR)
    assert [user for _, user, *_ in push.sent] == ["bob"]
    receipts = [one for one in push.messages(names.RECEIPTS_TOPIC) if one["user"] == "anna"]
    assert [(one["status"], one["variant"]) for one in receipts] == [("delivered", 1), ("opened", 1), ("skipped", 1)]


def test_a_report_of_another_users_notification_has_no_effect(push):
    id = push.notify("anna", "private", wake_after=5)
    push.command("report", "bob", id=id, status="opened")
    push.run(10)
    assert push.receipts(id) == [("sent", None)]
    assert not any(key.startswith("bob.") for key in push.tables[names.USERS_TABLE])


def test_a_report_of_a_broadcast_counts_only_for_a_member_or_a_user_who_was_woken(push):
    push.put(names.MEMBERS_TABLE, "all.member", {})
    push.put(names.MEMBERS_TABLE, "other.stranger", {})
    id = broadcast(push, ["anna"])
    push.run()
    for user in ("anna", "member", "stranger"):
        push.command("report", user, id=id, status="opened")
    push.run()
    openers = [one["user"] for one in push.messages(names.RECEIPTS_TOPIC) if one["status"] == "opened"]
    assert openers == ["anna", "member"]
    assert not any(key.startswith("stranger.") for key in push.tables[names.USERS_TABLE])


def test_a_shared_phone_gets_only_the_notifications_of_whoever_registered_last(push):
    queued = push.notify("anna", "for anna")
    push.plan()
    device = push.register("bob", "phone")
    push.notify("bob", "for bob")
    push.run()
    assert push.titles == ["for bob"]
    assert push.receipts(queued) == [("skipped", "another user has registered the device")]
    assert (list(push.profile("anna").devices), list(push.profile("bob").devices)) == ([], [device])


@pytest.mark.parametrize("leaves", ["unregister", "forget"])
def test_a_shared_phone_does_not_return_to_its_earlier_user_when_the_later_one_leaves(push, leaves):
    push.command(leaves, "bob", device=push.register("bob", "phone"))
    for _ in range(3):
        push.run(269 * DAY)
        push.notify("anna", "for anna")
        push.run()
    assert push.sent == []


@pytest.mark.parametrize("days", [272, 4_000])
def test_a_device_without_receipts_stays_until_another_user_has_had_it(push, days):
    push.run(days * DAY)
    push.notify("anna", "hers")
    push.run()
    push.command("forget", "bob", device=push.register("bob", "phone"))
    push.run(days * DAY)
    push.notify("anna", "not hers")
    push.run()
    assert (push.titles, push.tables[names.TOKENS_TABLE]) == (["hers"], {})


def test_a_shared_phone_does_not_return_when_overdue_timers_overtake_each_other(push):
    push.command("forget", "bob", device=(device := push.register("bob", "phone")))
    push.run()
    push.now += 280 * DAY
    push.publish(token_expiry(device))
    push.run()
    assert not push.profile("anna").devices


@pytest.mark.parametrize("action", ["remove", "suspend"])
def test_a_providers_verdict_ends_the_registration_that_it_is_about_and_no_newer_one(push, action):
    push.notify("anna", "first")
    push.plan()
    [old] = push.take_send_jobs()
    push.register("anna", "phone")
    verdict(push, old, action)
    push.notify("anna", "second")
    push.plan()
    [new] = push.take_send_jobs()
    verdict(push, new, action)
    push.notify("anna", "third")
    push.run()
    assert push.sent == []
    push.register("anna", "phone")
    push.notify("anna", "fourth")
    push.run()
    assert push.titles == ["fourth"]


def test_an_inbox_keeps_a_hundred_and_each_of_a_flood_is_still_sent(push):
    for number in range(450):
        push.notify("anna", str(number), wake_after=1)
    push.plan()
    assert push.transactions == 3
    push.run(2)
    assert push.inbox("anna") == [str(number) for number in range(350, 450)]
    assert sorted(map(int, push.titles)) == list(range(450))


def test_the_device_that_has_been_silent_longest_makes_room_for_the_twenty_first(push):
    for number in range(20):
        push.now += 1
        push.register("anna", "phone" if number == 10 else f"t{number}")
    push.register("anna", "last")
    push.run()
    tokens = [device.token for device in push.profile("anna").devices.values()]
    assert (len(tokens), "phone" in tokens, "t0" in tokens) == (20, True, False)


def test_inbox_rows_and_suspended_devices_expire_until_no_row_is_left(push):
    device = push.register("anna", "tablet")
    push.set_category("offers", cap="1/day")
    changes = Changes()
    put_for_audience(changes, "all", notification_id(int(NOON * 1e9)), Notification("Sale"))
    push.commit(changes)
    push.notify("anna", "old", category="offers")
    push.run(20 * DAY)
    push.command("report", "anna", id=push.notify("anna", "new"), status="delivered", device=device)
    push.run(12 * DAY)
    assert (push.inbox("anna"), len(push.tables[names.INBOX_TABLE])) == (["new"], 1)
    for id in push.profile("anna").devices:
        push.command("suspend", "anna", device=id)
    push.run(239 * DAY)
    assert list(push.profile("anna").devices) == [device]
    push.run(20 * DAY)
    assert {name: list(rows) for name, rows in push.tables.items() if rows} == {names.SETUP_TABLE: ["category.offers"]}


def test_nothing_that_was_under_way_brings_back_the_rows_of_a_forgotten_user(push):
    push.set_category("offers", cap="5/day")
    push.notify("anna", "sent", category="offers")
    push.run()
    push.notify("anna", "waiting", wake_after=5)
    push.notify("anna", "queued")
    push.notify("anna", "capped", category="offers")
    push.command("forget", "anna")
    broadcast(push, ["anna"])
    push.run(10)
    assert push.titles == ["sent"]
    assert [
        row for rows in push.tables.values() for row in rows.values() if b"anna" in row.key.encode() + row.value
    ] == []


def test_the_largest_users_and_notifications_fit_into_transactions():
    push, users = MemoryPipeline(), [f"{'é' * 30}{number}" for number in range(400)]
    users = [user for user in users if names.shard_key(user) == names.shard_key(users[0])] + users[1:20]
    for user in users:
        for number in range(20):
            push.register(user, f"{number}-{user[30:]}".ljust(2_030, '"'))
        push.notify(user, '"' * 1_500, wake_after=1)
    broadcast(push, dict.fromkeys(users), '"' * 1_500)
    push.run(2)
    assert len(push.sent) == 20 * (len(users) + len(set(users)))


@pytest.mark.parametrize(
    ("payload", "key", "reason"),
    [
        (b'{"user": "anna"}', b"anna", "a notification needs a title, as text that is not empty, not None"),
        (b'{"user": "anna", "title": "x"}', None, "the message's key must be the user's name, escaped: anna"),
    ],
)
def test_a_malformed_notification_gets_a_receipt_and_holds_up_no_other(push, payload, key, reason):
    id = push.publish((names.NOTIFY_TOPIC, payload, key))
    push.notify("anna", "next")
    push.run()
    assert (push.receipts(id), push.titles) == ([("failed", reason)], ["next"])


ID = notification_id(int(NOON * 1e9))
WRONG = [None, True, -1, 1e400, 10**30, "", "x", "\ud800", ID, "f" * 16, [], [None], [["x"]], {}, {ID: "\ud800"}]


def used_pipeline():
    push = MemoryPipeline()
    push.set_category("offers", cap="9/day")
    device = push.register("anna", "phone", zone="UTC")
    push.prefer("anna", off=["news"])
    id = push.notify("anna", "first", category="offers", collapse="c", wake_after=1)
    push.run(2)
    push.command("report", "anna", id=id, status="opened", device=device)
    push.command(CommandType.SUSPEND, "anna", device=device, registered=1, reason="old")
    push.run()
    return push


def damaged(value):
    """Each way to replace one part of ``value`` by a wrong one."""
    yield from WRONG
    if isinstance(value, dict):
        yield from ({**value, key: one} for key in value for one in damaged(value[key]))
    elif isinstance(value, list):
        yield from ([*value[:at], one, *value[at + 1 :]] for at in range(len(value)) for one in damaged(value[at]))


def damaged_messages():
    """Of the last message of each kind. Senders parse their own jobs."""
    messages = [one for one in used_pipeline().log if one.payload and ".send." not in one.topic]
    last = {(one.topic, one.key, json.loads(one.payload).get("type")): one for one in messages}
    return [
        (one.topic, json.dumps(bad).encode(), one.key)
        for one in last.values()
        for bad in damaged(json.loads(one.payload))
    ]


def check_survives(message):
    push = used_pipeline()
    push.publish(message)
    push.run()
    push.register("anna", "tablet")
    push.notify("anna", "capped", category="offers", wake_after=1)
    push.notify("anna", "next")
    push.run(400 * DAY)
    assert "next" in push.titles, message


def test_no_damaged_message_or_row_stops_the_pipeline():
    messages = damaged_messages()
    for message in [*messages[::17], *(one for one in messages if one[1].endswith(b'": "\\ud800"}}'))]:
        check_survives(message)


@pytest.mark.parametrize("tokens", [[f"new{number}" for number in range(25)], ["browser"], ["new", "new"]])
def test_replacements_of_one_device_leave_one_in_its_place_and_all_others(push, tokens):
    others = [f"tablet{number}" for number in range(DEVICES_MAX - 2)]
    ids = [push.register("anna", token) for token in (*others, "browser")]
    push.run()
    old = push.profile("anna").devices[ids[-1]]
    for token in tokens:
        push.publish(*registration_batch("anna", "console", token, zone=None, random="r", replaces=old)[1])
    push.run()
    assert [one.token for one in push.profile("anna").devices.values()] == ["phone", *others, tokens[0]]
