"""Who may use the routes of push, and what they say to bad input."""

from __future__ import annotations

import json

import pytest
from gateway.push_port import PRIVATE, PUBLIC, bearer, push_port
from gateway.web_port import asked, request

from lanyinglog.access.tokens import sign
from lanyinglog.client.push import imports
from lanyinglog.errors import Unavailable
from lanyinglog.format.notifications import notification_id
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.push import names
from lanyinglog.push.notifications.imports import ImportedDevice

pytestmark = pytest.mark.trio
ID = "18" + 14 * "0"
REPORT = {"id": ID, "status": "opened"}
OF_A_USER = [
    ("GET key", None),
    ("GET inbox", None),
    ("GET devices", None),
    ("PUT devices", {"provider": "fcm", "token": "t"}),
    (f"DELETE devices?device={32 * '0'}", None),
    ("GET preferences", None),
    ("PUT preferences", {"off": []}),
    ("POST receipts", REPORT),
    ("POST visits", None),
    (f"GET why/{ID}", None),
]


async def test_notify_stores_once_under_an_idempotency_key_and_gives_the_same_id() -> None:
    fields = {"user": "anna@shop.example", "title": "<b>On its way</b>", "collapse": "order-42", "ttl": 60}
    async with push_port(is_open=True) as port:
        first, again = [await port.ok("POST notify", fields, "Idempotency-Key: 42") for _ in range(2)]
        async with port.client.subscribe("$push.notify", until="last") as messages:
            (message,) = [one async for one in messages]
    assert (first["duplicate"], again["duplicate"]) == (False, True)
    assert first["id"] == again["id"] == notification_id(message.timestamp)
    assert (json.loads(message.payload), message.key) == (fields, b"anna%40shop%2Eexample")


async def test_only_a_key_that_names_the_topic_may_notify() -> None:
    async with push_port() as port:
        callers = [(), *((bearer("anna", key),) for key in ("web", "wide", "server"))]
        statuses = [(await port.ask("POST notify", {"user": "anna", "title": "x"}, *one))[0] for one in callers]
    assert statuses == [401, 403, 403, 200]


@pytest.mark.parametrize("is_open", [False, True])
async def test_the_routes_of_a_user_need_a_token_of_a_key_with_push(is_open: bool) -> None:
    given_up = sign(PRIVATE, key="web", cluster="twin", user="anna", life_s=60, push=False)
    async with push_port(is_open=is_open) as port:
        for line, body in OF_A_USER:
            assert (await port.ask(line, body))[0] == 401, line
            for header in (bearer("anna", "server"), bearer("anna", "admin"), f"Authorization: Bearer {given_up}"):
                status, problem = await port.ask(line, body, header)
                assert (status, "--push" in problem["detail"]) == (403, True), line
        assert port.service.last_seq == 0


async def test_no_request_can_name_another_user() -> None:
    async with push_port() as port:
        for line, body in OF_A_USER:
            in_query = f"{line}{'&' if '?' in line else '?'}user=bob"
            assert (await port.ask(in_query, body, bearer("anna", "wide")))[0] == (403 if "why" in line else 400), line
            if body is not None:
                status, problem = await port.ask(line, {**body, "user": "bob"}, bearer("anna", "wide"))
                assert (status, "the user is that of the token" in problem["detail"]) == (400, True), line
        assert port.service.last_seq == 0
        assert (await port.ok(f"GET why/{ID}?user=bob", None, bearer("root", "admin")))["user"] == "bob"


TABLES = [
    *(value for name, value in vars(names).items() if name.endswith("_TABLE")),
    *("push.webhooks", "push.secrets", "push.status"),
]
TOPICS = [
    *(value for name, value in vars(names).items() if name.endswith("_TOPIC")),
    *(names.send_topic("webpush", bulk=False), "$push.>", "$table.>", "$table.*.inbox", "$table.push.*"),
    *(f"$table.{table}" for table in TABLES),
]
GROUPS = [names.PLANNER_GROUP, names.LIMITER_GROUP, names.send_topic("webpush", bulk=False).removeprefix("$")]


async def test_a_token_with_every_wildcard_reaches_no_table_topic_or_group_of_push() -> None:
    wide = bearer("anna", "wide")
    async with push_port() as port:
        await port.client.notify("bob", "private")
        await port.client.table(names.INBOX_TABLE).put(f"bob.{ID}", b'{"title": "private"}')
        for group in GROUPS:
            async with port.client.work(group, "$push.notify") as jobs:
                (await anext(jobs)).release()
        lines = [
            *(f"GET /v1/{path}/{table}{key}" for table in TABLES for path, key in [("tables", ""), ("tables", "/bob")]),
            *(f"GET /v1/watch/{table}" for table in TABLES),
            *(f"{method} /v1/tables/{table}/anna" for table in TABLES for method in ("PUT", "DELETE")),
            *(f"GET /v1/{path}?filter={topic}" for topic in TOPICS for path in ("messages", "stream", "latest")),
            *(f"POST /v1/topics/{topic}" for topic in TOPICS if topic.startswith("$push") and ">" not in topic),
            *(f"POST /v1/groups/{group}/fetch{query}" for group in GROUPS for query in ("", "?filter=orders")),
            *(f"POST /v1/groups/own/fetch?filter={topic}" for topic in TOPICS),
        ]
        for line in lines:
            assert (await asked(port.address, request(line, b"", wide)))[0] == 403, line
        for line in ("messages?filter=%3E", "messages?filter=*.notify", "messages?filter=*.push.inbox"):
            status, answer = await asked(port.address, request(f"GET /v1/{line}", b"", wide))
            assert (status, answer["messages"]) == (200, []), line


