"""One connection of the client, and what its two users, sender and receiver, are told when it ends."""

from __future__ import annotations

import socket

import pytest
import trio

from lanyinglog.client.network.connection import SEND_BYTES, SEND_BYTES_MAX, NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.network.watcher import Watcher
from lanyinglog.client.timing import Timing
from lanyinglog.errors import Busy, Forbidden
from lanyinglog.net.address import Address
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import ConnectionLimits, Error, OperationReply, Pong, Welcome
from lanyinglog.wire.requests import PROTOCOL_VERSION, Hello, OperationRequest, Ping

pytestmark = pytest.mark.trio


class Script:
    """A byte stream whose other side says ``chunks``, whatever it is told."""

    def __init__(self, *chunks: bytes) -> None:
        self._chunks = list(chunks)

    async def send(self, item: bytes) -> None: ...

    async def receive(self, max_bytes: int = 0) -> bytes:
        return self._chunks.pop(0)

    async def aclose(self) -> None: ...


def servers_with(silence_s: float) -> Servers:
    return Servers([], log="main", timing=Timing(silence_s=silence_s))


async def ask_transfer(conn: NodeConnection) -> object:
    shared = Multiplexer(servers_with(2), conn, None)
    return await shared.run(lambda: shared.ask(OperationRequest("transfer")))


def conn_over(stream: Script) -> NodeConnection:
    return NodeConnection(Address("127.0.0.1", 1), stream)  # type: ignore[arg-type]


def node_says(last: bytes | None) -> list[bytes]:
    node = Connection(ConnectionRole.NODE)
    list(node.receive(Connection(ConnectionRole.CLIENT).send(Hello(client="test"), 0)))
    welcome = node.send(
        Welcome(PROTOCOL_VERSION, "n1", "c", None, ConnectionLimits(producer_window=16, subscriptions_max=1)), 0
    )
    return [welcome, node.send(Error.of(Busy("too many")), 0) if last is None else last]


@pytest.mark.parametrize("last", [b"\0" * 64, None], ids=["it broke the protocol", "it said why it closes"])
async def test_a_sender_behind_the_end_is_told_that_the_link_is_lost(last: bytes | None) -> None:
    conn = conn_over(Script(*node_says(last)))
    conn.welcome = await conn._greet()
    with pytest.raises(ConnectionLost):
        await conn.receive()
    with pytest.raises(ConnectionLost):
        await conn.send(Ping(), 1)


@pytest.mark.parametrize("last", [b"\0" * 64, None], ids=["it broke the protocol", "it said why it closes"])
async def test_nobody_writes_to_the_socket_behind_the_end(last: bytes | None) -> None:
    """A publish came between the node's last word and the end of the tasks that serve the link."""
    conn = conn_over(Script(*node_says(last)))
    with socket.socket() as conn._socket:
        conn.welcome = await conn._greet()
        assert conn.may_send_now
        with pytest.raises(ConnectionLost):
            await conn.receive()
        assert not conn.may_send_now


async def test_the_closing_error_comes_after_the_replies_of_the_same_read() -> None:
    conn = conn_over(Script(*node_says(to_frame(Pong(), 1) + to_frame(Error.of(Forbidden("reconnect")), 0))))
    conn.welcome = await conn._greet()
    assert await conn.receive() == [(1, Pong())]
    assert conn.may_have_ended
    for step in (conn.receive, lambda: conn.send(Ping(), 2)):
        with pytest.raises(ConnectionLost, match="reconnect") as lost:
            await step()
        assert lost.value.kind is FailureKind.UNAUTHORIZED


class Slow(Script):
    """The same, but it takes a second for each piece in ``slow``, and no time for others."""

    def __init__(self, *chunks: bytes, slow: frozenset[int] = frozenset()) -> None:
        super().__init__(*chunks)
        self.taken: list[bytes] = []
        self._slow = slow

    async def send(self, item: bytes) -> None:
        if len(self.taken) in self._slow:
            await trio.sleep(1)
        self.taken.append(item)


async def sent(conn: NodeConnection, stream: Slow) -> list[int]:
    """Send 2 MiB, of which nothing may be lost, and return the sizes of the pieces in which they left."""
    before = len(stream.taken)
    frame = bytes(range(256)) * (8 << 10)
    await conn._send_parts([frame])
    assert b"".join(stream.taken[before:]) == frame
    return [len(chunk) for chunk in stream.taken[before:]]


