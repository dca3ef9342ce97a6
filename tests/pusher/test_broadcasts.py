"""Broadcasts through a pusher and a log in this process. The test itself is the provider's bulk sender."""

import json
import time
from collections import Counter
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from urllib.parse import quote

import pytest
import trio
from gateway.push_port import bearer, push_port
from gateway.web_port import asked, request
from support.cli_process import run
from support.waiting import until_in_trio
from web.node import CLIENT, NODE, needs_node

import lanyinglog
from lanyinglog.client.push import inbox
from lanyinglog.client.push.audience_index import POSITION_KEY, audiences_of
from lanyinglog.client.tables.table import Table
from lanyinglog.errors import BadRequest, UnknownAudience, UnknownBroadcast
from lanyinglog.push import names
from lanyinglog.push.broadcasts import steps
from lanyinglog.push.broadcasts.learning import experiment
from lanyinglog.push.broadcasts.visits import visits_of
from lanyinglog.push.notifications.profiles import Device, Profile, device_id
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.send_jobs import SendJob
from lanyinglog.push.sending.reports import report
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher import clock
from lanyinglog.pusher.broadcasts import audience_index, backlog, broadcaster
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.settings import PusherSettings

pytestmark = pytest.mark.trio
USERS = [f"user.{number}" for number in range(200)]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(broadcaster, "ASSIGN_MEMBERS", 40)
    monkeypatch.setattr(steps, "RELEASE_USERS", 40)
    monkeypatch.setattr(steps, "WAIT_S_MAX", 0.05)
    monkeypatch.setattr(clock, "LOOK_S", 0.05)


class World:
    def __init__(self, port, tasks):
        self.port, self.client, self.tasks = port, port.client, tasks
        self.ahead_s = 0
        self.sent = []

    def start_pusher(self):
        components = ["broadcaster", "visits", "planner", "limiter", "clock"]
        connect = partial(lanyinglog.connect, self.port.service.client)
        pusher = partial(serve, components=components, now=lambda: time.time() + self.ahead_s)
        self.tasks.start_soon(pusher, PusherSettings(), self.client, connect, Meters("test", time.time))

    async def send_jobs(self, may_send=None):
        async with self.client.work("push.send.console.bulk", "$push.send.console.bulk") as jobs:
            async for job in jobs:
                if may_send is not None:
                    await may_send.wait()
                send, changes = SendJob.from_json(json.loads(job.payload)), Changes()
                for target in send.targets:
                    self.sent.append((target.user, send.notification.title))
                    report(changes, send, target, ReceiptStatus.SENT, None, time.time())
                async with jobs.transaction(job) as transaction:
                    changes.add_to(transaction)

    async def until(self, id, condition):
        return await until_in_trio(partial(self.client.broadcasts.info, id), condition)

    async def why(self, user, id):
        return str(await self.client.push.why(user, id))


@asynccontextmanager
async def world(users=USERS):
    async with push_port() as port, trio.open_nursery() as tasks:
        async with port.client.batch() as batch:
            for user in users:
                device = Device(device_id("console", user), "console", user, {}, 1, time.time())
                profile = Profile(devices={device.id: device}).to_json()
                batch.put(names.USERS_TABLE, names.profile_key(user), json.dumps(profile).encode())
        await port.client.audiences.add("all", users)
        yield World(port, tasks)
        tasks.cancel_scope.cancel()


async def test_with_two_pushers_each_member_gets_a_broadcast_once_and_broadcasts_share_the_cap():
    async with world() as one:
        client = one.client
        await client.push.set_category("offers", cap="2/day")
        await client.audiences.add("all", ["no device"])
        await client.publish("$push.broadcasts", b'{"type": "count", "id": 7}')
        ids = [await client.broadcasts.send("all", title, category="offers") for title in "ABC"]
        assert (await client.broadcasts.info(ids[0])).state == "queued"
        one.start_pusher(), one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        infos = [await one.until(id, lambda info: info.state == "done") for id in ids]
        assert Counter(user for user, _ in one.sent) == dict.fromkeys(USERS, 2) and len(set(one.sent)) == 400
        assert [(info.members, info.released, info.sent + info.skipped) for info in infos] == [(201, 201, 201)] * 3
        assert [entry.notification.title for entry in await client.push.inbox(USERS[0])] == ["A", "B", "C"]
        assert await one.why("no device", ids[0]) == "skipped: the user has no device"
        assert await one.why("stranger", ids[0]) == "skipped: the user is not in the audience all"
        assert [info.id for info in await client.broadcasts.list(limit=2)] == ids[:0:-1]
        assert not (await client.table("push.waves").page()).rows


