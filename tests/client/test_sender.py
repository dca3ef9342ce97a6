"""The sender's concurrency: writing a large batch delays neither callers nor the encoding of the next batch."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import anyio
import pytest
from client.loopback import PATIENT
from client.test_client import go
from support.virtual_time import all_idle

from lanyinglog.client.connection import SEND_BYTES, NodeConnection
from lanyinglog.client.discovery import Servers
from lanyinglog.client.link_quality import Link
from lanyinglog.client.producer.batching import BatchOptions
from lanyinglog.client.producer.publisher import Publisher
from lanyinglog.client.producer.sender import Sender
from lanyinglog.errors import NotSent, OutcomeUnknown
from lanyinglog.format.results import Stored
from lanyinglog.net.address import Address
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Received
from lanyinglog.wire.replies import Acked, ConnectionLimits, Pong, Welcome
from lanyinglog.wire.requests import Publish

ADDRESS = Address("127.0.0.1", 1)
LARGE = b"x" * (SEND_BYTES + 1)


class SlowConnection:
    """A connection to a node that takes one publish each time it is ``allowed`` to, and answers when it ``answers``."""

    address = ADDRESS
    welcome = Welcome(1, "n1", "twin", None, ConnectionLimits())
    may_send_now = False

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

    async def watch(self, *_: object) -> None:
        await anyio.sleep_forever()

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


@pytest.mark.parametrize("size", [1, len(LARGE)])
def test_who_waits_for_capacity_goes_on_when_a_batch_has_left_answered_or_not(backend: str, size: int) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn, buffer_bytes=size) as publisher:  # one message fills the queue
            for _ in range(8):
                await publisher.send("t", LARGE[:size])
                conn.allowed.release()
            await settled(lambda: len(conn.sent) == 8)

    go(backend, main)


def test_a_publisher_keeps_to_its_batches_in_flight_until_it_is_closed(backend: str) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        for _ in range(20):
            conn.allowed.release()
        async with publishing(conn) as other, anyio.create_task_group() as tasks:
            narrow = Publisher(other._sender, tasks, BatchOptions(batch_bytes=1, batches_in_flight=3), timeout=60)
            await narrow.__aenter__()
            for _ in range(5):
                await narrow.send("t", b"x")
            await all_idle()
            assert len(conn.sent) == 3
            await narrow.aclose()
            for _ in range(5):
                await other.send("t", b"x")
            await settled(lambda: len(conn.sent) == 8)

    go(backend, main)


def test_while_a_large_batch_is_being_sent_the_next_is_made_and_no_more(backend: str) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn) as publisher:
            for _ in range(5):
                await publisher.send("t", LARGE)
            await settled(
                lambda: publisher._sender._accumulator.messages == 3
            )  # one is on its way, one waits behind it
            for _ in range(20):
                await anyio.lowlevel.checkpoint()
            assert (len(conn.begun), publisher._sender._accumulator.messages) == (1, 3)
            conn.allowed.release()
            await settled(lambda: (len(conn.begun), publisher._sender._accumulator.messages) == (2, 2))

    go(backend, main)


@pytest.mark.parametrize("sizes", [(1, len(LARGE)), (len(LARGE), 1), (1, len(LARGE), 1, 1, len(LARGE), len(LARGE), 1)])
def test_small_and_large_batches_leave_in_order_one_at_a_time(backend: str, sizes: tuple[int, ...]) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=True)
        acks: list[Stored] = []
        async with publishing(conn, on_ack=acks.append) as publisher:
            for size in sizes:
                await publisher.send("t", LARGE[:size])
                conn.allowed.release()
            await publisher.flush()
        assert [len(publish.batch) > SEND_BYTES for publish in conn.sent] == [size > 1 for size in sizes]
        assert [ack.first_seq for ack in acks] == list(range(1, len(sizes) + 1))

    go(backend, main)


def test_what_was_made_and_did_not_begin_to_leave_is_known_not_to_be_stored(backend: str) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn) as publisher:
            first, *others = [await publisher.send("t", LARGE) for _ in range(3)]
            await settled(lambda: publisher._sender._accumulator.messages == 1)
        with pytest.raises(OutcomeUnknown):  # half of it may have arrived, or all
            await first
        for pending in others:
            with pytest.raises(NotSent):
                await pending
        assert publisher.unknown == 1

    go(backend, main)
