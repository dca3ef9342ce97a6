"""The Python API with the planner, the limiter and the clock, against real sessions over a log in memory."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from client.loopback import loopback
from gateway.push_port import bearer, push_port
from gateway.web_port import asked, request

import lanyinglog
import lanyinglog.sync
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.format.tables import Row, RowPage
from lanyinglog.push import names
from lanyinglog.push.notifications import profiles, user_planner
from lanyinglog.push.status import SENT, STATUS_TABLE, PusherReport
from lanyinglog.push.timers import due_at, set_timer
from lanyinglog.push.transaction import Changes, PushMessage
from lanyinglog.push.webhooks.webhook import TEST_GROUP, TEST_TOPIC
from lanyinglog.pusher import clock, transactions
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.settings import PusherSettings
from lanyinglog.pusher.transactions import ACK_TIMEOUT_S

WAIT_S = 20
URGENT = names.send_topic("console", bulk=False)


@pytest.fixture
async def server():
    async with push_port() as port:
        yield port.service.client


@asynccontextmanager
async def pushers(server, count=1):
    """Yields a client. There are no senders, so send jobs stay in the log."""
    connect = partial(lanyinglog.connect, server)
    run = partial(serve, components=["planner", "limiter", "clock"])
    with trio.fail_after(60):
        async with connect() as client, trio.open_nursery() as tasks:
            for _ in range(count):
                tasks.start_soon(run, PusherSettings(), client, connect, Meters("test", time.time))
            yield client
            tasks.cancel_scope.cancel()


async def first(client, filters, count):
    async with client.subscribe(filters) as messages:
        return [json.loads((await anext(messages)).payload) for _ in range(count)]


@pytest.mark.trio
async def test_a_notification_goes_from_a_batch_to_the_inbox_and_a_device_and_is_opened(server):
    async with pushers(server) as client:
        phone = await client.push.register("anna@shop.example", "console", "phone", zone="Asia/Shanghai", wait=WAIT_S)
        assert phone.applied
        message = lanyinglog.notification("anna@shop.example", "On its way", url="/orders/42", wake_after=0.05)
        id = lanyinglog.notification_id((await client.publish_batch([("orders.shipped", b"42"), message]))[1].timestamp)
        [job] = await first(client, URGENT, 1)
        assert (job["id"], job["notification"]["url"], job["targets"][0]["token"]) == (id, "/orders/42", "phone")
        assert [entry.id for entry in await client.push.inbox("anna@shop.example", unread=True)] == [id]

        for wrong in (phone.secret + "x", "bob." + phone.secret.partition(".")[2], "", "%ff.\ud800"):
            with pytest.raises(Forbidden):
                await client.push.report_with_secret(wrong, id, "opened")
        await client.push.report_with_secret(phone.secret, id, "opened")
        receipts = await first(client, names.RECEIPTS_TOPIC, 2)
        assert [(one["status"], one["device"]) for one in receipts] == [
            ("delivered", phone.device),
            ("opened", phone.device),
        ]
        assert await client.push.inbox("anna@shop.example", unread=True) == []
        assert str(await client.push.why("anna@shop.example", id)).startswith("waited 0.05 s for the app; queued for 1")

        await client.push.register("bob", "console", "phone", wait=0)
        assert await client.push.devices("anna@shop.example") == []
        with pytest.raises(Forbidden):
            await client.push.report_with_secret(phone.secret, id, "opened")
        assert await client.push.forget("anna@shop.example", wait=WAIT_S)
        assert await client.push.inbox("anna@shop.example") == []


@pytest.mark.trio
async def test_why_names_what_is_wrong_with_the_provider_of_a_queued_notification(server):
    async with pushers(server) as client:
        meters = Meters("sender", time.time)
        mine, other = meters.get("provider", "console"), meters.get("provider", "fcm")
        other.set_problem("halted", "not hers")
        mine.count("retried"), mine.answered("an old error")
        await client.push.register("anna", "console", "phone", wait=WAIT_S)
        [stored] = await client.publish_batch([lanyinglog.notification("anna", "Hi", wake_after=0)])
        await first(client, URGENT, 1)

        async def why():
            await meters.write(client)
            return await client.push.why("anna", lanyinglog.notification_id(stored.timestamp))

        assert (await why()).summary == "queued for 1 device"
        mine.answered("429"), mine.answered("sent")
        assert (await why()).waits_for == ("console has had to retry, and its last error for any device is: 429",)
        mine.set_problem("halted", "bad key")
        assert (await why()).summary == "queued for 1 device; console is halted: bad key"


@pytest.mark.trio
async def test_changes_wait_for_a_pusher_and_are_applied_in_order(server):
    async with lanyinglog.connect(server) as client:
        assert not await client.push.prefer("anna", off=["offers"], zone="UTC", wait=0.01)
        await client.publish("orders.new", b"1")
        async with client.work("shipping", "orders.new") as jobs, jobs.transaction(await anext(jobs)) as result:
            result.notify("anna", "Sale", category="offers", wake_after=0)
    async with pushers(server) as client:
        assert await client.push.prefer("anna", off=None, wait=WAIT_S)
        assert (await client.push.preferences("anna")).to_json() == {
            "off": [], "consent": {}, "quiet": None, "zone": "UTC", "personalise": True
        }  # fmt: skip
        assert (await first(client, names.RECEIPTS_TOPIC, 1))[0]["reason"] == "the user has turned offers off"


@pytest.mark.trio
async def test_a_cap_is_exact_with_two_pushers_although_a_transaction_is_lost(server, monkeypatch):
    """The fault suite's workload push shows the same with processes that are really frozen."""
    commit, lost = transactions._commit, []

    async def lose_the_first(jobs, batch, changes):
        if jobs.group == names.LIMITER_GROUP and not lost:
            lost.extend(batch)
            return False
        return await commit(jobs, batch, changes)

    monkeypatch.setattr(transactions, "_commit", lose_the_first)
    async with pushers(server, 2) as client:
        await client.push.set_category("offers", cap="2/day")
        await client.push.register("anna", "console", "phone", wait=0)
        acks = await client.publish_batch(
            [lanyinglog.notification("anna", "Sale", category="offers", wake_after=0)] * 5
        )
        ids = [lanyinglog.notification_id(ack.timestamp) for ack in acks]
        assert [job["id"] for job in await first(client, URGENT, 2)] == ids[:2]
        receipts = await first(client, names.RECEIPTS_TOPIC, 3)
        assert [(one["id"], one["status"]) for one in receipts] == [(id, "skipped") for id in ids[2:]]
        assert lost


