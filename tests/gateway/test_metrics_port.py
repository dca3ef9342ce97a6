"""The metrics port serves its pages and nothing else, and bad input costs only its own connection."""

from __future__ import annotations

import ssl
from contextlib import AsyncExitStack, suppress

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs
from support.certificates import Authority
from support.gateway.metrics_port import ROUTES, served

from lanyinglog.gateway.http.http import HEAD_BYTES_MAX
from lanyinglog.gateway.metrics.metrics_port import CONNECTIONS_MAX, serve_tls_pages
from lanyinglog.gateway.server import HEAD_S_MAX
from lanyinglog.net.tls.context import Tls, client_context

pytestmark = pytest.mark.trio


async def _all(stream: trio.abc.Stream) -> bytes:
    received = b""
    while part := await stream.receive_some(4096):
        received += part
    return received


async def _asked(address: tuple[str, int], request: bytes) -> tuple[bytes, bytes]:
    """The first line and the body of the answer."""
    with trio.fail_after(10):
        async with await trio.open_tcp_stream(*address) as stream:
            await stream.send_all(request)
            head, _, body = (await _all(stream)).partition(b"\r\n\r\n")
    return head.split(b"\r\n")[0], body


def _get(path: bytes, method: bytes = b"GET") -> bytes:
    return method + b" " + path + b" HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.mark.parametrize(
    ("request_", "line", "body"),
    [
        pytest.param(_get(b"/metrics"), b"HTTP/1.1 200 OK", b"a 1\n", id="get"),
        pytest.param(_get(b"/metrics?x=1"), b"HTTP/1.1 200 OK", b"a 1\n", id="query"),
        pytest.param(_get(b"http://x/metrics"), b"HTTP/1.1 200 OK", b"a 1\n", id="with-host"),
        pytest.param(_get(b"http://?"), b"HTTP/1.1 404 Not Found", b"there is /broken, /metrics\n", id="no-host"),
        pytest.param(_get(b"/metrics", b"HEAD"), b"HTTP/1.1 200 OK", b"", id="head"),
        pytest.param(_get(b"/"), b"HTTP/1.1 404 Not Found", b"there is /broken, /metrics\n", id="elsewhere"),
        pytest.param(_get(b"/metrics", b"DELETE"), b"HTTP/1.1 405 Method Not Allowed", b"GET and HEAD only\n", id="no"),
        pytest.param(b"GET /metrics HTTP/1.0\r\n\r\n", b"HTTP/1.1 200 OK", b"a 1\n", id="http-1.0"),
    ],
)
async def test_a_request_is_answered(request_: bytes, line: bytes, body: bytes) -> None:
    async with served() as address:
        assert await _asked(address, request_) == (line, body)


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        pytest.param(b"junk\r\n\r\n", b" 400 ", id="junk"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", b" 400 ", id="no-host"),
        pytest.param(b"GET / HTTP/1.1\r\nx: " + b"y" * HEAD_BYTES_MAX, b" 431 ", id="endless-head"),
        pytest.param(b"POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n123", b" 405 ", id="body"),
    ],
)
async def test_bad_input_is_rejected_and_ends_only_its_own_connection(request_: bytes, code: bytes) -> None:
    async with served() as address:
        line, _ = await _asked(address, request_)
        assert code in line
        assert (await _asked(address, _get(b"/metrics")))[1] == b"a 1\n"


async def test_a_failing_handler_is_logged_and_the_server_goes_on() -> None:
    with capture_logs() as logged:
        async with served() as address:
            assert (await _asked(address, _get(b"/broken")))[0] == b"HTTP/1.1 500 Internal Server Error"
            assert (await _asked(address, _get(b"/metrics")))[1] == b"a 1\n"
    assert [(one["event"], one["path"]) for one in logged] == [("answer_failed", "/broken")]


async def test_idle_connections_do_not_lock_a_scraper_out() -> None:
    async with served() as address:
        idle = [await trio.open_tcp_stream(*address) for _ in range(40)]
        for stream in idle:
            await stream.send_all(b"GET /met")
        assert (await _asked(address, _get(b"/metrics")))[1] == b"a 1\n"
        for stream in idle:
            await stream.aclose()


@pytest.mark.parametrize("path", [b"/ws", b"/v1/status"])
async def test_the_routes_of_the_web_port_are_not_served(path: bytes) -> None:
    upgrade = (
        b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
        b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: lanyinglog.v2\r\n\r\n"
    )
    async with served() as address:
        line, _ = await _asked(address, _get(path).removesuffix(b"\r\n") + upgrade)
    assert line == b"HTTP/1.1 404 Not Found"


async def test_a_slow_request_is_not_waited_for(autojump_clock: trio.testing.MockClock) -> None:
    async with served() as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(b"GET /met")
        started = trio.current_time()
        assert await _all(stream) == b""
        assert trio.current_time() - started <= HEAD_S_MAX + 1


async def test_the_port_with_tls_serves_only_certificates_of_the_cluster_and_idle_strangers_lock_none_out(tmp_path):
    authority = Authority(tmp_path / "ours")
    scraper, anonymous = client_context(authority.issue("scraper")), ssl.create_default_context(cafile=authority.file)
    foreign = client_context(Authority(tmp_path / "theirs").issue("scraper"))
    foreign.load_verify_locations(authority.file)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listeners[0].socket.getsockname()

    async def ask(context: ssl.SSLContext | None, path: bytes = b"/metrics") -> bytes:
        async with await trio.open_tcp_stream(*address) as plain:
            stream = trio.SSLStream(plain, context, server_hostname="n1", https_compatible=True) if context else plain
            with suppress(trio.BrokenResourceError):
                await stream.send_all(_get(path))
                return await _all(stream)
        return b""

    async with trio.open_nursery() as tasks, AsyncExitStack() as idle:
        tasks.start_soon(serve_tls_pages, listeners, ROUTES, Tls(authority.issue("n1", "n1")))
        for refused in (None, anonymous, foreign):
            assert b"HTTP" not in await ask(refused)
        assert (await ask(scraper, b"/broken")).startswith(b"HTTP/1.1 500 ")
        for _ in range(2 * CONNECTIONS_MAX):
            await idle.enter_async_context(await trio.open_tcp_stream(*address))
        assert (await ask(scraper)).endswith(b"\r\n\r\na 1\n")
        tasks.cancel_scope.cancel()
