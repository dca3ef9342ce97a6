"""Input over a limit is refused early. Oversized messages that a log has from an earlier release are read whole."""

from __future__ import annotations

import base64
import json
import threading
import tracemalloc
from collections.abc import Callable
from itertools import chain, repeat
from typing import Any

import h11
import pytest
import trio
from gateway.web_port import Address, asked, request, served
from support.encoded_runs import encode_columns, forged_run
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.format import batch
from lanyinglog.format.batch import MESSAGE_BYTES_MAX, Message, encode_batch, parse_batch
from lanyinglog.format.compression import CODEC_LZ4, CODEC_ZSTD
from lanyinglog.format.json_lines import PART_BYTES, to_line, to_parts
from lanyinglog.gateway.writes.publish import JSON_BYTES_MAX
from lanyinglog.groups import coordinator
from lanyinglog.session import open_runs

pytestmark = pytest.mark.trio
LINES = "application/x-ndjson"
TEXT = "a€\n\u2028" * 300_000
BINARY = b"\xff" * 1_500_001


def log_with(*runs: bytes) -> MemoryLogService:
    service = MemoryLogService()
    service.led = MemoryLease()
    service.submit(parse_batch(encode_batch(bytes(16), 1, runs)), received=0.0)
    return service


async def receive(address: Address, line: str, take: Callable[[bytes], object], *headers: str) -> int:
    """The status of an answer, which must be complete. Its body goes to ``take``."""
    connection, status = h11.Connection(h11.CLIENT), 0
    connection.send(h11.Request(method=line.split()[0], target="/", headers=[("host", "x")]))
    connection.send(h11.EndOfMessage())
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(request(line, b"", *headers))
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                take(event.data)
    return status


async def body_of(address: Address, line: str, *headers: str) -> bytes:
    body = bytearray()
    assert await receive(address, line, body.extend, *headers) == 200
    return bytes(body)


async def by_pages(address: Address) -> list[Any]:
    found, after = [], "0"
    while (page := json.loads(await body_of(address, f"GET /v1/messages?after={after}")))["messages"] or "lost" in page:
        found += [*page["messages"], *([{"lost": page["lost"]}] if "lost" in page else [])]
        after = page["after"]
    return found


async def by_lines(address: Address) -> list[Any]:
    body = await body_of(address, "GET /v1/stream?until=last", f"Accept: {LINES}")
    return [json.loads(line) for line in body.decode().splitlines()]


async def by_events(address: Address) -> list[Any]:
    events = (await body_of(address, "GET /v1/stream?until=last")).decode().split("\n\n")
    fields = [dict(line.split(": ", 1) for line in event.splitlines()) for event in events]
    rows = [(one.get("event"), json.loads(one["data"])) for one in fields if "data" in one]
    return [row if name is None else {name: row} for name, row in rows]


async def by_a_group(address: Address) -> list[Any]:
    found: list[Any] = []
    while more := json.loads(await body_of(address, "POST /v1/groups/g/fetch?filter=t&max=9"))["messages"]:
        found += more
    return found


@pytest.mark.parametrize("read", [by_pages, by_lines, by_events, by_a_group])
async def test_oversized_messages_arrive_whole_and_in_order(read: Callable[[Address], Any]) -> None:
    payloads, keys = [b"first", TEXT.encode(), b"", b"last"], [None, b"k", BINARY, b""]
    run = encode_columns("t", payloads, keys, [None, {"h": "v"}, None, None], compression=CODEC_LZ4)
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service) as address:
        assert await by_a_group(address) == []  # or the group would wait for the workers of an earlier leader
        service.submit(parse_batch(encode_batch(bytes(16), 1, [run])), received=0.0)
        found = await read(address)
    assert [(one["seq"], one["payload"], one["headers"]) for one in found] == [
        (1, "first", {}),
        (2, TEXT, {"h": "v"}),
        (3, "", {}),
        (4, "last", {}),
    ]
    assert [one.get("key", "binary") for one in found] == [None, "k", "binary", ""]
    assert base64.b64decode(found[2]["key_b64"]) == BINARY


async def test_the_newest_message_of_a_topic_may_be_oversized() -> None:
    runs = [encode_columns(topic, [text.encode()], compression=CODEC_ZSTD) for topic, text in (("a", TEXT), ("b", "x"))]
    async with served(log_with(*runs)) as address:
        found = json.loads(await body_of(address, "GET /v1/latest"))["messages"]
        assert await body_of(address, "HEAD /v1/messages") == b""
    assert [one["payload"] for one in found] == [TEXT, "x"]


async def test_the_json_of_an_oversized_message_is_never_in_memory_as_a_whole() -> None:
    size, sizes = 8 << 20, list[int]()
    async with served(log_with(encode_columns("t", [bytes(size)], compression=CODEC_ZSTD))) as address:
        tracemalloc.start()
        try:
            assert await receive(address, "GET /v1/messages", lambda part: sizes.append(len(part))) == 200
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert peak < 4 * size < 6 * size < sum(sizes)


