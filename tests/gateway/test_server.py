"""Programs publish and read over HTTP: nothing is lost or doubled, and bad requests cost their own connection."""

from __future__ import annotations

import json
import os
import random
from contextlib import AsyncExitStack
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import trio
import trio.testing
from gateway.web_port import Address, asked, request, served
from structlog.testing import capture_logs
from support.certificates import Authority
from support.cycles import without_collector
from support.gateway.lagging_reader import Lagging
from support.memory_service import MemoryLogService
from support.ports import dead_address
from support.tight_budget import allow_one_step_a_pass
from support.virtual_time import all_idle

import lanyinglog
from lanyinglog.access.authenticator import CHECK_INTERVAL_S
from lanyinglog.access.quota import OverQuota, Quota
from lanyinglog.access.rights import OPEN, Rights
from lanyinglog.access.tokens import new_key, sign
from lanyinglog.errors import NotLeader, OutcomeUnknown, ShuttingDown, StorageFull, Unavailable
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.json_lines import from_row, to_line
from lanyinglog.format.lineage import Era
from lanyinglog.format.topics import matcher
from lanyinglog.gateway import server as gateway_server
from lanyinglog.gateway.endpoints import admin
from lanyinglog.gateway.http.responses import Refused, problem
from lanyinglog.gateway.reads import cursor, message_json, read
from lanyinglog.gateway.routing import context as routing_context
from lanyinglog.gateway.routing import request as request_module
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.storing import own_writes
from lanyinglog.gateway.writes import batch_json, idempotent
from lanyinglog.gateway.writes.publish import JSON_BYTES_MAX
from lanyinglog.limits import Limits
from lanyinglog.log.status import NodeStatus
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.net.tls.context import Tls
from lanyinglog.session import registry
from lanyinglog.session.registry import ClientInfo

pytestmark = pytest.mark.trio
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}==")


async def _events(address: Address, query: str, count: int, *headers: str) -> list[dict[str, str]]:
    """The first ``count`` events of a stream, as `EventSource` reads them."""
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(request(f"GET /v1/stream{query}", b"", *headers))
        received = b""
        while len(found := _parsed(received)) < count:
            part = await stream.receive_some(65_536)
            assert part, f"the stream ended after {found}"
            received += part
    return found


def _parsed(received: bytes) -> list[dict[str, str]]:
    chunks = received.partition(b"\r\n\r\n")[2]
    text = b""
    while b"\r\n" in chunks:
        size, _, rest = chunks.partition(b"\r\n")
        if len(rest) < int(size, 16) + 2:
            break
        text, chunks = text + rest[: int(size, 16)], rest[int(size, 16) + 2 :]
    blocks = [dict(line.split(": ", 1) for line in one.splitlines()) for one in text.decode().split("\n\n")[:-1]]
    return [one for one in blocks if "data" in one]


async def test_what_is_published_is_streamed_and_resumed_behind_the_last_id() -> None:
    async with served(MemoryLogService()) as address:
        for payload in (b"one", b"\xff\x00", b"three"):
            status, document = await asked(address, request("POST /v1/topics/orders.eu?key=42", payload))
            assert (status, document["acknowledged"], document["duplicate"]) == (200, 1, False)
        first = await _events(address, "?filter=orders.%3E&from=first", 3)
        rows = [json.loads(one["data"]) for one in first]
        assert [(row["seq"], row["key"]) for row in rows] == [(1, "42"), (2, "42"), (3, "42")]
        assert rows[2]["timestamp"] == document["timestamp"]
        assert (rows[0]["payload"], rows[1]["payload_b64"]) == ("one", "/wA=")
        again = await _events(address, "?from=first", 2, f"Last-Event-ID: {first[0]['id']}")
        assert [one["id"] for one in again] == [one["id"] for one in first[1:]]


async def test_cors_headers_let_an_allowed_origin_publish_and_read() -> None:
    origin = "Origin: http://localhost:5173"
    async with served(MemoryLogService(), origins=["http://localhost:5173"]) as address:
        for line in ("OPTIONS /v1/messages", "POST /v1/topics/a", "GET /v1/stream", "GET /elsewhere"):
            async with await trio.open_tcp_stream(*address) as stream:
                await stream.send_all(request(line, b"", origin))
                head = (await stream.receive_some(65_536)).partition(b"\r\n\r\n")[0].lower()
            assert b"access-control-allow-origin: http://localhost:5173" in head
            assert (b"access-control-allow-methods" in head) == line.startswith("OPTIONS")
        assert (await asked(address, request("OPTIONS /v1/messages", b"", "Origin: http://evil.example")))[0] == 403


async def test_a_reader_of_a_restored_log_learns_up_to_where_it_is_the_same() -> None:
    service = MemoryLogService()
    service.lineage = service.announced_eras = (Era(0xA, 1),)
    async with served(service) as address:
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        ids = [one["id"] for one in await _events(address, "?from=first", 3)]
        assert ids == ["1@0000000a", "2@0000000a", "3@0000000a"]
        service.lineage = service.announced_eras = (Era(0xA, 1), Era(0xB, 3))
        document, other = await _events(address, "", 2, f"Last-Event-ID: {ids[-1]}")
    assert (document["event"], json.loads(document["data"])["shared"]) == ("rewound", 2)
    assert other["id"] == "3@0000000b"


async def test_a_stream_shows_what_comes_later_and_its_filter_alone() -> None:
    async with served(MemoryLogService()) as address, trio.open_nursery() as nursery:
        seen: list[dict[str, str]] = []

        async def read() -> None:
            seen.extend(await _events(address, "?filter=b", 1))

        nursery.start_soon(read)
        await all_idle()
        for topic in "ab":
            await asked(address, request(f"POST /v1/topics/{topic}", b"x"))
    assert [json.loads(one["data"])["topic"] for one in seen] == ["b"]


@pytest.mark.parametrize("start", ["1", "0ns"], ids=["seq", "time"])
async def test_a_stream_reports_which_messages_retention_removed(start) -> None:
    service = MemoryLogService()
    async with served(service) as address:
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        service.trim(3)
        lost, kept = await _events(address, f"?from={start}", 2)
    assert (lost["event"], json.loads(lost["data"])) == ("lost", {"first_seq": 1, "last_seq": 2})
    assert json.loads(kept["data"])["seq"] == 3


def _json(line: str, body: object, kind: str = "application/json") -> bytes:
    encoded = body if isinstance(body, bytes) else json.dumps(body).encode()
    return request(line, encoded, f"Content-Type: {kind}")


def _lines(*rows: object) -> bytes:
    """A stream of lines, after which a blank one comes each time."""
    return _json("POST /v1/messages", b"\n\n".join(json.dumps(row).encode() for row in rows), "application/x-ndjson")


async def test_messages_in_json_come_back_as_they_were_page_by_page() -> None:
    rows = [
        {"topic": "a", "payload": "one", "key": "42", "headers": {"desk": "paris"}},
        {"topic": "a.b", "payload_b64": "/wA=", "key": None, "headers": {}},
        {"topic": "b", "payload": "é", "key_b64": "/w==", "headers": {}},
    ]
    async with served(MemoryLogService()) as address:
        assert (await asked(address, _json("POST /v1/messages", rows[0])))[1]["last_seq"] == 1
        status, document = await asked(address, _json("POST /v1/messages", rows))
        assert (status, document["acknowledged"], document["first_seq"], document["last_seq"]) == (200, 3, 2, 4)
        assert (await asked(address, _lines(*rows)))[1]["last_seq"] == 7
        seen: list[dict[str, Any]] = []
        after = ""
        while (page := (await asked(address, request(f"GET /v1/messages?count=2{after}")))[1])["messages"]:
            assert len(page["messages"]) <= 2 and page["last_seq"] == 7
            seen += page["messages"]
            after = f"&after={page['after']}"
    assert [row["seq"] for row in seen] == list(range(1, 8))
    sent = [rows[0], *rows, *rows]
    assert [{name: row[name] for name in one} for row, one in zip(seen, sent, strict=True)] == sent


