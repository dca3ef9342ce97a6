"""A node answers the frames from before `OperationRequest` like their verbs, and a client sends them to a node without
`OperationRequest`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from client.loopback import loopback
from session.harness import batch, fill, open_sessions
from support.memory_service import MemoryLogService
from support.session.tokens import client_with_token
from wire.examples import EXAMPLES

import lanyinglog.sync
from lanyinglog.errors import UnsupportedVersion
from lanyinglog.session.handlers import greeting
from lanyinglog.wire import codec, legacy
from lanyinglog.wire.concurrency import SLOW_REQUESTS_MAX
from lanyinglog.wire.replies import Pong, Welcome
from lanyinglog.wire.requests import OperationRequest, Ping


@pytest.mark.trio
async def test_any_number_of_requests_are_answered_in_order_before_a_pong() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "a"), batch(2, "b")])
    async with open_sessions(service) as node:
        client, requests = await node.client(), range(1, 2 * SLOW_REQUESTS_MAX)
        frames = [codec.to_frame(legacy.Topics("topics", {"after": "a"}), request) for request in requests]
        await client.stream.send_all(b"".join([*frames, codec.to_frame(Ping(), 99)]))
        for request in requests:
            page = await client.expect(legacy.TopicsReply, request)
            assert [row["topic"] for row in page.answer["rows"]] == ["b"]
        await client.expect(Pong, 99)


@pytest.mark.trio
async def test_a_wrong_argument_fails_only_its_request() -> None:
    async with open_sessions(MemoryLogService()) as node:
        client = await node.client()
        await client.send(legacy.LogSet("log_set", {"colour": 1}), 5)
        await client.expect_error("bad_request", 5)
        assert await client.is_served()


@pytest.mark.trio
async def test_an_alias_needs_the_rights_of_its_operation() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "a"), batch(2, "b")])
    async with open_sessions(service) as node:
        client = await client_with_token(node, subscribe=["a"])
        for kind in set(legacy.REQUESTS) - {legacy.Topics}:
            await client.send(EXAMPLES[kind], 5)
            await client.expect_error("forbidden", 5)
        page = await client.ask(legacy.Topics("topics"), 6, legacy.TopicsReply)
        assert [row["topic"] for row in page.answer["rows"]] == ["a"]


@pytest.fixture
def client_of_a_node_without_ask(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    def welcome(*fields: Any, **more: Any) -> Welcome:
        return replace(Welcome(*fields, **more), features=())

    monkeypatch.setattr(greeting, "Welcome", welcome)
    monkeypatch.delitem(codec.BY_KIND, OperationRequest.KIND)  # type: ignore[arg-type]
    with loopback() as cluster, lanyinglog.sync.connect(cluster.servers, timeout=60) as client:
        yield client


def test_a_client_asks_a_node_without_ask(client_of_a_node_without_ask: Any) -> None:
    client = client_of_a_node_without_ask
    client.publish("a", b"1")
    assert [stat.topic for stat in client.topics()] == ["a"]
    assert client.set_retention(messages=7)["max_messages"] == client.log_info()["max_messages"] == 7
    with pytest.raises(UnsupportedVersion, match="support the operation 'groups'"):
        client.ask("groups")


def test_the_keys_that_such_a_node_lacks_are_filled_in() -> None:
    result = legacy.LogInfo("log_info").result(legacy.LogInfoReply({"log": "main"}))
    assert result == {"log": "main", "era": None, "held_bytes": 0, "held_by": None, "level": 2}