async def test_a_large_run_is_expanded_once_for_all_of_its_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    opened, real = list[bytes](), open_runs.DecodedRun
    monkeypatch.setattr(open_runs, "DecodedRun", lambda run: opened.append(run) or real(run))
    run = encode_columns("t", [b"%d" % number * 500_000 for number in range(8)], compression=CODEC_ZSTD)
    async with served(log_with(run)) as address:
        assert [one["payload"][0] for one in await by_pages(address)] == list("01234567")
    assert opened == [run]


@pytest.mark.parametrize("read", [by_pages, by_lines, by_events])
async def test_a_run_that_nobody_can_decode_is_reported_and_passed(read: Callable[[Address], Any]) -> None:
    wrong = forged_run("t", 2, b"no zstd", codec=CODEC_ZSTD, size=32 << 20)
    async with served(log_with(encode_columns("t", [b"a"]), wrong, encode_columns("t", [b"b"]))) as address:
        first, gap, last = await read(address)
    assert (first["seq"], gap["lost"]["first_seq"], gap["lost"]["last_seq"], last["seq"]) == (1, 2, 3, 4)
    assert "decompress" in gap["lost"]["message"]


@pytest.mark.parametrize("tail", [b"", "€".encode(), "€".encode()[:2], b"\xff"], ids=["ascii", "text", "cut", "binary"])
async def test_the_parts_of_a_line_are_that_line(tail: bytes) -> None:
    value = b"\0" * (PART_BYTES - 1) + tail  # a character lies across two parts
    message = Message(1, 2, "t", value, {"h": "\u2029"}, value)
    assert b"".join(to_parts(message, lambda: value, lambda: value)) + b"\n" == to_line(message)


@pytest.mark.parametrize(
    ("path", "limit"),
    [("topics/t", MESSAGE_BYTES_MAX), ("messages", JSON_BYTES_MAX), ("groups/g/settle", JSON_BYTES_MAX)],
)
@pytest.mark.parametrize("expect", ["", "Expect: 100-continue\r\n"], ids=["plain", "expecting 100"])
async def test_a_body_that_is_announced_too_large_is_refused_before_it_is_sent(
    path: str, limit: int, expect: str
) -> None:
    head = f"POST /v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {limit + 1}\r\n{expect}\r\n"
    async with served(MemoryLogService(), within_s=5) as address:
        status, document = await asked(address, head.encode())
    assert status == 413
    assert f"{limit} bytes at most" in document["detail"]


async def test_a_line_has_its_limit_to_the_byte() -> None:
    line = b'{"topic": "t", "payload": "x"}'.ljust(JSON_BYTES_MAX)
    async with served(MemoryLogService()) as address:
        status, document = await asked(
            address, request("POST /v1/messages", line + b"\n" + line + b" \n", f"Content-Type: {LINES}")
        )
    assert (status, document["last_line"]) == (413, 1)


async def test_a_slow_dead_letter_does_not_look_like_a_removed_group(monkeypatch: pytest.MonkeyPatch) -> None:
    """That of an oversized message takes longer than the group keeps a worker without a connection."""
    monkeypatch.setattr(coordinator, "ABSENT_S", 0)
    monkeypatch.setattr(coordinator, "TICK_S", 0.001)
    service = log_with(encode_columns("t", [bytes(2 << 20)], compression=CODEC_ZSTD))
    async with served(service) as address:
        (message,) = json.loads(await body_of(address, "POST /v1/groups/g/fetch?filter=t&wait=5"))["messages"]
        late = chain(repeat(False, 20), repeat(True))  # the answer leaves some ticks after the letter is stored
        monkeypatch.setattr(service.led, "is_sure", lambda _: service.last_seq < 2 or next(late))
        expected_text = json.dumps({"reject": [message["delivery"]]}).encode()
        assert await asked(address, request("POST /v1/groups/g/settle", expected_text)) == (
            200,
            {"confirmed": 1, "before": 0},
        )


async def test_oversized_messages_are_never_compressed_in_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "ABSENT_S", 0)
    threads, real = list[int](), batch.compress_to_fit
    monkeypatch.setattr(batch, "compress_to_fit", lambda *given: threads.append(threading.get_ident()) or real(*given))
    async with served(log_with(encode_columns("t", [bytes(2 << 20), b"x"], compression=CODEC_ZSTD))) as address:
        (message,) = json.loads(await body_of(address, "POST /v1/groups/g/fetch?filter=t&wait=5"))["messages"]
        expected_text = json.dumps({"reject": [message["delivery"]]}).encode()
        assert (await asked(address, request("POST /v1/groups/g/settle", expected_text)))[0] == 200
    assert len(threads) >= 2  # for the worker, and for the dead letter
    assert threading.get_ident() not in threads
