"""What a withdrawal does to a notification, wherever that is on its way to a device, without I/O."""

import json

import pytest
from push.memory_pipeline import MemoryPipeline

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import NOTIFY_TOPIC, Notification, notification, withdrawal
from lanyinglog.push import names
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.notifications.inbox import index_of
from lanyinglog.push.outbox import OutboxRow
from lanyinglog.push.providers.base import SendResult, Verdict
from lanyinglog.push.sending.outcomes import settle
from lanyinglog.push.transaction import Changes

HOUR, DAY = 3_600, 86_400
TEXT = "my card number"
SKIPPED = ("skipped", "it was withdrawn")
QUIET = {"quiet": "11:00-15:00", "zone": "UTC"}


@pytest.fixture
def push():
    pipeline = MemoryPipeline()
    pipeline.register("anna", "phone")
    return pipeline


def withdraw(push, id, user="anna"):
    return push.publish(withdrawal(user, id))


def tables_with(push, text):
    return [
        name
        for name, rows in push.tables.items()
        if any(text.encode() in row.key.encode() + row.value for row in rows.values())
    ]


def unread(push):
    return index_of(push.tables[names.USERS_TABLE].get(names.index_key("anna"))).unread_ids([], push.now)


def answer(push, jobs, result):
    """Commits what a sender does when the provider answers ``jobs`` with ``result``."""
    changes = Changes()
    for job in jobs:
        settle(changes, job, [result], push.now, 0)
    push.commit(changes)


def not_planned(push):
    return push.notify("anna", TEXT)


def waiting_for_the_app(push):
    id = push.notify("anna", TEXT, wake_after=600)
    push.run()
    return id


def held_by_the_planner(push):
    push.set_category("chat", **QUIET)
    id = push.notify("anna", TEXT, category="chat", wake_after=10)
    push.run(60)
    return id


def silent_and_held(push):
    push.set_category("chat", **QUIET)
    id = push.publish(notification("anna", silent=True, data={"text": TEXT}, category="chat"))
    push.run()
    return id


def before_the_limiter(push):
    push.set_category("chat", cap="1/day")
    return push.notify("anna", TEXT, category="chat")


def held_by_the_limiter(push):
    id = before_the_limiter(push)
    push.plan(["planner"])
    push.set_category("chat", cap="1/day", **QUIET)
    push.run()
    return id


def queued(push):
    id = push.notify("anna", TEXT, category="chat")
    push.plan()
    return id


def held_by_a_sender(push):
    id = queued(push)
    push.set_category("chat", **QUIET)
    push.run()
    return id


def waiting_for_a_retry(push):
    id = queued(push)
    answer(push, push.take_send_jobs(), SendResult(Verdict.RETRY, "HTTP 503", retry_after_s=600))
    push.run()
    return id


def waiting_for_a_quota(push):
    id = queued(push)
    answer(push, push.take_send_jobs(), SendResult(Verdict.RETRY, "spent", quota="app", renews_at=push.now + HOUR))
    push.run()
    return id


@pytest.mark.parametrize(
    "stage",
    [
        not_planned,
        waiting_for_the_app,
        held_by_the_planner,
        silent_and_held,
        before_the_limiter,
        held_by_the_limiter,
        queued,
        held_by_a_sender,
        waiting_for_a_retry,
        waiting_for_a_quota,
    ],
)
def test_a_withdrawn_notification_leaves_every_row_at_once_and_wakes_nothing(push, stage):
    id = stage(push)
    withdraw(push, id)
    push.run()
    assert (tables_with(push, TEXT), unread(push), push.receipts(id)) == ([], [], [SKIPPED])
    push.run(2 * DAY)
    assert (push.sent, push.receipts(id), push.messages(names.EVENTS_TOPIC)) == ([], [SKIPPED], [])
    assert "withdrawn " in push.why("anna", id)


@pytest.mark.parametrize(
    "stage", [waiting_for_the_app, held_by_the_planner, held_by_the_limiter, held_by_a_sender, waiting_for_a_retry]
)
def test_a_forgotten_users_notification_leaves_its_timer_at_once(push, stage):
    stage(push)
    push.command("forget", "anna")
    push.run()
    assert tables_with(push, TEXT) == []


def test_the_default_wait_ends_by_itself_and_costs_no_entry_in_the_index(push):
    id = push.notify("anna", TEXT, wake_after=None)
    push.run()
    assert b"timers" not in push.tables[names.USERS_TABLE]["anna.index"].value
    withdraw(push, id)
    push.run(10.001)
    assert (tables_with(push, TEXT), push.sent, push.receipts(id)) == ([], [], [SKIPPED])
    assert push.why("anna", id) == "withdrawn at 12:00; no device was woken"


def test_a_retry_that_is_set_after_the_withdrawal_is_dropped_at_once(push):
    id = queued(push)
    in_flight = push.take_send_jobs()
    withdraw(push, id)
    push.run()
    answer(push, in_flight, SendResult(Verdict.RETRY, "HTTP 503", retry_after_s=600))
    push.run()
    assert (tables_with(push, TEXT), push.sent, push.receipts(id)) == ([], [], [SKIPPED])


