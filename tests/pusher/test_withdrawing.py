"""Withdrawals from Python and over HTTP, with a pusher in this process and a log in memory."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio
from gateway.push_port import bearer, inbox_stream, push_port
from gateway.web_port import asked, request
from support.gateway.openapi import DOCUMENT, _check

import lanyinglog
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.push import names
from lanyinglog.push.timers import fire_tick, set_timer
from lanyinglog.push.transaction import Changes, PushMessage
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.settings import PusherSettings

pytestmark = pytest.mark.trio
ID = "18" + 14 * "0"
SERVER = bearer("shop", "server")


@asynccontextmanager
async def pushing():
    async with push_port() as port, trio.open_nursery() as tasks:
        connect = partial(lanyinglog.connect, port.service.client)
        run = partial(serve, components=["planner", "clock"])
        tasks.start_soon(run, PusherSettings(), port.client, connect, Meters("test", time.time))
        yield port
        tasks.cancel_scope.cancel()


async def first(client, topic, count):
    async with client.subscribe(topic) as messages:
        return [json.loads((await anext(messages)).payload) for _ in range(count)]


async def post_batch(port, items):
    return await asked(port.address, request("POST /v1/messages", json.dumps(items).encode(), SERVER))


async def test_each_way_to_withdraw_tells_an_open_app_and_removes_the_timer():
    async with pushing() as port, inbox_stream(port, bearer("ben")) as stream:
        client = port.client
        assert await stream.take(1) == ["current"]
        ids = [await client.notify("ben", f"line {number}", wake_after=3_600) for number in range(5)]
        await stream.take(5)

        await client.withdraw("ben", ids[0])
        async with client.batch() as batch:
            batch.withdraw("ben", ids[1])
        await client.publish("recalls", b"")
        async with client.work("recalls", "recalls") as jobs, jobs.transaction(await anext(jobs)) as transaction:
            transaction.withdraw("ben", ids[2])
        await port.ok("POST withdraw", {"user": "ben", "id": ids[3]}, SERVER)
        assert (await post_batch(port, [{"withdraw": {"user": "ben", "id": ids[4]}}]))[0] == 200

        assert await stream.take(5) == [f"removed {id}" for id in ids]
        receipts = await first(client, names.RECEIPTS_TOPIC, 5)
        assert [(receipt["id"], receipt["reason"]) for receipt in receipts] == [(id, "it was withdrawn") for id in ids]
        assert (await client.table(names.WAKEUPS_TABLE).page()).rows == []
        assert await client.push.inbox("ben") == []
        why = await port.ok(f"GET why/{ids[0]}", None, bearer("ben"))
        assert [step["status"] for step in why["steps"]] == ["waiting", "withdrawn"]


async def test_the_clock_fires_a_named_timer_once_and_no_other():
    changes, later = Changes(), time.time() + 3_600
    keys = [set_timer(changes, later, PushMessage("$push.test", b"%d" % number)) for number in range(3)]
    ticks = [fire_tick(names.TIMERS_TABLE, key) for key in (keys[0], keys[0], keys[2])]
    async with pushing() as port:
        async with port.client.batch() as batch:
            for timer in changes:
                batch.put(names.TIMERS_TABLE, timer.key.decode(), timer.payload)
        await port.client.publish_batch([*ticks[:2], (names.TICK_TOPIC, b'{"fire": 7}'), *ticks[1:]])
        assert await first(port.client, "$push.test", 2) == [0, 2]
        assert [row.key for row in (await port.client.table(names.TIMERS_TABLE).page()).rows] == [keys[1]]


async def test_only_a_key_that_may_notify_may_withdraw():
    async with push_port() as port:
        callers = [(), *((bearer("ben", key),) for key in ("web", "wide", "campaigns", "server"))]
        statuses = [(await port.ask("POST withdraw", {"user": "ben", "id": ID}, *caller))[0] for caller in callers]
        assert statuses == [401, 403, 403, 403, 200]


async def test_a_client_that_may_not_read_broadcasts_withdraws_and_asks_only_once(monkeypatch):
    refuse = AsyncMock(side_effect=Forbidden("may not read table push.setup"))
    monkeypatch.setattr(lanyinglog.Table, "get", refuse)
    async with push_port() as port:
        for _ in range(2):
            await port.client.withdraw("ben", ID)
        assert await first(port.client, "$push.notify", 2) == 2 * [{"user": "ben", "withdraw": ID}]
    assert refuse.await_count == 1


async def test_a_broadcast_and_a_delayed_notification_must_be_cancelled_instead():
    async with push_port() as port:
        await port.client.table(names.SETUP_TABLE).put(names.broadcast_key(ID), b"{}")
        for id, advice in ((ID, "cancel the broadcast"), (32 * "0", "cancel its delayed message")):
            with pytest.raises(BadRequest, match=advice):
                await port.client.withdraw("ben", id)
            status, problem = await port.ask("POST withdraw", {"user": "ben", "id": id}, SERVER)
            assert status == 400 and advice in problem["detail"]


async def test_a_withdrawal_in_a_batch_has_no_id_of_a_notification():
    items = [
        {"withdraw": {"user": "ben", "id": ID}},
        {"notify": {"user": "ben", "title": "Corrected", "data": {"withdraw": ID}}},
    ]
    async with push_port() as port:
        _check(items, DOCUMENT["paths"]["/v1/messages"]["post"]["requestBody"]["content"]["application/json"])
        _, stored = await post_batch(port, items)
        assert stored["notifications"] == [lanyinglog.notification_id(stored["timestamp"] + 1)]


async def test_a_malformed_withdrawal_and_a_silent_notification_with_a_collapse_key_are_refused():
    malformed = [{"user": "ben"}, {"id": ID}, {"user": 7, "id": ID}, {"user": "ben", "id": ID, "title": "x"}, [ID]]
    silent = {"user": "ben", "silent": True, "collapse": "m1"}
    async with push_port() as port:
        for body in malformed:
            assert (await port.ask("POST withdraw", body, SERVER))[0] == 400, body
            assert (await post_batch(port, [{"withdraw": body}]))[0] == 400, body
        for status, problem in (
            await port.ask("POST notify", silent, SERVER),
            await post_batch(port, [{"notify": silent}]),
        ):
            assert status == 400 and "use withdraw" in problem["detail"]
        assert port.service.last_seq == 0
