"""Badges, silent notifications and templates through a whole pusher, and their routes. The log is in memory."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from gateway.push_port import bearer, inbox_stream, push_port
from mock_providers import MockProviders
from support.prerequisites import require

import lanyinglog
from lanyinglog.errors import BadRequest
from lanyinglog.push import names
from lanyinglog.push.addresses import LOOPBACK
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.process import serve
from lanyinglog.pusher.settings import PusherSettings

pytestmark = pytest.mark.trio
WAIT_S = 60
SALE = {"en": {"title": "{off} off"}, "zh": {"title": "优惠 {off}"}}


@pytest.fixture(scope="module")
def mock(tmp_path_factory):
    require("Node.js")  # for the mocks of the providers
    directory = tmp_path_factory.mktemp("mock")
    with MockProviders(directory) as mock:
        mock.directory = directory / "pusher"
        mock.write_pusher_settings(mock.directory, ["huawei", "webpush"])
        yield mock


@asynccontextmanager
async def pushing(mock):
    mock.reset()
    settings = PusherSettings(allow_networks=LOOPBACK, ca_file=mock.ca_file, directory=mock.directory)
    run = partial(serve, components=["planner", "limiter", "clock", "providers", "broadcaster"])
    async with push_port() as port, trio.open_nursery() as tasks:
        connect = partial(lanyinglog.connect, port.service.client)
        tasks.start_soon(run, settings, port.client, connect, Meters("test", time.time))
        yield port
        tasks.cancel_scope.cancel()


async def register(port, mock, user, provider="huawei", **options):
    token, keys = mock.device(provider, user)
    given = {"endpoint": token, "keys": keys} if keys else token
    await port.client.push.register(user, provider, given, wait=WAIT_S, **options)
    return token


async def receipts(port, id, count):
    found = []
    async with port.client.subscribe(names.RECEIPTS_TOPIC) as messages:
        while len(found) < count:
            if (receipt := json.loads((await anext(messages)).payload))["id"] == id:
                found.append(receipt)
    return found


async def test_a_broadcast_gives_each_user_their_own_language_and_count(mock):
    async with pushing(mock) as port:
        client, users = port.client, {"anna": "zh-CN", "bob": None, "carl": "fr"}
        tokens = {await register(port, mock, user, language=tag): user for user, tag in users.items()}
        await client.audiences.add("all", list(users))
        await client.templates.set("sale", SALE)
        for title, collapse in (("first", "a"), ("second", "a"), ("third", "sale"), ("fourth", None)):
            await client.notify("bob", title, collapse=collapse, ttl=7_200, wake_after=3_600)
        assert await client.push.prefer("bob", wait=WAIT_S)
        with pytest.raises(BadRequest, match="needs the argument off"):
            await client.broadcasts.send("all", template="sale")
        async with inbox_stream(port, bearer("anna")) as stream:
            assert await stream.take(1) == ["current"]
            body = {"audience": "all", "template": "sale", "args": {"off": "5%"}, "badge": "unread", "collapse": "sale"}
            id = (await port.ok("POST broadcasts", body, bearer("root", "admin")))["id"]
            assert await stream.take(1) == ["优惠 5%"]
        await receipts(port, id, 3)
        shown = {tokens[one["token"]]: one["payload"]["payload"]["notification"] for one in mock.records()}
        assert {user: (one["title"], one["badge"]["setNum"]) for user, one in shown.items()} == {
            "anna": ("优惠 5%", 1),
            "bob": ("5% off", 3),
            "carl": ("5% off", 1),
        }

        await client.templates.remove("sale")
        [variant] = (await client.broadcasts.info(id)).variants
        assert (variant.title, variant.template, "优惠 5%" in variant.titles.values()) == ("5% off", "sale", True)
        await port.ok("PUT preferences", {"language": "zh"}, bearer("bob"))
        assert await client.push.prefer("bob", wait=WAIT_S)
        inbox = (await port.ok("GET inbox", None, bearer("bob")))["notifications"]
        assert [one["title"] for one in inbox] == ["second", "fourth", "优惠 5%"]
        for through, left in ((f"?through={inbox[1]['id']}", 1), ("", 0)):
            await port.ok(f"POST inbox/read{through}", None, bearer("bob"))
            assert await client.push.prefer("bob", wait=WAIT_S)
            assert await port.ok("GET inbox/unread", None, bearer("bob")) == {"unread": left}
        assert await client.push.count_unread("anna") == 1


async def test_a_browser_skips_what_is_silent_and_no_inbox_has_it(mock):
    async with pushing(mock) as port:
        for provider in ("huawei", "webpush"):
            await register(port, mock, "anna", provider)
        await port.client.audiences.add("all", ["anna"])
        single = await port.ok("POST notify", {"user": "anna", "silent": True}, bearer("shop", "server"))
        for id in (single["id"], await port.client.broadcasts.send("all", data={"n": 1}, silent=True)):
            statuses = {one["provider"]: one["status"] for one in await receipts(port, id, 2)}
            assert statuses == {"huawei": "sent", "webpush": "skipped"}
        assert list(mock.counts()) == ["huawei"] and await port.client.push.inbox("anna") == []


async def test_operators_keep_and_preview_templates_and_apps_see_none():
    async with push_port() as port:
        admin, watcher, app = bearer("root", "admin"), bearer("jo", "wide"), bearer("anna")
        body = {"languages": SALE, "default": "zh", "vendor_ids": {"xiaomi": "7"}}
        stored = await port.ok("PUT templates/sale", body, admin)
        assert stored == {"name": "sale", **body, "arguments": ["off"]}
        assert await port.ok("GET templates", None, watcher) == {"templates": [stored]}
        preview = await port.ok("POST templates/sale/preview", {"args": {"off": "<b>"}, "language": "en-GB"}, watcher)
        assert preview == {"language": "en", "title": "<b> off", "body": None}
        status, problem = await port.ask("POST templates/sale/preview", {}, watcher)
        assert (status, problem["detail"]) == (400, "the template sale needs the argument off")
        for line in ("GET templates", "GET templates/sale", "POST templates/sale/preview"):
            assert (await port.ask(line, None, app))[0] == 403, line
        for line in ("PUT templates/sale", "DELETE templates/sale"):
            assert (await port.ask(line, None, watcher))[0] == 403, line
        assert await port.ok("DELETE templates/sale", None, admin) == {"found": True}
        status, problem = await port.ask("GET templates/sale", None, watcher)
        assert (status, problem["error"]) == (404, "unknown_template")


async def test_translators_who_work_at_once_lose_no_language():
    async with push_port() as port:
        languages = ["en", "de", "fr", "ja", "zh"]
        async with trio.open_nursery() as tasks:
            for tag in languages:
                tasks.start_soon(port.client.templates.change, "sale", {tag: {"title": tag}})
        assert sorted((await port.client.templates.get("sale")).languages) == sorted(languages)
