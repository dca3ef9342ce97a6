"""Senders between a log in memory and the mocks of the providers, with a pusher in this process."""

import time
from collections import Counter

import pytest
import trio
from mock_providers import PROVIDERS
from support.pusher.sender_rig import WAIT_S
from support.pusher.sender_rig import rig as rig
from support.pusher.sender_rig import running as running
from support.waiting import until_in_trio

import lanyinglog
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.push.providers import web_push_key
from lanyinglog.errors import StorageFull
from lanyinglog.format.notifications import Notification, notification_id
from lanyinglog.push import names
from lanyinglog.push.notifications.profiles import Device, device_id, owner_row
from lanyinglog.push.notifications.send_jobs import SendJob, Target, add_send_jobs
from lanyinglog.push.providers.base import SendResult, Verdict
from lanyinglog.push.providers.rows import RETIRED, provider_key
from lanyinglog.push.sending import outcomes as send_outcomes
from lanyinglog.push.sending import pacing as send_control
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher import early_retries, providers, sender, spellings
from lanyinglog.pusher.http import pool
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.provider_caller import ProviderCaller
from lanyinglog.pusher.provider_file import add_development_providers

pytestmark = pytest.mark.trio


async def test_each_provider_gets_the_notification_and_a_dead_token_is_removed(rig):
    async with rig.pushing(*PROVIDERS) as client:
        tokens = {provider: await rig.register("anna", provider) for provider in PROVIDERS}
        rig.mock.answer("fcm", "UNREGISTERED", tokens["fcm"])
        rig.mock.answer("apns", "BadDeviceToken", tokens["apns"])
        rig.mock.answer("webpush", "503", times=2)
        id = await client.notify("anna", "On its way", wake_after=0)
        statuses = {one["provider"]: one["status"] for one in await rig.receipts(4)}
        assert statuses == {"webpush": "sent", "huawei": "sent", "fcm": "failed", "apns": "failed"}
        assert [record["id"] for record in rig.mock.records()] == [id] * 6
        await client.push.prefer("anna", zone="UTC", wait=WAIT_S)  # the planner applies a user's commands in order
        devices = {device.provider: bool(device.suspended) for device in await client.push.devices("anna")}
        assert devices == {"webpush": False, "huawei": False, "apns": True}
        counts = rig.meters.get("provider", "webpush").total.counts
        await until_in_trio(lambda: counts == {"retried": 2, "sent": 1})


async def test_a_retry_that_the_ttl_does_not_allow_expires_with_its_reason(rig):
    async with rig.pushing("apns") as client:
        await rig.register("anna", "apns")
        rig.mock.answer("apns", "ServiceUnavailable")
        await client.notify("anna", "Soon stale", ttl=600, wake_after=0)
        [receipt] = await rig.receipts(1)
        assert (receipt["status"], receipt["reason"]) == ("expired", "no retry within the TTL: 503 ServiceUnavailable")


@pytest.mark.parametrize("is_set_up", [True, False])
async def test_notifications_wait_for_correct_settings_and_none_is_lost(rig, is_set_up):
    if is_set_up:
        rig.set("apns", rig.mock.settings("apns") | {"team": "OTHERTEAM1"})
    async with rig.pushing() as client:
        await rig.register("anna", "apns")
        ids = [await client.notify("anna", f"Order {number}", wake_after=0) for number in range(5)]
        problem = await until_in_trio(lambda: rig.problem("apns"))
        assert problem.state == "halted" and ("InvalidProviderToken" if is_set_up else "provider add") in problem.detail
        rig.set("apns", rig.mock.settings("apns"))
        assert sorted((one["id"], one["status"]) for one in await rig.receipts(5)) == [(id, "sent") for id in ids]
        assert rig.problem("apns") is None and rig.mock.counts()["apns"]["sent"] == 5


