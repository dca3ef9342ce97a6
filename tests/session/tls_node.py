"""A node with TLS on a real socket, and its clients."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio
from session.harness import CLUSTER, NODE, Client
from support.certificates import Authority
from support.memory_service import MemoryLogService

from lanyinglog.access.certificates import MARK
from lanyinglog.limits import Limits
from lanyinglog.net.tls.context import Tls, client_context, presented_certificate
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.session.context import ServerContext
from lanyinglog.session.listener import serve_clients


class Secured:
    """A node with TLS, and clients that show certificates."""

    def __init__(self, authority: Authority, port: int, context: ServerContext) -> None:
        self._authority = authority
        self._port = port
        self.context = context

    async def connect(self, name: str, *hosts: str) -> Client:
        """A client that shows a certificate, and has not said hello."""
        socket = await trio.open_tcp_stream("127.0.0.1", self._port)
        files = self._authority.issue(name, *hosts)
        return Client(await encrypted(socket, client_context(files), to="127.0.0.1"))

    async def client(self, name: str, *hosts: str, token: str | None = None) -> Client:
        client = await self.connect(name, *hosts)
        await client.hello(token)
        return client

    async def rule(self, name: str, **allowed: object) -> None:
        await self.context.authenticator.key_set(name, public=MARK, **allowed)


@asynccontextmanager
async def secured(directory: Path, service: MemoryLogService, *, is_open: bool = False) -> AsyncIterator[Secured]:
    authority = Authority(directory)
    files = authority.issue(NODE, "127.0.0.1")
    tls = Tls(files)
    tls.nodes[NODE] = presented_certificate(files)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    serve = partial(serve_clients, listeners, service, node=NODE, cluster=CLUSTER, limits=Limits())
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            context = await nursery.start(partial(serve, tls=tls, is_open=is_open))
            yield Secured(authority, listeners[0].socket.getsockname()[1], context)
            nursery.cancel_scope.cancel()
