"""Over HTTP, a reader is told what retention rules have expired, and is never moved past a message that remains."""

from __future__ import annotations

import pytest
from gateway.web_port import streamed
from support.gateway.several_logs import events_in, read_events, running

pytestmark = pytest.mark.trio
LOGS = pytest.mark.parametrize("log", ["main", "shop"])


def fill_shop(cluster, log):
    """The odd seqs up to 7 are orders, and the even ones ticks. The ticks up to seq 4 have expired."""
    if log == "main":
        service = cluster.main
    else:
        service = cluster.create(log)
    cluster.put(*["shop.order", "shop.tick"] * 3, "shop.order")
    service.expire("shop.tick", 4)
    return service


def seqs_of(page):
    return [message["seq"] for message in page["messages"]]


async def pages(cluster, query):
    """Reads to the end, one message at a time. Returns the seqs, and the notices of a loss."""
    seqs, losses, after = [], [], ""
    while not seqs or seqs[-1] < 7:
        status, page = await cluster.get(f"messages?count=1&{query}{after}")
        assert status == 200, page
        seqs += seqs_of(page)
        if "lost" in page:
            losses.append({name: value for name, value in page["lost"].items() if name != "log"})
        after = f"&after={page['after']}"
    assert "~" not in after, "at the end, it is a position like any other"
    return seqs, losses


PAGES = {
    "other topics": ("filter=shop.order&from=1", [1, 3, 5, 7], []),
    "first": ("filter=shop.*&from=first", [1, 3, 5, 6, 7], []),
    "the last": ("filter=shop.*&from=-4", [3, 5, 6, 7], []),
    "skip_expired": ("filter=shop.*&from=1&skip_expired=true", [1, 3, 5, 6, 7], []),
    "at the ceiling": ("filter=shop.*&from=5", [5, 6, 7], []),
    "a seq": ("filter=shop.*&from=2", [3, 5, 6, 7], [{"first_seq": 2, "last_seq": 1, "expired_seq": 4}]),
    "a time": ("filter=shop.*&from=1ns", [1, 3, 5, 6, 7], [{"first_seq": 1, "last_seq": 0, "expired_seq": 4}]),
}


@LOGS
@pytest.mark.parametrize(("query", "seqs", "losses"), PAGES.values(), ids=PAGES)
async def test_pages_have_all_that_remains_and_report_a_loss_once(log, query, seqs, losses):
    async with running() as cluster:
        fill_shop(cluster, log)
        assert await pages(cluster, query) == (seqs, losses)


@LOGS
async def test_a_reader_that_resumes_at_a_bare_seq_gets_messages_with_the_notice(log):
    async with running() as cluster:
        fill_shop(cluster, log)
        _, page = await cluster.get("messages?filter=shop.*&from=2")
        assert page["lost"]["expired_seq"] == 4 and seqs_of(page) == [3, 5, 6, 7]


async def test_a_reader_goes_on_at_the_floor_and_is_then_told_of_the_rest():
    async with running() as cluster:
        fill_shop(cluster, "main").expire("shop.>", 2)
        losses = [{"first_seq": 1, "last_seq": 2}, {"first_seq": 3, "last_seq": 2, "expired_seq": 4}]
        assert await pages(cluster, "filter=shop.*&from=1") == ([3, 5, 6, 7], losses)
        assert await pages(cluster, "filter=shop.*&from=first") == ([3, 5, 6, 7], [])


async def test_skip_expired_does_not_hide_the_logs_own_limits():
    async with running() as cluster:
        fill_shop(cluster, "main").trim(3)
        losses = [{"first_seq": 1, "last_seq": 2}]
        assert await pages(cluster, "filter=shop.*&from=1&skip_expired=true") == ([3, 5, 6, 7], losses)


@LOGS
async def test_a_stream_from_first_resumes_after_any_event_without_a_loss(log):
    async with running() as cluster:
        fill_shop(cluster, log)
        async with streamed(cluster.address, "?filter=shop.*&until=last") as (_, stream):
            events = events_in(await stream.rest())
        assert [row["seq"] for *_, row in events] == [1, 3, 5, 6, 7]
        for done, (_, position, _) in enumerate(events, 1):
            resumed = streamed(cluster.address, "?filter=shop.*&until=last", f"Last-Event-ID: {position}")
            async with resumed as (_, stream):
                assert [row for *_, row in events_in(await stream.rest())] == [row for *_, row in events[done:]]


async def test_a_reader_from_first_is_told_if_messages_expire_that_came_after_its_start():
    async with running() as cluster:
        service = fill_shop(cluster, "main")
        _, page = await cluster.get("messages?filter=shop.*&count=1")
        cluster.put("shop.tick")
        service.expire("shop.tick", 8)
        _, page = await cluster.get(f"messages?filter=shop.*&after={page['after']}")
        assert page["lost"]["expired_seq"] == 8 and seqs_of(page) == [3, 5, 7]


async def test_a_reader_from_first_is_told_if_all_its_topics_expire_beyond_it():
    async with running() as cluster:
        service = fill_shop(cluster, "main")
        _, page = await cluster.get("messages?filter=shop.*&count=1")
        service.expire("shop.>", 4)
        _, page = await cluster.get(f"messages?filter=shop.*&after={page['after']}")
        assert page["lost"] == {"first_seq": 2, "last_seq": 4}


async def test_a_waiting_stream_is_told_of_messages_that_arrive_expired():
    async with running() as cluster, streamed(cluster.address, "?filter=shop.*") as (_, stream):
        await stream.until(lambda text: "id: 0" in text)
        fill_shop(cluster, "main")
        events = await read_events(stream, 6)
        assert [row.get("seq", name) for name, _, row in events] == ["lost", 1, 3, 5, 6, 7]


async def test_positions_are_plain_where_no_rule_can_expire_the_topics():
    async with running() as cluster:
        fill_shop(cluster, "main")
        _, page = await cluster.get("messages?filter=shop.order&count=1")
        assert page["after"] == "1@00000000"


@pytest.mark.parametrize("after", ["1@00000000~", "~4", "1~x", "1~2~3", "main:1~2,main:1", "main:first~2"])
async def test_a_malformed_position_is_refused(after):
    async with running() as cluster:
        status, _ = await cluster.get(f"messages?after={after}")
        assert status == 400


@pytest.mark.parametrize(
    ("filter", "seqs", "is_trimmed"),
    [("shop.order", [1, 3, 5, 7], False), ("shop.tick", [6], True), ("shop.*", [1, 3, 5, 6, 7], True)],
)
async def test_history_and_counts_have_what_remains(filter, seqs, is_trimmed):
    async with running() as cluster:
        fill_shop(cluster, "main")
        _, page = await cluster.get(f"messages?filter={filter}&before=new")
        assert (seqs_of(page), page["trimmed"], page["more"]) == (seqs, is_trimmed, False)
        _, counted = await cluster.get(f"count?filter={filter}")
        assert counted["counts"] == [len(seqs)]
