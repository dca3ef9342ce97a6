"""An administrator looks up any user, and tries a notification on one."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from gateway.push_port import bearer, push_port

from lanyinglog.client.push.notifications import Notifications
from lanyinglog.push import names
from lanyinglog.push.notifications.explanations import Explanation
from lanyinglog.push.providers.rows import provider_key

pytestmark = pytest.mark.trio
ID = "7f" + 14 * "0"
TEST = {"user": "李娜", "title": "半价"}


async def test_only_an_administrator_looks_up_a_user_or_sends_a_test() -> None:
    async with push_port() as port:
        for line, body in [("GET user?user=anna", None), ("POST test", TEST), ("GET providers", None)]:
            callers = [(), *((bearer("anna", key),) for key in ("web", "wide", "server"))]
            assert [(await port.ask(line, body, *one))[0] for one in callers] == [401, 403, 403, 403], line
        assert port.service.last_seq == 0


async def test_a_lookup_has_what_belongs_to_that_user() -> None:
    admin = bearer("root", "admin")
    async with push_port() as port:
        await port.client.table(names.INBOX_TABLE).put(f"anna.{ID}", b'{"title": "On its way"}')
        anna, bob = [await port.ok(f"GET user?user={user}", None, admin) for user in ("anna", "bob")]
        assert ([one["title"] for one in anna["notifications"]], bob["notifications"]) == (["On its way"], [])
        status, problem = await port.ask("GET user", None, admin)
        assert (status, "?user=" in problem["detail"]) == (400, True)


async def test_a_receipt_with_an_outdated_secret_is_not_sent_for_a_new_token() -> None:
    async with push_port() as port:
        status, problem = await port.ask("POST receipts", {"id": ID, "status": "opened"}, "Authorization: Device old")
        assert (status, "next registration" in problem["advice"]) == (401, True)


async def test_the_providers_are_those_that_a_pusher_has() -> None:
    async with push_port() as port:
        for name, row in [("apns", b'{"source": "a"}'), ("fcm", b'{"removed": true}')]:
            await port.client.table(names.SETUP_TABLE).put(provider_key(name), row)
        assert await port.ok("GET providers", None, bearer("root", "admin")) == {"providers": {"apns": "apns"}}


async def test_a_test_is_checked_like_a_broadcast_and_stored_once_without_a_wait_for_the_app() -> None:
    admin = bearer("root", "admin")
    async with push_port() as port:
        for body, cause in [({"title": "x"}, "a user must be"), ({"user": "anna", "template": "x"}, "no template x")]:
            status, problem = await port.ask("POST test", body, admin)
            assert (status, cause in problem["detail"]) == (400, True)
        first, again = [await port.ok("POST test", TEST, admin, "Idempotency-Key: 7") for _ in range(2)]
        assert first == again != await port.ok("POST test", TEST, admin)
        async with port.client.subscribe("$push.notify", until="last") as messages:
            assert [json.loads(one.payload) async for one in messages] == 2 * [{**TEST, "wake_after": 0}]


async def test_only_an_administrator_is_told_the_errors_of_providers(monkeypatch) -> None:
    async def why(self, user, id):
        return replace(Explanation.of(user, id, None, [], in_inbox=True), waits_for=("bob's host refuses",))

    monkeypatch.setattr(Notifications, "why", why)
    async with push_port() as port:
        status, own = await port.ask(f"GET why/{ID}", None, bearer("anna", "web"))
        assert (status, own["waits_for"]) == (200, []) and "bob" not in own["summary"]
        _, looked_up = await port.ask(f"GET why/{ID}?user=anna", None, bearer("root", "admin"))
        assert looked_up["waits_for"] == ["bob's host refuses"]


async def test_a_withdrawal_of_consent_to_a_category_that_is_not_set_is_warned_of() -> None:
    async with push_port() as port:
        await port.client.push.set_category("offers")
        reply = await port.ok("PUT preferences", {"consent": {"offers": False, "offer": False}}, bearer("anna"))
        assert [warning.partition(":")[0] for warning in reply["warnings"]] == ["the category offer was never set"]
