"""The metrics port of a process that has no log of its own: a pusher, or an edge."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.gateway.http import new_connection, read_request, send_response
from lanyinglog.gateway.responses import Response
from lanyinglog.net.throttle import LoopThrottle

CONNECTIONS_MAX = 64
REQUEST_S_MAX = 10.0

Pages = Mapping[str, Callable[[], Awaitable[Response]]]
"""A handler for each path, which may include a query string."""


async def page_at(pages: Pages, method: str, path: str, query: str) -> Response:
    """It ignores unknown query parameters, which scrapers and probes may add."""
    if method not in ("GET", "HEAD"):
        return Response(405, b"GET and HEAD only\n", headers=[("allow", "GET, HEAD")])
    page = pages.get(f"{path}?{query}") or pages.get(path)
    return Response(404, f"there is {', '.join(sorted(pages))}\n".encode()) if page is None else await page()


async def serve_pages(listeners: Sequence[trio.SocketListener], pages: Pages) -> None:
    """Serves one request on each connection, until cancelled."""
    throttle, slots = LoopThrottle(), trio.CapacityLimiter(CONNECTIONS_MAX)

    async def serve(stream: trio.SocketStream) -> None:
        if not slots.available_tokens:
            return
        async with slots:
            with trio.move_on_after(REQUEST_S_MAX), suppress(trio.BrokenResourceError, LanyingError):
                connection = new_connection()
                head = await read_request(stream, connection, within_s=REQUEST_S_MAX, throttle=throttle)
                if head is not None:
                    path, _, query = head.target.decode("ascii").partition("?")
                    response = await page_at(pages, head.method.decode("ascii"), path, query)
                    with_body = head.method != b"HEAD"
                    await send_response(stream, connection, response, with_body=with_body, may_keep_alive=False)

    await trio.serve_listeners(serve, list(listeners))
