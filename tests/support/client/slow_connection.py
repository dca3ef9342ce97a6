"""A sender whose connection takes its time."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import anyio
from client.loopback import PATIENT

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.producer.batching import BatchOptions
from lanyinglog.client.producer.publisher import Publisher
from lanyinglog.client.producer.sender import Sender
from lanyinglog.errors import NotSent
from lanyinglog.net.address import Address
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Received
from lanyinglog.wire.replies import Acked, ConnectionLimits, Pong, Welcome
from lanyinglog.wire.requests import Publish

ADDRESS = Address("127.0.0.1", 1)


class SlowConnection:
    """A connection to a node that takes one publish each time it is ``allowed`` to, and answers when it ``answers``."""

    address = ADDRESS
    welcome = Welcome(1, "n1", "twin", None, ConnectionLimits())
    may_send_now = False
    greeting_s = 0.0
    silent_at = None

    def __init__(self, *, answers: bool) -> None:
        self.begun: list[Publish] = []
        self.sent: list[Publish] = []
        self.allowed = anyio.Semaphore(0)
        self.heard_at = anyio.current_time()
        self.link = Link(anyio.current_time)
        self._answers = answers
        self._requests = self._last_seq = 0
        self._unanswered: list[int] = []
        self._pings: list[int] = []
        self._taken = anyio.Event()

    def new_request(self) -> int:
        self._requests += 1
        return self._requests

    async def send(self, message: WireMessage, request: int) -> None:
        assert isinstance(message, Publish)
        assert len(self.begun) == len(self.sent), "two frames at a time on one connection"
        self.begun.append(message)
        await self.allowed.acquire()
        self.sent.append(message)
        self._unanswered.append(request)
        self._taken.set()

    async def send_padded_ping(self, request: int, size: int) -> None:
        self._pings.append(request)
        self._taken.set()

    async def receive(self) -> list[Received]:
        while not self._pings and (not self._answers or not self._unanswered):
            await self._taken.wait()
            self._taken = anyio.Event()
        if self._pings:
            return [Received(self._pings.pop(0), Pong())]
        request = self._unanswered.pop(0)
        self._last_seq += 1
        return [Received(request, Acked(self._last_seq, 1, self._last_seq, False))]

    async def ping(self) -> bool:
        self.heard_at = anyio.current_time()
        return True

    async def aclose(self) -> None:
        pass


class OneServer(Servers):
    """A cluster of that one node."""

    def __init__(self, conn: SlowConnection) -> None:
        super().__init__([ADDRESS], log="main", timing=PATIENT)
        self._conn = conn

    async def open_leader(self) -> NodeConnection:
        return cast(NodeConnection, self._conn)


async def settled(condition: Any) -> None:
    """Returns when ``condition`` holds; a test that waits for ever is ended by `go`."""
    while not condition():
        await anyio.lowlevel.checkpoint()


@asynccontextmanager
async def publishing(conn: SlowConnection, **settings: Any) -> AsyncIterator[Publisher]:
    """A publisher with each message a batch; at the end it is stopped, whatever is settled."""
    async with anyio.create_task_group() as tasks:
        on_ack = settings.pop("on_ack", None)
        sender, options = Sender(OneServer(conn)), BatchOptions(batch_bytes=1, **settings)
        tasks.start_soon(sender.run)
        try:
            async with Publisher(sender, tasks, options, timeout=60, on_ack=on_ack) as publisher:
                yield publisher
                tasks.cancel_scope.cancel()
        finally:
            sender.stop(NotSent("the test is over"), "the test is over")