async def test_why_says_that_a_cancellation_has_ended_a_hold_and_may_have_stopped_a_send():
    async with world(["anna", "asleep"]) as one:
        client, hour = one.client, time.gmtime().tm_hour
        one.start_pusher()
        await client.push.set_category("offers")
        await client.push.prefer("asleep", quiet=(f"{hour:02}:00", f"{(hour + 2) % 24:02}:00"), zone="UTC", wait=60)
        id = await client.broadcasts.send("all", "A", category="offers")
        while not ("passed on" in await one.why("anna", id) and "quiet" in await one.why("asleep", id)):
            await one.until(id, lambda info: info.released == 2)
        await client.broadcasts.cancel(id)
        assert (await one.why("anna", id)).endswith("1 device, unless the broadcast was cancelled first")
        assert (await one.why("asleep", id)).endswith("skipped: the broadcast was cancelled")


async def test_a_report_counts_who_waits_and_why_others_were_skipped_and_why_knows_what_was_sent():
    async with world(["anna", "asleep", "off", "withdrawn"]) as one:
        client, hour, may_send = one.client, time.gmtime().tm_hour, trio.Event()
        one.start_pusher(), one.tasks.start_soon(one.send_jobs, may_send)
        await client.audiences.add("all", ["bob", "carl"])
        await client.push.set_category("offers")
        await client.push.register("anna", "console", "tablet", wait=60)
        await client.push.prefer("asleep", quiet=(f"{hour:02}:00", f"{(hour + 2) % 24:02}:00"), zone="UTC", wait=60)
        await client.push.prefer("off", off=["offers"], wait=60)
        await client.push.prefer("withdrawn", consent={"offers": False}, wait=60)
        id = await client.broadcasts.send("all", "A", category="offers")
        info = await one.until(id, lambda info: (info.skipped, info.waiting) == (4, 3))
        assert info.skipped_by == {"no_device": 2, "category_off": 1, "consent_withdrawn": 1}
        assert await one.why("anna", id) == "passed on to be sent to 2 devices"
        may_send.set()
        assert (await one.until(id, lambda info: (info.state, info.sent) == ("done", 2))).waiting == 1
        assert await one.why("anna", id) == "sent to 2 devices"
        one.ahead_s = 2 * 3_600
        assert (await one.until(id, lambda info: info.sent == 3)).waiting == 0
        steps = (await client.push.why("asleep", id)).to_json()["steps"]
        assert [(one["status"], one["coded"]["code"]) for one in steps] == [
            ("held", "quiet_hours"),
            ("sent", "one_device"),
        ]


async def test_why_stays_true_when_a_skipped_member_registers_a_device():
    async with world(["anna"]) as one:
        await one.client.audiences.add("all", ["bob"])
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        id = await one.client.broadcasts.send("all", "A")
        info = await one.until(id, lambda info: info.state == "done")
        [before] = (await one.client.push.why("bob", id)).steps
        assert (await one.client.push.register("bob", "console", "phone", wait=60)).applied
        [after] = (await one.client.push.why("bob", id)).steps
        assert before.at == after.at == info.created and "had no device" in after.reason


async def test_a_lookup_explains_what_consent_has_kept_from_the_inbox():
    async with world(["anna"]) as one:
        client, look_up = one.client, partial(one.port.ok, "GET user?user=anna", None, bearer("root", "admin"))
        await client.push.set_strict_categories(True)
        await client.push.set_category("news", opt_in=True)
        one.start_pusher()
        await client.notify("anna", "Shown")
        ids = [
            await client.notify("anna", "A", category="news"),
            await client.broadcasts.send("all", "B", category="news"),
        ]
        found = await until_in_trio(look_up, lambda found: {why["id"] for why in found["not_in_inbox"]} >= set(ids))
        assert [entry["title"] for entry in found["notifications"]] == ["Shown"]
        assert [(why["id"], "consent" in why["summary"]) for why in found["not_in_inbox"]] == [(id, True) for id in ids]