class _Ticks(trio.abc.Instrument):
    """Counts how often the event loop looks for what happened outside."""

    count = 0

    def before_io_wait(self, timeout: float) -> None:
        self.count += 1


async def test_batches_that_come_together_do_not_keep_the_node_from_everything_else(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A leader that decodes them all in one go is replaced."""
    allow_one_step_a_pass()
    ticks, seen = _Ticks(), list[int]()
    monkeypatch.setattr(batch_json, "from_row", lambda row: seen.append(ticks.count) or from_row(row))
    trio.lowlevel.add_instrument(ticks)
    whole = _json("POST /v1/messages", {"topic": "a", "payload": "x"})
    async with served(MemoryLogService()) as address, AsyncExitStack() as stack:
        streams = [await stack.enter_async_context(await trio.open_tcp_stream(*address)) for _ in range(9)]
        for part in (whole[:-1], whole[-1:]):
            await all_idle()
            for stream in streams:
                os.write(stream.socket.fileno(), part)  # the loop has no turn in between
        for stream in streams:
            assert b" 200 " in await stream.receive_some(4_096)
    trio.lowlevel.remove_instrument(ticks)
    assert len(set(seen)) == 9


async def test_a_page_encodes_no_more_than_it_has_of_a_large_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each page of 100 messages encoded all of the 50,000 that had come together, which took a second."""
    seen = list[int]()
    monkeypatch.setattr(message_json, "to_line", lambda one: seen.append(one.seq) or to_line(one))
    service = MemoryLogService()
    async with served(service) as address, lanyinglog.connect(service.client) as client:
        await client.publish_many("a", [b"x" * 99] * 1_000)
        for query in ("", "&after=500"):
            page = (await asked(address, request(f"GET /v1/messages?count=2{query}")))[1]
            assert len(page["messages"]) == 2
    assert seen == [1, 2, 3, 501, 502, 503]


async def test_a_poll_waits_for_the_next_message() -> None:
    async with served(MemoryLogService()) as address, trio.open_nursery() as nursery:
        pages: list[Any] = []

        async def poll() -> None:
            pages.append((await asked(address, request("GET /v1/messages?from=new&filter=b&wait=20")))[1])

        nursery.start_soon(poll)
        await all_idle()
        for topic in "ab":
            await asked(address, request(f"POST /v1/topics/{topic}", b"x"))
    assert [row["topic"] for row in pages[0]["messages"]] == ["b"]


async def test_a_client_that_has_nothing_more_to_say_gets_its_page() -> None:
    """Programs such as socat close their side behind the request."""
    async with served(MemoryLogService()) as address, await trio.open_tcp_stream(*address) as stream:
        await asked(address, request("POST /v1/topics/a", b"x" * 5_000))
        await stream.send_all(request("GET /v1/messages?wait=20"))
        await stream.send_eof()
        assert b'"payload": "xxx' in await stream.receive_some(65_536)


async def test_a_page_says_what_is_lost_and_a_node_without_a_leader_that_it_may_lack_some() -> None:
    service = MemoryLogService()
    async with served(service) as address:
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        service.trim(3)
        page = (await asked(address, request("GET /v1/messages?from=1")))[1]
        assert page["lost"] == {"first_seq": 1, "last_seq": 2}
        service.cut_off = True
        page = (await asked(address, request(f"GET /v1/messages?after={page['after']}")))[1]
        assert [row["seq"] for row in page["messages"]] == [3]
        status, document = await asked(address, request(f"GET /v1/messages?after={page['after']}"))
    assert (status, document["error"]) == (503, "no_leader")


async def test_a_page_has_what_comes_before_a_damaged_entry_and_the_next_one_says_so() -> None:
    service = MemoryLogService()
    async with served(service) as address:
        for _ in range(3):
            await asked(address, request("POST /v1/topics/a", b"x"))
        service.damage(3)
        page = (await asked(address, request("GET /v1/messages")))[1]
        assert [row["seq"] for row in page["messages"]] == [1, 2]
        status, document = await asked(address, request(f"GET /v1/messages?after={page['after']}"))
    assert (status, document["error"], document["outcome"]) == (503, "corrupt_entry", "definite")


@pytest.mark.parametrize(
    ("bad", "expected_text"),
    [
        pytest.param({"topic": "a"}, "line 5 is not a message: it has neither payload", id="no-payload"),
        pytest.param({"payload": "x"}, "line 5 has no topic", id="no-topic"),
        pytest.param({"topic": "$sys", "payload": "x"}, "line 5: topic '$sys' begins with $", id="bad-topic"),
    ],
)
async def test_a_stream_that_fails_says_up_to_which_line_all_is_stored(bad: object, expected_text: str) -> None:
    service = MemoryLogService()
    good = {"topic": "a", "payload": "x"}
    async with served(service) as address:
        status, document = await asked(address, _lines(good, good, bad, good))
    assert (status, document["outcome"], document["acknowledged"], document["last_line"]) == (400, "definite", 2, 3)
    assert document["detail"].startswith(expected_text) and service.last_seq == 2


async def test_the_error_for_too_many_topics_says_what_counts() -> None:
    rows = [{"topic": f"price.{position % 2_000}", "payload": "x"} for position in range(4_000)]
    async with served(MemoryLogService()) as address:
        status, document = await asked(address, _json("POST /v1/messages", rows))
        assert status == 400 and "each change of topic" in document["detail"]
        beside = [{**row, "topic": f"price.{position // 4}"} for position, row in enumerate(rows)]
        assert (await asked(address, _json("POST /v1/messages", beside)))[1]["acknowledged"] == 4_000


@pytest.mark.parametrize(("name", "status"), [("X", 504), ("Idempotency-Key", 503)])
async def test_no_error_advises_a_retry_of_lines_that_are_stored(
    name: str, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """503 means that nothing was stored, and many programs then send the same again by themselves."""
    monkeypatch.setattr(idempotent, "BATCH_MESSAGES", 1)
    service = MemoryLogService()
    sent = _lines({"topic": "a", "payload": "x"}, {"topic": "a", "payload": "y"}, {"topic": "a", "payload": "z"})
    sent = sent.replace(b"/v1/messages", b"/v1/messages?timeout=0.5", 1).replace(b"Host", f"{name}: 1\r\nHost".encode())
    async with served(service) as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(sent[:-20])
        await service.wait_beyond(0)
        service.refusal = NotLeader("it follows")
        await stream.send_all(sent[-20:])
        head, _, body = (await stream.receive_some(65_536)).partition(b"\r\n\r\n")
    assert int(head.split()[1]) == status and (b"retry-after" in head) == (status == 503)
    assert json.loads(body)["outcome"] == "definite" and json.loads(body)["last_line"] > 0


async def test_lines_in_utf_16_are_all_published() -> None:
    body = ('{"topic": "a", "payload": "上"}\r\n' * 2).encode("utf-16")  # one byte of 上 is that of LF
    async with served(MemoryLogService()) as address:
        status, document = await asked(address, _json("POST /v1/messages", body, "application/x-ndjson"))
    assert (status, document["acknowledged"]) == (200, 2)


async def test_ndjson_without_its_content_type_gets_a_hint() -> None:
    """Whoever sends a file with curl sees it work with one line, and fail with two."""
    async with served(MemoryLogService()) as address:
        sent = _lines({"topic": "a", "payload": "x"}, {"topic": "a", "payload": "x"})
        status, document = await asked(address, sent.replace(b"application/x-ndjson", b"application/json"))
    assert status == 400 and document["detail"].endswith("send Content-Type: application/x-ndjson")


async def test_a_status_that_asks_for_the_same_again_is_not_for_a_stream_that_is_stored_in_part() -> None:
    """Some browsers repeat a request by themselves after 408, and 507 is said to store nothing."""
    late = Refused(HTTPStatus.REQUEST_TIMEOUT, "the body stalled")
    for error, status in ((late, 408), (StorageFull("the disk is full"), 507)):
        assert [problem(error, is_partial=is_partial).status for is_partial in (False, True)] == [status, 504]


async def test_a_stream_is_published_as_it_comes() -> None:
    service = MemoryLogService()
    head, body = _lines({"topic": "a", "payload": "x"}, {"topic": "a", "payload": "y"}).split(b"\r\n\r\n")
    async with served(service) as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(head + b"\r\n\r\n" + body[:-1])
        await service.wait_beyond(0)
        await stream.send_all(body[-1:])
        assert b"200" in await stream.receive_some(4_096)
    assert service.last_seq == 2


async def test_a_post_outlasts_an_election_and_is_stored_once() -> None:
    service = MemoryLogService()
    service.held = True
    async with served(service) as address, trio.open_nursery() as nursery:
        answers: list[tuple[int, Any]] = []

        async def publish() -> None:
            answers.append(await asked(address, request("POST /v1/topics/a", b"x")))

        nursery.start_soon(publish)
        while not service.pending:
            await trio.testing.wait_all_tasks_blocked()
        service.refusal = NotLeader("an election")
        service.fail_pending(OutcomeUnknown("it lost leadership"))
        await all_idle()
        service.refusal = None
        service.release()
    assert answers[0][0] == 200 and service.last_seq == 1


async def test_an_answer_waits_until_readers_find_the_message_at_this_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_writes, "VISIBLE_S_MAX", 10.0)
    service, behind = MemoryLogService(), Lagging("main")
    monkeypatch.setattr(routing_context, "OwnWrites", lambda _, newest: own_writes.OwnWrites(behind, newest))
    async with served(service) as address, trio.open_nursery() as nursery:
        answers: list[tuple[int, Any]] = []

        async def post() -> None:
            answers.append(await asked(address, request("POST /v1/topics/a", b"x")))

        nursery.start_soon(post)
        await service.wait_beyond(0)
        await all_idle()
        assert not answers
        behind.last_seq = 1
    assert answers[0][0] == 200


async def test_a_node_publishes_at_the_others_with_renewed_certificates(tmp_path: Path) -> None:
    files = Authority(tmp_path / "old").issue("n1", "127.0.0.1")
    service = MemoryLogService()
    async with served(service, Tls(files)) as address:
        assert (await asked(address, request("POST /v1/topics/a", b"x")))[0] == 200
        for old, new in zip(files.paths, Authority(tmp_path / "new").issue("n1", "127.0.0.1").paths, strict=True):
            new.replace(old)
        service.refusal = ShuttingDown("so the node's client connects again")
        assert (await asked(address, request("POST /v1/topics/a?timeout=0.2", b"x")))[0] == 503
        service.refusal = None
        assert (await asked(address, request("POST /v1/topics/a", b"x")))[0] == 200


async def _kept(address: Address, path: str = "/v1/status", *headers: str, own: str = "") -> trio.SocketStream:
    """A connection from the address ``own`` that had an answer, and stays."""
    stream = await trio.open_tcp_stream(*address, local_address=own or None)
    await stream.send_all("\r\n".join([f"GET {path} HTTP/1.1", "Host: localhost", *headers, "", ""]).encode())
    assert b" 200 " in await stream.receive_some(4_096)
    return stream


async def test_a_list_of_all_topics_keeps_nobody_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """To look for those that a user may see took a leader seconds, and another node took over."""

    def seen_by(rights: Rights, operation_name: str, answer: dict[str, Any]) -> dict[str, Any]:
        return trio.from_thread.run(asked, address, request("GET /v1/rights"))[1]

    monkeypatch.setattr(admin.authorize, "seen_by", seen_by)
    async with served(MemoryLogService()) as address:
        assert (await asked(address, request("POST /v1/do/topics")))[1]["watch"]


async def test_lists_of_topics_are_made_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each may look at 100,000, and take 60 MB. A hundred requests at a time filled the memory."""
    service, at_work = MemoryLogService(), list[int]()
    topics = service.topics

    async def counted(after=None, filters=None) -> dict[str, Any]:
        at_work.append(admin.LISTS.borrowed_tokens)
        return await topics(after, filters)

    monkeypatch.setattr(service, "topics", counted)
    async with served(service) as address, trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(asked, address, request("POST /v1/do/topics"))
    assert at_work == [1, 1, 1]


async def test_one_connection_too_many_gets_an_error() -> None:
    async with (
        served(MemoryLogService(), limits=Limits(connections_max=1)) as address,
        await trio.open_tcp_stream(*address),
        await _kept(address, "/"),  # these two have asked for nothing of value
    ):
        async with await _kept(address):
            status, document = await asked(address, request("POST /v1/topics/a", b"x"))
            assert (status, document["error"], document["outcome"]) == (503, "busy", "definite")
            assert "connections_max" in document["detail"]
        await all_idle()
        assert (await asked(address, request("POST /v1/topics/a", b"x")))[0] == 200


async def test_an_address_with_all_slots_gives_up_its_newest_to_another() -> None:
    async with served(MemoryLogService(), limits=Limits(connections_max=3)) as address:
        greedy = [await _kept(address, "/v1/stream", own="127.0.0.1") for _ in range(3)]
        async with await _kept(address, own="127.0.0.2"):
            while await greedy[2].receive_some(4_096):
                pass  # until its end
            assert (await asked(address, request("GET /v1/status")))[0] == 503
        for stream in greedy:
            await stream.aclose()


async def test_an_evicted_client_is_served_no_longer() -> None:
    """Its next request was there already, and the node went on to wait for messages to answer the one before."""
    async with AsyncExitStack() as stack, served(MemoryLogService(), limits=Limits(connections_max=3)) as address:
        for _ in range(3):
            greedy = await stack.enter_async_context(await trio.open_tcp_stream(*address, local_address="127.0.0.1"))
            await greedy.send_all(request("GET /v1/messages?wait=15"))
            await all_idle()
            await greedy.send_all(b"GET")
            await all_idle()
        tasks = trio.lowlevel.current_statistics().tasks_living
        async with await _kept(address, own="127.0.0.2"):
            await all_idle()
            assert trio.lowlevel.current_statistics().tasks_living == tasks  # one has come, and one has gone


async def test_an_evicted_client_has_published_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """It never hears an answer, so it may send the same to another node."""
    monkeypatch.setattr(registry, "UNAUTHENTICATED_MAX", 1)
    turn, service = trio.Event(), MemoryLogService()
    read_request = gateway_server.read_request

    async def read_in_turn(*arguments, **options):
        await turn.wait()
        return await read_request(*arguments, **options)

    monkeypatch.setattr(gateway_server, "read_request", read_in_turn)
    async with served(service) as address, await trio.open_tcp_stream(*address) as early:
        await early.send_all(request("POST /v1/topics/a", b"x", "Expect: 100-continue"))  # so that h11 reads it
        await all_idle()
        async with await trio.open_tcp_stream(*address) as newcomer:
            await newcomer.send_all(b"G")  # the system holds a silent connection back for a second
            assert await early.receive_some() == b""
            turn.set()
            await all_idle()
        assert service.last_seq == 0


async def test_browsers_behind_a_proxy_count_by_their_own_addresses() -> None:
    service, (private, public) = MemoryLogService(), new_key()
    await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "watch": True}))
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"

    async with served(service, limits=Limits(connections_max=3), is_open=False) as address:
        greedy = [await _kept(address, "/v1/status", token, f"X-Forwarded-For: {at}, 192.0.2.1") for at in "123"]
        async with await _kept(address, "/v1/status", token, "X-Forwarded-For: 192.0.2.2"):
            assert await greedy[2].receive_some(4_096) == b""
            line = request("GET /v1/status", b"", token, "X-Forwarded-For: 192.0.2.1")
            assert (await asked(address, line))[0] == 503
        for stream in greedy:
            await stream.aclose()


async def _probed(address: Address, path: str) -> bytes:
    """The whole answer to a load balancer that knows no token, and the node under another name."""
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(b"GET %s HTTP/1.1\r\nHost: n1.example\r\nConnection: close\r\n\r\n" % path.encode())
        return b"".join([part async for part in stream])


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_load_balancer_hears_how_a_node_is(is_open: bool) -> None:
    service = MemoryLogService()
    async with served(service, is_open=is_open, limits=Limits(connections_max=1)) as address:
        assert b" 200 " in await _probed(address, "/ready")
        assert b" 400 " in await _probed(address, "/ready?role=leader")
        assert (await _probed(address, "/live")).endswith(b"live\n")


async def test_nobody_takes_a_node_from_its_load_balancer_by_filling_it() -> None:
    async with served(MemoryLogService(), limits=Limits(connections_max=1)) as address, await _kept(address):
        assert (await asked(address, request("GET /v1/status")))[0] == 503
        assert b" 200 " in await _probed(address, "/ready")
        assert b" 200 " in await _probed(address, "/live")


async def test_a_node_shows_the_others_its_certificate_when_it_asks_how_they_are(tmp_path: Path) -> None:
    tls = Tls(Authority(tmp_path).issue("n1", "127.0.0.1"))
    async with served(MemoryLogService(), tls) as address:
        _, document = await asked(address, request("GET /v1/cluster"))
    assert document["cluster"] == "twin"  # this comes with an answer from the client port
    assert "certificate" in {one["check"] for one in document["findings"]}


async def test_bodies_that_are_too_much_together_are_refused_and_leave_no_trace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_module, "HELD_BYTES_MAX", 10)
    async with served(MemoryLogService()) as address:
        status, document = await asked(address, request("POST /v1/topics/a", bytes(11)))
        assert (status, document["error"], document["outcome"]) == (503, "busy", "definite")
        for _ in range(3):
            assert (await asked(address, request("POST /v1/topics/a", bytes(10))))[0] == 200


async def test_bodies_from_one_address_leave_memory_for_those_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody who sent 32 bodies and kept back their ends kept everybody else from publishing for a minute."""
    monkeypatch.setattr(request_module, "HELD_BYTES_MAX", 1_000)
    async with served(MemoryLogService()) as address, AsyncExitStack() as stack:
        for _ in range(9):
            greedy = await stack.enter_async_context(await trio.open_tcp_stream(*address))
            await greedy.send_all(request("POST /v1/topics/a", bytes(200))[:-1])
        await all_idle()
        async with await trio.open_tcp_stream(*address, local_address="127.0.0.2") as stream:
            await stream.send_all(request("POST /v1/topics/a", bytes(200)))
            assert b" 200 " in await stream.receive_some(4_096)


@pytest.mark.parametrize("path", ["/v1/messages", "/v1/stream?from=first", "/v1/latest"])
async def test_slow_readers_leave_memory_for_others(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A message of zeros becomes six times as long in JSON. 1,000 who asked for it and did not read took 15 GB."""
    monkeypatch.setattr(request_module, "HELD_BYTES_MAX", 20_000_000)

    async def ask(own: str) -> trio.SocketStream:
        stream = await stack.enter_async_context(await trio.open_tcp_stream(*address, local_address=own))
        await stream.send_all(request(f"GET {path}"))
        await all_idle()
        return stream

    async def is_whole(stream: trio.SocketStream) -> bool:
        size = 0
        while size < 6_000_000 and (part := await stream.receive_some(1 << 20)):
            size += len(part)
        return size >= 6_000_000

    async with served(MemoryLogService()) as address, AsyncExitStack() as stack:
        await asked(address, request("POST /v1/topics/a", bytes(1_000_000)))
        slow = [await ask("127.0.0.1") for _ in range(3)]
        assert await is_whole(await ask("127.0.0.2"))
        assert [await is_whole(stream) for stream in slow].count(True) == 2, "whichever of them came first"


async def test_slow_readers_keep_nobody_from_publishing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Forty programs behind one address that read history slowly had all of its publishes refused."""
    monkeypatch.setattr(request_module, "HELD_BYTES_MAX", 20_000_000)
    async with served(MemoryLogService()) as address, AsyncExitStack() as stack:
        await asked(address, request("POST /v1/topics/a", bytes(1_000_000)))
        for _ in range(2):
            stream = await stack.enter_async_context(await trio.open_tcp_stream(*address))
            await stream.send_all(request("GET /v1/messages"))
            await all_idle()
        assert (await asked(address, request("POST /v1/topics/a", b"1")))[0] == 200


async def test_a_client_that_may_not_publish_fills_no_memory() -> None:
    service = MemoryLogService()
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        await service.commit(KIND_ACCESS, encode_access("set", "anyone", {"public": "certificate", "subscribe": ["a"]}))
        await stream.send_all(request("POST /v1/messages", bytes(9))[:-9])
        assert b" 401 " in await stream.receive_some(4_096), "the answer does not wait for the body"


@pytest.mark.parametrize(("held", "status", "error"), [(False, 503, "not_sent"), (True, 504, "outcome_unknown")])
async def test_a_post_that_ends_without_an_answer_says_whether_it_may_be_stored(
    held: bool, status: int, error: str
) -> None:
    service = MemoryLogService()
    service.held = held
    service.refusal = None if held else NotLeader("a follower", hint=dead_address())
    async with served(service) as address:
        found, document = await asked(address, request("POST /v1/topics/a?timeout=0.1", b"x"))
    assert (found, document["error"], document["outcome"]) == (status, error, "unknown" if held else "definite")


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        pytest.param(b"junk\r\n\r\n", 400, id="junk"),
        pytest.param(
            b"GET /v1/status HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n", 403, id="rebinding"
        ),
        pytest.param(request("POST /v1/topics/a", b"x", "Origin: http://evil.example"), 403, id="foreign-page"),
        pytest.param(request("POST /v1/topics/a%00b", b"x"), 400, id="control-character"),
        pytest.param(request("POST /v1/topics/%ff", b"x"), 400, id="bad-utf-8"),
        pytest.param(request("POST /v1/topics/a/", b"x"), 400, id="slash-behind-it"),
        pytest.param(request("POST /v1/topics/a?key=%ff", b"x"), 400, id="bad-utf-8-in-key"),
        pytest.param(request("POST /v1/topics/$sys", b"x"), 400, id="the-logs-own-topic"),
        pytest.param(request("POST /v1/topics/a?kye=1", b"x"), 400, id="unknown-parameter"),
        pytest.param(request("POST /v1/topics/a?timeout=nan", b"x"), 400, id="timeout"),
        pytest.param(request("POST /v1/topics/a", bytes(MESSAGE_BYTES_MAX + 1)), 413, id="too-large"),
        pytest.param(
            request("POST /v1/topics/" + "a" * 99, bytes(MESSAGE_BYTES_MAX)), 400, id="too-large-with-its-topic"
        ),
        pytest.param(_json("POST /v1/messages", b"{"), 400, id="no-json"),
        pytest.param(_json("POST /v1/messages", b"[" * 99_999), 400, id="deep-json"),
        pytest.param(_json("POST /v1/messages", []), 400, id="empty-batch"),
        pytest.param(_json("POST /v1/messages", [{"topic": "a", "payload": "x"}, 1]), 400, id="half-a-batch"),
        pytest.param(_json("POST /v1/messages", {"topic": "\ud800", "payload": "x"}), 400, id="half-a-character"),
        pytest.param(_json("POST /v1/messages", {"topic": "a", "payload": "\ud800"}), 400, id="half-a-payload"),
        pytest.param(
            _json("POST /v1/messages", {"topic": "a", "payload": "", "headers": {"a": "\ud800"}}),
            400,
            id="half-a-header",
        ),
        pytest.param(_json("POST /v1/messages", {"topic": "a", "payload": "", "headers": 0}), 400, id="no-headers"),
        pytest.param(_json("POST /v1/messages", b" " * (JSON_BYTES_MAX + 1)), 413, id="json-too-large"),
        pytest.param(request("GET /v1/messages?count=0"), 400, id="count"),
        pytest.param(request("GET /v1/messages?after=x"), 400, id="after"),
        pytest.param(request("GET /v1/messages?" + "filter=a&" * 65), 400, id="filters"),
        pytest.param(request("GET /v1/stream?from=-10001"), 400, id="from"),
        pytest.param(request("GET /v1/stream", b"", "Last-Event-ID: x"), 400, id="last-event-id"),
        pytest.param(request("GET /v1/stream?filter=a..b"), 400, id="filter"),
        pytest.param(request("DELETE /v1/status"), 405, id="method"),
        pytest.param(request("GET /elsewhere"), 404, id="elsewhere"),
        pytest.param(request("GET /ws"), 400, id="no-websocket"),
        pytest.param(request("GET /ws", b"", *UPGRADE, "Origin: http://evil.example"), 403, id="foreign-websocket"),
        pytest.param(request("GET /ws", b"", *UPGRADE, "Sec-WebSocket-Protocol: x"), 400, id="other-subprotocol"),
        pytest.param(request("GET /ws?to=x", b"", *UPGRADE), 400, id="to-nobody"),
        pytest.param(request("GET /ws?to=leader", b"", *UPGRADE), 503, id="to-no-leader"),
    ],
)
async def test_a_bad_request_gets_the_reason_and_changes_nothing(request_: bytes, status: int) -> None:
    service = MemoryLogService()
    with capture_logs() as logged:
        async with served(service) as address:
            found, document = await asked(address, request_)
            assert (found, document["outcome"]) == (status, "definite")
            assert (await asked(address, request("GET /v1/topics")))[0] == 200
    assert {one["event"] for one in logged} <= {"origin_refused"} and service.last_seq == 0