async def test_a_suspension_holds_until_the_settings_change(rig):
    rig.set("apns", rig.mock.settings("apns") | {"app": "com.example.wrong"})
    async with rig.pushing() as client:

        async def notify(receipts):
            await client.notify("anna", "Hello", wake_after=0)
            status = (await rig.receipts(receipts))[-1]["status"]
            await client.push.prefer("anna", zone="UTC", wait=WAIT_S)  # the planner applies a user's commands in order
            return status

        await rig.register("anna", "apns")
        assert [await notify(1), await notify(2)] == ["failed", "skipped"]
        rig.set("apns", rig.mock.settings("apns"))
        while (await client.push.devices("anna"))[0].suspended:  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert await notify(3) == "sent"
        assert [text for _, text in rig.meters.get("provider", "apns").report.answers] == ["sent"]
        rig.mock.answer("apns", "BadDeviceToken")
        assert [await notify(4), await notify(5)] == ["failed", "skipped"]


async def test_a_device_that_an_earlier_release_has_suspended_is_tried_again(rig):
    token, _ = rig.mock.device("apns", "anna")
    stored = Device(device_id("apns", token), "apns", token, {}, 1, time.time(), suspended="400 BadDeviceToken")
    async with rig.pushing("apns") as client:
        await client.table(names.USERS_TABLE).put(names.profile_key("anna"), {"devices": [stored.to_row()]})
        while (await client.push.devices("anna"))[0].suspended:  # noqa: ASYNC110 - until the provider is announced
            await trio.sleep(0.01)
        await client.notify("anna", "Hello", wake_after=0)
        assert (await rig.receipts(1))[0]["status"] == "sent"


@pytest.mark.parametrize("name", PROVIDERS)
async def test_new_settings_end_the_backoff_and_get_a_new_connection(rig, name, monkeypatch):
    monkeypatch.setattr(early_retries, "PAGE_ROWS", 1)
    connect, connections = pool.OriginConnections, []

    def noting(*arguments):
        connections.append(connect(*arguments))
        return connections[-1]

    monkeypatch.setattr(pool, "OriginConnections", noting)
    async with rig.pushing(name) as client:
        rig.mock.answer(name, "429", retry_after="3600")
        for user in "abc":
            await rig.register(user, name)
            await client.notify(user, "Hello", wake_after=0)
        await until_in_trio(lambda: rig.meters.get("provider", name).total.counts["retried"] == 3)
        rig.mock.answer(name, "sent")
        earlier, settings = list(connections), rig.mock.settings(name)
        rig.set(name, settings | {"key": settings["key"] + "\n"})
        assert [one["status"] for one in await rig.receipts(3)] == ["sent"] * 3
        assert all(one.is_closing for one in earlier) and not connections[-1].is_closing


@pytest.mark.parametrize("answer", [Verdict.GONE, Verdict.FAIL])
async def test_a_refusal_that_comes_after_the_settings_have_changed_costs_nothing(rig, monkeypatch, answer):
    async def refuse_late(*_):
        monkeypatch.setattr(ProviderCaller, "send", send)
        begun, before = rig.meters.get("provider", "apns").report, rig.meters.get("provider", "apns").report.ok_at
        rig.set("apns", rig.mock.settings("apns"))
        await until_in_trio(lambda: begun.ok_at != before)
        return [SendResult(answer, "wrong app")]

    send = ProviderCaller.send
    monkeypatch.setattr(ProviderCaller, "send", refuse_late)
    rig.set("apns", rig.mock.settings("apns") | {"app": "com.example.wrong"})
    async with rig.pushing() as client:
        await rig.register("anna", "apns")
        await client.notify("anna", "Hello", wake_after=0)
        assert (await rig.receipts(1))[0]["status"] == "sent"


