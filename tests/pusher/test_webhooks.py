"""Webhooks from the HTTP API to a receiver, with a log in memory and a pusher in this process."""

from __future__ import annotations

import json
import time
from contextlib import asynccontextmanager
from email.utils import formatdate
from functools import partial

import pytest
import trio
from gateway.push_port import bearer, push_port
from gateway.web_port import asked, request
from support.webhook_receiver import receiving

from lanyinglog.errors import BadRequest
from lanyinglog.push.addresses import LOOPBACK
from lanyinglog.push.webhooks import flow as webhook_flow
from lanyinglog.push.webhooks import settings as webhook_settings
from lanyinglog.pusher import meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.settings import PusherSettings
from lanyinglog.pusher.webhooks import delivery, history, losses, turns

pytestmark = pytest.mark.trio
DAY_S = 86_400


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(webhook_flow, "WAIT_S_MIN", 0.01)
    monkeypatch.setattr(webhook_flow, "WAIT_S_MAX", 0.02)
    monkeypatch.setattr(meters, "REPORT_S", 0.02)
    monkeypatch.setattr(history, "WRITE_S", 0.02)
    monkeypatch.setattr(turns, "CHECK_S", 0.02)


@pytest.fixture
def receiver():
    with receiving() as running:
        yield running


@asynccontextmanager
async def pusher(client, *, now=time.time, networks=LOOPBACK, name="p", counts=None):
    settings = PusherSettings(name=name, allow_networks=networks)
    run = partial(serve, components=["webhooks", "webhook-test"], now=now)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(run, settings, client, None, counts or meters.Meters(name, now))
        yield
        tasks.cancel_scope.cancel()


@asynccontextmanager
async def pushing(**options):
    async with push_port() as port, pusher(port.client, **options):
        yield port.client


async def until(receiver, condition):
    await trio.to_thread.run_sync(receiver.wait, condition)


async def info_when(client, condition, name="w"):
    while True:  # a group's state has no change feed
        if condition(info := await client.webhooks.info(name)):
            return info
        await trio.sleep(0.02)


async def publish(client, numbers, *, keys):
    await client.publish_batch([("orders", b"%d" % number, b"%d" % (number % keys)) for number in numbers])


async def events(client):
    async with client.subscribe("$push.events", until="last") as messages:
        return [json.loads(message.payload) async for message in messages]


async def test_a_pusher_writes_nothing_until_push_is_used_and_a_webhook_gets_only_new_messages(receiver):
    async with pushing() as client:
        assert (await client.publish("orders", b"0")).seq == 1
        assert (await client.ask("groups"))["rows"] == []
        secret = await client.webhooks.add("w", f"{receiver.url}/a?b=c", "orders")
        await client.publish("other", b"1")
        await client.publish("orders", b"2", headers={"dead-seq": "1"})
        info = await info_when(client, lambda info: info.delivered and info.counts)
        [one] = receiver.requests
        assert (one.path, one.verified(secret)["data"]) == ("/a?b=c", 2)
        assert one.headers["webhook-id"].endswith(f"_{one.event['seq']}") and one.event["seq"] > 1
        assert (info.filters, info.counts, info.success_rate, info.pushers) == (["orders"], {"sent": 1}, 1, 1)
        assert [answer["answer"] for answer in info.answers] == ["204 No Content"]
        options = (await client.ask("group_info", group="webhook.w"))["options"]
        hours = [5 / 3_600, 5 / 60, 0.5, 2, 5, 10, 14, 20, 24]
        assert (options["backoff_ms"], options["max_deliver"]) == ([round(one * 3_600_000) for one in hours], 10)


async def test_each_key_keeps_its_order_through_failures_and_backpressure(receiver):
    answers = {3: 500, 11: 429, 17: 503, 23: (302, {"location": "/elsewhere"})}
    receiver.answer = lambda _: answers.get(len(receiver.requests) % 40, 204)
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[0] * 30)
        await publish(client, range(200), keys=20)
        await info_when(client, lambda info: info.delivered == 200)
    accepted = receiver.accepted()
    assert sorted(accepted, key=lambda number: number % 20) == sorted(range(200), key=lambda number: number % 20)
    assert {one.path for one in receiver.requests} == {"/"}


