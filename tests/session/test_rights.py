"""A client with a token gets what that allows, and nothing else. One without any has all rights, or none."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
from session.harness import FIRST, PLENTY, Client, batch, fill, open_sessions
from support.encoded_runs import INVALID_HEADERS, run_with_headers
from support.memory_service import MemoryLease, MemoryLogService
from support.session.tokens import client_with_token

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.groups import encode_change
from lanyinglog.session import authorize
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.requests import serve_session
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.fetch import MARK_MIN, Fetch
from lanyinglog.wire.groups import Work, Working
from lanyinglog.wire.replies import Acked, OperationReply, StatusReply
from lanyinglog.wire.requests import Delay, OperationRequest, Origin, Publish, Start, Status, Subscribe

pytestmark = pytest.mark.trio


@pytest.mark.parametrize(
    "asked",
    [
        Publish(batch(1, "b")),
        Delay(1, batch(1, "b"), delay=1),
        Subscribe((">",), FIRST, PLENTY, PLENTY),
        Subscribe(("a", "b"), FIRST, PLENTY, PLENTY),
        Work("billing", "w", {"filters": ["a"]}, FIRST, 1, 1),
        Work("mine", "w", {"filters": ["b"]}, FIRST, 1, 1),
        OperationRequest("log_set", {"messages": 1}),
        OperationRequest("log_info"),
        OperationRequest("group_set", {"group": "mine", "max_deliver": 1}),
        OperationRequest("group_seek", {"group": "mine", "to": "new", "number": 1}),
        OperationRequest("delayed"),
        OperationRequest("key_set", {"key": "web", "admin": True}),
    ],
    ids=lambda asked: type(asked).__name__,
)
async def test_what_a_token_does_not_allow_is_refused_and_changes_nothing(asked: WireMessage) -> None:
    service = MemoryLogService()
    async with open_sessions(service) as node:
        client = await client_with_token(node, publish=["a"], subscribe=["a"], groups=["mine"])
        before = service.last_seq
        await client.send(asked, 5)
        await client.expect_error("forbidden", 5)
        assert service.last_seq == before
        await client.publish(batch(1, "a"), 6, Acked)
        assert (await (await client.subscribe("a")).messages(1))[0].topic == "a"


async def test_the_log_is_not_searched_for_somebody_who_may_not_read_it(monkeypatch: pytest.MonkeyPatch) -> None:
    service, reads = MemoryLogService(), []
    fill(service, [batch(1, "a")])
    async with open_sessions(service) as node:
        client = await client_with_token(node, subscribe=["b"])
        monkeypatch.setattr(service, "read", reads.append)
        await client.send(Subscribe(("a",), Start(Origin.LAST, 1), PLENTY, PLENTY), 5)
        await client.expect_error("forbidden", 5)
    assert not reads


async def test_a_watcher_may_not_search_for_the_keys_of_a_topic_that_it_may_not_read() -> None:
    async with open_sessions(MemoryLogService()) as node:
        client = await client_with_token(node, watch=True, subscribe=["b"])
        await client.send(OperationRequest("message_search", {"filter": "a", "key_hex": "34", "limit": 1}), 5)
        await client.expect_error("forbidden", 5)


async def test_a_worker_joins_no_group_that_is_recreated_for_other_topics_meanwhile() -> None:
    service = MemoryLogService()
    async with open_sessions(service):
        await service.commit(KIND_GROUP, encode_change("create", "mine", {"filters": ["a"]}, 1))
        rights = Rights(subscribe=("a",), groups=("mine",), user="anna")
        asked = Work("mine", "w", {}, FIRST, 1, 1)
        checked = authorize.to_work(rights, asked, service)
        await service.commit(KIND_GROUP, encode_change("remove", "mine"))
        await service.commit(KIND_GROUP, encode_change("create", "mine", {"filters": ["secret"]}, 1))
        with pytest.raises(BadRequest, match="has filters = secret"):
            service.group_table["mine"].settings.check_same("mine", checked.options)


async def test_a_client_learns_of_no_topic_that_it_may_not_read() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "a"), batch(2, "b")])
    async with open_sessions(service) as node:
        client = await client_with_token(node, subscribe=["a"])
        assert [row["topic"] for row in (await client.do("topics"))["rows"]] == ["a"]
        assert "client" not in (await client.ask(Status(), 5, StatusReply)).status
        client = await client_with_token(node, watch=True)
        assert "client" in (await client.ask(Status(), 5, StatusReply)).status


async def test_a_page_of_topics_begins_with_the_first_that_it_may_read() -> None:
    """An empty page with more behind it has no name to go on with."""

    class OneByOne(MemoryLogService):
        async def topics(self, after=None, filters=None) -> dict[str, Any]:
            rows = (await super().topics(after, filters))["rows"]
            return {"rows": rows[:1], "more": len(rows) > 1}

    service = OneByOne()
    fill(service, [batch(number, topic) for number, topic in enumerate("abcd", start=1)])
    async with open_sessions(service) as node:
        client = await client_with_token(node, subscribe=["c"])
        page = await client.do("topics")
        assert ([row["topic"] for row in page["rows"]], page["more"]) == (["c"], False)
        assert await client.do("topics", after="c") == {"rows": [], "more": False}


async def test_a_connection_ends_when_its_token_does() -> None:
    async with open_sessions() as node:
        node.nursery.start_soon(node.context.authenticator.run)
        client, other = await client_with_token(node), await node.client()
        await node.context.authenticator.key_revoke("web", "anna")
        assert "revoked" in (await client.expect_error("bad_token", 0)).message
        await client.expect_end()
        assert await other.is_served()


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_web_client_needs_a_token_unless_the_node_is_open(is_open: bool) -> None:
    async with open_sessions() as node:
        node.context.authenticator.is_open = is_open
        ours, theirs = trio.testing.memory_stream_pair()
        node.nursery.start_soon(lambda: serve_session(theirs, node.context, ClientInfo(is_trusted=False)))
        client = Client(ours)
        if not is_open:
            with pytest.raises(AssertionError, match="bad_token"):
                await client.hello()
            return
        await client.hello()
        await client.publish(batch(1), 5, Acked)
        await client.send(OperationRequest("log_set", {"messages": 1}), 6)
        await client.expect_error("forbidden", 6)


@pytest.mark.parametrize("quota", [{}, {"messages_s": 1}, {"bytes_s": 1_000}])
async def test_only_a_user_without_a_quota_is_invited_to_join_calls(quota) -> None:
    async with open_sessions() as node:
        client = await client_with_token(node, publish=["a"], **quota)
        assert client.welcome.joint == (not quota)


async def test_a_user_over_its_quota_gets_a_retry_delay_and_loses_nothing() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as node:
        client = await client_with_token(node, publish=["a"], messages_s=1)
        before = service.last_seq
        await client.publish(batch(1, ["a", "a", "a"]), 6, Acked)
        await client.send(Publish(batch(2, "a")), 7)
        assert "1 messages a second" in (await client.expect_error("busy", 7)).message
        assert service.last_seq == before + 3


async def test_a_client_with_a_token_can_change_keys_in_its_own_name_only() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as node:
        client = await client_with_token(node, admin=True)
        await client.ask(OperationRequest("key_revoke", {"key": "web", "user": "bob", "by": "carl"}), 5, OperationReply)
        reader = await client.subscribe("$sys.access")
        reported = [json.loads(message.payload)["by"] for message in await reader.messages(2)]
        assert reported[1] == "anna of web"


async def test_a_worker_loses_a_group_whose_filters_grow_beyond_its_rights() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service) as node:
        node.nursery.start_soon(node.context.coordinator.run)
        client = await client_with_token(node, subscribe=["a"], groups=["mine"])
        work = Work("mine", "w", {"filters": ["a"]}, FIRST, 1, 1)
        await client.ask(work, 5, Working)
        admin = await node.client()
        await admin.do("group_set", group="mine", filters=["a", "secret"])
        await client.expect_error("unavailable", 5)
        await client.send(work, 6)
        await client.expect_error("forbidden", 6)
        # as a gateway sends it that has not heard of the change yet
        await admin.send(Fetch("mine", {"filters": ["a"]}, FIRST, 1, 0, MARK_MIN, readable=("a",)), 7)
        await admin.expect_error("forbidden", 7)


async def test_a_worker_that_waits_for_a_leader_is_checked_against_the_filters_that_it_gets() -> None:
    service = MemoryLogService()
    service.led = lease = MemoryLease()
    lease.is_open = lambda now: False  # the coordinator has not started yet
    async with open_sessions(service) as node:
        node.nursery.start_soon(node.context.coordinator.run)
        await service.commit(KIND_GROUP, encode_change("create", "mine", {"filters": ["a"]}, 1))
        client = await client_with_token(node, subscribe=["a"], groups=["mine"])
        await client.send(Work("mine", "w", {}, FIRST, 1, 1), 5)
        assert await client.is_served()
        await service.commit(KIND_GROUP, encode_change("set", "mine", {"filters": ["secret"]}))
        del lease.is_open
        await client.expect_error("forbidden", 5)


@pytest.mark.parametrize("others", [0, 9_000], ids=["at once", "in a thread"])
async def test_a_token_cannot_store_headers_that_are_no_text(others: int) -> None:
    run = run_with_headers("a", [b""] * others + [INVALID_HEADERS[0]], compression=CODEC_ZSTD)
    async with open_sessions() as node:
        client = await client_with_token(node, publish=["a"])
        await client.send(Publish(encode_batch(bytes(16), 1, [run])), 5)
        assert "headers" in (await client.expect_error("bad_batch", 5)).message