async def test_a_contact_that_apple_refuses_is_a_problem_until_it_is_corrected(rig):
    def problems():
        return [meter.report.problem.detail for meter in rig.meters if meter.report.problem]

    rig.set("webpush", rig.mock.settings("webpush") | {"contact": "ops@localhost"})
    async with rig.pushing():
        await rig.register("anna", "webpush")
        assert "--contact" in (await until_in_trio(problems))[0]
        rig.set("webpush", rig.mock.settings("webpush") | {"contact": "ops@example.com"})
        await until_in_trio(lambda: not problems())


async def test_of_users_whom_an_earlier_release_stored_with_one_phone_the_latest_keeps_it(rig, monkeypatch):
    monkeypatch.setattr(spellings, "PAGE_ROWS", 2)
    phone = "abcd" * 16
    stored = {"a": phone, "d": phone.replace("a", "A"), "e": phone.upper(), "c": phone.replace("b", "B")}
    stored["b.é"] = phone.replace("c", "C")
    async with rig.pushing("apns") as client:
        for user, token in stored.items():
            id = device_id("apns", token)
            put = await client.table(names.TOKENS_TABLE).put(id, owner_row(id, user))
            device = Device(id, "apns", token, {}, put.timestamp + 1, time.time())
            await client.table(names.USERS_TABLE).put(names.profile_key(user), {"devices": [device.to_row()]})
        rig.start_pusher(rig.directory, Meters("other", time.time), ["spellings"])
        while not await client.table(names.SETUP_TABLE).get(spellings.DONE_KEY):  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert [user for user in stored if await client.push.devices(user)] == ["b.é"]
        for user in stored:
            await client.notify(user, "Hello", wake_after=0)
        assert [one["user"] for one in await rig.receipts(5) if one["status"] == "sent"] == ["b.é"]


async def test_providers_that_no_pusher_has_are_all_reported_and_can_be_removed_with_their_groups(rig, monkeypatch):
    monkeypatch.setattr(providers, "UNKNOWN_PROVIDERS_MAX", 1)
    for name in ("BACKOFF_S_MIN", "HALT_BACKOFF_S_MAX"):  # so that no retry comes during the test
        monkeypatch.setattr(send_outcomes, name, 600)
    topics, purged = lanyinglog.Client.topics, set()

    async def purge(_, filter):  # a log in memory can't
        purged.add(filter.replace("*", "urgent"))

    async def topics_left(*arguments, **options):
        return [one for one in await topics(*arguments, **options) if one.topic not in purged]

    monkeypatch.setattr(lanyinglog.Client, "purge", purge)
    monkeypatch.setattr(lanyinglog.Client, "topics", topics_left)
    async with rig.pushing() as client:
        for name in ("android0", "android1"):
            await client.push.register("anna", name, "x", wait=WAIT_S)
        await client.notify("anna", "On its way", wake_after=0)

        def details():
            return sorted(meter.report.problem.detail for meter in rig.meters if meter.report.problem)

        too_many, halted = await until_in_trio(lambda: len(details()) == 2 and details())
        assert too_many.endswith(": android1") and halted.endswith("provider remove android0")
        for name in ("android0", "android1"):
            await client.table(names.SETUP_TABLE).put(provider_key(name), RETIRED)
        assert (await rig.receipts(1))[0]["reason"].endswith("has been removed; device removed")
        while (  # noqa: ASYNC110
            await client.topics(names.SEND_FILTER)
            or any(".send." in row["group"] for row in (await client.ask("groups"))["rows"])
            or len(await client.push.devices("anna")) == 2
            or details()
        ):
            await trio.sleep(0.02)


async def test_when_most_tokens_are_rejected_the_rest_are_kept_for_later(rig):
    async with rig.pushing("apns"):
        rig.mock.answer("apns", "BadDeviceToken")
        await rig.broadcast("apns", [f"user{number}" for number in range(40)])
        assert (await until_in_trio(lambda: rig.problem("apns"))).state == "rejected"
        await until_in_trio(lambda: rig.meters.get("provider", "apns").total.counts["retried"])
        rig.mock.answer("apns", "sent")
        assert Counter(one["status"] for one in await rig.receipts(40)) == {"failed": 19, "sent": 21}
        assert rig.problem("apns") is None