async def test_pieces_grow_while_they_go_quickly_and_are_small_again_when_one_does_not(autojump_clock: None) -> None:
    quick = Slow()
    conn = conn_over(quick)
    assert await sent(conn, quick) == [SEND_BYTES << index for index in (0, 1, 2, 2, 2, 2, 2, 2, 2, 0)]
    assert (await sent(conn, quick))[:2] == [SEND_BYTES, SEND_BYTES_MAX]
    slow = Slow(slow=frozenset({2, 3}))
    conn = conn_over(slow)
    assert (await sent(conn, slow))[:6] == [SEND_BYTES << index for index in (0, 1, 2, 0, 0, 1)]


async def test_each_piece_that_went_is_a_sign_of_life(autojump_clock: None) -> None:
    stream = Slow(slow=frozenset(range(100)))
    conn = conn_over(stream)
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sent, conn, stream)
        await trio.sleep(5.5)
        assert conn.heard_at - began == pytest.approx(5)
        nursery.cancel_scope.cancel()


class Slowly(Script):
    """A node that answers a request after ``answer_s``. It answers pings at once, but only for ``alive_s``."""

    def __init__(self, *, answer_s: float, alive_s: float) -> None:
        super().__init__()
        self._wire = Connection(ConnectionRole.NODE)
        self._answer_at = trio.current_time() + answer_s
        self._alive_until = trio.current_time() + alive_s
        self._asked = 0
        self.pings = 0
        self._pinged = trio.Event()

    async def send(self, item: bytes) -> None:
        for request, message in self._wire.receive(item):
            if isinstance(message, Hello):
                welcome = Welcome(
                    PROTOCOL_VERSION, "n1", "c", None, ConnectionLimits(producer_window=16, subscriptions_max=1)
                )
                self._chunks.append(self._wire.send(welcome, 0))
            elif isinstance(message, OperationRequest):
                self._asked = request
            elif trio.current_time() < self._alive_until:
                self.pings += 1
                self.ponged_at = trio.current_time()
                self._chunks.append(self._wire.send(Pong(), request))
                self._pinged.set()
                await trio.sleep(0.001)  # so the pong is read before the ping's send has returned

    async def receive(self, max_bytes: int = 0) -> bytes:
        if not self._chunks:
            self._pinged = trio.Event()
            with trio.move_on_at(self._answer_at):
                await self._pinged.wait()
        if not self._chunks:
            return self._wire.send(OperationReply({"leader": "n2"}), self._asked)
        return self._chunks.pop(0)


async def test_a_node_that_answers_pings_may_take_long_for_the_answer(autojump_clock: None) -> None:
    node = Slowly(answer_s=60.5, alive_s=100)
    conn = conn_over(node)
    conn.welcome = await conn._greet()
    assert await ask_transfer(conn) == OperationReply({"leader": "n2"})
    assert 48 <= node.pings <= 60, "a ping follows 1 s of silence, give or take a tick"


async def test_a_node_that_falls_silent_is_given_up_though_it_would_answer_in_the_end(autojump_clock: None) -> None:
    node = Slowly(answer_s=60.5, alive_s=10.5)
    conn = conn_over(node)
    conn.welcome = await conn._greet()
    with pytest.raises(ConnectionLost, match="silent for 2 s"):
        await ask_transfer(conn)
    assert 2 <= trio.current_time() - node.ponged_at <= 2.26


class Blocked(Script):
    """A stream on which each send takes ``send_s``, and which fails the test if two overlap."""

    def __init__(self, *chunks: bytes) -> None:
        super().__init__(*chunks)
        self.send_s = 0.0
        self.kinds: list[int] = []
        self._is_sending = False

    async def send(self, item: bytes) -> None:
        assert not self._is_sending, "into the middle of another frame"
        self._is_sending = True
        self.kinds.append(item[4])
        await trio.sleep(self.send_s)
        self._is_sending = False


@pytest.mark.parametrize(
    ("send_at", "kinds"),
    [(3.5, [OperationRequest.KIND, Ping.KIND]), (4.5, [Ping.KIND, OperationRequest.KIND])],
    ids=["the ping waits", "the request waits"],
)
async def test_a_ping_and_another_frame_never_overlap(send_at: float, kinds: list[int], autojump_clock: None) -> None:
    stream = Blocked(*node_says(None))
    conn = conn_over(stream)
    conn.welcome = await conn._greet()
    stream.send_s = 1.0

    async def send() -> None:
        await trio.sleep(send_at)
        await conn.send(OperationRequest("transfer"), 1)

    async with trio.open_nursery() as tasks:
        tasks.start_soon(send)
        with pytest.raises(ConnectionLost, match="silent for 8 s"):
            await Watcher(servers_with(8), conn, None, is_reply_due=lambda: True).run()
    assert stream.kinds[1:] == kinds