async def test_an_address_may_have_the_host_in_it() -> None:
    """Some proxies send it that way, and it counts more than the header (RFC 9112, 3.2.2)."""
    async with served(MemoryLogService()) as address:
        for target, status in (("http://localhost/v1/topics?after=a", 200), ("HTTP://evil.example/v1/topics", 403)):
            assert (await asked(address, request(f"GET {target}")))[0] == status


async def test_a_connection_has_one_request_after_the_other() -> None:
    async with served(MemoryLogService()) as address, await trio.open_tcp_stream(*address) as stream:
        for sent, status, has_body in (
            (request("POST /v1/topics/a", b"x"), 200, True),
            (request("HEAD /v1/topics"), 200, False),
            (request("HEAD /v1/stream"), 200, False),
            (request("GET /elsewhere"), 404, True),
            (request("GET /v1/messages?wait=5"), 200, True),
        ):
            await stream.send_all(sent.replace(b"Connection: close\r\n", b""))
            head, _, body = (await stream.receive_some(65_536)).partition(b"\r\n\r\n")
            assert (int(head.split()[1]), bool(body)) == (status, has_body)
        await stream.send_all(request("POST /v1/topics/a", bytes(MESSAGE_BYTES_MAX + 2))[:-1])
        assert b"connection: close" in (await stream.receive_some(65_536)).lower(), "nobody reads the rest of that body"