@pytest.mark.parametrize("answer", [400, None])
async def test_a_message_that_keeps_failing_is_a_dead_letter_and_is_redriven_with_its_id(receiver, answer, monkeypatch):
    receiver.answer = lambda one: answer if one.event["data"] == 0 else 204
    monkeypatch.setitem(webhook_settings.LIMIT_BOUNDS, "request_timeout", (0.1, 120))
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[0, 0], request_timeout=60 if answer else 0.2)
        await publish(client, [0], keys=1)
        await info_when(client, lambda info: info.letters == 1)
        async with client.subscribe("$dead.webhook.w") as letters:
            letter = await anext(letters)
        assert letter.headers["dead-deliveries"] == "3"
        assert ("400 Bad Request" if answer else "no response") in letter.headers["dead-reason"]
        await client.webhooks.set("w", request_timeout=60)
        await publish(client, [1], keys=1)
        await until(receiver, lambda: 1 in receiver.accepted())
        receiver.answer = lambda _: 204
        await client.ask("letters_redrive", group="webhook.w")
        await until(receiver, lambda: 0 in receiver.accepted())
    attempts = [one for one in receiver.requests if one.event["data"] == 0]
    assert len({(one.headers["webhook-id"], one.event["seq"], one.event["type"]) for one in attempts}) == 1
    assert "headers" not in attempts[-1].event


@pytest.mark.parametrize("as_date", [False, True])
async def test_retry_after_holds_back_all_keys_and_a_test_is_sent_all_the_same(receiver, as_date):
    receiver.answer = lambda _: (503, {"retry-after": formatdate(time.time() + 600) if as_date else "600"})
    async with pushing() as client:
        secret = await client.webhooks.add("w", receiver.url, "orders", backoff=[])
        await publish(client, [0], keys=9)
        await info_when(client, lambda info: info.counts)
        receiver.answer = lambda _: 204
        await publish(client, range(1, 9), keys=9)
        assert (await client.webhooks.test("w")).ok
        assert [one.verified(secret)["type"] for one in receiver.requests] == ["orders", "webhook.test"]
        assert (await client.webhooks.info("w")).letters == 0


async def test_a_410_pauses_the_webhook_and_loses_nothing(receiver):
    receiver.answer = lambda one: 204 if one.path == "/new" else 410
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[])
        await publish(client, range(3), keys=1)
        await info_when(client, lambda info: "410 Gone" in info.words)
        assert (await events(client))[-1]["type"] == "webhook.paused" and len(receiver.requests) == 1
        await client.webhooks.set_url("w", f"{receiver.url}/new")
        await client.webhooks.resume("w")
        await info_when(client, lambda info: info.delivered == 3)
        assert receiver.accepted() == [0, 1, 2]


async def test_an_outage_uses_up_the_attempts_of_five_messages_and_probes_change_keys(receiver):
    receiver.answer = lambda _: 500
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[])
        await publish(client, range(100), keys=50)
        await until(receiver, lambda: len(receiver.requests) >= 40)
        assert len({one.event["key"] for one in receiver.requests[24:40]}) > 8
        await info_when(client, lambda info: info.why == "down" and info.letters >= 5)
        receiver.answer = lambda _: 204
        info = await info_when(client, lambda info: info.delivered + info.letters == 100 and info.why != "down")
        assert info.letters <= 20  # 5, unless a key failed twice before the fifth key did


@pytest.mark.parametrize("days_off", [0, 8])
async def test_a_webhook_is_paused_after_five_days_of_attempts_also_across_restarts(receiver, monkeypatch, days_off):
    monkeypatch.setattr(meters, "REPORT_AGE_S_MAX", 99 * DAY_S)  # nobody refreshes the report during a jump in time
    hours, hours_max = 0, 60

    def fail_after_an_hour(_):
        nonlocal hours
        hours = min(hours + 1, hours_max)
        return 500

    receiver.answer = fail_after_an_hour
    async with push_port() as port:
        client = port.client
        await client.webhooks.add("w", receiver.url, "orders", concurrency=1)
        await publish(client, range(40), keys=40)
        counts = meters.Meters("p", now := lambda: time.time() + hours * 3_600)
        async with pusher(client, now=now, counts=counts):
            await info_when(client, lambda _: hours == hours_max)
        await counts.write(client)
        hours_max = 999
        async with pusher(client, now=lambda: now() + days_off * DAY_S):
            await info_when(client, lambda info: "5 days" in info.words)
            assert "5 days" in (await events(client))[-1]["reason"]
        assert 5 * 24 <= hours < 7 * 24


