"""What the web port does with requests that it can't serve in time (`net.admission`).

An overloaded node refuses several requests for each that it serves. So a refusal parses nothing, and needs no task.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import partial

import trio

from lanyinglog.access.rejections import Overloaded
from lanyinglog.errors import Busy, OutcomeUnknown
from lanyinglog.gateway.http.headers import forwarded_address
from lanyinglog.gateway.http.responses import problem
from lanyinglog.gateway.routing.request import Request
from lanyinglog.net.admission import OPERATORS
from lanyinglog.net.by_address import network_of
from lanyinglog.net.drain import REQUESTS_S, Drain
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.net.sockets import Socket, has_closed

WAIT_S_MAX = 10.0
"""How long a request may wait to start, however patient its caller is."""
STARTS_PER_ROUND_MAX = 64
DRAINED_BYTES = 32 << 10
IN_PROGRESS_MIN, CHECK_S = 128, 0.5
"""With fewer requests in progress, none is cancelled: a client that closes its side may still want the result."""
_OF_OPERATORS = re.compile(rb"[A-Z]+ /(?:(?:live|ready|v1/status|v1/cluster)[ ?]|v1/do/)")
_FORWARDED = re.compile(rb"\n(?i:x-forwarded-for):([^\r\n]*)")
_PROBLEM = problem(Overloaded())
_REFUSAL = (
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 1\r\ncache-control: no-store\r\n"
    b"access-control-allow-origin: *\r\naccess-control-expose-headers: retry-after\r\n"
    b"content-type: %s\r\ncontent-length: %d\r\n\r\n" % (_PROBLEM.content_type.encode(), len(_PROBLEM.body))
)


def source_of(start: bytes, network: str, proxy_hops: int) -> str:
    """Names the source in whose turn a request waits for admission: the operators, or its client's network. The request
    begins with ``start``, and has come from ``network``.
    """
    if _OF_OPERATORS.match(start):
        return OPERATORS
    # Of an incomplete head, the line that a proxy has added may be missing.
    if proxy_hops and (lines := _FORWARDED.findall(start, 0, max(0, start.find(b"\r\n\r\n")))):
        return network_of(forwarded_address(b",".join(lines).decode("latin-1"), proxy_hops)) or network
    return network


def refuse(socket: Socket, start: bytes) -> bool:
    """Refuses the request that begins with ``start``. Returns whether much more of it may be on its way.

    `EventSource` gets no response, because it retries after a lost connection but not after a 503.
    """
    with suppress(OSError):
        if not (start.startswith(b"GET") and b"text/event-stream" in start):
            os.write(socket.fileno(), _REFUSAL if start.startswith(b"HEAD") else _REFUSAL + _PROBLEM.body)
        # Closing with unread input would reset the connection, and could lose the response.
        return len(os.read(socket.fileno(), DRAINED_BYTES)) == DRAINED_BYTES
    return False


def cancellation(request: Request) -> Busy | OutcomeUnknown:
    """The error for a request that `RequestsInProgress` or a clean stop has cancelled."""
    is_closing = request.context.server.drain.is_closing
    why = "the node is stopping" if is_closing else "its connection was closed at an overloaded node"
    return (Busy if request.method in ("GET", "HEAD") else OutcomeUnknown)(f"the request was cancelled, because {why}")


class RequestsInProgress:
    """Notices when requests pile up, behind a lock or a slow leader, and then cancels those whose callers have left.

    Streams and long polls do not count, because they are meant to wait.
    """

    def __init__(self, drain: Drain) -> None:
        self._drain = drain
        self._requests: dict[trio.CancelScope, Request] = {}
        self._piled_up = trio.lowlevel.ParkingLot()

    def are_piling_up(self) -> bool:
        return len(self._requests) >= IN_PROGRESS_MIN

    def add(self, request: Request) -> None:
        self._drain.add(request.scope, REQUESTS_S)
        self._requests[request.scope] = request
        request.on_long_wait = partial(self._requests.pop, request.scope, None)
        if self.are_piling_up():
            self._piled_up.unpark()

    def remove(self, request: Request) -> None:
        self._requests.pop(request.scope, None)
        self._drain.remove(request.scope)

    async def run(self) -> None:
        while True:
            while not self.are_piling_up():
                await self._piled_up.park()
            scopes = list(self._requests)
            await trio.sleep(CHECK_S)
            for scope in scopes:
                request = self._requests.get(scope)
                if (
                    request
                    and (request.method == "GET" or request.exchange.has_read_body)
                    and has_closed(request.stream.socket)
                ):
                    scope.cancel()
                await yield_if_spent()