@pytest.mark.trio
async def test_a_busy_user_shares_transactions(server, monkeypatch):
    commit, sizes = transactions._commit, []

    async def counted(jobs, batch, changes):
        sizes.append(len(batch))
        return await commit(jobs, batch, changes)

    monkeypatch.setattr(transactions, "_commit", counted)
    async with pushers(server) as client:
        acks = await client.publish_batch([lanyinglog.notification("anna", str(n), wake_after=0) for n in range(600)])
        receipts = await first(client, names.RECEIPTS_TOPIC, 600)
        assert [one["id"] for one in receipts] == [lanyinglog.notification_id(ack.timestamp) for ack in acks]
        assert max(sizes) > 1
        assert [one.notification.title for one in await client.push.inbox("anna")] == [str(n) for n in range(500, 600)]


@pytest.mark.trio
async def test_timers_that_are_due_together_wait_for_the_planner_and_a_new_notification_does_not(server, monkeypatch):
    is_behind, due = AsyncMock(return_value=True), Changes()
    monkeypatch.setattr(clock, "is_planning_behind", is_behind)
    monkeypatch.setattr(clock, "PAGE_ROWS", 5)
    monkeypatch.setattr(clock, "PACE_S_MAX", 4)
    for number in range(50):
        set_timer(due, 1, PushMessage("$push.released", b"%d" % number))
    async with pushers(server) as client:
        async with client.batch() as batch:
            due.add_to(batch)
        await client.push.register("anna", "console", "phone", wait=0)
        await client.notify("anna", "Your code", wake_after=0.01)
        await first(client, URGENT, 1)
        assert any(due_at(row.key) == 1 for row in (await client.table(names.TIMERS_TABLE).page()).rows)
        is_behind.return_value = False
        assert sorted(await first(client, "$push.released", 50)) == list(range(50))