async def test_a_client_that_would_rather_speak_http_2_keeps_its_connection() -> None:
    """Java's asks for it unless it is told otherwise. It had to connect anew for each request."""
    offer = "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk"
    async with served(MemoryLogService()) as address, await trio.open_tcp_stream(*address) as stream:
        for sent in (request("POST /v1/topics/a", b"x", *offer), request("GET /v1/messages", b"", *offer)):
            await stream.send_all(sent.replace(b"Connection: close\r\n", b""))
            head = (await stream.receive_some(65_536)).partition(b"\r\n\r\n")[0]
            assert b" 200 " in head and b"close" not in head


async def test_a_url_in_chinese_gets_advice_on_encoding() -> None:
    """curl sends what stands behind the question mark as it is."""
    async with served(MemoryLogService()) as address:
        status, document = await asked(address, request("GET /v1/messages?filter=订单"))
    assert status == 400 and "percent-encode" in document["detail"]


async def test_a_broken_body_that_nobody_wants_ends_its_connection_alone() -> None:
    async with served(MemoryLogService()) as address:
        sent = b"GET /v1/topics HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"
        assert (await asked(address, sent))[0] == 200
        assert (await asked(address, request("GET /v1/topics")))[0] == 200


async def test_a_body_that_breaks_off_is_not_published() -> None:
    service = MemoryLogService()
    async with served(service) as address:
        async with await trio.open_tcp_stream(*address) as stream:
            await stream.send_all(request("POST /v1/topics/a", b"whole")[:-1])
            await stream.send_eof()
            assert b" 400 " in await stream.receive_some(4_096)
        assert service.last_seq == 0


