"""A question to the cluster may take as long as a node needs, if the node goes on answering."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import anyio
import pytest
import trio.testing

from lanyinglog.client import calls
from lanyinglog.client.calls import ask, cluster_status
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.network.zones import Zones
from lanyinglog.client.timing import Timing
from lanyinglog.errors import Unavailable
from lanyinglog.format.results import TopicStat
from lanyinglog.net.address import Address
from lanyinglog.wire.operations import OPERATIONS
from lanyinglog.wire.replies import OperationReply, StatusReply
from lanyinglog.wire.requests import OperationRequest, Status

PAGES = 20


class SlowNode:
    """Both a client's servers and the link to the only one. It answers with a page of one topic after each
    ``pause_s``."""

    log = "main"
    address: Any = "n1"
    last_problem = ""
    link, within = Link(anyio.current_time), NodeConnection.within
    welcome = SimpleNamespace(leader_client="127.0.0.1:3", cluster="c", lineage=None, features=("ask",))

    def __init__(self, pause_s: float) -> None:
        self.timing = replace(Timing(), silence_s=1.0)
        self.pause_s = pause_s

    async def open_any(self, refusals: object) -> SlowNode:
        return self

    async def ask(self, request: OperationRequest, *, silence_s: float) -> OperationReply:
        self.silence_s = silence_s
        await anyio.sleep(self.pause_s)
        index = int(request.arguments.get("after") or 0) + 1
        return OperationReply({"rows": [TopicStat(f"{index:02}", 1, 1, 1, 1).as_dict()], "more": index < PAGES})

    async def aclose(self) -> None:
        pass


def topics(node: Any) -> list[Any]:
    async def main() -> list[Any]:
        return list((await ask(node, "topics", {}, timeout=100))["rows"])

    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_each_page_of_topics_may_be_slow_while_the_node_answers_pings() -> None:
    node = SlowNode(4.0)
    assert len(topics(node)) == PAGES and node.silence_s == 1.0


def test_only_a_long_listing_may_outlast_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Unavailable):
        topics(SlowNode(6.0))
    monkeypatch.setitem(OPERATIONS, "topics", replace(OPERATIONS["topics"], is_long=True))
    assert len(topics(SlowNode(6.0))) == PAGES


def test_a_question_comes_to_the_healthy_node_behind_two_given_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """The two given nodes break off each question. The client learnt of the third from them."""

    class Node(SlowNode):
        def __init__(self, address: Address) -> None:
            super().__init__(0.0)
            self.address = address

        async def ask(self, request: OperationRequest, *, silence_s: float) -> OperationReply:
            if self.address.port < 3:
                raise ConnectionLost(f"{self.address} closed the connection")
            return await super().ask(request, silence_s=silence_s)

    async def open_conn(address: Address, *_: object) -> Any:
        return Node(address)

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    given = [Address("127.0.0.1", port) for port in (1, 2)]
    assert len(topics(Servers(given, log="main", timing=Timing()))) == PAGES


@pytest.mark.parametrize(("answer_s", "rows"), [(0.9, 1), (1.1, 0)], ids=["slow", "silent"])
def test_a_status_may_take_its_time_behind_a_connection_that_took_long(answer_s: float, rows: int) -> None:
    class Far(SlowNode):
        addresses, given = (Address("127.0.0.1", 1),), ()

        async def try_open(self, address: Address) -> Far:
            await anyio.sleep(3 * 0.5)
            return self

        locate, pin = Servers.locate, SimpleNamespace(refusal=lambda welcome: None)
        learn_members, zones = Servers.learn_members, Zones[Address](None)

        async def ask(self, request: Status) -> StatusReply:
            await anyio.sleep(answer_s)
            return StatusReply({"node": "n1", "role": "leader"})

    async def main() -> list[dict[str, Any]]:
        return await cluster_status(Far(0.0), timeout=10)  # type: ignore[arg-type]

    run = partial(trio.run, main, clock=trio.testing.MockClock(autojump_threshold=0))
    if rows:
        assert run() == [{"node": "n1", "role": "leader"}]
    else:
        with pytest.raises(Unavailable, match="did not answer within 1 s"):
            run()


def test_a_node_that_answers_pings_but_sends_no_page_is_given_up() -> None:
    with pytest.raises(Unavailable, match="did not answer within 20 s"):
        topics(SlowNode(21))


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
        newest, seqs = calls.SharedNewest(SlowNode(0.0)), []  # type: ignore[arg-type]

        async def ask_newest(timeout: float) -> None:
            try:
                seqs.append(await newest.seq(timeout))
            except Unavailable:
                seqs.append(0)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask_newest, 10)
            await anyio.sleep(0.5)
            tasks.start_soon(ask_newest, 0.9)  # gives up while it asks for all others
            await anyio.sleep(0.1)
            for _ in range(1_000):
                tasks.start_soon(ask_newest, 10)
        assert seqs == [1, 0, *[3] * 1_000]

    monkeypatch.setattr(calls, "newest_seq", newest_seq)
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
