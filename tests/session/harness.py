"""Sessions on an in-memory log, and a client that sends and receives single protocol messages."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

import trio
import trio.testing
from support.encoded_runs import OutgoingMessage, encode_run
from support.memory_service import MemoryLogService

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.format.batch import Message as LogMessage
from lanyinglog.format.batch import decode_run, encode_batch, parse_batch
from lanyinglog.limits import Limits
from lanyinglog.log.service import LogService
from lanyinglog.session.context import StoredContext
from lanyinglog.session.poller import Poller
from lanyinglog.session.requests import serve_session
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection, ConnectionRole, Received
from lanyinglog.wire.replies import Error, OperationReply, Pong, Push, Subscribed, Welcome
from lanyinglog.wire.requests import Credit, Hello, OperationRequest, Origin, Ping, Publish, Start, Subscribe

NODE, CLUSTER = "n1", "test"
FIRST = Start(Origin.FIRST)
NEW = Start(Origin.NEW)
PLENTY = 1 << 30
WAIT_S_MAX = 5.0
"""In virtual time. It is shorter than the node's own timeouts, so that none of those can end a wait."""
M = TypeVar("M", bound=WireMessage)
Pair = tuple[trio.abc.Stream, trio.abc.Stream]


def batch(
    number: int, topics: str | Sequence[str] = "t", *, producer: int = 1, size: int = 10, count: int = 1
) -> bytes:
    """Batch ``number`` of ``producer``: a run of ``count`` messages of ``size`` bytes for each of ``topics``."""
    names = [topics] if isinstance(topics, str) else topics
    runs = [
        encode_run(name, [OutgoingMessage(f"{number}.{index}".encode().ljust(size, b".")) for index in range(count)])
        for name in names
    ]
    return encode_batch(producer.to_bytes(16, "big"), number, runs)


def fill(service: MemoryLogService, batches: Sequence[bytes]) -> None:
    """Commits ``batches`` without a client."""
    for each in batches:
        service.submit(parse_batch(each), received=0.0)


def memory_pair() -> Pair:
    """Two ends in memory. Sent data waits there without a limit."""
    return trio.testing.memory_stream_pair()


def socket_pair() -> Pair:
    """Two ends of a real connection, with the system's buffers."""
    left, right = trio.socket.socketpair()
    return trio.SocketStream(left), trio.SocketStream(right)


