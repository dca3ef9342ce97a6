"""A peer's connection to a node's client port, or to the `relay` of its parent process.

`NodeLink` is one connection, `Silence` notices that its node has stopped answering, and `keep_connected` replaces it.
Callers supply the address, the timeouts, and what becomes of unanswered requests (docs/internals/edges.md).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

import trio

from lanyinglog.errors import LanyingError, NoLeader, ProtocolError
from lanyinglog.net import slow_link
from lanyinglog.net.address import Address
from lanyinglog.net.dialler import dial
from lanyinglog.net.peer_proof import peer_proof
from lanyinglog.net.sockets import ENDS, receiver_of, why_broken
from lanyinglog.net.tls.context import CLOSED_SILENTLY, LEFT, NO_TLS, Tls
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection, ConnectionRole, Received
from lanyinglog.wire.feed import PEER_FRAME_BYTES_MAX
from lanyinglog.wire.frames import REQUEST_MAX
from lanyinglog.wire.replies import Error, Welcome
from lanyinglog.wire.requests import DEFAULT_LOG, Hello

OPEN_S_MAX = 3.0
"""The time for name lookup, connection, TLS and hello together."""
RECEIVE_BYTES = 1 << 18


@dataclass(frozen=True, slots=True)
class PeerCredentials:
    """How a process shows that it belongs to the cluster. Nodes log it as ``name``.

    With ``is_slow``, its connections have the limits of `net.slow_link`.
    """

    secret: bytes | None = field(default=None, repr=False)
    tls: Tls | None = None
    name: str = "lanyinglog-peer"
    is_slow: bool = False

    @property
    def patience(self) -> int:
        """The factor for the timeouts of its connections."""
        return slow_link.PATIENCE if self.is_slow else 1

    @property
    def proof(self) -> str:
        return peer_proof(self.secret)


class NodeLink:
    """An open connection. One task at a time may receive, and any may send.

    A broken connection raises `NoLeader`. The error with which a node closes it is raised as it is.
    """

    def __init__(self, address: Address | Path, stream: trio.abc.Stream) -> None:
        self.address = address
        self.welcome: Welcome
        self.patience = 1
        self.reads = 0
        """Counts the reads that brought bytes, for liveness checks."""
        self._stream = stream
        self._receive = receiver_of(stream)
        self._wire = Connection(ConnectionRole.CLIENT, frame_bytes_max=PEER_FRAME_BYTES_MAX)
        self._sending = trio.Lock()
        self._last_request = 0
        self._ended: str | None = None
        self._closed_with: LanyingError | None = None

    @classmethod
    async def open(cls, address: Address | Path, credentials: PeerCredentials, log: str = DEFAULT_LOG) -> NodeLink:
        """Connects to a node that serves ``log``, or to the Unix socket of a relay. Raises a `LanyingError`."""
        stream: trio.abc.Stream | None = None
        try:
            with trio.fail_after(OPEN_S_MAX * credentials.patience):
                if isinstance(address, Path):
                    stream = await trio.open_unix_socket(str(address))
                else:
                    stream = plain = await dial(address, trio.open_tcp_stream)
                    if credentials.tls is not None:
                        stream = await encrypted(plain, credentials.tls.client, to=address.host)
                link = cls(address, stream)
                await link.greet(credentials, log)
            stream = None
            return link
        except (OSError, UnicodeError, trio.TooSlowError, *ENDS) as error:
            why = why_broken(error)
            if stream is not None and isinstance(address, Address):
                why += _other_port(error)
            raise NoLeader(f"{address} can't be reached: {why}") from error
        finally:
            if stream is not None:
                await trio.aclose_forcefully(stream)

    async def greet(self, credentials: PeerCredentials, log: str) -> None:
        """Sends the hello on an open connection, and waits for the node's welcome."""
        self.patience = credentials.patience
        await self.send(Hello(client=credentials.name, log=log, proof=credentials.proof), 0)
        while not (received := await self.receive()):
            pass
        if not isinstance(welcome := received[0].message, Welcome):
            raise ProtocolError(f"{self.address} sent no welcome")
        self.welcome = welcome

    def new_request(self) -> int:
        """The next request id. It is never 0, which stands for the whole connection."""
        self._last_request = self._last_request % REQUEST_MAX + 1
        return self._last_request

    async def ask(self, message: WireMessage, *, within_s: float) -> WireMessage:
        """Sends ``message`` and returns its reply, on a connection that nothing else uses. Raises a `LanyingError`."""
        request = self.new_request()
        with trio.move_on_after(within_s * self.patience):
            await self.send(message, request)
            while not (
                replies := [received.message for received in await self.receive() if received.request == request]
            ):
                pass
            if isinstance(reply := replies[0], Error):
                raise reply.exception()
            return reply
        raise NoLeader(f"{self.address} did not answer within {within_s * self.patience:g} s")

    async def send(self, message: WireMessage, request: int) -> None:
        """Sends a whole message. If this is cancelled in the middle, all later calls raise."""
        await self.send_together([(message, request)])

    async def send_together(self, messages: Sequence[tuple[WireMessage, int]]) -> None:
        """Sends several messages with their request ids in one write. If this is cancelled in the middle, all later
        calls raise.
        """
        try:
            self._sending.acquire_nowait()  # on a busy event loop, a checkpoint would delay a ping by a whole pass
        except trio.WouldBlock:
            await self._sending.acquire()
        try:
            if self._ended is not None:
                raise NoLeader(self._ended)
            frames = b"".join([self._wire.send(*numbered) for numbered in messages])
            try:
                await self._stream.send_all(frames)
            except BaseException as error:
                self._ended = self._ended or f"the connection to {self.address} broke"
                if isinstance(error, ENDS):
                    raise NoLeader(self._ended) from error
                raise
        finally:
            self._sending.release()

    async def receive(self) -> list[Received]:
        """Waits for bytes and returns the messages that they complete, possibly none. Cancel-safe."""
        if self._closed_with is not None:
            raise self._closed_with
        try:
            data = await self._receive(RECEIVE_BYTES)
        except ENDS:
            data = b""
        if not data:
            self._ended = f"{self.address} closed the connection" + ("" if self.reads else f" {CLOSED_SILENTLY}")
            raise NoLeader(self._ended)
        self.reads += 1
        try:
            messages = list(self._wire.receive(data))
        except ProtocolError as error:
            self._ended = f"{self.address} violated the protocol: {error.message}"
            raise
        if messages and messages[-1].request == 0 and isinstance(last := messages[-1].message, Error):
            self._ended = f"{self.address} closed the connection: {last.message}"
            self._closed_with = last.exception()
            return messages[:-1]
        return messages

    async def aclose(self) -> None:
        await trio.aclose_forcefully(self._stream)


