"""The inbox over HTTP, as a page and as a stream. The tests put its rows themselves, as a pusher would."""

from __future__ import annotations

import json
import re
import time
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio.testing
from gateway.push_port import Port, bearer, inbox_stream, push_port
from support.work_count import counting_lines

import lanyinglog
from lanyinglog.format import tables
from lanyinglog.format.notifications import notification_id, user_key
from lanyinglog.gateway.push import inbox
from lanyinglog.gateway.push.schemas import SCHEMAS
from lanyinglog.log.notifier import Notifier
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.push import names
from lanyinglog.push.notifications.inbox import InboxIndex, Mark, audience_inbox_key, inbox_prefix

pytestmark = pytest.mark.trio
START_NS = time.time_ns()


def id_of(number: int) -> str:
    return notification_id(START_NS + number)


def row(user: str, number: int, title: str) -> tables.Change:
    return tables.put(names.INBOX_TABLE, inbox_prefix(user) + id_of(number), json.dumps({"title": title}).encode())


async def put(port: Port, user: str, number: int, title: str) -> None:
    await port.client.publish_batch([row(user, number, title)])


async def test_a_page_has_all_the_unread_or_those_after_an_id() -> None:
    async with push_port() as port:
        await port.client.publish_batch([row("anna", 1, "one"), row("anna", 2, "two"), row("annabel", 3, "not hers")])
        index = InboxIndex(marks={id_of(2): int(Mark.READ)}).to_json()
        await port.client.table(names.USERS_TABLE).put(names.index_key("anna"), json.dumps(index).encode())
        for query, titles in [("", ["one", "two"]), ("unread=true", ["one"]), (f"after={id_of(1)}", ["two"])]:
            page = await port.ok(f"GET inbox?{query}", None, bearer("anna"))
            assert [one["title"] for one in page["notifications"]] == titles
        async with inbox_stream(port, bearer("anna")) as stream:
            assert await stream.take(2) == ["one", "current"]


async def test_an_entry_has_the_same_fields_in_every_client() -> None:
    given = {"title": "Sold", "body": "A teapot", "url": "/42", "data": {"n": 1}, "category": "sales", "collapse": "42"}
    given |= {"image": "https://shop.example/42.jpg", "actions": [{"id": "a", "title": "A"}], "providers": ["seller"]}
    async with push_port() as port:
        await port.client.table(names.INBOX_TABLE).put(inbox_prefix("anna") + id_of(1), json.dumps(given))
        [in_python] = await port.client.push.inbox("anna")
        [over_http] = (await port.ok("GET inbox", None, bearer("anna")))["notifications"]
    assert over_http == in_python.to_json() and over_http.items() >= given.items()
    assert over_http.keys() == SCHEMAS["Inbox"]["properties"]["notifications"]["items"]["properties"].keys()
    types = (Path(lanyinglog.__file__).parent / "web/sdk/push/inbox.ts").read_text()
    entry_types = types[types.index("interface InboxEntry") : types.index("interface NotificationsOptions")]
    assert set(re.findall(r"^  (\w+)\??:", entry_types, re.MULTILINE)) == {*over_http, "time"}


async def test_a_stream_has_only_its_users_notifications_and_broadcasts() -> None:
    async with push_port() as port, inbox_stream(port, bearer("a")) as stream:
        assert await stream.take(1) == ["current"]
        await port.client.table(names.MEMBERS_TABLE).put(f"mine.{user_key('a')}", b"{}")
        await port.client.publish_batch(
            [
                *(row(other, 1, "another user's") for other in ("ab", "a.b", "@mine", "A")),
                tables.put(names.INBOX_TABLE, inbox_prefix("a") + id_of(2), b"malformed"),
                tables.put(names.INBOX_TABLE, audience_inbox_key("theirs", id_of(3)), b'{"title": "not a member"}'),
                tables.put(names.INBOX_TABLE, audience_inbox_key("mine", id_of(4)), b'{"title": "offer"}'),
                tables.delete(names.INBOX_TABLE, inbox_prefix("a") + id_of(2)),
                row("a", 5, "two\n\nevent: lines"),
            ]
        )
        assert await stream.take(2) == ["offer", "two\n\nevent: lines"]


@pytest.mark.parametrize("is_in_the_read", [True, False])
async def test_a_notification_that_arrives_while_a_stream_starts_comes_once(
    monkeypatch: pytest.MonkeyPatch, is_in_the_read: bool
) -> None:
    class Interrupted:
        def __init__(self, request):
            self._push = push_of(request)

        async def inbox(self, user):
            before = await self._push.inbox(user)
            await put(port, "anna", 1, "meanwhile")
            return await self._push.inbox(user) if is_in_the_read else before

    push_of = inbox.push_of
    monkeypatch.setattr(inbox, "push_of", Interrupted)
    async with push_port() as port, inbox_stream(port, bearer("anna")) as stream:
        assert sorted(await stream.take(2)) == ["current", "meanwhile"]
        await put(port, "anna", 2, "next")
        assert await stream.take(1) == ["next"]