class Client:
    """One end of a stream whose other end is a session."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self._wire = Connection(ConnectionRole.CLIENT)
        self._received: deque[Received] = deque()

    async def hello(self, token: str | None = None) -> Welcome:
        await self.send(Hello(client="harness", token=token), 0)
        self.welcome = await self.expect(Welcome, 0)
        return self.welcome

    async def send(self, message: WireMessage, request: int) -> None:
        await self.stream.send_all(self._wire.send(message, request))

    async def receive(self) -> Received:
        """The next message; `EOFError` at the end of the stream."""
        with trio.fail_after(WAIT_S_MAX):
            while not self._received:
                arrived = await self.stream.receive_some(65_536)
                if not arrived:
                    raise EOFError
                self._received += self._wire.receive(arrived)
        return self._received.popleft()

    async def expect(self, kind: type[M], request: int) -> M:
        """The next message, which must be a ``kind`` for ``request``."""
        received = await self.receive()
        assert isinstance(received.message, kind), received
        assert received.request == request
        return received.message

    async def ask(self, message: WireMessage, request: int, kind: type[M]) -> M:
        await self.send(message, request)
        return await self.expect(kind, request)

    async def do(self, verb: str, **arguments: Any) -> dict[str, Any]:
        """The answer to ``verb``."""
        return dict((await self.ask(OperationRequest(verb, arguments), 99, OperationReply)).answer)

    async def expect_error(self, code: str, request: int) -> Error:
        error = await self.expect(Error, request)
        assert error.code == code, error
        return error

    async def expect_end(self) -> None:
        try:
            received = await self.receive()
        except EOFError:
            return
        raise AssertionError(f"expected the end, got {received}")

    async def is_served(self, request: int = 999) -> bool:
        """Whether the connection still answers, and sends nothing else before."""
        return isinstance(await self.ask(Ping(), request, Pong), Pong)

    async def publish(self, encoded: bytes, request: int, kind: type[M]) -> M:
        return await self.ask(Publish(encoded), request, kind)

    async def subscribe(
        self,
        *filters: str,
        start: Start = FIRST,
        request: int = 7,
        messages: int = PLENTY,
        size: int = PLENTY,
    ) -> Reader:
        await self.send(Subscribe(filters or (">",), start, messages, size), request)
        subscribed = await self.expect(Subscribed, request)
        return Reader(self, request, subscribed)


@dataclass
class Reader:
    """A subscription. It checks at every push that no seq is missing."""

    client: Client
    request: int
    subscribed: Subscribed
    through: int = -1

    def __post_init__(self) -> None:
        self.through = self.subscribed.next_seq - 1

    async def push(self) -> Push:
        push = await self.client.expect(Push, self.request)
        assert push.prev == self.through, f"a push behind {push.prev}, the last one ended at {self.through}"
        self.through = push.through
        return push

    def messages_in(self, push: Push) -> list[LogMessage]:
        """The messages of ``push`` that the subscriber sees: not those before its start in the first run."""
        decoded = [
            message
            for item in push.items
            for message in decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)
        ]
        return [message for message in decoded if message.seq > push.prev]

    async def messages(self, count: int) -> list[LogMessage]:
        """The next ``count`` messages, no more and no fewer."""
        found: list[LogMessage] = []
        while len(found) < count:
            found += self.messages_in(await self.push())
        assert len(found) == count
        return found

    async def until(self, seq: int) -> list[LogMessage]:
        """All messages up to ``seq``."""
        found: list[LogMessage] = []
        while self.through < seq:
            found += self.messages_in(await self.push())
        return found

    async def give(self, messages: int, size: int) -> None:
        await self.client.send(Credit(messages, size), self.request)


class Sessions:
    """Runs a session for each client that a test connects."""

    def __init__(self, nursery: trio.Nursery, service: LogService, limits: Limits) -> None:
        self.nursery = nursery
        poller = Poller()  # serves the connections that are sockets
        self.context = StoredContext(
            service, Authenticator(service, CLUSTER, is_open=True), NODE, CLUSTER, limits, poller
        )
        for part in (self.context.notifier, self.context.hub, poller):
            nursery.start_soon(part.run)
        self.ended = 0
        self._one_ended = trio.Event()
        self._streams: list[trio.abc.Stream] = []

    pair = staticmethod(memory_pair)
    """Makes both ends of a connection."""

    async def _serve(self, stream: trio.abc.Stream, scope: trio.CancelScope) -> None:
        with scope:
            await serve_session(stream, self.context)
        self.ended += 1
        self._one_ended.set()
        self._one_ended = trio.Event()

    def connect(self, *, lockstep: bool = False, scope: trio.CancelScope | None = None) -> Client:
        """A connection that has sent nothing yet. With ``lockstep`` there is no buffer between the two sides."""
        pair = trio.testing.lockstep_stream_pair() if lockstep else self.pair()
        self.nursery.start_soon(self._serve, pair[0], scope or trio.CancelScope())
        self._streams.append(pair[1])
        return Client(pair[1])

    async def hang_up(self) -> None:
        """Closes all clients, so that no session has to wait for one."""
        for stream in self._streams:
            await trio.aclose_forcefully(stream)

    async def client(self, *, lockstep: bool = False, scope: trio.CancelScope | None = None) -> Client:
        """A connection that has had its welcome."""
        client = self.connect(lockstep=lockstep, scope=scope)
        await client.hello()
        return client

    async def wait_ended(self, count: int = 1) -> None:
        """Returns when ``count`` sessions have ended."""
        with trio.fail_after(WAIT_S_MAX):
            while self.ended < count:
                await self._one_ended.wait()


@asynccontextmanager
async def open_sessions(
    service: MemoryLogService | None = None, *, limits: Limits | None = None
) -> AsyncIterator[Sessions]:
    """Sessions on ``service``. None of them may end with an exception."""
    async with trio.open_nursery() as nursery:
        at = Sessions(nursery, service or MemoryLogService(), limits or Limits())
        try:
            yield at
        finally:
            with trio.CancelScope(shield=True):
                await at.hang_up()
        nursery.cancel_scope.cancel()