def test_a_withdrawal_stops_a_wake_up_that_is_planned_in_the_same_round(push):
    id = push.notify("anna", TEXT, wake_after=10)
    push.run()
    withdraw(push, id)
    push.command("wake", "anna", id=id, notification={"title": TEXT})
    push.plan()
    assert push.take_send_jobs() == []


def test_why_tells_that_a_device_was_woken_before_and_a_repeat_changes_nothing(push):
    id, later = push.notify("anna", TEXT), push.notify("anna", "Hello")
    push.run(60)
    for _ in range(2):
        withdraw(push, id)
        push.run(60)
    assert push.why("anna", id) == "sent to 1 device; withdrawn 12:01"
    assert (push.inbox("anna"), unread(push), push.receipts(id)) == (["Hello"], [later], [("sent", None)])


def test_a_newer_notification_with_the_same_collapse_key_is_left_alone(push):
    old, new = (push.notify("anna", title, collapse="m1", wake_after=30) for title in (TEXT, "Corrected"))
    push.run()
    withdraw(push, old)
    push.run()
    assert tables_with(push, TEXT) == []
    push.run(60)
    assert (push.inbox("anna"), unread(push), push.titles) == (["Corrected"], [new], ["Corrected"])


def test_what_a_withdrawn_notification_has_replaced_stays_replaced_and_its_key_can_be_used_again(push):
    old, new = (push.notify("anna", title, collapse="m1", wake_after=30) for title in ("First", TEXT))
    withdraw(push, new)
    push.run(60)
    assert (push.inbox("anna"), unread(push), push.sent) == ([], [], [])
    assert push.receipts(old) == [("skipped", f"replaced by {new}")]
    push.notify("anna", "Third", collapse="m1", wake_after=30)
    push.run(60)
    assert push.inbox("anna") == push.titles == ["Third"]


def test_more_notifications_can_be_withdrawn_than_an_inbox_holds(push):
    ids = [push.notify("anna", TEXT, wake_after=600) for _ in range(250)]
    push.run()
    for id in ids:
        withdraw(push, id)
    push.run(HOUR)
    assert (push.sent, tables_with(push, TEXT)) == ([], [])


def test_a_withdrawal_affects_no_other_user_and_no_later_notification(push):
    push.register("bob", "tablet")
    push.notify("bob", "Earlier")
    push.notify("anna", "Earlier")
    id = push.notify("anna", TEXT, wake_after=30)
    for user in ("bob", "nobody"):
        withdraw(push, id, user)
    guessed = f"{int(id, 16) + 4:016x}"
    withdraw(push, guessed)
    assert push.notify("anna", "Later") == guessed
    push.run(60)
    assert sorted(push.titles) == ["Earlier", "Earlier", "Later", TEXT]
    assert push.inbox("anna") == ["Earlier", TEXT, "Later"]
    assert push.why("bob", id).startswith("no record")
    assert (tables_with(push, "nobody"), push.messages(names.EVENTS_TOPIC)) == ([], [])


def test_the_row_of_a_withdrawal_does_not_name_a_forgotten_user_and_expires(push):
    withdraw(push, waiting_for_the_app(push))
    push.run()
    push.command("forget", "anna")
    push.run()
    assert (len(push.tables[names.WITHDRAWN_TABLE]), tables_with(push, "anna")) == (1, [])
    push.run(31 * DAY)
    assert not push.tables[names.WITHDRAWN_TABLE]


def test_the_withdrawal_of_a_broadcast_gets_a_failed_receipt(push):
    push.notify("anna", "Earlier")
    id = push.publish((names.BROADCASTS_TOPIC, b"{}", None))
    push.put(names.SETUP_TABLE, names.broadcast_key(id), {"audience": "all"})
    own_id = withdraw(push, id)
    push.run()
    [(status, reason)] = push.receipts(own_id)
    assert status == "failed" and "cancel the broadcast" in reason
    assert not push.tables[names.WITHDRAWN_TABLE]


@pytest.mark.parametrize("id", [None, 7, "18F4C1A2B3D4E5F6", 32 * "0"])
def test_only_the_id_of_a_notification_can_be_withdrawn(push, id):
    with pytest.raises(BadRequest, match="cancel its delayed message"):
        withdrawal("anna", id)
    push.publish((NOTIFY_TOPIC, json.dumps({"user": "anna", "withdraw": id}).encode(), b"anna"))
    push.run()
    assert [event["type"] for event in push.messages(names.EVENTS_TOPIC)] == ["message_malformed"]


def test_a_new_silent_notification_has_no_collapse_key_but_a_stored_one_is_sent(push):
    fields = {"silent": True, "collapse": "m1"}
    with pytest.raises(BadRequest, match="use withdraw"):
        notification("anna", **fields)
    with pytest.raises(BadRequest, match="use withdraw"):
        Broadcast.of("shoppers", "", **fields)
    assert Broadcast.from_json({"audience": "shoppers", "variants": [fields]}).variants == (Notification(**fields),)
    id = push.publish(OutboxRow(1, None, "anna", json.dumps(fields), None, None, None, None).message())
    push.run()
    assert push.receipts(id) == [("sent", None)]