async def test_a_request_with_an_idempotency_key_is_stored_once_at_any_node() -> None:
    service = MemoryLogService()
    named = "Idempotency-Key: order-1"
    async with served(service) as address:
        first = (await asked(address, request("POST /v1/topics/a", b"x", named)))[1]
        again = (await asked(address, request("POST /v1/topics/a", b"x", named)))[1]
        assert (first["duplicate"], again["duplicate"]) == (False, True)
        assert {**again, "seconds": 0} == {**first, "seconds": 0, "duplicate": True}
        assert (await asked(address, request("POST /v1/topics/a", b"another", named)))[0] == 422
        assert (await asked(address, request("POST /v1/topics/a", b"x", "Idempotency-Key: order-2")))[1][
            "last_seq"
        ] == 2


async def test_a_line_that_comes_byte_by_byte_costs_no_more_than_another() -> None:
    """The node once copied the whole line for each piece. 2 MB kept it busy for a minute."""
    chunks = [b"x" * 1_900_000, *[b"x"] * 40_000]
    body = b"".join([b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks]) + b"0\r\n\r\n"
    head = "POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-ndjson\r\n"
    async with served(MemoryLogService()) as address:
        status, document = await asked(
            address, f"{head}Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n".encode() + body
        )
    assert (status, document["last_line"]) == (400, 0)


async def test_a_request_without_a_token_keeps_the_name_that_the_previous_release_gives_it() -> None:
    """During an upgrade it may be repeated at a node of the other version."""
    anything: Any = None
    values = {"Idempotency-Key": "order-1"}
    asked = Request(anything, anything, anything, "POST", "/v1/topics/a", "", {}, ClientInfo(), values, rights=OPEN)
    assert asked.idempotency_key.former == "\0order-1"


async def test_nobody_else_can_use_the_name_of_a_users_request() -> None:
    """Somebody guessed it, and the message, and published something else. Then the message counted as stored."""
    service = MemoryLogService()
    private, public = new_key()
    await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "publish": ["vote.{sub}"]}))
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    vote = request("POST /v1/topics/vote.anna", b"yes", token, "Idempotency-Key: vote-3")
    async with served(service, is_open=False) as address, lanyinglog.connect(service.client) as client:
        await client.publish_once("web\0anna\0vote-3", [("vote.anna", b"yes")])
        assert [(await asked(address, vote))[1]["duplicate"] for _ in range(2)] == [False, True]


