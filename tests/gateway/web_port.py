"""The web port of a node whose log is in memory, and requests to it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, cast

import h11
import trio
from support.memory_service import MemoryLogService

from lanyinglog.gateway.metrics.metrics_port import Pages
from lanyinglog.gateway.server import serve_web
from lanyinglog.limits import Limits
from lanyinglog.log.service import LogService
from lanyinglog.net.drain import Drain
from lanyinglog.net.tls.context import Tls
from lanyinglog.session.context import StoredContext
from lanyinglog.session.listener import serve_clients

Address = tuple[str, int]


@asynccontextmanager
async def served(
    service: MemoryLogService,
    tls: Tls | None = None,
    origins: Sequence[str] = (),
    *,
    is_open: bool = True,
    limits: Limits | None = None,
    within_s: float = 60,
    only: Pages | None = None,
    proxy_hops: int = 1,
    others: Mapping[str, MemoryLogService] | None = None,
    drain: Drain | None = None,
) -> AsyncIterator[Address]:
    """The web port of a node with ``service``, which has a port for clients, too.

    It serves ``others`` as far as they are in the routes. One that is missing there never opens.
    """
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    (clients,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    service.client = "{}:{}".format(*clients.socket.getsockname())
    log = cast(LogService, service)
    serve = partial(serve_clients, [clients], log, node="n1", cluster="twin", limits=limits or Limits(), tls=tls)
    serve = partial(serve, is_open=is_open)
    with trio.fail_after(within_s):
        async with trio.open_nursery() as nursery:
            host = await nursery.start(serve)
            host.drain = drain or host.drain
            if others is not None:
                await nursery.start(host.logs.run, partial(_serve_other, host, others))
            nursery.start_soon(partial(serve_web, only=only), [listener], host, tls, origins, b"secret", proxy_hops)
            yield listener.socket.getsockname()[:2]
            nursery.cancel_scope.cancel()


async def _serve_other(main, others, route, *, task_status):
    while route.name not in others:  # noqa: ASYNC110
        await trio.sleep(0.01)
    context = StoredContext(others[route.name], **main.shared())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(context.run_log)
        task_status.started(context)


def request(line: str, body: bytes = b"", *headers: str) -> bytes:
    head = [f"{line} HTTP/1.1", "Host: localhost", "Connection: close", f"Content-Length: {len(body)}", *headers]
    return "\r\n".join([*head, "", ""]).encode() + body


async def asked(address: Address, sent: bytes) -> tuple[int, Any]:
    """Status and JSON of the answer."""
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(sent)
        received = b"".join([part async for part in stream])
    head, _, body = received.partition(b"\r\n\r\n")
    return int(head.split()[1]), json.loads(body)


class Stream:
    """An answer that comes in parts."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._connection = h11.Connection(h11.CLIENT)
        self._connection.send(h11.Request(method="GET", target="/", headers=[("host", "x")]))
        self._connection.send(h11.EndOfMessage())
        self.text = ""
        self.is_whole = False

    async def _event(self) -> Any:
        while (event := self._connection.next_event()) is h11.NEED_DATA:
            self._connection.receive_data(await self._stream.receive_some(65_536))
        return event

    async def begin(self) -> h11.Response:
        event = await self._event()
        assert isinstance(event, h11.Response)
        return event

    async def until(self, is_enough: Callable[[str], bool]) -> str:
        """Its text, once that is enough or there is no more."""
        while not is_enough(self.text):
            try:
                event = await self._event()
            except h11.RemoteProtocolError:
                break  # it has broken off
            if isinstance(event, h11.EndOfMessage):
                self.is_whole = True
                break
            self.text += event.data.decode()
        return self.text

    async def rest(self) -> str:
        return await self.until(lambda _: False)


@asynccontextmanager
async def streamed(address: Address, query: str, *headers: str) -> AsyncIterator[tuple[h11.Response, Stream]]:
    async with await trio.open_tcp_stream(*address) as socket:
        await socket.send_all(request(f"GET /v1/stream{query}", b"", *headers))
        stream = Stream(socket)
        yield await stream.begin(), stream
