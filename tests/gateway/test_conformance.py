"""Rules of HTTP (RFC 9110, 9111, 9112), CORS, server-sent events and the WebSocket handshake; no token in errors."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from email.utils import parsedate_to_datetime
from typing import Any

import pytest
import trio
from gateway.web_port import asked, request, served
from structlog.testing import capture_logs
from support.gateway.metrics_port import served as served_metrics
from support.gateway.raw_responses import PAGE, Response, _response
from support.memory_service import MemoryLogService

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.gateway.http.exchange import Exchange
from lanyinglog.gateway.http.http import HEAD_BYTES_MAX, read_request
from lanyinglog.gateway.http.responses import Refused
from lanyinglog.gateway.openapi.openapi import SCHEMAS
from lanyinglog.gateway.reads import read
from lanyinglog.net.websocket import SUBPROTOCOL

pytestmark = pytest.mark.trio
EVENTS, LINES = "text/event-stream", "application/x-ndjson"
TOKEN = sign(new_key()[0], key="web", cluster="twin", user="anna", life_s=60)


async def _answer(sent: bytes, *, is_open: bool = True) -> Response:
    async with served(MemoryLogService(), origins=[PAGE], is_open=is_open) as address:
        await asked(address, request("POST /v1/topics/a", b"x"))
        return await _response(address, sent)


def _check_common_headers(answer: Response) -> None:
    assert abs(parsedate_to_datetime(answer.headers["date"]).timestamp() - time.time()) < 3_600
    assert answer.headers["cache-control"].startswith(("no-store", "no-cache"))


@pytest.mark.parametrize("path", ["/", "/ready", "/v1/latest", "/v1/messages", "/v1/stream?until=last", "/elsewhere"])
async def test_every_response_has_a_date_and_may_not_be_cached_and_head_agrees_with_get(path: str) -> None:
    async with served(MemoryLogService()) as address:
        get, head = [await _response(address, request(f"{method} {path}")) for method in ("GET", "HEAD")]
    _check_common_headers(get)
    _check_common_headers(head)
    assert (head.status, head.headers["content-type"]) == (get.status, get.headers["content-type"])
    assert head.headers.get("content-length") in (None, get.headers.get("content-length"))


async def test_a_response_in_parts_has_the_same_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read, "PORTION_BYTES", 1)
    answer = await _answer(request("GET /v1/latest"))
    assert answer.headers["transfer-encoding"] == "chunked"
    _check_common_headers(answer)


async def test_the_metrics_port_keeps_the_same_rules() -> None:
    async with served_metrics() as address:
        _check_common_headers(await _response(address, b"\r\n" + request("GET /metrics")))
        assert (await _response(address, b"GET /metrics HTTP/2.0\r\n\r\n")).status == 505
        refused = await _response(address, request("GET /metrics", b"", f"Authorization: Bearer {TOKEN}\r"))
    assert b"carriage return" in refused.body and b"eyJ" not in refused.body


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        pytest.param(b"\r\n" + request("GET /v1/status"), 200, id="blank-line-first"),
        pytest.param(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505, id="http-2"),
        pytest.param(b"GET /live HTTP/1.1\r\nHost: a b\r\n\r\n", 400, id="invalid-host"),
        pytest.param(request("GET http://anna@localhost/live"), 400, id="user-in-host"),
        pytest.param(request("GET /" + "a" * 2 * HEAD_BYTES_MAX), 414, id="long-address"),
        pytest.param(request("GET /", b"", "A: " + "a" * 2 * HEAD_BYTES_MAX), 431, id="long-header"),
        pytest.param(request("POST /v1/topics/a", b"", "Idempotency-Key: 1", "Idempotency-Key: 2"), 400, id="two-keys"),
        pytest.param(request("POST /v1/topics/a", b"", "Idempotency-Key: 1", "Idempotency-Key: 1"), 200, id="same-key"),
        pytest.param(request("GET /", b"", "Origin: http://a.example", f"Origin: {PAGE}"), 400, id="two-origins"),
        pytest.param(request("POST /v1/topics/a", b"", *["Content-Encoding: gzip"] * 2), 415, id="gzip-twice"),
    ],
)
async def test_a_request_gets_the_status_that_the_standard_names(sent: bytes, status: int) -> None:
    assert (await _answer(sent)).status == status


def _head_of(size: int, line: str = "GET /live") -> bytes:
    return request(line, b"", "A: " + "a" * (size - len(request(line, b"", "A: "))))


@pytest.mark.parametrize(("size", "status"), [(HEAD_BYTES_MAX, 200), (HEAD_BYTES_MAX + 1, 431), (20_000, 431)])
@pytest.mark.parametrize("line", ["GET /live", "HEAD /live"], ids=["plain", "h11"])
async def test_a_head_is_refused_at_its_limit_also_behind_another_request(line: str, size: int, status: int) -> None:
    first = request("POST /v1/topics/a", b"x" * 30_000).replace(b"Connection: close\r\n", b"")
    async with served(MemoryLogService()) as address:
        for before in (b"", first):
            async with await trio.open_tcp_stream(*address) as stream:
                await stream.send_all(before + _head_of(size, line))
                answers = b"".join([part async for part in stream])
            assert answers.rpartition(b"HTTP/1.1 ")[2].startswith(b"%d " % status)


@pytest.mark.parametrize("at_first", [0, 1, 5_000, HEAD_BYTES_MAX, 30_000])
async def test_the_limit_of_a_head_does_not_depend_on_how_it_arrives(at_first: int) -> None:
    async def read_head(sent: bytes) -> object:
        near, far = map(trio.SocketStream, trio.socket.socketpair())
        async with near, far:
            await far.send_all(sent[at_first:])
            exchange = Exchange(sent[:at_first])
            return exchange.plain_head or await read_request(near, exchange, within_s=60)

    assert await read_head(_head_of(HEAD_BYTES_MAX) + b"x" * 9_000) is not None
    for sent, status in ((_head_of(HEAD_BYTES_MAX + 1), 431), (request("GET /" + "a" * HEAD_BYTES_MAX), 414)):
        with pytest.raises(Refused) as refusal:
            await read_head(sent)
        assert refusal.value.status == status


async def test_a_blank_line_behind_a_body_is_ignored() -> None:
    first = request("POST /v1/topics/a", b"x").replace(b"Connection: close\r\n", b"")
    async with served(MemoryLogService()) as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(first + b"\r\n" + request("GET /live"))
        assert b"".join([part async for part in stream]).count(b" 200 OK") == 2


async def test_405_allows_head_wherever_it_allows_get() -> None:
    assert (await _answer(request("DELETE /v1/messages"))).headers["allow"] == "GET, HEAD, POST"


async def test_401_says_whether_a_token_was_refused() -> None:
    without = await _answer(request("GET /v1/topics"), is_open=False)
    wrong = await _answer(request("GET /v1/topics", b"", f"Authorization: Bearer {TOKEN}"), is_open=False)
    assert without.headers["www-authenticate"] == 'Bearer realm="lanyinglog"'
    assert wrong.headers["www-authenticate"] == 'Bearer realm="lanyinglog", error="invalid_token"'


@pytest.mark.parametrize(
    ("accept", "kind"),
    [
        (["*/*"], EVENTS),
        (["application/json"], EVENTS),
        ([f"{LINES}, {EVENTS}"], LINES),
        ([f"*/*, {LINES}"], LINES),
        ([f"{EVENTS};q=0, {LINES}"], LINES),
        ([f"{EVENTS}; Q=0.0"], LINES),
        ([f"{EVENTS};q=0.5, application/jsonl;q=0.9"], LINES),
        ([f"{LINES};q=0.1, text/*"], EVENTS),
        ([LINES, "text/html"], LINES),
    ],
)
async def test_a_stream_has_the_type_that_accept_prefers(accept: list[str], kind: str) -> None:
    answer = await _answer(request("GET /v1/stream?until=last", b"", *(f"Accept: {one}" for one in accept)))
    assert answer.headers["content-type"] == (f"{EVENTS}; charset=utf-8" if kind == EVENTS else LINES)


async def test_a_client_that_rejects_events_gets_the_real_status() -> None:
    sent = request("GET /v1/stream", b"", f"Accept: {EVENTS};q=0, {LINES}")
    service = MemoryLogService()
    service.has_state = False
    async with served(service, is_open=False) as address:
        assert (await _response(address, sent)).status == 503


@pytest.mark.parametrize(("kind", "prefix"), [(EVENTS, "data: {"), (LINES, "{")])
async def test_a_message_is_one_line_for_readers_that_split_at_every_unicode_line_break(kind: str, prefix: str) -> None:
    text = "Grüße ✅" + "".join(one for one in map(chr, range(0x3000)) if len(f"a{one}b".splitlines()) > 1)
    message = {"topic": "a", "payload": text, "key": text, "headers": {"h": text}}
    async with served(MemoryLogService()) as address:
        await asked(address, request("POST /v1/messages", json.dumps(message).encode()))
        answer = await _response(address, request("GET /v1/stream?until=last", b"", f"Accept: {kind}"))
    (line,) = [one for one in answer.body.decode().splitlines() if one.startswith(prefix)]
    assert json.loads(line[len(prefix) - 1 :]).items() >= message.items()


def _schemas(value: Any) -> Iterator[dict[str, Any]]:
    if isinstance(value, dict):
        yield value
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _schemas(inner)


async def test_every_number_in_a_body_is_described_with_64_bits() -> None:
    """Generators take one without a format for 32 bits."""
    for kind, width in (("integer", "int64"), ("number", "double")):
        found = [one for one in _schemas(dict(SCHEMAS)) if one.get("type") in (kind, [kind, "null"])]
        assert found and [one for one in found if one.get("format") != width] == []


# ------------------------------------------------------------------------------------------------ WebSocket handshake
HANDSHAKE = (
    "GET /ws HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    f"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n"
)


@pytest.mark.parametrize(
    ("old", "new", "status"),
    [
        pytest.param("\r\n\r\n", "\r\nSec-WebSocket-Protocol: other\r\n\r\n", 101, id="two-protocol-lines"),
        pytest.param("Connection: Upgrade", "Connection: Upgrade\r\nConnection: keep-alive", 101, id="two-lines"),
        pytest.param("Upgrade: websocket", "Upgrade: h2c, WebSocket", 101, id="two-upgrades"),
        pytest.param("GET", "HEAD", 400, id="head"),
        pytest.param("HTTP/1.1", "HTTP/1.0", 400, id="http-1.0"),
        pytest.param("dGhlIHNhbXBsZSBub25jZQ==", "c2hvcnQ=", 400, id="short-key"),
        pytest.param("Version: 13", "Version: 8", 400, id="version"),
    ],
)
async def test_a_handshake_is_accepted_or_refused_as_rfc_6455_says(old: str, new: str, status: int) -> None:
    answer = await _answer(HANDSHAKE.replace(old, new).encode())
    assert answer.status == status
    assert answer.headers.get("sec-websocket-accept") == ("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" if status == 101 else None)
    assert answer.headers.get("sec-websocket-version") == ("13" if "Version" in old else None)


# --------------------------------------------------------------------------------------------------------------- CORS
async def test_a_preflight_has_no_content_and_a_page_may_read_when_to_retry() -> None:
    preflight = await _answer(request("OPTIONS /v1/messages", b"", f"Origin: {PAGE}"))
    assert preflight.status == 204 and not {"content-length", "content-type"} & preflight.headers.keys()
    answer = await _answer(request("GET /v1/latest", b"", f"Origin: {PAGE}"))
    assert "retry-after" in answer.headers["access-control-expose-headers"]


@pytest.mark.parametrize(
    ("is_open", "method", "origin", "status", "is_logged"),
    [
        (True, "GET", "http://a.example", 403, True),
        (True, "GET", PAGE, 200, False),
        (False, "OPTIONS", "https://a.example", 403, True),
        (False, "GET", "https://a.example", 401, True),
        (False, "GET", PAGE, 401, False),
        pytest.param(False, "GET", "https://localhost", 401, False, id="own-page-behind-a-proxy"),
    ],
)
async def test_a_page_that_cors_keeps_out_is_logged(
    is_open: bool, method: str, origin: str, status: int, is_logged: bool
) -> None:
    with capture_logs() as events:
        answer = await _answer(request(f"{method} /v1/topics", b"", f"Origin: {origin}"), is_open=is_open)
    logged = [(one["origin"], "web_origins" in one["why"]) for one in events if one["event"] == "origin_refused"]
    assert (answer.status, logged) == (status, [(origin, True)] * is_logged)


# ------------------------------------------------------------------------------------------------------------- tokens
def _authorized(value: str) -> bytes:
    return request("GET /v1/topics", b"", f"Authorization: {value}")


_CHUNKED = b"POST /v1/topics/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(
    ("sent", "cause"),
    [
        pytest.param(_authorized(f"Bearer {TOKEN}\r"), "header Authorization has a carriage return", id="crlf"),
        pytest.param(_authorized("Bearer " + "\0".join(TOKEN)), "NUL bytes", id="utf-16"),
        pytest.param(_authorized(f"Bearer \ufeff{TOKEN}"), "at position 1", id="bom"),
        pytest.param(_authorized(f'Bearer "{TOKEN}"'), "a quote at position 1", id="quotes"),
        pytest.param(_authorized(f"Bearer Bearer {TOKEN}"), "begins with Bearer", id="bearer-twice"),
        pytest.param(_authorized(TOKEN), "Bearer", id="no-scheme"),
        pytest.param(_authorized(f"Bearer {TOKEN[:76]}\n{TOKEN[76:]}"), "Name: value", id="wrapped"),
        pytest.param(request("GET /", b"", f"Authorization Bearer {TOKEN}"), "Name: value", id="no-colon"),
        pytest.param(request(f"GET /v1/stream?token={TOKEN}\r"), "carriage return", id="crlf-in-url"),
        pytest.param(request(f"GET /v1/stream?token=%EF%BB%BF{TOKEN}"), "at position 1", id="bom-in-url"),
        pytest.param(request(f"GET /v1/stream?token={TOKEN}&filter=a b"), "spaces", id="space-in-url"),
        pytest.param(request(f"GET /v1/stream?token={TOKEN}&filter=ä"), "ASCII", id="umlaut-in-url"),
        pytest.param(request(f"GET /v1/stream&token={TOKEN}"), "&token=[token]", id="no-question-mark"),
        pytest.param(request(f"GET /v1/stream?from=first?token={TOKEN}"), "?token=[token]", id="two-question-marks"),
        pytest.param(request(f"GET /v1/stream?filter=a?token={TOKEN[:200]}%20"), "whitespace", id="in-a-filter"),
        pytest.param(request(f"GET /v1/stream?{TOKEN}"), "unknown parameter", id="no-name"),
        pytest.param(_CHUNKED + TOKEN.encode() + b"\r\n", "chunk header", id="in-a-chunk-header"),
        pytest.param(_CHUNKED + f"0\r\nAuthorization: {TOKEN}\r\r\n\r\n".encode(), "carriage return", id="trailer"),
    ],
)
async def test_an_error_names_its_cause_and_has_no_part_of_a_token(sent: bytes, cause: str) -> None:
    answer = await _answer(sent, is_open=b"Authorization: ey" not in sent or b"chunked" in sent)
    detail = json.loads(answer.body)["detail"]
    assert cause in detail
    assert not any(TOKEN[at : at + 8] in detail.replace("\\x00", "") for at in range(len(TOKEN) - 8))


async def test_no_log_line_has_a_token() -> None:
    program = (
        "import sys, structlog; from lanyinglog.process.log_output import configure_logging\n"
        "for form in ('json', 'text'): configure_logging(form); "
        "structlog.get_logger().error('answer_failed', why=sys.argv[1], exc_info=ValueError(sys.argv[1]))"
    )
    done = await trio.run_process([sys.executable, "-c", program, TOKEN], capture_stderr=True)
    assert done.stderr.count(b"[token]") == 4 and TOKEN[-20:].encode() not in done.stderr