async def test_an_empty_token_does_not_get_the_rights_of_an_open_node() -> None:
    """A variable was not set, and it looked as if the token's limits did nothing."""
    async with served(MemoryLogService()) as address:
        assert (await asked(address, request("GET /v1/status")))[0] == 200
        in_header = request("GET /v1/status", b"", "Authorization: Bearer ")
        for sent in (in_header, request("GET /v1/stream?filter=%3E&token=")):
            status, document = await asked(address, sent)
            assert (status, document["error"]) == (401, "bad_token")
            assert "empty" in document["detail"]


async def test_an_import_that_broke_off_is_repeated_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotent, "BATCH_MESSAGES", 3)
    service = MemoryLogService()
    message_json = [b'{"topic": "a", "payload": "%d"}\n' % number for number in range(8)]
    headers = "Content-Type: application/x-ndjson", "Idempotency-Key: import-7"
    async with served(service) as address:
        broken = request("POST /v1/messages", b"".join([*message_json[:4], b"no json\n"]), *headers)
        status, document = await asked(address, broken)
        assert (status, document["acknowledged"], document["last_line"]) == (400, 3, 3)
        for _ in range(2):
            status, document = await asked(address, request("POST /v1/messages", b"".join(message_json), *headers))
            assert (status, document["acknowledged"], document["first_seq"], document["last_seq"]) == (200, 8, 1, 8)
        page = (await asked(address, request("GET /v1/messages")))[1]
    assert [one["payload"] for one in page["messages"]] == [str(number) for number in range(8)]


@pytest.mark.parametrize("behind", [0, 1])
async def test_an_import_names_the_line_that_is_wrong(behind: int) -> None:
    """It named the next one, or none, because a batch was looked at when it was full."""
    good, bad = {"topic": "a", "payload": "x"}, {"topic": "a", "payload": "x" * MESSAGE_BYTES_MAX}
    sent = _lines(good, bad, *[good] * behind).replace(b"\r\n", b"\r\nIdempotency-Key: import-7\r\n", 1)
    async with served(MemoryLogService()) as address:
        status, document = await asked(address, sent)
    assert status == 400 and document["detail"].startswith("line 3: the message has")


async def test_a_publish_in_flight_gets_its_response_although_its_token_is_revoked() -> None:
    """Nobody could say whether it is stored if it was cut off (P7)."""
    service = MemoryLogService()
    private, public = new_key()
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        key = {"public": public, "publish": ["a"], "subscribe": ["a"]}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
        assert (await asked(address, request("GET /v1/topics")))[0] == 401
        assert (await asked(address, request("POST /v1/topics/b", b"x", token)))[0] == 403
        service.held = True
        await stream.send_all(request("POST /v1/topics/a", b"x", token))
        while not service._pending:  # noqa: ASYNC110 - nobody tells when it has come that far
            await trio.sleep(0.01)
        async with await trio.open_tcp_stream(*address) as reader:
            await reader.send_all(request("GET /v1/stream?filter=a", b"", token))
            assert b" 200 " in await reader.receive_some(4_096)
            await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
            async for _ in reader:
                pass  # it ends when the node has noticed
        service.release()
        assert b" 200 " in await stream.receive_some(4_096)


async def test_a_poll_whose_user_gets_other_rights_is_asked_to_come_again() -> None:
    """It was told 401, and to get itself a new token, whatever an administrator had changed."""
    service = MemoryLogService()
    private, public = new_key()
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        key = {"public": public, "subscribe": ["a"]}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        await stream.send_all(request("GET /v1/messages?filter=a&wait=20", b"", token))
        await trio.sleep(CHECK_INTERVAL_S)
        await service.commit(KIND_ACCESS, encode_access("set", "web", {**key, "publish": ["a"]}))
        document = await stream.receive_some(65_536)
    assert b" 503 " in document and b"retry-after: 1" in document and b"have changed: reconnect" in document


async def test_an_import_goes_on_with_new_rights_and_hears_why_it_has_none() -> None:
    """Any change of its key ended it, and it was told that its user may publish nothing."""
    service = MemoryLogService()
    private, public = new_key()
    key = {"public": public, "publish": ["a"]}
    token = sign(private, key="web", cluster="twin", user="anna", life_s=60)
    head = f"Authorization: Bearer {token}\r\nContent-Type: application/x-ndjson\r\nTransfer-Encoding: chunked"
    line = b'{"topic": "a", "payload": "x"}\n'
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        await stream.send_all(f"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\n{head}\r\n\r\n".encode())
        changes = encode_access("set", "web", {**key, "subscribe": ["b"]}), encode_access("revoke", "web", "anna")
        for count, change in enumerate(changes, 1):
            await stream.send_all(b"%x\r\n%s\r\n" % (len(line), line))
            while service.last_seq < count:  # noqa: ASYNC110 - nobody tells when it has come that far
                await trio.sleep(0.01)
            await service.commit(KIND_ACCESS, change)
            await trio.sleep(3 * CHECK_INTERVAL_S)
        await stream.send_all(b"%x\r\n%s\r\n" % (len(line), line))
        document = json.loads((await stream.receive_some(65_536)).partition(b"\r\n\r\n")[2])
    assert (document["status"], document["detail"], document["last_line"]) == (401, "the token was revoked", 2)


async def test_a_line_that_waits_for_its_quota_is_not_stored_once_its_token_is_revoked() -> None:
    service = MemoryLogService()
    private, public = new_key()
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    sent = _lines(*[{"topic": "a", "payload": "x"}] * 4).replace(b"\r\n", f"\r\n{token}\r\n".encode(), 1)
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        key = {"public": public, "publish": ["a"], "messages_s": 1}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        await stream.send_all(sent)
        await service.wait_beyond(1)
        await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
        assert b" 401 " in await stream.receive_some(65_536)
    assert service.last_seq == 2


async def test_lines_that_wait_for_a_full_batch_are_not_stored_once_their_token_is_revoked() -> None:
    """That was so with an Idempotency-Key, and blank lines could keep them waiting for hours."""
    service = MemoryLogService()
    private, public = new_key()
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    sent = _json("POST /v1/messages", b'{"topic": "a", "payload": "x"}\n\n', "application/x-ndjson")
    sent = sent.replace(b"\r\n", f"\r\n{token}\r\nIdempotency-Key: import-7\r\n".encode(), 1)
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "publish": ["a"]}))
        await stream.send_all(sent[:-1])
        await trio.sleep(CHECK_INTERVAL_S)
        await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
        await trio.sleep(3 * CHECK_INTERVAL_S)
        await stream.send_all(sent[-1:])
        assert b" 401 " in await stream.receive_some(65_536)
    assert service.last_seq == 0