@pytest.mark.trio
async def test_an_app_cannot_fill_the_tables_by_replacing_devices(monkeypatch):
    monkeypatch.setattr(profiles, "REMOVALS_PER_DAY_MAX", 2)
    monkeypatch.setattr(profiles, "DAY_S", 10**10)  # so that no midnight comes
    monkeypatch.setattr(user_planner, "DAY_S", 10**10)
    async with push_port() as port, pushers(port.service.client) as client:
        for token in ("kept", "a", "b"):
            phone = await client.push.register("anna", "console", token, wait=WAIT_S)
            assert token == "kept" or await client.push.unregister("anna", phone.device, wait=WAIT_S)
        status, answer = await port.ask("PUT devices", {"provider": "console", "token": "c"}, bearer("anna"))
        assert status == 403 and "2 devices today" in str(answer)
        for user, token in (("anna", "kept"), ("bob", "c")):
            await port.ok("PUT devices", {"provider": "console", "token": token}, bearer(user))
        by_backend = await client.push.register("anna", "console", "d", wait=WAIT_S)
        assert by_backend.device in {device.id for device in await client.push.devices("anna")}
    assert profiles.Profile(removals=(0, 2)).removals_on(10**10) == 0


@pytest.mark.trio
async def test_the_clock_finds_a_timer_behind_one_that_was_just_deleted():
    """A node may answer with an empty page that is not the last."""
    row = Row("00000000000001.a", b"{}", 1, 1, {})
    table = SimpleNamespace(page=AsyncMock(side_effect=[RowPage([], 2, "0"), RowPage([row], 2)]))
    assert (await clock.first_rows(table, limit=1)).rows == [row]


def test_the_blocking_client_has_the_same_calls():
    with loopback() as nodes, lanyinglog.sync.connect(nodes.servers) as client:
        category = client.push.set_category("offers", cap="2/day", quiet=("22:00", "08:00"), zone="Asia/Shanghai")
        assert client.push.categories() == [category]
        assert (client.push.remove_category("offers"), client.push.remove_category("offers")) == (True, False)
        with client.batch() as batch:
            batch.notify("anna", "first")
        assert client.notify("anna", "second") > lanyinglog.notification_id(batch.acks[0].timestamp)
        with pytest.raises(BadRequest, match="an app reports confirmed, delivered, opened"):
            client.push.report("anna", "0" * 16, "sent")
    async_names = {name for name in vars(type(client._wrapped.push)) if name[0] != "_"}
    assert async_names <= set(vars(type(client.push)))


@pytest.mark.trio
async def test_the_dashboard_has_the_findings_of_doctor_for_push(monkeypatch):
    for name in ("dashboard.overview", "dashboard.push_overview"):
        monkeypatch.setattr(f"lanyinglog.gateway.{name}.CACHE_S", 0)
    for name in ("ANSWER_S", "LEADER_S", "PAGES_S"):
        monkeypatch.setattr(f"lanyinglog.gateway.dashboard.overview.{name}", WAIT_S)

    async def problems():
        _, cluster = await asked(port.address, request("GET /v1/cluster", b"", bearer("anna", "wide")))
        return [one["check"] for one in cluster["findings"] if not one["ok"] and one["check"] in ("pusher", "webhook")]

    async with push_port() as port:
        assert await problems() == []
        await port.client.notify("anna", "On its way")
        assert await problems() == ["pusher"]
        await port.client.webhooks.add("w", "http://127.0.0.1:9/", "orders")  # no pusher runs, so nothing connects
        await port.client.webhooks.pause("w")
        assert await problems() == ["pusher", "webhook"]


@pytest.mark.trio
async def test_the_dashboard_reports_a_retried_send_without_the_providers_answer(monkeypatch):
    monkeypatch.setattr("lanyinglog.gateway.dashboard.push_overview.COLLECT_S_MAX", WAIT_S)
    report = PusherReport("provider", "xiaomi", "p1", now := time.time(), answers=[(now - 1, "secret"), (now, SENT)])
    report.period(now).counts.update(sent=11, retried=1)
    async with push_port() as port:
        await port.client.table(STATUS_TABLE).put("provider.xiaomi.p1", report.encode())
        status, shown = await asked(port.address, request("GET /v1/push/status", b"", bearer("anna", "wide")))
    assert status == 200 and shown["providers"][0]["counts"] == {"sent": 11, "retried": 1}
    assert "secret" not in str(shown)