async def test_an_urgent_notification_passes_a_broadcast_that_takes_every_request(rig, monkeypatch):
    monkeypatch.setattr(sender, "REQUESTS_MAX", 2)
    async with rig.pushing("webpush") as client:
        token = await rig.register("anna", "webpush")
        rig.mock.answer("webpush", "hang")
        rig.mock.answer("webpush", "201", token)
        await rig.broadcast("webpush", list("abcdef"))
        await until_in_trio(lambda: rig.mock.counts() == {"webpush": {"hang": 2}})
        id = await client.notify("anna", "On its way", wake_after=0)
        assert [(one["id"], one["status"]) for one in await rig.receipts(1)] == [(id, "sent")]


async def test_a_flood_to_one_user_whose_device_hangs_holds_up_no_other_user(rig, monkeypatch):
    """No request times out here. So the others pass only if the flood leaves them requests, and credit."""
    monkeypatch.setattr(sender, "REQUESTS_MAX", 30)
    send, never, hanging = sender.ProviderSender.send, trio.Event(), set()

    async def hang_for_one(provider, job, content, part, queue):
        if job.targets[0].user == "hot":
            hanging.add(queue)
            await never.wait()
        return await send(provider, job, content, part, queue)

    monkeypatch.setattr(sender.ProviderSender, "send", hang_for_one)
    async with rig.pushing("apns") as client:
        for user in ("hot", "anna", "chatty"):
            await rig.register(user, "apns")
        flood, later = [*["hot"] * 5, "anna", *["hot"] * 200], ["anna", *["chatty"] * 40]
        await client.publish_batch([lanyinglog.notification(user, "Hello", wake_after=0) for user in flood])
        excess = names.ProviderQueue.EXCESS
        await until_in_trio(lambda: excess in hanging)
        while (await client.ask("group_info", group=excess.group("apns")))["why"] != "no_credit":  # noqa: ASYNC110
            await trio.sleep(0.01)
        await client.publish_batch([lanyinglog.notification(user, "Hello", wake_after=0) for user in later])
        users = flood + later
        assert Counter(one["user"] for one in await rig.receipts(42)) == {"anna": 2, "chatty": 40}
        never.set()
        receipts = await rig.receipts(len(users))
        assert len({one["id"] for one in receipts if one["status"] == "sent"}) == len(users)
        assert rig.mock.counts()["apns"] == {"sent": len(users)}


async def test_a_push_service_that_hangs_leaves_requests_to_the_others(rig, monkeypatch):
    monkeypatch.setattr(sender, "REQUESTS_MAX", 2)
    monkeypatch.setattr(send_control, "SLOW_S", 0)
    async with rig.pushing("webpush") as client:
        token, keys = rig.mock.device("webpush", "anna", plain=True)  # at another port
        await client.push.register("anna", "webpush", {"endpoint": token, "keys": keys}, wait=WAIT_S)
        for user in "uvwxyz":
            await rig.register(user, "webpush")
        rig.mock.answer("webpush", "hang")
        rig.mock.answer("webpush", "201", token)
        for users in (["anna", *"uv"], [*"wxyz", "anna"]):  # in steps, since a round's requests begin in any order
            await client.publish_batch([lanyinglog.notification(user, "Hello", wake_after=0) for user in users])
            await until_in_trio(lambda: len(rig.mock.records()) >= 3)
        assert [one["user"] for one in await rig.receipts(2)] == ["anna"] * 2
        retries = await rig.receipts(4, names.ProviderQueue.DELAYED.topic("webpush"))
        assert {job["targets"][0]["user"] for job in retries} == set("wxyz")