async def test_categories_are_read_by_apps_and_changed_by_administrators() -> None:
    rules = {"cap": "2/day", "quiet": "22:00-08:00", "zone": "Asia/Shanghai"}
    async with push_port() as port:
        for line, body in [("PUT categories/offers", rules), ("DELETE categories/offers", None)]:
            assert (await port.ask(line, body, bearer("anna", "wide")))[0] == 403
        assert (await port.ask("GET categories", None, bearer("anna", "server")))[0] == 403
        offers = await port.ok("PUT categories/offers", rules, bearer("root", "admin"))
        assert offers == {**rules, "name": "offers", "quiet": ["22:00", "08:00"], "opt_in": False}
        assert await port.ok("GET categories", None, bearer("anna")) == {"categories": [offers]}
        for found in (True, False):
            assert await port.ok("DELETE categories/offers", None, bearer("root", "admin")) == {"found": found}


async def test_bad_input_is_refused_with_its_cause_and_stores_nothing() -> None:
    subscription = {"endpoint": "https://push.example/1", "keys": {"p256dh": "AAAA", "auth": "AAAA"}}
    anna = {"user": "anna", "title": "x"}
    cases = [
        ("POST notify", {"title": "x"}, "needs a user"),
        ("POST notify", {"user": 42, "title": "x"}, "must be a name"),
        ("POST notify", {"user": "anna"}, "needs a title"),
        ("POST notify", {**anna, "body": 4_000 * "x"}, "at most 3072"),
        ("POST notify", {**anna, "wakeAfter": 1}, "no field 'wakeAfter'"),
        ("POST notify", {**anna, "url": "javascript:alert(1)"}, "javascript"),
        ("POST notify", {**anna, "title": "\ud800"}, "not JSON"),
        ("POST notify", [anna], "JSON object"),
        ("PUT devices", {"token": "t"}, "a provider is a name"),
        ("PUT devices", {"provider": "fcm"}, "needs its provider's token"),
        ("PUT devices", {"provider": "webpush", "token": subscription}, "p256dh"),
        ("PUT devices", {"provider": "console", "token": "t", "zone": 8}, "not a known time zone"),
        ("DELETE devices", None, "?device=ID"),
        ("PUT preferences", {"quiet": ["25:00", "07:00"]}, "25:00"),
        ("PUT preferences", {"wait": 1_000}, "unknown field 'wait'"),
        ("POST receipts", {**REPORT, "status": "sent"}, "an app reports"),
        ("POST receipts", {"status": "opened"}, "16 hexadecimal"),
        ("PUT categories/offers", {"cap": 2}, "2/day"),
    ]
    async with push_port(is_open=True) as port:
        for line, body, cause in cases:
            headers = () if "notify" in line or "categories" in line else (bearer("anna"),)
            status, problem = await port.ask(line, body, *headers)
            assert (status, cause in problem["detail"]) == (400, True), (line, problem)
        assert port.service.last_seq == 0


async def test_a_keys_rate_limit_covers_receipts() -> None:
    async with push_port() as port:
        await port.service.commit(
            KIND_ACCESS, encode_access("set", "web", {"public": PUBLIC, "push": True, "bytes_s": 1})
        )
        assert [(await port.ask("POST receipts", REPORT, bearer("anna")))[0] for _ in range(2)] == [200, 429]


@pytest.mark.trio
async def test_a_token_registers_only_with_providers_that_a_pusher_has(monkeypatch):
    monkeypatch.setattr("lanyinglog.client.push.providers.PUSHER_WAIT_S", 0)
    async with push_port() as port:
        setup = port.client.table("push.setup")
        for provider in ("android0", "fcm", "apns"):
            status, answer = await port.ask("PUT devices", {"provider": provider, "token": "ab" * 32}, bearer("anna"))
            assert status == 400 and f"no pusher has the provider {provider}" in answer["detail"]
            await setup.put("provider.xiaomi", {"source": "a"})
            await setup.put("provider.apns", {"removed": True})
        assert await port.client.topics("$push.commands") == []
        status, answer = await port.ask("PUT devices", {"provider": "xiaomi", "token": ""}, bearer("anna"))
        assert "needs its provider's token" in answer["detail"]


async def test_only_a_backend_gives_an_openid_unless_the_provider_lets_apps(monkeypatch) -> None:
    async def status(user: str, openid: str) -> int:
        return (await port.ask("PUT devices", {"provider": "wechat", "token": openid}, bearer(user)))[0]

    async with push_port() as port:
        assert await status("anna", "new") == 403
        await port.client.table("push.setup").put("provider.wechat", {"source": "a"})
        assert await status("anna", "new") == 403
        await port.client.table("push.setup").put("provider.wechat", {"backend_only": "no"})
        await port.client.push.register("anna", "wechat", "given", wait=0)
        monkeypatch.setattr(imports, "APPLY_S", 0)
        with pytest.raises(Unavailable, match="no pusher"):
            listed = ImportedDevice("anna", "wechat", "listed", {}, None, None)
            await imports.import_devices(port.client, [listed], overwrite=False)
        assert [await status(user, "given") for user in ("ben", "anna", "ben")] == [403, 200, 403]
        assert await status("ben", "listed") == 403
        assert [await status(user, "own") for user in ("anna", "ben")] == [200, 200], "a person changes accounts"
        await port.client.table("push.setup").put("provider.wechat", {"backend_only": "yes"})
        assert [await status("ben", "own"), await status("anna", "own"), await status("anna", "new")] == [200, 403, 403]