async def test_a_restarted_pusher_goes_on_probing_and_shows_its_own_answer(receiver):
    receiver.answer = lambda _: 503
    async with push_port() as port:
        client = port.client
        await client.webhooks.add("w", receiver.url, "orders", backoff=600, concurrency=1)
        await publish(client, range(6), keys=6)
        async with pusher(client):
            await info_when(client, lambda info: info.why == "down" and info.retrying == 5)
        receiver.answer = lambda _: 502
        async with pusher(client):
            info = await info_when(client, lambda info: "502" in info.words)
            assert (info.why, info.retrying) == ("down", 5)


async def test_too_many_waiting_retries_slow_a_webhook_down(receiver, monkeypatch):
    for name, value in (("RETRYING_MAX", 3), ("FAILURES_PER_COUNT", 1), ("WAIT_S_MIN", 600), ("WAIT_S_MAX", 600)):
        monkeypatch.setattr(webhook_flow, name, value)
    monkeypatch.setattr(delivery, "ASK_S", 60)
    receiver.answer = lambda _: 500
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=600)
        await publish(client, range(3), keys=9)
        await info_when(client, lambda info: info.retrying == 3)
        await publish(client, [3], keys=9)
        await info_when(client, lambda info: info.why == "too_many_retries")


async def test_a_silent_receiver_delays_no_other_webhook(receiver):
    receiver.answer = lambda one: None if one.path == "/dead" else 204
    async with pushing() as client:
        for name in ("dead", "w"):
            await client.webhooks.add(name, f"{receiver.url}/{name}", "orders", request_timeout=120)
        await publish(client, range(100), keys=100)
        await until(receiver, lambda: len(receiver.requests) >= 102)
        await info_when(client, lambda info: info.delivered == 100)
        assert sum(one.path == "/dead" for one in receiver.requests) == 2


async def test_a_pusher_that_does_not_allow_loopback_sends_nothing_to_it_and_says_why(receiver):
    async with pushing(networks=()) as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[])
        await publish(client, [0], keys=1)
        info = await info_when(client, lambda info: info.why == "refused")
        assert "allow_networks" in info.words and (info.letters, receiver.requests) == (0, [])


async def test_a_new_webhook_of_the_same_name_has_its_own_url_and_secret(receiver):
    async with pushing() as client:
        for number, path in enumerate(("/old", "/new")):
            secret = await client.webhooks.add("w", receiver.url + path, "orders")
            await publish(client, [number], keys=1)
            await info_when(client, lambda info: info.delivered)
            assert (receiver.requests[-1].path, receiver.requests[-1].verified(secret)["data"]) == (path, number)
            await client.webhooks.remove("w")
        assert {one.table for one in await client.tables()} <= {"push.status"}
        assert (await client.ask("groups"))["rows"] == []


async def test_a_webhook_does_not_take_over_a_group_and_bad_arguments_leave_nothing_behind():
    url = "https://billing.example/hook"
    async with push_port() as port:
        client = port.client
        async with client.work("webhook.mine", "orders"):
            pass
        await client.webhooks.add("w", url, "orders")
        for arguments, why in (
            (("mine", url, "a"), "a consumer group is named"),
            (("w", url, "a"), "exists already"),
            ((url, "x", "a"), "the name comes first"),
            (("a.b", url, "a"), "letters, digits"),
            (("x", "billing.example", "a"), "begins with https"),
            (("x", url, "$table.push.>"), "secrets"),
        ):
            with pytest.raises(BadRequest, match=why):
                await client.webhooks.add(*arguments)
        assert [row["group"] for row in (await client.ask("groups"))["rows"]] == ["webhook.mine", "webhook.w"]
        assert [(one.name, one.why) for one in await client.webhooks.list()] == [("w", "no_pusher")]