async def test_a_long_answer_breaks_off_when_its_token_is_revoked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log spoke of a defect."""
    monkeypatch.setattr(read, "PORTION_BYTES", 1)
    take, service = cursor.HttpCursor.take, MemoryLogService()

    async def take_first(self: cursor.HttpCursor, *sizes: int) -> list[cursor.ReaderEvent]:
        return [] if self.after and await trio.sleep_forever() else await take(self, *sizes)

    monkeypatch.setattr(cursor.HttpCursor, "take", take_first)
    private, public = new_key()
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    with capture_logs() as logged:
        async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
            key = {"public": public, "publish": [">"], "subscribe": [">"]}
            await service.commit(KIND_ACCESS, encode_access("set", "web", key))
            for topic in "ab":
                await asked(address, request(f"POST /v1/topics/{topic}", b"x", token))
            await stream.send_all(request("GET /v1/latest", b"", token))
            assert b" 200 " in await stream.receive_some(65_536)
            await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
            rest = b"".join([part async for part in stream])
    assert not rest.endswith(b"0\r\n\r\n") and not logged


async def test_an_administrator_without_rights_can_not_finish_an_old_request() -> None:
    """Somebody with a stolen token could keep one open, and make a new key after the token was revoked."""
    service = MemoryLogService()
    private, public = new_key()
    token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
    sent = request("POST /v1/do/key_set", json.dumps({"key": "mine", "public": public}).encode(), token)
    async with served(service, is_open=False) as address, await trio.open_tcp_stream(*address) as stream:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": public, "admin": True}))
        await stream.send_all(sent[:-1])
        await trio.sleep(CHECK_INTERVAL_S)
        await service.commit(KIND_ACCESS, encode_access("revoke", "web", "anna"))
        await trio.sleep(3 * CHECK_INTERVAL_S)
        await stream.send_all(sent[-1:])
        assert b" 403 " in await stream.receive_some(65_536)
    assert "mine" not in service.access.keys


async def test_a_user_over_its_quota_hears_429_and_the_log_says_who_set_it() -> None:
    service = MemoryLogService()
    private, public = new_key()
    async with served(service, is_open=False) as address:
        key = {"public": public, "publish": ["a"], "admin": True}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
        change = json.dumps({"key": "web", "messages_s": 1, "by": "somebody else"}).encode()
        assert (await asked(address, request("POST /v1/do/key_set", change, token)))[0] == 200
        _, page = await asked(address, request("GET /v1/messages?filter=$sys.access", b"", token))
        assert json.loads(page["messages"][0]["payload"])["by"] == "anna of web"
        three = json.dumps([{"topic": "a", "payload": "x"}] * 3).encode()
        assert (await asked(address, request("POST /v1/messages", three, token)))[0] == 200
        status, problem = await asked(address, request("POST /v1/topics/a", b"x", token))
        assert (status, problem["error"], problem["outcome"]) == (429, "busy", "definite")


@pytest.mark.parametrize(
    "message",
    [
        pytest.param({"topic": "a", "payload": "x" * 99}, id="payload"),
        pytest.param({"topic": "a", "payload": "", "key": "x" * 99}, id="key"),
        pytest.param({"topic": "a", "payload": "", "headers": {"name": "x" * 99}}, id="headers"),
    ],
)
async def test_all_bytes_of_a_message_count_for_its_quota(message: object) -> None:
    """Keys and headers were free, so whoever published there had no limit."""
    service = MemoryLogService()
    private, public = new_key()
    async with served(service, is_open=False) as address:
        key = {"public": public, "publish": ["a"], "bytes_s": 10}
        await service.commit(KIND_ACCESS, encode_access("set", "web", key))
        token = f"Authorization: Bearer {sign(private, key='web', cluster='twin', user='anna', life_s=60)}"
        sent = request("POST /v1/messages", json.dumps(message).encode(), token)
        assert [(await asked(address, sent))[0] for _ in range(2)] == [200, 429]


async def test_a_user_over_its_quota_gets_retry_after() -> None:
    """It was always a second, so `curl --retry` had used up its tries long before the quota allowed one."""
    quota = Quota(messages_s=1, bytes_s=0)
    quota.spend(50, 50, now=0.0)
    with pytest.raises(OverQuota) as caught:
        quota.check(now=0.5)
    assert ("retry-after", "49") in problem(caught.value).headers


async def test_advice_for_a_question_is_not_about_publishing() -> None:
    """Somebody who wanted to revoke a token was told to read the topic first."""
    assert b"majority" in problem(Unavailable("no leader answered")).body


async def test_an_anonymous_client_uses_only_the_quota_of_its_own_address() -> None:
    """With one request of 10,000 messages, somebody without a token kept all others from publishing for hours."""
    service, many = MemoryLogService(), json.dumps([{"topic": "a", "payload": "x"}] * 10_000).encode()
    async with served(service, is_open=False) as address:
        rule = {"public": "certificate", "publish": ["a"], "messages_s": 1}
        await service.commit(KIND_ACCESS, encode_access("set", "anyone", rule))
        sent = [request("POST /v1/messages", many, f"X-Forwarded-For: 192.0.2.{at}") for at in (1, 1, 2)]
        assert [(await asked(address, one))[0] for one in sent] == [200, 429, 200]


async def test_a_batch_of_too_many_runs_is_refused_before_it_costs_any_quota() -> None:
    service = MemoryLogService()
    alternating = [{"topic": "ab"[number % 2], "payload": "x"} for number in range(1_025)]
    at_the_limit = [alternating[0], *alternating[:-1]]
    async with served(service, is_open=False) as address:
        rule = {"public": "certificate", "publish": ["a", "b"], "messages_s": 1}
        await service.commit(KIND_ACCESS, encode_access("set", "anyone", rule))
        status, document = await asked(address, request("POST /v1/messages", json.dumps(alternating).encode()))
        assert (status, document["error"]) == (400, "bad_batch")
        assert "1025 runs" in document["detail"]
        status, document = await asked(address, request("POST /v1/messages", json.dumps(at_the_limit).encode()))
        assert (status, document["acknowledged"]) == (200, 1_025)


@pytest.mark.parametrize(
    ("hops", "forwarded", "statuses"),
    [
        pytest.param(
            2, ["192.0.2.1, 10.0.0.1", "192.0.2.2, 10.0.0.1", "192.0.2.1,10.0.0.2"], [200, 200, 429], id="two"
        ),
        pytest.param(2, [f"192.0.2.{at}, 192.0.2.9, 10.0.0.1" for at in "12"], [200, 429], id="written by the client"),
        pytest.param(2, ["192.0.2.1", "192.0.2.2", "192.0.2.1, 10.0.0.1"], [200, 200, 429], id="past the first proxy"),
        pytest.param(0, ["192.0.2.1", "192.0.2.2"], [200, 429], id="none"),
    ],
)
async def test_a_visitor_is_whom_the_outermost_trusted_proxy_has_seen(hops, forwarded, statuses) -> None:
    service, many = MemoryLogService(), json.dumps([{"topic": "a", "payload": "x"}] * 500).encode()
    async with served(service, is_open=False, proxy_hops=hops) as address:
        rule = {"public": "certificate", "publish": ["a"], "messages_s": 1}
        await service.commit(KIND_ACCESS, encode_access("set", "anyone", rule))
        sent = [request("POST /v1/messages", many, f"X-Forwarded-For: {one}") for one in forwarded]
        assert [(await asked(address, one))[0] for one in sent] == statuses


LINE = ("POST /v1/messages", b'{"topic": "b", "payload": "x"}\n', "Content-Type: application/x-ndjson")


@pytest.mark.parametrize(
    ("claims", "sent", "reason"),
    [
        (None, ("GET /v1/topics", b""), "no_token"),
        ({"user": "x" * 256}, ("GET /v1/topics", b""), "bad_token"),
        ({"life_s": -60}, ("GET /v1/topics", b""), "expired"),
        ({"user": "bob"}, ("GET /v1/topics", b""), "revoked"),
        ({}, ("GET /v1/messages?filter=b", b""), "forbidden"),
        ({}, LINE, "forbidden"),
        ({}, ("POST /v1/topics/a", b"x" * 100), "over_quota"),
    ],
)
async def test_rejections_are_logged_by_reason_without_a_token(
    claims: dict[str, Any] | None, sent: tuple[Any, ...], reason: str
) -> None:
    service = MemoryLogService()
    private, public = new_key()
    token = sign(private, **{"key": "web", "cluster": "twin", "user": "anna", "life_s": 60, **(claims or {})})
    if claims is not None:
        sent += (f"Authorization: Bearer {token}",)
    with capture_logs() as message_json:
        async with served(service, is_open=False) as address:
            key = {"public": public, "publish": ["a"], "subscribe": ["a"], "bytes_s": 1}
            await service.commit(KIND_ACCESS, encode_access("set", "web", key))
            await service.commit(KIND_ACCESS, encode_access("revoke", "web", "bob"))
            for _ in range(2):
                status, problem = await asked(address, request(*sent))
            await trio.testing.wait_all_tasks_blocked()
    assert status in (401, 403, 429)
    (document,) = [one for one in message_json if one["event"] == "requests_refused"]
    assert (document["number"], document["reason"], document["last"]) == (1, reason, problem["detail"])
    assert token not in str(message_json)


async def test_a_late_reader_begins_with_the_last_messages_that_match() -> None:
    async with served(MemoryLogService()) as address:
        for number in range(20):
            await asked(address, request(f"POST /v1/topics/{'ab'[number % 2]}", b"%d" % number))
        _, page = await asked(address, request("GET /v1/messages?filter=a&from=-3"))
        assert [one["payload"] for one in page["messages"]] == ["14", "16", "18"]
        events = await _events(address, "?filter=b&from=-2", 2)
        assert [json.loads(one["data"])["payload"] for one in events] == ["17", "19"]
        assert (await asked(address, request("GET /v1/messages?from=-0")))[0] == 400


async def test_the_newest_message_of_each_topic_comes_with_the_position_to_stream_from() -> None:
    async with served(MemoryLogService()) as address:
        for topic in ("price.tea", "price.salt", "price.tea", "news", "price.salt"):
            await asked(address, request(f"POST /v1/topics/{topic}", b"x"))
        _, page = await asked(address, request("GET /v1/latest?filter=price.*"))
        assert [(one["topic"], one["seq"]) for one in page["messages"]] == [("price.tea", 3), ("price.salt", 5)]
        await asked(address, request("POST /v1/topics/price.tea", b"dearer"))
        (event,) = await _events(address, "?filter=price.*", 1, f"Last-Event-ID: {page['after']}")
        assert json.loads(event["data"])["payload"] == "dearer"


async def test_the_newest_messages_are_those_of_all_topics_that_match(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only topics that begin like a filter are looked at. With 100,000 others, a request took a quarter of a second."""
    monkeypatch.setattr("support.memory_service.TOPICS_PAGE", 3)
    rng, tokens = random.Random(7), ["a", "ab", "b", "-", "é"]
    service = MemoryLogService()
    async with served(service, within_s=60) as address, lanyinglog.connect(service.client) as client:
        for _ in range(40):
            await client.publish(".".join(rng.choices(tokens, k=rng.randint(1, 3))), b"x")
        topics = [row["topic"] for row in (await client.ask("topics"))["rows"]]
        for _ in range(60):
            filters = [".".join(rng.choices([*tokens, "*"], k=rng.randint(1, 3))) for _ in range(rng.randint(1, 3))]
            filters[0] += rng.choice(["", ".>"])
            query = "&".join(f"filter={quote(one)}" for one in filters)
            page = (await asked(address, request(f"GET /v1/latest?{query}")))[1]
            assert sorted(row["topic"] for row in page["messages"]) == [*filter(matcher(filters), topics)], filters


