"""A question to the cluster may take as long as a node needs, if the node goes on answering."""

from __future__ import annotations

import anyio
import pytest
import trio.testing
from msgspec import structs

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.requests import calls
from lanyinglog.client.requests.calls import ask, cluster_status
from lanyinglog.client.timing import Timing
from lanyinglog.errors import Unavailable
from lanyinglog.format.results import TopicStat
from lanyinglog.wire.operations import OPERATIONS
from lanyinglog.wire.replies import OperationReply

PAGES = 20


async def topics(nodes, page_s, broken_ports=()):
    """Each page has one topic, and takes ``page_s``."""

    async def answer(stream, request):
        if stream.port in broken_ports:
            stream.close()
        await trio.sleep(page_s)
        index = int(request.arguments.get("after") or 0) + 1
        return OperationReply({"rows": [TopicStat(f"{index:02}", 1, 1, 1, 1).as_dict()], "more": index < PAGES})

    nodes.answer = answer
    servers = Servers(nodes.addresses[:2], log="main", timing=Timing())
    return (await ask(servers, "topics", {}, timeout=100))["rows"]


@pytest.mark.trio
async def test_each_page_of_topics_may_be_slow_while_the_node_answers_pings(nodes, autojump_clock):
    assert len(await topics(nodes, 4.0)) == PAGES
    [stream] = nodes.streams
    assert len(stream.pinged_at) == 6 * PAGES


@pytest.mark.trio
async def test_only_a_long_listing_may_outlast_the_timeout(nodes, monkeypatch, autojump_clock):
    with pytest.raises(Unavailable):
        await topics(nodes, 6.0)
    monkeypatch.setitem(OPERATIONS, "topics", structs.replace(OPERATIONS["topics"], is_long=True))
    assert len(await topics(nodes, 6.0)) == PAGES


@pytest.mark.trio
async def test_a_question_comes_to_the_healthy_node_behind_two_given_ones(nodes, autojump_clock):
    """The two given nodes break off each question. The client learnt of the third from them."""
    nodes.leader = 3
    assert len(await topics(nodes, 0.0, broken_ports=(1, 2))) == PAGES


@pytest.mark.trio
@pytest.mark.parametrize(("answer_s", "is_answered"), [(1.0, True), (3.0, False)], ids=["slow", "stalled"])
async def test_a_status_may_take_its_time_behind_a_connection_that_took_long(
    answer_s, is_answered, nodes, autojump_clock
):
    async def status(_):
        await trio.sleep(answer_s)
        return {"node": "n1", "role": "leader"}

    nodes.round_trip_s = 0.5
    nodes.status = status
    servers = Servers(nodes.addresses[:1], log="main", timing=Timing())
    if is_answered:
        assert await cluster_status(servers, timeout=10) == [{"node": "n1", "role": "leader"}]
    else:
        with pytest.raises(Unavailable, match=r"did not answer within 1\.2 s"):
            await cluster_status(servers, timeout=10)


@pytest.mark.trio
async def test_a_node_that_answers_pings_but_sends_no_page_is_given_up(nodes, autojump_clock):
    with pytest.raises(Unavailable, match="did not answer within 20 s"):
        await topics(nodes, 21)


def test_a_thousand_subscribers_who_begin_together_share_a_question(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each looked for the leader on its own. An answer counts only if its question was asked after the call."""
    asked = 0

    async def newest_seq(servers: object, *, timeout: float) -> int:
        nonlocal asked
        asked += 1
        number = asked
        await anyio.sleep(1.0)
        return number

    async def main() -> None:
        newest, seqs = calls.SharedNewest(Servers([], log="main", timing=Timing())), []

        async def ask_newest(timeout: float) -> None:
            try:
                seqs.append(await newest.seq(timeout))
            except Unavailable:
                seqs.append(0)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask_newest, 0.9)  # gives up while the others wait for their turn
            await anyio.sleep(0.1)
            for _ in range(1_000):
                tasks.start_soon(ask_newest, 10)
        assert seqs == [0, *[2] * 1_000]

    monkeypatch.setattr(calls, "newest_seq", newest_seq)
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