@pytest.mark.parametrize("percent", [1, 10, 90])
@pytest.mark.parametrize(
    "failure",
    [SendResult(Verdict.RETRY, "HTTP 503"), SendResult(Verdict.FAIL, "403", suspect=True), None],
    ids=["is down", "rejects", "hangs"],
)
async def test_a_failing_push_service_holds_up_no_broadcast_to_the_others(rig, monkeypatch, percent, failure):
    """No request times out here, and no probe is due. So any wait for the failing service would never end."""
    for name, value in {"PROBE_S_MIN": 3_600, "SLOW_S": 0.1}.items():
        monkeypatch.setattr(send_control, name, value)
    for name, value in {"REQUESTS_MAX": 10, "BULK_DEVICES_MAX": 100, "BULK_ROUND_DEVICES": 10}.items():
        monkeypatch.setattr(sender, name, value)
    got = Counter()

    async def answer(_, content, devices, lane):
        if "failing" in devices[0].token:
            return [failure or await trio.sleep_forever()]
        got[content.id, devices[0].token] += 1
        return [SendResult(Verdict.SENT)]

    monkeypatch.setattr(ProviderCaller, "send", answer)
    async with rig.pushing("webpush") as client:
        targets = []
        async with client.batch() as batch:
            for number in range(100):
                token = f"https://{'failing' if number * percent % 100 < percent else 'working'}.test/{number}"
                device = Device(device_id("webpush", token), "webpush", token, {"auth": "x"}, 1, time.time())
                batch.put(names.USERS_TABLE, names.profile_key(f"u{number}"), {"devices": [device.to_row()]})
                targets.append(Target.of(f"u{number}", device))
        for count in (1, 2, 3):
            job = SendJob(notification_id(time.time_ns()), Notification("Sale"), "webpush", (), broadcast=True)
            for part in (targets[:50], targets[50:]):
                add_send_jobs(changes := Changes(), job, part)
                await client.publish_batch(list(changes))
            await until_in_trio(lambda count=count: len(got) == count * (100 - percent))
        assert set(got.values()) == {1}
        if failure and percent == 90:
            assert (await until_in_trio(lambda: rig.problem("webpush"))).detail == f"at failing.test: {failure.reason}"


async def test_a_broadcast_that_waits_for_the_rate_is_reported_as_progress(rig, monkeypatch):
    monkeypatch.setattr(send_control.SendPacer, "reserve", lambda _, devices, now, bulk: now + 3_600)
    async with rig.pushing("fcm") as client:
        device = Device(device_id("fcm", "phone"), "fcm", "phone", {}, 1, time.time())
        await client.table(names.USERS_TABLE).put(names.profile_key("anna"), {"devices": [device.to_row()]})
        job = SendJob(notification_id(time.time_ns()), Notification("Sale"), "fcm", (), broadcast=True)
        add_send_jobs(changes := Changes(), job, [Target.of("anna", device)])
        await client.publish_batch(list(changes))
        await until_in_trio(lambda: rig.meters.get("provider", "fcm").report.working_until > time.time())
        assert await rig.meters.working_providers(client) == {"fcm"}


async def test_a_retry_is_not_queued_before_new_notifications(rig):
    async with rig.pushing("webpush") as client:
        await rig.register("anna", "webpush")
        rig.mock.answer("webpush", "503", times=1)
        await client.notify("anna", "On its way", wake_after=0)
        assert (await rig.receipts(1))[0]["status"] == "sent"
        assert (await rig.receipts(1, names.ProviderQueue.DELAYED.topic("webpush")))[0]["attempt"] == 1


async def test_one_device_that_gets_too_much_does_not_lower_the_providers_rate(rig, monkeypatch):
    slowed = []
    monkeypatch.setattr(send_control.SendPacer, "slow_down", lambda _, now: slowed.append(now))
    async with rig.pushing("fcm") as client:
        rig.mock.answer("fcm", "QUOTA_EXCEEDED")
        for user, count, slowdowns in (("hot", 3, 0), ("anna", 4, 1)):
            await rig.register(user, "fcm")
            for _ in range(3 if user == "hot" else 1):
                await client.notify(user, "Hello", wake_after=0)
            await until_in_trio(lambda count=count: rig.meters.get("provider", "fcm").total.counts["retried"] == count)
            assert len(slowed) == slowdowns