async def test_over_http_only_administrators_change_webhooks_and_no_token_reads_a_secret(receiver):
    admin, watcher = bearer("root", "admin"), bearer("anna", "wide")
    new = {"name": "w", "url": f"{receiver.url}/password", "filter": ["orders"], "hold": True, "backoff": [1.5]}
    new |= {"headers": {"X-Key": "password"}, "rate": 50}
    changes = [(f"POST webhooks/w/{verb}", None) for verb in ("pause", "resume", "retry", "test", "rotate")]
    changes += [("PUT webhooks/w", {"url": new["url"]})]
    async with push_port() as port, pusher(port.client):
        old = (await port.ok("POST webhooks", new, admin))["secret"]
        for line, body in [*changes, ("POST webhooks", new), ("DELETE webhooks/w", None)]:
            assert (await port.ask(line, body, watcher))[0] == 403
        *_, tested, rotated, _ = [await port.ok(line, body, admin) for line, body in changes]
        assert tested["ok"] and (await port.client.webhooks.test("w")).ok
        assert receiver.requests[-1].verified(old) == receiver.requests[-1].verified(rotated["secret"])

        shown = str(
            [
                await port.ok(line, None, watcher)
                for line in ("GET webhooks", "GET webhooks/w", "GET webhooks/w/attempts?seq=1")
            ]
        )
        assert receiver.url in shown and "password" not in shown and old[6:] not in shown
        assert (await port.ok("GET webhooks/w", None, admin))["url"] == new["url"]
        assert receiver.requests[-1].headers["x-key"] == "password"
        for line in ("GET webhooks", "GET webhooks/w/attempts"):
            assert (await port.ask(line, None, bearer("anna")))[0] == 403
        for target in ("tables/push.secrets", "messages?filter=$table.push.%3E"):
            for token in (admin, watcher):
                assert (await asked(port.address, request(f"GET /v1/{target}", b"", token)))[0] == 403
        assert (await asked(port.address, request("POST /v1/groups/webhook.w/fetch", b"", watcher)))[0] == 403

        for wrong in ({"url": 1}, {"filter": None}, {"start": {}}, {"hold": "yes"}, {"backoff": "x"}, {"secret": "x"}):
            assert (await port.ask("POST webhooks", new | {"name": "x"} | wrong, admin))[0] == 400
        await port.ok("DELETE webhooks/w", None, admin)
        status, problem = await port.ask("GET webhooks/w", None, admin)
        assert (status, problem["error"]) == (404, "unknown_webhook")


@pytest.mark.parametrize("status", [400, 500])
async def test_good_messages_pass_a_hundred_that_the_receiver_fails_on(receiver, status, monkeypatch):
    monkeypatch.setattr(webhook_flow, "WAIT_S_MIN", 600)
    monkeypatch.setattr(webhook_flow, "WAIT_S_MAX", 600)
    receiver.answer = lambda one: status if one.event["data"] < 100 else 204
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=600)
        await publish(client, range(110), keys=110)
        await info_when(client, lambda info: (info.delivered, info.retrying) == (10, 100))


async def attempts_when(client, condition, seq=None):
    while True:
        if condition(attempts := await client.webhooks.attempts("w", seq)):
            return attempts
        await trio.sleep(0.02)


async def test_retry_overrules_backoff_and_retry_after_and_each_attempt_is_listed(receiver):
    answers = iter([500, (429, {"retry-after": "3600"})])
    receiver.answer = lambda _: next(answers, 204)
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=3_600)
        seq = (await client.publish("orders", b"0")).seq
        await info_when(client, lambda info: info.retrying == 1)
        assert await client.webhooks.retry("w") == 1
        await info_when(client, lambda info: info.why == "throttled")
        assert await client.webhooks.retry("w") == 1, "it is still retrying, although its backoff has ended"
        await info_when(client, lambda info: info.delivered == 1)
        other = (await client.publish("orders", b"1")).seq
        listed = await attempts_when(client, lambda attempts: len(attempts) == 4)
        assert [(one.seq, one.outcome, one.answer[:3]) for one in listed] == [
            (other, "sent", "204"),
            (seq, "sent", "204"),
            (seq, "retried", "429"),
            (seq, "failed", "500"),
        ]
        assert await client.webhooks.attempts("w", seq) == listed[1:]
        await client.webhooks.pause("w")
        with pytest.raises(BadRequest, match="resume it first"):
            await client.webhooks.retry("w")
        await client.webhooks.remove("w")
        assert {one.table for one in await client.tables()} <= {"push.status"}