async def test_a_revocation_ends_a_stream() -> None:
    async with push_port() as port, inbox_stream(port, bearer("anna")) as stream:
        assert await stream.take(1) == ["current"]
        await port.service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
        assert await stream.take(1) == ["expired"]


async def test_a_node_without_a_leader_starts_no_stream() -> None:
    async with push_port() as port:
        port.service.cut_off = True
        assert (await port.ask("GET inbox", None, bearer("anna"), "Accept: text/event-stream"))[0] == 503


async def test_a_notification_is_no_work_for_the_streams_of_other_users() -> None:
    async def lines_for_one(numbers: range) -> int:
        counts = []
        for number in numbers:  # the least of several, because timers may fire meanwhile
            await trio.testing.wait_all_tasks_blocked()
            with counting_lines() as work:
                await put(port, "anna", number, "hers")
                assert await stream.take(1) == ["hers"]
                await trio.testing.wait_all_tasks_blocked()
            counts.append(work.lines)
        return min(counts)

    async def add_streams(users: range) -> None:
        for user in users:
            assert await (await others.enter_async_context(inbox_stream(port, bearer(f"u{user}")))).take(1) == [
                "current"
            ]

    async with push_port() as port, inbox_stream(port, bearer("anna")) as stream, AsyncExitStack() as others:
        await stream.take(1)
        await add_streams(range(10))
        with_few = await lines_for_one(range(5))
        await add_streams(range(10, 100))
        assert await lines_for_one(range(5, 10)) < with_few + 90 * 10  # to wake one stream takes hundreds


def offer(number: int, **fields: str) -> tables.Change:
    value = json.dumps({"title": "offer", **fields}).encode()
    return tables.put(names.INBOX_TABLE, audience_inbox_key("mine", id_of(number)), value)


def marks(mark: Mark, *numbers: int) -> tables.Change:
    index = InboxIndex(marks={id_of(number): int(mark) for number in numbers})
    return tables.put(names.USERS_TABLE, names.index_key("anna"), json.dumps(index.to_json()).encode())


MEMBERSHIP = tables.put(names.MEMBERS_TABLE, "mine.anna", b"{}")


def removed(number: int) -> str:
    return f"removed {id_of(number)}"


async def test_a_stream_says_once_that_an_entry_is_read_replaced_or_cancelled() -> None:
    def deletion(owner: str, number: int) -> tables.Change:
        return tables.delete(names.INBOX_TABLE, f"{owner}.{id_of(number)}")

    steps = [
        ([marks(Mark.DELIVERED, 1), row("anna", 2, "two")], ["two"]),
        ([marks(Mark.READ, 2)], [removed(2)]),
        ([deletion("anna", 2), deletion("@theirs", 9), deletion("anna", 1)], [removed(1)]),
        ([offer(3, collapse="sale")], ["offer"]),
        ([offer(4, collapse="sale")], ["offer", removed(3)]),
        ([deletion("@mine", 3), deletion("@mine", 4)], [removed(4)]),
        ([row("anna", 5, "read at once"), marks(Mark.READ, 5)], ["read at once", removed(5)]),
        ([offer(number) for number in range(10, 111)], [*["offer"] * 101, removed(10)]),
    ]
    async with push_port() as port:
        await port.client.publish_batch([MEMBERSHIP, row("anna", 1, "one")])
        async with inbox_stream(port, bearer("anna")) as stream:
            assert await stream.take(2) == ["one", "current"]
            for batch, events in steps:
                await port.client.publish_batch(batch)
                assert await stream.take(len(events)) == events


async def test_a_long_poll_answers_when_the_unread_ids_change_and_leaves_no_cursor(monkeypatch) -> None:
    notifiers, add = [], Notifier.add
    monkeypatch.setattr(Notifier, "add", lambda self, *rest: (notifiers.append(self), add(self, *rest)))

    async def publish_later(change: tables.Change) -> None:
        await trio.sleep(0.5)
        await port.client.publish_batch([change])

    steps = [(offer(2), [2]), (offer(1), [1, 2]), (marks(Mark.READ, 2), [1]), (row("bob", 3, "his"), [1])]
    async with push_port() as port, trio.open_nursery() as nursery:
        await port.client.publish_batch([MEMBERSHIP])
        answer = await port.ok("GET inbox/unread?wait=60", None, bearer("anna"))
        for change, numbers in steps:
            began, before = trio.current_time(), answer
            nursery.start_soon(publish_later, change)
            answer = await port.ok(f"GET inbox/unread?wait=10&tag={before['tag']}", None, bearer("anna"))
            assert (answer["ids"], answer["unread"]) == (list(map(id_of, numbers)), len(numbers))
            assert (trio.current_time() - began > 9.999) == (answer == before)
        assert notifiers[0].cursors() == []
        port.service.cut_off = True
        assert (await port.ask(f"GET inbox/unread?wait=10&tag={answer['tag']}", None, bearer("anna")))[0] == 503