class Silence:
    """Times the silence of ``link`` in ticks, so that a pause of this process does not count.

    The limit is ``ticks_max`` times the link's patience.
    """

    def __init__(self, link: NodeLink, ticks_max: int) -> None:
        self._link, self._ticks_max = link, ticks_max * link.patience
        self._ticks, self._reads = 0, link.reads

    def count_tick(self, tick_s: float, *, is_reply_due: bool = True) -> int:
        """Counts a tick, and returns the number of silent ticks in a row. Raises `NoLeader` when that reaches the
        limit.
        """
        is_silent = is_reply_due and self._link.reads == self._reads
        self._ticks = self._ticks + 1 if is_silent else 0
        self._reads = self._link.reads
        if self._ticks >= self._ticks_max:
            raise NoLeader(f"{self._link.address} was silent for {self._ticks * tick_s:g} s")
        return self._ticks


async def keep_connected(
    attempt: Callable[[], Awaitable[None]], recover: Callable[[LanyingError], Awaitable[None]]
) -> NoReturn:
    """Repeats ``attempt``, which opens a connection and uses it, until cancelled.

    If it or one of its tasks raises a `LanyingError`, ``recover`` gets that, and returns when the next attempt is due.
    """
    while True:
        failure = None
        try:
            await attempt()
        except* LanyingError as errors:
            failure = first_of(errors)
        if failure is not None:  # not in the handler, where it would hold up the group's other exceptions
            await recover(failure)


def _other_port(error: BaseException) -> str:
    """The wrong port that would explain ``error`` on a connection that was accepted, as an addition to its text."""
    if isinstance(error, trio.TooSlowError):  # an HTTP server waits for the rest of a request
        return ", though it accepted the connection: it is a web or metrics port and not a client port, or it is frozen"
    if why_broken(error) in (NO_TLS, LEFT):
        return ": it is a web or MQTT port and not a client port, or its node has no certificate"
    return ""


def first_of(errors: BaseException) -> LanyingError:
    """The error that has ended the tasks of a link, out of their exception group."""
    while isinstance(errors, BaseExceptionGroup):
        errors = errors.exceptions[0]
    assert isinstance(errors, LanyingError)
    return errors