async def test_likely_slips_are_taken_with_a_warning(caplog):
    async with world(["anna"]) as one:
        port, admin, texts = one.port, bearer("root", "admin"), {"en": {"title": "Hi {{name}}"}}
        await one.client.push.set_category("offers", quiet="22:00-08:00", zone="UTC")
        midnight = (time.time() // 86_400 + 2) * 86_400
        late = {"audience": "all", "title": "A", "category": "offers", "ttl": 60, "at": midnight}
        assert "quiet hours" in (await port.ok("POST broadcasts", late, admin))["warnings"][0]
        assert "write {name}" in (await port.ok("PUT templates/hi", {"languages": texts}, admin))["warnings"][0]
        one.start_pusher()
        phone = {"provider": "console", "token": "t", "zone": "Etc/Unknown", "language": "C"}
        assert len((await port.ok("PUT devices", phone, bearer("bob")))["warnings"]) == 2
        assert "Etc/Unknown" not in caplog.text, "users must not fill a node's log"
        await one.client.templates.change("hi", texts)
        assert "write {name}" in caplog.text


async def test_only_an_administrator_reads_what_a_broadcast_says_and_slips_are_named():
    async with world(["anna"]) as one:
        port, admin = one.port, bearer("root", "admin")
        content = {"title": "A", "body": "Two\nlines", "data": {"a": 1}, "category": "ofers", "ttl": 60}
        await one.client.push.set_category("offers")
        sent = await port.ok("POST broadcasts", {"audience": "all", **content}, admin)
        assert "ofers was never set" in sent["warnings"][0]
        assert (await port.ok(f"GET broadcasts/{sent['id']}", None, admin))["content"] == [content]
        assert "content" not in await port.ok(f"GET broadcasts/{sent['id']}", None, bearer("anna", "wide"))
        words = ["broadcast", "info", sent["id"], "--server", port.service.client, "--format", "table"]
        assert b'"Two\\nlines"' in (await trio.to_thread.run_sync(run, *words)).out
        right = {"audience": "all", "variants": ["A"], "category": "offers"}
        assert list(await port.ok("POST broadcasts", right, admin)) == ["id"]
        for slip, hint in [
            ({"at": 1000 * time.time()}, "milliseconds"),
            ({"variants": [{"silent": True}]}, "an option"),
        ]:
            assert hint in (await port.ask("POST broadcasts", right | slip, admin))[1]["detail"]


async def test_an_audience_and_a_category_may_have_names_in_any_script():
    async with world(["李娜", "anna"]) as one:
        client, admin, longest = one.client, bearer("root", "admin"), "级" * 21
        await one.port.ok(f"PUT audiences/{quote('三年级')}", {"users": ["李娜"]}, admin)
        await client.audiences.add(longest, ["李" * 35])
        for name in (longest + "级", "三.四", "三 四", "三\u3000四", "三\u202e"):
            with pytest.raises(BadRequest, match="an audience's name"):
                await client.audiences.add(name, ["anna"])
        assert await client.audiences.names() == ["all", "三年级", longest]
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        await client.push.set_strict_categories(True)
        await one.port.ok(f"PUT categories/{quote('活动')}", {"opt_in": True, "cap": "1/day"}, admin)
        await one.port.ok("PUT preferences", {"consent": {"活动": True}}, bearer("李娜"))
        await until_in_trio(partial(client.push.preferences, "李娜"), lambda chosen: chosen.consent == {"活动": True})
        broadcast = {"audience": "三年级", "title": "春游", "category": "活动"}
        id = (await one.port.ok("POST broadcasts", broadcast, admin))["id"]
        await one.until(id, lambda info: info.state == "done")
        assert one.sent == [("李娜", "春游")]
        assert [entry.audience for entry in await client.push.inbox("李娜")] == ["三年级"]
        assert await client.push.inbox("anna") == []


async def test_after_its_trial_a_broadcast_wakes_nobody_who_has_read_it_or_left_or_has_a_newer_one():
    async with world() as one:
        client, broadcasts = one.client, one.client.broadcasts
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        old, new = [await broadcasts.send("all", [title] * 2, collapse="sale") for title in ("old", "new")]
        for id in (old, new):
            await one.until(id, lambda info: info.state == "trial")
        reader, leaver, *_ = later = [user for user in USERS if not experiment.is_in_trial(new, user)]
        await client.push.report(reader, new, "confirmed")
        await until_in_trio(partial(client.push.inbox, reader), lambda entries: entries[-1].read)
        await client.audiences.remove("all", [leaver])
        one.ahead_s = 2 * 3_600
        for id in (old, new):
            await one.until(id, lambda info: info.state == "done")
        assert {user for user, title in one.sent if title == "new"} == set(USERS) - {reader, leaver}
        assert all(experiment.is_in_trial(old, user) for user, title in one.sent if title == "old")
        waited = next(user for user in later[2:] if not experiment.is_in_trial(old, user))
        assert await one.why(waited, old) == f"skipped: replaced by {new}"


async def test_slow_senders_hold_a_broadcast_back_and_so_does_a_pause(monkeypatch):
    monkeypatch.setattr(backlog, "SEND_JOBS_MAX", 0)
    monkeypatch.setattr(backlog, "WAKES_MAX", 0)
    monkeypatch.setattr(backlog, "STALLED_S", 1_000)
    async with world() as one:
        broadcasts, may_send = one.client.broadcasts, trio.Event()
        async with one.client.work("push.send.console.bulk", "$push.send.console.bulk"):
            one.start_pusher(), one.tasks.start_soon(one.send_jobs, may_send)
        id = await broadcasts.send("all", "Tea")
        assert (await one.until(id, lambda info: info.members)).released < 160
        assert (await broadcasts.pause(id)).state == "paused"
        may_send.set()
        other = await broadcasts.send("all", "Coffee")
        await one.until(other, lambda info: info.state == "done")
        paused = await broadcasts.info(id)
        assert paused.sent == paused.released < 200  # a step may have been under way
        assert await one.why("user.99", id) == "held while the broadcast is paused"
        await broadcasts.resume(id), await broadcasts.resume(id)
        assert (await one.until(id, lambda info: info.state == "done")).sent == 200 == len(one.sent) / 2
        with pytest.raises(BadRequest, match="is done"):
            await broadcasts.pause(id)


async def test_after_the_trial_all_but_the_held_out_get_the_variant_that_was_opened():
    async with world() as one:
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        id = await one.client.broadcasts.send("all", ["A", "B"])
        trial = await one.until(id, lambda info: info.state == "trial" and info.sent == info.released)
        assert {user for user, _ in one.sent} == {user for user in USERS if experiment.is_in_trial(id, user)}
        waiting = next(user for user in USERS if not experiment.is_in_trial(id, user) + experiment.is_held_out(user))
        assert await one.why(waiting, id) == "held until the trial has chosen a variant"
        openers = [user for user, title in one.sent if title == "B"]
        for user in openers * 2:
            await one.client.push.report(user, id, "opened")
        await one.until(id, lambda info: info.opened == len(openers))
        one.ahead_s = 3_601
        done = await one.until(id, lambda info: info.state == "done")
        assert (done.best, done.sent, done.variants[1].trial_opened) == (1, 200, len(openers))
        assert {title for user, title in one.sent[trial.sent :] if not experiment.is_held_out(user)} == {"B"}
        assert done.lift.users + done.lift.held_out_users == 200 and done.lift.opened <= len(openers)
        assert (await one.client.broadcasts.lift()).to_json() == done.lift.to_json()
        assert "the variant that did best in the trial" in await one.why(waiting, id)


async def test_the_top_share_waits_for_its_best_hour_and_a_cancel_withdraws_the_broadcast():
    users = [user for user in USERS if not experiment.is_held_out(user)][:4]
    async with world(users) as one:
        client, hour = one.client, (time.gmtime().tm_hour + 6) % 24
        for user in users[:2]:
            hours = [30 * ((at - hour) % 24 < 2) for at in range(24)]
            row = json.dumps({"hours": hours, "last": time.time()}).encode()
            await client.table("push.visits").put(lanyinglog.topic_token(user), row)
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        id, other = [await client.broadcasts.send("all", title, best_time=True, top=0.5) for title in "AB"]
        waiting = await one.until(id, lambda info: info.state == "waiting" and info.skipped == 2)
        assert time.gmtime(waiting.waits_until)[3:6] == (hour, 0, 0) and not one.sent
        assert await one.why(users[0], id) == f"held until {hour:02}:00: the user's best hour in UTC"
        assert await one.why(users[3], id) == "skipped: not in the top 50% of the audience, by recent visits"
        await one.until(other, lambda info: info.state == "waiting")
        assert (await client.broadcasts.cancel(other)).state == "cancelled"
        one.ahead_s = 7 * 3_600
        await one.until(id, lambda info: info.state == "done")
        await one.until(other, lambda info: info.finished)
        assert sorted(one.sent) == sorted((user, "A") for user in users[:2])
        assert [entry.id for entry in await client.push.inbox(users[0])] == [id]
        assert not (await client.table("push.waves").page()).rows


@pytest.mark.parametrize("page_rows", [1, 3])
async def test_a_broadcast_to_all_reaches_each_user_whom_push_knows_once(monkeypatch, page_rows):
    monkeypatch.setattr(broadcaster, "ASSIGN_MEMBERS", page_rows)
    async with world(["a", "a-b", "a.b", "李娜", "gone", "late"]) as one:
        client, push = one.client, one.client.push
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        await client.audiences.add("all", ["only a member"])
        await push.set_category("offers", cap="1/day")
        for user in ("a", "only an inbox"):
            await client.notify(user, "Own")
        assert await push.forget("gone") and await push.forget("late")
        await until_in_trio(partial(push.inbox, "only an inbox"), bool)
        assert await client.audiences.info("*") == ("*", 5, False)
        for title, counts in (("A", (5, 4, 1)), ("B", (5, 0, 5))):  # by then, users have all four rows
            id = await client.broadcasts.send_all(title, category="offers", top=1)
            info = await one.until(id, lambda info: info.state == "done" and info.sent + info.skipped == 5)
            assert (info.audience, (info.members, info.sent, info.skipped)) == ("*", counts)
        assert sorted(one.sent) == [(user, "A") for user in ("a", "a-b", "a.b", "李娜")]
        await push.report("gone", id, "opened")
        await push.prefer("late", zone="UTC")
        await push.prefer("gone", zone=None)  # it follows the report, and leaves no row
        for user, titles in (("only an inbox", ["Own", "A", "B"]), ("late", ["A", "B"]), ("only a member", [])):
            assert [entry.notification.title for entry in await push.inbox(user)] == titles
            assert await push.count_unread(user) == len(titles)
        assert await client.table(names.USERS_TABLE).get(names.index_key("gone")) is None
        assert await one.why("only a member", id) == "skipped: the user has no device, preference or inbox"
        await client.broadcasts.cancel(id)
        assert await push.count_unread("late") == 1


async def test_a_scheduled_broadcast_is_unseen_until_its_time_and_counts_its_ttl_from_then():
    async with world(["anna"]) as one:
        client, at = one.client, int(time.time()) + 40 * 86_400
        send = partial(client.broadcasts.send, "all", at=datetime.fromtimestamp(at, UTC), ttl=3_600)
        ids = kept, cancelled, paused, forgotten = [await send(title, once=title) for title in "KCPF"]
        assert await send("K", once="K") == kept
        await client.broadcasts.cancel(cancelled)
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        info = await one.until(forgotten, lambda info: info.state == "scheduled")
        assert (info.at, info.waits_until, int(info.created)) == (at, at, at)
        for id in (kept, paused, forgotten):
            await client.broadcasts.pause(id)
        await client.broadcasts.resume(kept)
        now = await client.broadcasts.send("all", "Now")
        await one.until(now, lambda info: info.state == "done")
        assert await one.why("anna", kept) == time.strftime("held until %F %H:%M in UTC, as scheduled", time.gmtime(at))
        assert [entry.id for entry in await client.push.inbox("anna")] == [now] and one.sent == [("anna", "Now")]
        one.ahead_s = 40 * 86_400 + 60
        await one.until(kept, lambda info: info.state == "done")
        await client.broadcasts.resume(paused)
        await one.until(paused, lambda info: info.state == "done")
        one.ahead_s += 3_600
        await one.until(forgotten, lambda info: info.state == "done")
        assert [title for _, title in one.sent] == ["Now", "K", "P"]
        assert [entry.id for entry in await client.push.inbox("anna")] == sorted([kept, paused])
        assert {info.id for info in await client.broadcasts.list()} == {*ids, now}


async def test_no_mistake_sends_to_all_users_or_at_another_time():
    async with world(["anna"]) as one:
        admin, tomorrow = bearer("root", "admin"), int(time.time()) + 86_400
        for audience in (None, "", "*"):
            with pytest.raises(BadRequest, match="an audience's name"):
                await one.client.broadcasts.send(audience, "A")
        for fields, flaw in (
            ({}, "needs an audience"),
            ({"audience": None, "all": False}, "needs an audience"),
            ({"all": "false"}, "needs an audience"),
            ({"all": 1}, "needs an audience"),
            ({"audience": "all", "all": True}, "needs an audience"),
            ({"audience": ""}, "an audience's name"),
            ({"audience": "*"}, "an audience's name"),
            ({"all": True, "at": "2020-01-01T00:00Z"}, "is in the past"),
            ({"all": True, "at": "2020-01-01"}, "has no zone"),
            ({"all": True, "at": 0}, "is in the past"),
            ({"all": True, "at": tomorrow + 366 * 86_400}, "more than 366 days ahead"),
            *(({"all": True, "at": at}, "at must be a date and time") for at in ("", "soon", True, tomorrow * 1_000)),
        ):
            status, answer = await one.port.ask("POST broadcasts", {"title": "A", **fields}, admin)
            assert status == 400 and flaw in answer["detail"], fields
        assert await one.client.broadcasts.list() == []
        assert (await one.port.ok("GET audiences/*?most=10", None, admin))["members"] == 1
        for at in (tomorrow, time.strftime("%F %TZ", time.gmtime(tomorrow))):
            id = (await one.port.ok("POST broadcasts", {"title": "A", "all": True, "at": at}, admin))["id"]
            info = await one.port.ok(f"GET broadcasts/{id}", None, admin)
            assert (info["audience"], info["at"]) == ("*", tomorrow)


async def test_visits_are_counted_unless_the_user_objects_and_are_forgotten_with_the_memberships():
    async with world(["anna", "bob"]) as one:
        client, visits = one.client, one.client.table("push.visits")
        for user in ("anna", "anna", "bob"):
            await client.push.visit(user)
        one.start_pusher()
        rows = await until_in_trio(partial(visits.get_many, ["anna", "bob"]), lambda rows: len(rows) == 2)
        assert sum(visits_of(rows["anna"]).by_hour) == pytest.approx(1, abs=0.01)
        assert await client.push.prefer("bob", personalise=False, wait=60)
        await client.push.visit("bob")
        await client.push.forget("anna")
        await until_in_trio(visits.page, lambda page: not page.rows)
        assert (await client.audiences.members("all")).users == {"bob": None}


async def test_forgetting_ends_the_memberships_at_once_and_none_that_begins_later():
    async with world(["anna", "bob"]) as one:
        client = one.client
        await client.push.forget("anna", wait=0)
        assert (await client.audiences.members("all")).users == {"bob": None}
        await client.audiences.add("all", ["anna"])
        one.start_pusher()
        async with client.subscribe(names.VISITS_TOPIC) as messages:
            await anext(messages)
        await client.push.visit("anna")  # it follows the deletion of her visits
        await until_in_trio(partial(client.table("push.visits").get, "anna"), bool)
        assert list((await client.audiences.members("all")).users) == ["anna", "bob"]


async def test_among_many_audiences_the_index_finds_stored_members_and_those_it_has_not_seen_yet(monkeypatch):
    monkeypatch.setattr(inbox, "_PAGE_ROWS", 3)
    monkeypatch.setattr(audience_index, "BATCH_MAX", 7)
    async with world(["anna"]) as one:
        client, index = one.client, one.client.table(names.AUDIENCE_INDEX_TABLE)
        async with client.batch() as batch:
            for number in range(10, 50):
                batch.put(names.MEMBERS_TABLE, f"c{number}.{'anna' if number in (11, 40) else 'bob'}", b"{}")
                key = f"@c{number}.{time.time_ns() + number:016x}"
                batch.put(names.INBOX_TABLE, key, json.dumps({"title": str(number)}).encode())

        async def titles():
            found = [entry.notification.title for entry in await client.push.inbox("anna")]
            over_http = await one.port.ok("GET inbox/unread", None, bearer("anna"))
            assert over_http == {"unread": len(found)}
            return found

        assert await titles() == ["11", "40"] and await audiences_of(client, "anna") is None
        connect = partial(lanyinglog.connect, one.port.service.client)
        async with trio.open_nursery() as tasks:
            pusher = partial(serve, components=["audience-index"])
            tasks.start_soon(pusher, PusherSettings(), client, connect, Meters("test", time.time))
            await until_in_trio(partial(audiences_of, client, "anna"), lambda own: own == {"all", "c11", "c40"})
            await client.audiences.remove("c40", ["anna"])
            await until_in_trio(partial(index.get, "anna.c40"), lambda row: row is None)
            tasks.cancel_scope.cancel()
        await client.table(names.MEMBERS_TABLE).put("c49.anna", b"{}")
        assert await index.get("anna.c49") is None and await index.get(POSITION_KEY)
        assert await audiences_of(client, "anna") >= {"all", "c11", "c49"}
        assert await titles() == ["11", "49"]
        with monkeypatch.context() as patch:
            asked, page_of_keys = [], Table._page_of_keys

            async def spy(table, keys, *options):
                asked.extend(keys if table.name == names.MEMBERS_TABLE else ())
                return await page_of_keys(table, keys, *options)

            patch.setattr(Table, "_page_of_keys", spy)
            assert await inbox.count_unread(client, ["anna", "bob"], time.time()) == {"anna": 2, "bob": 38}
            assert {key for key in asked if key.endswith(".anna")} <= {"c11.anna", "c40.anna", "c49.anna"}
        await client.push.forget("anna", wait=0)
        assert not [row async for row in client.table(names.MEMBERS_TABLE).scan() if row.key.endswith(".anna")]


async def test_audiences_do_not_mix_and_a_bad_user_changes_nothing():
    async with world(["anna"]) as one:
        audiences = one.client.audiences
        await audiences.add("all-eu", {"a.b@c": 0.5, "Jörg": None, "bob": 1})
        assert await audiences.add("all-eu", {"a.b@c": 2, "Jörg": None}, replace=True) == 2
        with pytest.raises(BadRequest, match="finite number"):
            await audiences.add("all-eu", {"carl": 1, "dora": float("nan")})
        assert (await audiences.members("all-eu")).users == {"a.b@c": 2, "Jörg": None}
        assert await audiences.list() == [("all", 1, False), ("all-eu", 2, False)]
        assert (await audiences.remove("all-eu", ["anna", "Jörg"]), await audiences.delete("all")) == (1, 1)
        with pytest.raises(UnknownAudience):
            await one.client.broadcasts.send("all", "Tea")
        with pytest.raises(UnknownBroadcast):
            await one.client.broadcasts.info("0" * 16)


async def test_over_http_only_administrators_change_anything_and_a_repeated_request_sends_once():
    async with push_port() as port:
        admin, watcher = bearer("root", "admin"), bearer("anna", "wide")
        listed = "\ufeffuser,score\r\nanna,1\r\n".encode()
        post = request("POST /v1/push/audiences/all", listed, admin, "Content-Type: text/csv")
        assert await asked(port.address, post) == (200, {"users": 1})
        await port.ok("PUT audiences/eu", {"users": {"bob": 2, "carl": None}}, admin)
        assert await port.ok("POST audiences/eu/remove", {"users": ["carl"]}, admin) == {"users": 1}
        assert await port.ok("GET audiences/eu/members", None, admin) == {"users": {"bob": 2}, "after": None}
        assert (await port.ok("GET audiences/eu", None, admin))["members"] == 1
        new = {"audience": "all", "variants": ["A", {"title": "B", "url": "/b"}], "best_time": True}
        first, again = [await port.ok("POST broadcasts", new, admin, "Idempotency-Key: k") for _ in range(2)]
        id = first["id"]
        assert [one["id"] for one in (await port.ok("GET broadcasts", None, watcher))["broadcasts"]] == [again["id"]]
        for line in ("GET audiences", "GET lift", f"GET broadcasts/{id}"):
            await port.ok(line, None, watcher)
            assert (await port.ask(line, None, bearer("anna")))[0] == 403
        actions = [f"POST broadcasts/{id}/{action}" for action in ("pause", "resume", "cancel")]
        for line in (
            "POST broadcasts",
            "PUT audiences/eu",
            "DELETE audiences/eu",
            "GET audiences/eu/members",
            *actions,
        ):
            assert (await port.ask(line, None, watcher))[0] == 403
        assert [(await port.ok(line, None, admin))["state"] for line in actions] == ["paused", "queued", "cancelled"]
        assert await port.ok("DELETE audiences/eu", None, admin) == {"users": 1}
        assert (await port.ask("POST broadcasts", {"audience": "eu", "title": "A"}, admin))[0] == 404
        assert (await port.ask("POST audiences/eu", {"users": "anna"}, admin))[0] == 400


async def test_the_commands_read_a_saved_list_and_show_a_title_as_text(tmp_path):
    async with push_port() as port:

        async def command(*words):
            return await trio.to_thread.run_sync(run, *words, "--server", port.service.client)

        await trio.Path(tmp_path / "users.txt").write_text("user\r\nanna\r\nbob\r\n", encoding="utf-16")
        added = await command("audience", "add", "all", "--file", str(tmp_path / "users.txt"))
        assert json.loads(added.out) == {"audience": "all", "users": 2, "scored": 0}
        options = ["--variant", "A\x1b[2J", "--variant", "B", "--best-time", "--top", "50%", "--trial", "10m"]
        sent = await command("broadcast", "send", "all", "--category", "typo", *options)
        assert "typo was never set" in sent.err
        id = json.loads(sent.out)["id"]
        shown = (await command("broadcast", "info", id, "--format", "table")).out.decode()
        assert all(text in shown for text in ("no pusher has started it", "top 50%", r"A\x1b[2J", "not known yet"))
        assert json.loads((await command("broadcast", "cancel", id)).out)["state"] == "cancelled"
        assert "--all takes no audience" in (await command("broadcast", "send", "--all", "all", "A")).err
        await port.client.table(names.USERS_TABLE).put(names.profile_key("anna"), b"{}")
        noon = time.strftime("%F 12:00", time.localtime(time.time() + 2 * 86_400))
        id = json.loads((await command("broadcast", "send", "--all", "A", "--at", noon)).out)["id"]
        info = await port.client.broadcasts.info(id)
        assert (info.audience, time.strftime("%F %H:%M", time.localtime(info.at))) == ("*", noon)


SCRIPT = """
const { connect } = await import(process.argv[1])
const client = await connect(process.argv[2], { token: process.argv[3] })
const { audiences, broadcasts } = client
await audiences.add("all", { anna: 1, bob: 2 }, { replace: true })
const id = await broadcasts.send("all", ["A", { title: "B" }], { bestTime: true, top: 0.5 })
const { state, best_time } = await broadcasts.pause(id)
const results = [await audiences.remove("all", ["bob"]), (await audiences.list())[0].members, state, best_time]
results.push((await broadcasts.list()).length, (await broadcasts.lift()).verdict, await audiences.delete("all"))
const at = new Date(Date.now() + 86_400_000)
const later = await broadcasts.info(await broadcasts.sendAll("A", { at }))
results.push(later.audience, Math.round(later.at * 1000) === +at)
results.push(await broadcasts.sendAll("A", { at: new Date("soon") }).catch((error) => error.name))
await audiences.add("few", new Map([["anna", 1]]))
results.push(await audiences.add("few", new Set(["anna", "bob"]), { replace: true }))
results.push((await client.templates.set("t", { en: { title: "A" } }, { vendor_ids: { oppo: "1" } })).vendor_ids.oppo)
results.push(await client.templates.set(undefined, { en: { title: "A" } }).catch((error) => error.code))
console.warn = (_, text) => results.push(text.includes("ofers was never set"))
await broadcasts.send("few", { data: { a: 1 } }, { silent: true, category: "ofers" })
console.log(JSON.stringify([...results, await audiences.info("all").catch((error) => error.code)]))
process.exit()
"""


@needs_node
async def test_the_javascript_client_has_the_same_methods():
    async with push_port() as port:
        await port.client.table(names.USERS_TABLE).put(names.profile_key("anna"), b"{}")
        arguments = [CLIENT.as_uri(), "ws://{}:{}".format(*port.address), bearer("root", "admin").split()[-1]]
        done = await trio.run_process([NODE, "--input-type=module", "-e", SCRIPT, *arguments], capture_stdout=True)
        to_all = ["*", True, "TypeError"]
        first, slips = [1, 1, "paused", True, 1, "not known yet", 1], [2, "1", "bad_request", True]
        assert json.loads(done.stdout) == [*first, *to_all, *slips, "unknown_audience"]


async def test_a_list_replaces_nobody_until_the_users_column_is_named(tmp_path):
    async with push_port() as port:
        admin, file = bearer("root", "admin"), tmp_path / "users.csv"
        await port.ok("PUT audiences/all", {"users": ["u1", "u2"]}, admin)
        listed = "姓名,城市\n李明,北京\n".encode("gbk")
        await trio.Path(file).write_bytes(listed)
        words = ["audience", "add", "all", "--file", str(file), "--encoding", "gbk", "--server", port.service.client]

        async def over_http(content):
            line = "PUT /v1/push/audiences/all"
            return await asked(port.address, request(line, content, admin, "Content-Type: text/csv; charset=GBK"))

        question = "which of the columns '姓名', '城市' has the users?"
        status, refusal = await over_http(listed)
        assert status == 400 and question in refusal["detail"]
        assert question in (await trio.to_thread.run_sync(run, *words, "--replace", "--yes")).err
        assert (await port.ok("GET audiences/all", None, admin))["members"] == 2
        warning = "users are read from the column '用户'; ignored: '城市'"
        assert await over_http("用户,城市\n张伟,北京\n".encode("gbk")) == (200, {"users": 1, "warnings": [warning]})
        assert (await trio.to_thread.run_sync(run, *words, "--replace", "--column", "姓名")).code == 0
        assert (await port.ok("GET audiences/all/members", None, admin))["users"] == {"李明": None}


async def test_an_inbox_has_only_the_broadcasts_that_began_after_its_user_joined():
    async def send(title, **options):
        id = await client.broadcasts.send("all", title, **options)
        await one.until(id, lambda info: info.state in ("done", "scheduled"))
        return id

    async def titles(user):
        entries = await client.push.inbox(user)
        assert await client.push.count_unread(user) == len(entries)
        return "".join(entry.notification.title for entry in entries)

    async with world(["again", "scored", "returns"]) as one:
        client = one.client
        one.start_pusher(), one.tasks.start_soon(one.send_jobs)
        await send("A")
        await client.audiences.remove("all", ["returns"])
        users = {"again": None, "scored": 1, "returns": None, "new": None}
        await client.audiences.add("all", users, replace=True)
        await client.table(names.MEMBERS_TABLE).put("all.former", {})
        await send("B")
        scheduled = await send("C", at=time.time() + 3_600)
        await client.audiences.add("all", users | {"scored": None, "new": 2, "former": 3, "last": None})
        one.ahead_s = 3_700
        await one.until(scheduled, lambda info: info.state == "done")
        found = {user: await titles(user) for user in (*users, "former", "last")}
    assert found == {"again": "ABC", "scored": "ABC", "returns": "BC", "new": "BC", "former": "ABC", "last": "C"}