@pytest.mark.parametrize("change", ["cancel", "unregister"])
async def test_a_job_that_waits_for_its_turn_is_rechecked(rig, monkeypatch, change):
    monkeypatch.setattr(sender, "REQUESTS_MAX", 1)
    monkeypatch.setattr(sender, "RECHECK_S", 0)
    send, sent = sender.ProviderSender.send, []

    async def change_during_the_first(provider, job, content, part, queue):
        if not sent and change == "cancel":
            await client.table(names.SETUP_TABLE).put(names.cancel_key(job.id), b"{}")
        elif not sent:
            await client.push.unregister("b", job.targets[1].device, wait=WAIT_S)
        sent.extend(target.user for target in job.targets[part])
        return await send(provider, job, content, part, queue)

    monkeypatch.setattr(sender.ProviderSender, "send", change_during_the_first)
    async with rig.pushing("apns") as client:
        await rig.broadcast("apns", list("abc"))
        statuses = {one["user"]: one["status"] for one in await rig.receipts(3)}
        assert sent == (["a"] if change == "cancel" else ["a", "c"])
        assert statuses == {user: "sent" if user in sent else "skipped" for user in "abc"}


async def test_a_full_disk_delays_receipts_and_repeats_no_send(rig, monkeypatch):
    transact, refusals = Jobs._commit, [StorageFull("the disk is full")] * 3

    async def refusing(jobs, *arguments):
        if jobs.group.startswith("push.send") and refusals:
            raise refusals.pop()
        return await transact(jobs, *arguments)

    monkeypatch.setattr(Jobs, "_commit", refusing)
    async with rig.pushing("huawei"):
        await rig.broadcast("huawei", list("abc"))
        assert [one["status"] for one in await rig.receipts(3)] == ["sent"] * 3
        assert (refusals, rig.mock.counts()) == ([], {"huawei": {"sent": 3}})


async def test_a_malformed_job_becomes_an_event_and_stops_nothing(rig):
    async with rig.pushing("huawei") as client:
        await client.publish_many(names.send_topic("huawei", bulk=True), [b"\xff", b'{"id": 5}'])
        await rig.broadcast("huawei", ["anna"])
        assert [one["type"] for one in await rig.receipts(2, names.EVENTS_TOPIC)] == ["send_job_malformed"] * 2
        assert (await rig.receipts(1))[0]["status"] == "sent"


async def test_the_web_push_key_is_announced_on_demand_and_another_pusher_cannot_change_it(rig):
    (other := rig.directory / "other").mkdir()
    for directory in (rig.directory, other):
        add_development_providers(directory)
    async with rig.pushing() as client:
        assert (await client.publish("orders", b"1")).seq == 1
        key = await web_push_key(client, wait_s=WAIT_S)
        assert len(key) == 87
        rig.start_pusher(other, meters := Meters("other", time.time), ["providers"])
        [problem] = await until_in_trio(lambda: [meter.report.problem for meter in meters if meter.report.problem])
        assert "--replace" in problem.detail and await web_push_key(client) == key


async def test_a_damaged_file_is_reported_and_the_settings_from_before_stay(rig):
    async with rig.pushing("webpush") as client:
        await rig.register("anna", "webpush")
        await web_push_key(client, wait_s=WAIT_S)
        (rig.directory / "providers.json").write_text("{")
        [problem] = await until_in_trio(lambda: [meter.report.problem for meter in rig.meters if meter.report.problem])
        assert "providers.json is damaged" in problem.detail
        await client.notify("anna", "On its way", wake_after=0)
        assert (await rig.receipts(1))[0]["status"] == "sent"