async def test_a_long_answer_with_the_newest_messages_leaves_in_portions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever read it slowly kept all of it in memory."""
    in_one_piece = request("GET /v1/latest").replace(b"HTTP/1.1", b"HTTP/1.0")
    async with served(MemoryLogService()) as address:
        for number in range(9):
            await asked(address, request(f"POST /v1/topics/{number}", b"x" * 100))
        whole = await asked(address, in_one_piece)
        for portion in (1, 500, 1_000):
            monkeypatch.setattr(read, "PORTION_BYTES", portion)
            assert await asked(address, in_one_piece) == whole
            async with await trio.open_tcp_stream(*address) as stream:
                await stream.send_all(request("GET /v1/latest"))
                received = b"".join([part async for part in stream])
            assert received.endswith(b"\r\n0\r\n\r\n")


async def test_a_node_without_a_leader_takes_no_old_message_for_the_newest() -> None:
    """It told prices of hours ago as if they still counted."""
    service = MemoryLogService()
    async with served(service) as address:
        await asked(address, request("POST /v1/topics/prices.tea", b"3"))
        service.cut_off = True
        status, document = await asked(address, request("GET /v1/latest"))
    assert (status, document["error"]) == (503, "no_leader")


class _Late(MemoryLogService):
    """A node that was away."""

    def status(self) -> NodeStatus:
        found = super().status()
        return replace(found, replica=replace(found.replica, catch_up="it is at entry 1 of 9"))


async def test_a_node_that_was_away_takes_no_old_message_for_a_new_one() -> None:
    """Until it had caught up, it told the prices of yesterday, and streams of new messages began with them."""
    async with served(_Late()) as address:
        await asked(address, request("POST /v1/topics/prices.tea", b"3"))
        for path in ("latest", "stream", "messages?from=new", "messages?from=-1"):
            status, document = await asked(address, request(f"GET /v1/{path}"))
            assert (status, document["error"]) == (503, "busy")
        assert (await asked(address, request("GET /v1/messages")))[0] == 200


async def test_a_long_answer_reaches_a_client_that_takes_it_slowly(mock_clock: trio.testing.MockClock) -> None:
    """Each byte of the message becomes six, which is more than the system takes in at once."""
    async with served(MemoryLogService(), within_s=100) as address:
        await asked(address, request("POST /v1/topics/a", bytes(1_000_000)))
        async with await trio.open_tcp_stream(*address) as stream:
            await stream.send_all(request("GET /v1/messages"))
            received = bytearray(await stream.receive_some())
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(30)
            async for part in stream:
                received += part
    [row] = json.loads(received.partition(b"\r\n\r\n")[2])["messages"]
    assert len(row["payload"]) == 1_000_000


async def test_no_request_of_a_proxy_meets_the_end_of_its_connection(mock_clock: trio.testing.MockClock) -> None:
    """Caddy keeps an idle connection for two minutes, and may use it in the last moment."""
    async with served(MemoryLogService(), within_s=200) as address, await _kept(address) as stream:
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(119)
        await trio.testing.wait_all_tasks_blocked()
        await stream.send_all(request("POST /v1/topics/a", b"x"))
        assert b" 200 " in await stream.receive_some(4_096)


async def test_nothing_is_taken_from_behind_a_body_with_two_lengths() -> None:
    """A proxy that goes by the other length would have let somebody send a request in another one's name."""
    hidden = b"POST /v1/topics/hidden HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"
    head = "POST /v1/topics/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\nContent-Length: 99\r\n\r\n"
    service = MemoryLogService()
    async with served(service) as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(head.encode() + b"1\r\na\r\n0\r\n\r\n" + hidden)
        received = b"".join([part async for part in stream])
        assert received.count(b"HTTP/1.1 200 OK") == 1
        assert service.last_seq == 1


async def test_a_request_is_freed_without_the_collector() -> None:
    async with served(MemoryLogService()) as address:
        with without_collector(Request) as count:
            assert (await asked(address, request("GET /v1/topics")))[0] == 200
            with trio.fail_after(10):
                while count():  # noqa: ASYNC110
                    await trio.sleep(0.01)


async def test_a_connection_that_is_refused_for_the_limit_is_closed() -> None:
    """A pool would use it again, and be refused for as long as its other connections hold the places."""
    async with (
        served(MemoryLogService(), limits=Limits(connections_max=1)) as address,
        await _kept(address),
        await trio.open_tcp_stream(*address) as stream,
    ):
        await stream.send_all(b"GET /v1/status HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n")
        response = (await stream.receive_some()).lower()
        assert b" 503 " in response and b"connection: close" in response
