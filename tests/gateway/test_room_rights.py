"""Rights that depend on rooms, over HTTP."""

from __future__ import annotations

import pytest
import trio
from gateway.web_port import Stream, asked, request, streamed
from support.gateway.school import KEY, add, remove, school, write
from support.gateway.several_logs import LINES, SOURCE, lines, read_events, topics_of

from lanyinglog.access import memberships
from lanyinglog.format import rooms, tables
from lanyinglog.session import authorize

pytestmark = pytest.mark.trio


READS = ("messages?filter=room.7b.%3E", "latest?filter=room.7b.%3E", "tables/boards/7b", "messages?filter=typing.7b")


@pytest.mark.parametrize("path", READS)
async def test_a_read_is_allowed_from_the_addition_to_the_removal(path):
    async with school() as at:
        at.put("room.7b.chat", "typing.7b")
        write(at, tables.put("boards", "7b", {}))
        assert (await at.get(path, at.anna))[0] == 403
        add(at, "7b")
        assert (await at.get(path, at.anna))[0] == 200
        remove(at, "7b")
        assert (await at.get(path, at.anna))[0] == 403


@pytest.mark.parametrize(("body", "headers"), [(lines("room.7b.chat"), ()), (lines("room.7b.chat"), (LINES,))])
async def test_a_publish_passes_at_a_process_that_has_not_applied_the_addition(body, headers, monkeypatch):
    monkeypatch.setattr(memberships, "FOLLOW_INTERVAL_S", 1_000)
    monkeypatch.setattr(memberships.UserRooms, "catch_up_now", lambda _: None)
    async with school() as at:
        add(at, "7b", "")
        assert (await at.post("messages", body, at.anna, *headers))[0] == 403
        at.put("news")
        await trio.sleep(1)  # in virtual time, after which the task that follows the log rests
        add(at, "7b")
        status, stored = await at.post("messages", body, at.anna, *headers)
        assert (status, stored["acknowledged"]) == (200, 1)


@pytest.mark.parametrize("topic", ["room.7b.chat", "typing.7b"])
async def test_a_stream_ends_with_forbidden_and_another_room_goes_on(topic):
    async with school() as at:
        add(at, "7b")
        add(at, "8a")
        async with (
            streamed(at.address, f"?filter={topic}", at.anna, SOURCE) as (_, left),
            streamed(at.address, "?filter=room.8a.chat", at.anna, SOURCE) as (_, other),
        ):
            at.put(topic)
            await read_events(left, 1)
            remove(at, "7b")
            if topic.startswith("room"):  # no order holds between logs
                at.put(topic)
            text = await left.rest()
            assert text.count('"topic"') == 1 and "event: forbidden\n" in text and left.is_whole
            at.put("room.8a.chat")
            assert [row["topic"] for *_, row in await read_events(other, 1)] == ["room.8a.chat"]


async def test_a_removal_ends_a_long_poll_and_a_watch():
    async with school() as at, await trio.open_tcp_stream(*at.address) as socket:
        add(at, "7b")
        await socket.send_all(request("GET /v1/watch/boards", b"", at.anna))
        await (watch := Stream(socket)).begin()
        await watch.until(lambda text: "event: current" in text)

        async def poll():
            assert (await at.get("messages?filter=room.7b.chat&wait=20", at.anna))[0] == 403

        async with trio.open_nursery() as nursery:
            nursery.start_soon(poll)
            await trio.sleep(1)
            write(at, *rooms.removal("7b", "anna"), tables.put("boards", "7b", {"secret": 1}))
        text = await watch.rest()
        assert "event: forbidden" in text and "secret" not in text


async def test_without_the_leader_of_main_rooms_in_other_logs_are_unavailable():
    async with school() as at:
        add(at, "7b")
        at.put("typing.7b")
        assert topics_of((await at.get("messages?filter=typing.7b", at.anna))[1]) == ["typing.7b"]
        at.main.cut_off = True
        assert (await at.get("messages?filter=typing.7b", at.anna))[0] == 503
        status, problem = await at.post("topics/typing.7b", b"x", at.anna)
        assert (status, problem["outcome"]) == (503, "definite")


async def test_the_topics_of_own_rooms_are_listed_in_pages(monkeypatch):
    monkeypatch.setattr(authorize, "_ROOM_FILTERS_AT_ONCE", 2)
    async with school() as at:
        for room in "abce":
            add(at, room)
        at.put("news", "typing.a", "typing.d", *(f"room.{room}.chat" for room in "abcde"))
        names = [row["topic"] for row in (await at.get("topics", at.anna))[1]["rows"]]
        assert names == ["news", *(f"room.{room}.chat" for room in "abce"), "typing.a"]


async def test_a_token_that_may_write_in_rooms_is_refused_in_a_url():
    async with school() as at:
        status, problem = await asked(at.address, request(f"GET /v1/stream?filter=news&token={at.token}"))
        assert status == 403 and "read-only" in problem["detail"]


async def test_the_rights_name_their_placeholders():
    async with school() as at:
        assert (await at.get("rights", at.anna))[1]["publish"] == KEY["publish"]


async def test_a_stream_goes_on_if_the_leader_knows_of_an_addition_after_the_removal(monkeypatch):
    refresh = memberships.Memberships.refresh

    async def learn_of_addition(self):
        add(at, "7b")
        await refresh(self)
        at.put("room.7b.chat")

    async with school() as at:
        add(at, "7b")
        async with streamed(at.address, "?filter=room.7b.chat", at.anna, SOURCE) as (_, stream):
            monkeypatch.setattr(memberships.Memberships, "refresh", learn_of_addition)
            remove(at, "7b")
            assert (await read_events(stream, 1))[0][2]["topic"] == "room.7b.chat"
