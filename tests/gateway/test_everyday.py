"""Objects as payloads, request and reply, and trace context over HTTP."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
from gateway.push_port import PUBLIC, Port, bearer, push_port
from gateway.web_port import asked, request
from support.gateway.openapi import _check

from lanyinglog.gateway.writes.trace_context import context_of
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access

PARENT, OTHER = (f"00-{digit * 32}-{digit * 16}-01" for digit in "ab")
JSON = {"content-type": "application/json"}
LINES = "Content-Type: application/x-ndjson"


async def stored(port: Port, topic: str = "t") -> list[Any]:
    async with port.client.subscribe(topic, until="last") as messages:
        return [(one.text, one.headers) async for one in messages]


@pytest.mark.trio
async def test_an_object_is_stored_as_json_with_its_numbers_as_they_were_written() -> None:
    body = """[{"topic": "t", "payload": {"price": 1.10, "exact": 0.12345678901234567890, "é": [1e400, 2.5]}},
        {"topic": "t", "payload": [], "headers": {"Content-Type": "own"}}, {"topic": "t", "payload": "text"},
        {"table": "prices", "key": "k", "value": {"a": 1}}]"""
    _check(json.loads(body), {"schema": {"$ref": "#/components/schemas/Messages"}})
    async with push_port(is_open=True) as port:
        assert (await asked(port.address, request("POST /v1/messages", body.encode())))[0] == 200
        assert await stored(port) == [
            ('{"price":1.10,"exact":0.12345678901234567890,"é":[1e400,2.5]}', JSON),
            ("[]", {"Content-Type": "own"}),
            ("text", {}),
        ]
        assert await stored(port, "$table.prices") == [('{"a":1}', JSON)]


@pytest.mark.trio
async def test_a_token_that_may_only_publish_gets_the_reply_to_its_request() -> None:
    async def answer() -> None:
        async with port.client.subscribe("ask") as requests:
            found = [await anext(requests), await anext(requests)]
        assert all(one.headers.items() >= {**JSON, "traceparent": PARENT}.items() for one in found)
        assert len({one.headers["response-topic"] for one in found}) == 2, "or each could read the other's reply"
        for one in reversed(found):
            await port.client.reply(one, {"double": 2 * one.json()})

    async def ask(number: int) -> None:
        headers = token, "Content-Type: application/json", f"traceparent: {PARENT}"
        status, reply = await asked(port.address, request("POST /v1/request/ask?timeout=99", b"%d" % number, *headers))
        assert (status, json.loads(reply["payload"])) == (200, {"double": 2 * number})
        _check(reply, {"schema": {"$ref": "#/components/schemas/StoredMessage"}})

    token = bearer("anna", "asker")
    async with push_port() as port, trio.open_nursery() as nursery:
        assert port.service is not None
        await port.service.commit(KIND_ACCESS, encode_access("set", "asker", {"public": PUBLIC, "publish": ("ask",)}))
        assert (await asked(port.address, request("POST /v1/request/other", b"1", token)))[0] == 403
        assert (await asked(port.address, request("POST /v1/request/ask", b"1", token, "Idempotency-Key: 1")))[0] == 400
        nursery.start_soon(answer)
        nursery.start_soon(ask, 1)
        nursery.start_soon(ask, 2)


@pytest.mark.parametrize(("target", "headers"), [("topics/t", ()), ("messages", ()), ("messages", (LINES,))])
@pytest.mark.trio
async def test_messages_carry_the_trace_and_a_retry_in_another_is_a_duplicate(target: str, headers: Any) -> None:
    async def send(*more: str) -> None:
        sent = request(f"POST /v1/{target}", b'{"topic": "t", "payload": "x"}', *headers, *more)
        assert (await asked(port.address, sent))[0] == 200

    async with push_port(is_open=True) as port:
        await send(f"traceparent: {OTHER}")
        for trace in ((f"traceparent: {PARENT}", "tracestate: a=1, b=2"), (f"traceparent: {OTHER}",), ()):
            await send("Idempotency-Key: 1", *trace)
        found = [headers for _, headers in await stored(port)]
    assert found == [{"traceparent": OTHER}, {"traceparent": PARENT, "tracestate": "a=1, b=2"}]


@pytest.mark.trio
async def test_a_batch_without_room_for_the_trace_is_stored_without_it() -> None:
    body = json.dumps([{"topic": "t", "payload": "x" * 1_000}] * 1_000).encode()
    async with push_port(is_open=True) as port:
        assert (await asked(port.address, request("POST /v1/messages", body, f"traceparent: {PARENT}")))[0] == 200
        assert await stored(port) == [("x" * 1_000, {})] * 1_000


def test_an_invalid_trace_context_is_ignored() -> None:
    zeros = f"00-{'0' * 32}-{'a' * 16}-01"
    for parent in ("", "x", PARENT.upper(), f"ff{PARENT[2:]}", f"{PARENT}-more", f"{PARENT}, {PARENT}", zeros):
        assert context_of({"traceparent": parent, "tracestate": "a=1"}) == {}
    for state in ("a", "A=1", "a=é", ",".join(["a=1"] * 33)):
        assert context_of({"traceparent": PARENT, "tracestate": state}) == {"traceparent": PARENT}