async def test_only_the_newest_attempts_of_a_message_are_kept(receiver, monkeypatch):
    monkeypatch.setattr(history, "ROWS_PER_CLEANING", 1)
    receiver.answer = lambda _: 400 if len(receiver.requests) < 22 else 204
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=[0] * 30)
        await publish(client, [0], keys=1)
        assert len(await attempts_when(client, lambda listed: listed and listed[0].outcome == "sent")) == 20
        while len((await client.table("push.attempts").page()).rows) > 20:  # noqa: ASYNC110
            await trio.sleep(0.02)


async def test_new_headers_cause_a_retry_outlast_a_rotation_and_go_only_to_their_host(receiver):
    receiver.answer = lambda one: 204 if one.headers.get("authorization") == "Bearer right" else 401
    async with pushing() as client:
        await client.webhooks.add("w", receiver.url, "orders", backoff=3_600, headers={"Authorization": "Bearer no"})
        await publish(client, [0], keys=1)
        await info_when(client, lambda info: info.retrying == 1)
        await client.webhooks.set("w", headers={"Authorization": "Bearer right"})
        await until(receiver, lambda: len(receiver.requests) == 2)
        await client.webhooks.rotate("w")
        assert (await client.webhooks.test("w")).ok
        info = await client.webhooks.info("w")
        async with client.subscribe(["$push.>", "$table.push.>"], until="last") as messages:
            holding = {message.topic async for message in messages if b"Bearer" in message.payload}
        assert (info.headers, "Bearer" in str(info), holding) == (1, False, {"$table.push.secrets"})

        with receiving() as other:
            with pytest.raises(BadRequest, match="give them again"):
                await client.webhooks.set_url("w", other.url)
            # as a client does that knows nothing of headers
            await client.table("push.webhooks").put("w", json.dumps({"url": other.url, "created": info.created}))
            assert "another host" in (await client.webhooks.test("w")).answer
            await client.webhooks.set("w", headers={})
            assert (await client.webhooks.test("w")).ok
            assert ["authorization" in one.headers for one in other.requests] == [False]


async def test_a_webhook_with_a_concurrency_has_one_pusher_and_another_takes_over(receiver):
    stop, stopped = {name: trio.Event() for name in "ab"}, trio.Event()

    async def run(name):
        async with pusher(client, name=name):
            await stop[name].wait()
        stopped.set()

    async with push_port() as port, trio.open_nursery() as pushers:
        client = port.client
        await client.webhooks.add("w", receiver.url, "orders", concurrency=1, request_timeout=40.5)
        assert (await client.ask("group_info", group="webhook.w"))["options"]["ack_timeout_s"] == 46
        for name in stop:
            pushers.start_soon(run, name)
        await publish(client, range(10), keys=10)
        [first] = {one.pusher for one in await attempts_when(client, lambda listed: len(listed) == 10)}
        stop[first].set()
        await stopped.wait()
        await publish(client, [10], keys=10)
        await attempts_when(client, lambda listed: listed[0].pusher != first)
        await client.webhooks.set("w", concurrency=0, request_timeout=0)
        info = await client.webhooks.info("w")
        assert (info.concurrency, info.rate, info.request_timeout_s) == (None, None, 15)
        assert (await client.ask("group_info", group="webhook.w"))["options"]["ack_timeout_s"] == 20
        pushers.cancel_scope.cancel()


async def test_a_loss_to_retention_is_announced_and_measured(receiver, monkeypatch):
    monkeypatch.setattr(losses, "CHECK_S", 0.02)
    counts = meters.Meters("p", time.time)
    async with push_port() as port:
        client = port.client
        await client.webhooks.add("w", receiver.url, "orders")
        await publish(client, range(10), keys=10)
        port.service.trim((await client.publish("other", b"x")).seq)
        async with client.subscribe("$push.events", start="new") as announced, pusher(client, counts=counts):
            event = json.loads((await anext(announced)).payload)
        assert event["type"] == "webhook.missed" and event["missed"] == counts.get("webhook", "w").missed > 0