@pytest.mark.trio
@pytest.mark.parametrize("has_right", [True, False])
async def test_forget_deletes_steps_that_an_earlier_pusher_has_left_and_needs_no_right_to_them(
    server, monkeypatch, caplog, has_right
):
    async with pushers(server) as client:
        await client.push.register("anna", "console", "phone", wait=WAIT_S)
        steps = client.table(names.STEPS_TABLE)
        await steps.put(key := names.steps_key("anna", "18f47d5f6b1b8006"), b"{}")
        if not has_right:
            refuse = Mock(side_effect=Forbidden("may not read table push.steps"))
            monkeypatch.setattr("lanyinglog.client.push.notifications.paged_scan", refuse)
        assert await client.push.forget("anna", wait=WAIT_S)
        assert await client.push.devices("anna") == []
        assert (await steps.get(key, linearizable=True) is None) == has_right
        assert ("has left behind stay" in caplog.text) != has_right


@pytest.mark.trio
@pytest.mark.parametrize(
    ("component", "group", "topic", "mode"),
    [
        ("clock", names.CLOCK_GROUP, names.TICK_TOPIC, "exclusive"),
        ("clock", names.WAKEUPS_GROUP, names.WAKEUPS_TOPIC, "exclusive"),
        ("webhook-test", TEST_GROUP, TEST_TOPIC, None),
    ],
)
async def test_a_pusher_joins_the_group_of_a_feature_whose_messages_are_all_gone(server, component, group, topic, mode):
    connect = partial(lanyinglog.connect, server)
    with trio.fail_after(30):
        async with connect() as client, trio.open_nursery() as tasks:
            async with client.work(group, topic, mode=mode, max_deliver=0, ack_timeout=ACK_TIMEOUT_S):
                await client.push.set_category("offers")
            run = partial(serve, components=[component])
            tasks.start_soon(run, PusherSettings(), client, connect, Meters("test", time.time))
            while not (await client.ask("group_info", group=group))["members"]:  # noqa: ASYNC110 - groups have no feed
                await trio.sleep(0.02)
            tasks.cancel_scope.cancel()


@pytest.mark.trio
async def test_revoking_a_user_under_a_key_with_push_ends_the_devices_and_their_secrets(server):
    async with pushers(server) as client:
        push = client.push
        phone = await push.register("anna", "console", "phone", wait=WAIT_S)
        for user in ("anna", "ben"):
            await push.register(user, "console", "tablet", wait=WAIT_S)
        await push.prefer("anna", off=["offers"], wait=WAIT_S)
        for sparing in (
            {"key": "web", "user": "anna", "keep_devices": True},
            {"key": "server", "user": "anna"},
            {"key": "web"},
        ):
            assert "removed_devices" not in await client.ask("key_revoke", **sparing)
        answer = await client.ask("key_revoke", key="web", user="anna")
        assert [device["id"] for device in answer["removed_devices"]] == [phone.device]
        assert await push.prefer("anna", zone="UTC", wait=WAIT_S)
        assert not await push.devices("anna") and await push.devices("ben")
        assert (await push.preferences("anna")).off == ("offers",)
        again = await push.register("anna", "console", "phone", wait=WAIT_S)
        await push.report_with_secret(again.secret, "18" + 14 * "0", "opened")
        with pytest.raises(Forbidden):
            await push.report_with_secret(phone.secret, "18" + 14 * "0", "opened")


@pytest.mark.trio
async def test_a_revocation_also_ends_a_registration_that_no_pusher_has_applied_yet(server):
    async with lanyinglog.connect(server) as client:
        await client.push.register("anna", "console", "stolen", wait=0)
        await client.ask("key_revoke", key="web", user="anna")
    async with pushers(server) as client:
        await client.push.register("anna", "console", "new", wait=WAIT_S)
        assert [device.token for device in await client.push.devices("anna")] == ["new"]
