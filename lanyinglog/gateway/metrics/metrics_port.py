"""The metrics port of a process that has no log of its own (a pusher, or an edge), and any process's one with TLS."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import cast

import structlog
import trio

from lanyinglog.errors import LanyingError
from lanyinglog.gateway.http.exchange import Exchange
from lanyinglog.gateway.http.http import encoded, read_request, wait_closed
from lanyinglog.gateway.http.responses import Response
from lanyinglog.net.tls.context import Tls
from lanyinglog.net.tls.stream import TlsStream, encrypted

CONNECTIONS_MAX = 64
REQUEST_S_MAX = 10.0

Pages = Mapping[str, Callable[[], Awaitable[Response]]]
"""A handler for each path, which may include a query string."""

log = structlog.get_logger()


async def page_at(pages: Pages, method: str, path: str, query: str) -> Response:
    """Returns the response of the handler in ``pages`` for ``path``, or a 404 or 405. It ignores unknown query
    parameters, which scrapers and probes may add.
    """
    if method not in ("GET", "HEAD"):
        return Response(405, b"GET and HEAD only\n", headers=[("allow", "GET, HEAD")])
    page = pages.get(f"{path}?{query}") or pages.get(path)
    return Response(404, f"there is {', '.join(sorted(pages))}\n".encode()) if page is None else await page()


async def serve_pages(listeners: Sequence[trio.SocketListener], pages: Pages) -> None:
    """Serves ``pages`` over plain HTTP, one request on each connection, until cancelled."""
    slots = trio.CapacityLimiter(CONNECTIONS_MAX)

    async def serve(stream: trio.SocketStream) -> None:
        if not slots.available_tokens:
            return
        async with slots:
            with trio.move_on_after(REQUEST_S_MAX), suppress(trio.BrokenResourceError, LanyingError):
                await _answer(stream, pages)
                await wait_closed(stream)

    await trio.serve_listeners(serve, list(listeners))


async def serve_tls_pages(listeners: Sequence[trio.SocketListener], pages: Pages, tls: Tls) -> None:
    """Serves ``pages`` over TLS to clients with a certificate of the cluster's CA, until cancelled.

    Anybody may connect to this port. So at the limit the oldest handshake is ended, and a scraper is not locked out.
    """
    slots = trio.CapacityLimiter(CONNECTIONS_MAX)
    handshakes: dict[trio.CancelScope, None] = {}

    async def serve(stream: trio.SocketStream) -> None:
        if len(handshakes) >= CONNECTIONS_MAX:
            (oldest := next(iter(handshakes))).cancel()
            del handshakes[oldest]
        with trio.move_on_after(REQUEST_S_MAX) as scope, suppress(trio.BrokenResourceError, LanyingError):
            handshakes[scope] = None
            try:
                secure = await encrypted(stream, tls.server, to=None)
            finally:
                handshakes.pop(scope, None)
            if slots.available_tokens:
                async with slots:
                    await _answer(secure, pages)

    await trio.serve_listeners(serve, list(listeners))


async def _answer(stream: trio.SocketStream | TlsStream, pages: Pages) -> None:
    head = await read_request(cast(trio.SocketStream, stream), Exchange(b""), within_s=REQUEST_S_MAX)
    if head is None:
        return
    path, _, query = head.target.decode("ascii").partition("?")
    try:
        response = await page_at(pages, head.method.decode("ascii"), path, query)
    except Exception as error:  # monitoring must not end the process that it watches
        log.error("answer_failed", path=path, why=repr(error), exc_info=error)
        response = Response(500, b"internal error; see the process's log\n")
    await stream.send_all(encoded(response, with_body=head.method != b"HEAD", keeps_alive=False))
