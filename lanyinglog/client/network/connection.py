"""One connection to one node: TCP, TLS, handshake and framing. It knows nothing of leaders or log positions.

This is the only client module that opens connections. One task at a time may send, one may receive, and one may `ping`.
Every way in which a connection can end raises `ConnectionLost`; the caller decides what that means.
"""

from __future__ import annotations

import asyncio
import math
import os
import select
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Protocol, TypeVar
from weakref import WeakSet

import anyio
from anyio.abc import ByteStream, SocketAttribute

from lanyinglog.client.eventloop import after_fork, clock, is_asyncio, notice_fork
from lanyinglog.client.network.asyncio_reader import AsyncioReader
from lanyinglog.client.network.failures import ConnectionLost, FailureKind, kind_of
from lanyinglog.client.network.link_quality import PROVEN_BYTES, Link, TransferMeter
from lanyinglog.client.timing import Timing
from lanyinglog.errors import ProtocolError, UnsupportedVersion
from lanyinglog.net.address import Address
from lanyinglog.net.dialler import dial
from lanyinglog.net.reset import reset_on_close
from lanyinglog.net.tls.context import CLOSED_SILENTLY, LEFT, NO_TLS, NewestFiles, why_broken
from lanyinglog.net.tls.session import TlsSession
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import FEATURES, WireMessage
from lanyinglog.wire.connection import Connection, ConnectionRole, Received
from lanyinglog.wire.frames import REQUEST_MAX
from lanyinglog.wire.replies import Acked, Error, RoutesChanged, StatusReply, Welcome
from lanyinglog.wire.requests import Hello, Ping, Publish, Status, encode_padded_ping, encode_publish

RECEIVE_BYTES = 1 << 18
"""The read size, large enough to take a full push in a few reads."""
SEND_BYTES = 1 << 16
"""The initial chunk size for large frames. Each chunk written shows that the node is alive, even on a slow network."""
SEND_BYTES_MAX = 1 << 18
"""The chunk size on fast connections, where each chunk costs an event loop iteration. The kernel's buffer accepts the
first chunks at once even on a slow network.
"""
PACKET_BYTES = 1_400
"""To lose a connection with no more than this unconfirmed says nothing about its link."""
QUICK_S = 0.05
"""The chunk size doubles after a chunk that took at most this long."""
_ENDS = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)
"""The exceptions that mean a stream has ended."""
_HAS_DESCRIPTORS = hasattr(os, "writev")
"""On Windows a socket is no file descriptor, so the paths that bypass anyio's stream are off."""
_CERTIFICATE_HAS_EXPIRED = 10  # OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED
T = TypeVar("T")
OnOverdue = Callable[[ConnectionLost, bool], None]
"""Gets the timeout of a step of connecting, and whether the server has accepted the connection."""
_features = list(FEATURES)


@contextmanager
def using_reserve() -> Iterator[None]:
    """Inside, all new connections of this process may take a full node's reserve. For ``status`` and ``doctor``."""
    _features.append(Hello.RESERVE)
    try:
        yield
    finally:
        _features.remove(Hello.RESERVE)


class Channel(Protocol):
    """What a question needs of a connection: a `NodeConnection`, or a `multiplexer.Multiplexer` that shares one."""

    address: Address
    welcome: Welcome

    async def ask(self, message: WireMessage) -> WireMessage: ...

    async def within(self, problem: str, seconds: float, step: Callable[[], Awaitable[T]]) -> T: ...


class NodeConnection:
    """A connection that has completed its handshake. Create it with `open`, and close it with `aclose`."""

    def __init__(self, address: Address, stream: ByteStream, socket: Any = None, link: Link | None = None) -> None:
        self.address = address
        self.link = link or Link(anyio.current_time)
        self.welcome: Welcome
        self.routes_changed = False
        """Whether the node has announced other routes than those of its welcome."""
        self.on_routes: Callable[[int], None] = lambda _: None
        """Called with the version of each such announcement of routes."""
        self._now = clock()
        self.heard_at = self._now()
        """When the node last showed that it is alive, on the event loop's clock."""
        self.on_heard: Callable[[], None] | None = None
        self.greeting_s = 0.0
        """How long after the hello the welcome came."""
        self.silent_at: float | None = None
        """Since when the node counts as silent, according to the connection's `watcher`."""
        self.proven_after = math.inf
        """For a spare that has never been silent: from when an acknowledgement shows that replacing has helped."""
        self.unconfirmed_bytes = 0
        """What was sent and had no reply when that watcher ended."""
        self._opened_at = self._counted_at = self.heard_at
        self._carried_bytes = 0  # in both directions, since `_counted_at`
        self._meter: TransferMeter | None = None  # exists while each read ends inside a frame
        self._limits: set[anyio.CancelScope] = set()  # of `within`
        self._status_request: tuple[int, Callable[[Mapping[str, object]], None]] | None = None
        self._is_lost = False
        self._stream = stream
        self._socket = socket  # the stream's raw socket, if any
        self._tls: TlsSession | None = None  # with TLS
        self._reader: AsyncioReader | None = None  # under asyncio
        self._receive: Callable[[int], Awaitable[bytes]] = stream.receive
        self._ends: tuple[type[Exception], ...] = _ENDS
        if socket is not None and not is_asyncio():
            from lanyinglog.net import sockets

            self._receive, self._ends = sockets.reader_of(socket), (*_ENDS, *sockets.ENDS)
        elif socket is not None and isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop):
            with suppress(OSError):  # without a spare descriptor, fall back to anyio's reads
                self._reader = AsyncioReader(socket, RECEIVE_BYTES)
                self._receive = self._reader.receive
        self._protocol = Connection(ConnectionRole.CLIENT)
        self._last_request = 0
        self._chunk_bytes = SEND_BYTES
        self._half_sent = False
        self._ping_written: anyio.Event | None = None  # exists while a ping is being written
        self._unread: list[Received] = []  # what arrived together with a reply, after it
        self._unwritten = b""  # the unwritten wire bytes of a frame that `send_now` started
        self._ended: str | None = None  # why the connection can no longer send
        self._closing_kind: FailureKind | None = None  # of the node's closing error, once that has arrived
        self._greeted = False
        if socket is not None:
            notice_fork()
            _with_sockets.add(self)

    @classmethod
    async def open(
        cls,
        address: Address,
        timing: Timing,
        tls: ssl.SSLContext | None = None,
        link: Link | None = None,
        waits_for_dns: bool = False,
        *,
        log: str | None = None,
        on_overdue: OnOverdue | None = None,
    ) -> NodeConnection:
        """Connects to ``address``, over TLS if ``tls`` is given, and for ``log`` unless that is the port's own.

        The connection tells ``link`` what it learns. `net.dialler.dial` explains ``waits_for_dns``.

        Raises `ConnectionLost` if a step fails or exceeds ``timing.connect_s``, and `UnsupportedVersion` if the node is
        too old, or shares no protocol version with the client. With ``on_overdue``, a step that exceeds its time
        reports that there instead, and goes on for ``timing.stall_s``.
        """
        stream = await _open_stream(address, timing, waits_for_dns, on_overdue)
        socket = None
        if _HAS_DESCRIPTORS:
            socket = stream.extra(SocketAttribute.raw_socket, None)
        conn = cls(address, stream, socket, link)
        try:
            if tls is not None:
                problem = f"{address} did not answer the TLS handshake"
                await _handshake_step(problem, timing, on_overdue, partial(conn._begin_tls, tls))
            proof = tls.proof if isinstance(tls, NewestFiles) else None
            greet = partial(conn._greet, log, proof)
            conn.welcome = await _handshake_step(f"{address} did not answer", timing, on_overdue, greet)
        except BaseException:
            await conn.aclose()
            raise
        return conn

    @property
    def certificate_ends(self) -> float | None:
        """When the node's certificate expires, in seconds since the epoch. None without TLS."""
        shown = self._tls and self._tls.certificate
        if not shown:
            return None
        return ssl.cert_time_to_seconds(shown["notAfter"])

    async def _begin_tls(self, context: ssl.SSLContext) -> None:
        failures: tuple[type[Exception], ...] = (*self._ends, ValueError)  # `ValueError`: invalid host name
        try:
            session = self._tls = TlsSession(context, to=self.address.host)
            await self._stream.send(session.handshake(None))
            while not session.is_open:
                answer = session.handshake(await self._receive(RECEIVE_BYTES))
                if answer:
                    await self._stream.send(answer)
        except failures as error:
            if isinstance(error, ssl.SSLError | ValueError) and why_broken(error) != LEFT:
                raise _unreachable(self.address, error) from error
            raise ConnectionLost(f"{self.address} ended the connection during the TLS handshake") from error

    def _for_wire(self, data: bytes) -> bytes:
        if self._tls is None:
            return data
        return self._tls.encrypt(data)

    async def _greet(self, log: str | None = None, proof: str | None = None) -> Welcome:
        hello = Hello(client=Hello.PYTHON_CLIENT, features=tuple(_features), log=log, proof=proof)
        asked_at = self._now()
        await self._send_parts(self._protocol.send_in_parts(hello, 0))
        received: list[Received] = []
        while not received:
            received = await self.receive()
        if self._closing_kind is not None:  # or a pool would replace the connection at once, without a pause
            raise self._ended_error()
        first = received[0].message
        if not isinstance(first, Welcome):
            raise ConnectionLost(f"{self.address} sent no welcome")
        self._greeted = True
        self.greeting_s = self.heard_at - asked_at
        return first

    def new_request(self) -> int:
        """Returns the next request id. Ids wrap around after about 4 billion."""
        self._last_request = self._last_request % REQUEST_MAX + 1
        return self._last_request

    @property
    def may_have_ended(self) -> bool:
        """Whether something has arrived unasked, and is still unread. For a connection on which no reply is due.

        A write that is sent on a connection which the node has closed would have an unknown outcome for no reason.
        """
        if self._closing_kind is not None:
            return True
        if self._status_request is not None:
            return False
        if self._reader is not None and self._reader.has_unread:
            return True
        if self._socket is None or not hasattr(select, "poll"):  # eventlet removes it
            return False
        descriptor = self._socket.fileno()
        if descriptor < 0:
            return True
        arrivals = select.poll()
        arrivals.register(descriptor, select.POLLIN)
        return bool(arrivals.poll(0))

    @property
    def may_send_now(self) -> bool:
        """Whether `send_now` may be called. The protocol forbids sending after the node's closing error."""
        return self._socket is not None and self._ended is None and self._ping_written is None

    def send_now(self, message: Publish, request: int) -> bool:
        """Writes a frame to the socket without waiting. Requires `may_send_now` and no concurrent send.

        Returns False unless all of it was written. The caller must then call `send` with the same arguments to write
        the remainder.
        """
        try:
            self._unwritten = self._for_wire(encode_publish(request, message))
            self._unwritten = self._unwritten[os.write(self._socket.fileno(), self._unwritten) :]
        except OSError:
            return False  # full, broken or closed: `send` handles each case
        return not self._unwritten

    async def send(self, message: WireMessage, request: int) -> None:
        """Sends a whole message. If this is cancelled in the middle, the connection must be closed."""
        if self._ping_written is not None or self._ended is not None:
            await self._wait_writable()
        await self._send_parts(self._protocol.send_in_parts(message, request))

    async def send_together(self, messages: Sequence[tuple[WireMessage, int]]) -> None:
        """Sends several messages, each with its request id, in one write. See `send`."""
        await self.send_encoded([self.encode(message, request) for message, request in messages])

    def encode(self, message: WireMessage, request: int) -> bytes:
        """The frame for `send_encoded`. It is empty if the connection has ended, which that call then reports."""
        if self._ended is not None:
            return b""
        return self._protocol.send(message, request)

    async def send_encoded(self, frames: Sequence[bytes]) -> None:
        await self._wait_writable()
        await self._send_parts([b"".join(frames)])

    async def request_status(self, log: str, on_status: Callable[[Mapping[str, object]], None]) -> None:
        """Asks the node for its status without waiting: `receive` gives the reply to ``on_status``, and not to its
        caller. See `ask_status`.
        """
        request = self.new_request()
        self._status_request = request, on_status
        await self.send(Status(log), request)

    async def send_padded_ping(self, request: int, size: int) -> None:
        """Sends a ping with ``size`` bytes of padding. The padding is random, so that no link compresses it."""
        await self._wait_writable()
        await self._send_parts([encode_padded_ping(request, os.urandom(size))])

    async def _wait_writable(self) -> None:
        while self._ping_written is not None:
            await self._ping_written.wait()
        if self._ended is not None:
            raise self._ended_error()  # the receiving task has noticed first

    def _ended_error(self) -> ConnectionLost:
        """The error for a connection that has ended."""
        assert self._ended is not None
        return ConnectionLost(self._ended, self._closing_kind or FailureKind.CLOSED)

    async def _send_parts(self, parts: Sequence[bytes | memoryview]) -> None:
        if self._half_sent:
            raise ConnectionLost(f"a frame to {self.address} was only partly sent")
        self._half_sent = True
        unwritten, self._unwritten = self._unwritten, b""
        size = sum(map(len, parts))
        self._carried_bytes += size
        try:
            if unwritten or size <= SEND_BYTES:
                await self._stream.send(unwritten or self._for_wire(b"".join(parts)))
            else:
                await self._send_in_chunks(*parts)
        except _ENDS as error:
            self._is_lost = True
            raise ConnectionLost(f"the connection to {self.address} broke: {error}") from error
        self._half_sent = False

    async def _send_in_chunks(self, *parts: bytes | memoryview) -> None:
        """Sends ``parts`` in chunks. Only the last part is large, and only its first chunk is copied."""
        rest = memoryview(parts[-1])
        chunk: bytes | memoryview = b"".join((*parts[:-1], rest[:SEND_BYTES]))
        rest = rest[SEND_BYTES:]
        while chunk:
            began = self._now()
            await self._stream.send(self._for_wire(chunk))  # type: ignore[arg-type]  # any buffer will do
            self.heard_at = self._now()
            quick = self.heard_at - began <= QUICK_S
            if quick:
                self._chunk_bytes = min(2 * self._chunk_bytes, SEND_BYTES_MAX)
            else:
                self._chunk_bytes = SEND_BYTES
            chunk, rest = rest[: self._chunk_bytes], rest[self._chunk_bytes :]

    async def receive(self) -> list[Received]:
        """Waits for bytes and returns the messages that they complete, possibly none. Cancel-safe.

        It raises the node's closing error only when it has returned all messages before that.
        """
        if self._unread:
            messages, self._unread = self._unread, []
            return messages
        if self._closing_kind is not None:
            raise self._ended_error()
        waits_since = 0.0 if self._meter is None else self._now()
        try:
            session = self._tls
            if session is not None and session.has_ended:
                raise anyio.EndOfStream
            received = await self._receive(RECEIVE_BYTES)
            if not received:
                raise anyio.EndOfStream
            size = len(received)
            if session is not None:
                received = session.decrypt(received)
        except self._ends as error:
            self._is_lost = True
            if not self._greeted:
                why = f"{self.address} closed the connection {CLOSED_SILENTLY}"
                raise ConnectionLost(why, FailureKind.NO_WELCOME) from error
            raise ConnectionLost(self._ended or f"{self.address} closed the connection") from error
        self.heard_at = self._now()
        if self.on_heard is not None:
            self.on_heard()
        try:
            messages = list(self._protocol.receive(received))
        except ProtocolError as error:
            if isinstance(error, UnsupportedVersion) and not self._greeted:
                raise
            self._ended = f"{self.address} violated the protocol: {error.message}"
            raise ConnectionLost(self._ended) from error
        self._measure(size, self.heard_at - waits_since, is_whole=bool(messages) and not self._protocol.inside_frame)
        if self.heard_at > self.proven_after and any(isinstance(message, Acked) for _, message in messages):
            self.proven_after = math.inf
            self.link.replacements.reset()
        for request, message in messages:
            if request == 0 and isinstance(message, Error):  # the node's reason for closing the connection
                if message.code == UnsupportedVersion.code and not self._greeted:
                    raise message.exception()
                self._ended = f"{self.address} closed the connection: {message.message}"
                self._closing_kind = kind_of(message.exception())
                messages = messages[:-1]  # the protocol allows nothing after it
                if not messages:
                    raise self._ended_error()
            if request == 0 and isinstance(message, RoutesChanged):
                self.routes_changed = True
                self.on_routes(message.version)
                messages = [other for other in messages if other.message is not message]
        if self._status_request is not None:
            return self._without_status(messages, *self._status_request)
        return messages

    def _without_status(
        self, messages: list[Received], status_request: int, on_status: Callable[[Mapping[str, object]], None]
    ) -> list[Received]:
        others = []
        for received in messages:
            if received.request != status_request:
                others.append(received)
                continue
            self._status_request = None
            if isinstance(received.message, StatusReply):
                on_status(received.message.status)
        return others

    def _measure(self, size: int, waited_s: float, *, is_whole: bool) -> None:
        """Records a read of ``size`` bytes, to measure the link. Only one that continues a frame shows the rate of the
        link: the node had sent those bytes.
        """
        if is_whole:
            self._meter = None
        elif self._meter is None:
            self._meter = TransferMeter()
        else:
            self.extend_limits(waited_s)
            if self._meter.add(size, waited_s):
                self.link.note_trickle(self._meter.bytes_s)
        self._carried_bytes += size
        if self._carried_bytes >= PROVEN_BYTES and is_whole:
            self.link.note_carried(self._carried_bytes, self.heard_at - self._counted_at)
            self._carried_bytes, self._counted_at = 0, self.heard_at

    @property
    def is_inside_frame(self) -> bool:
        """Whether only a part of a frame has arrived, so that the next read waits for the link and not for the node."""
        return self._meter is not None

    @property
    def is_trickling(self) -> bool:
        """Whether a frame is arriving, and slowly."""
        return self._meter is not None and self._meter.is_slow

    async def within(self, problem: str, seconds: float, step: Callable[[], Awaitable[T]]) -> T:
        """Awaits ``step``, an exchange on this connection, and raises `ConnectionLost` with ``problem`` if it takes too
        long.

        Unlike in `in_time`, ``seconds`` are only the node's, and the link's time is added.
        """
        link_s = 2 * (self.greeting_s + self.link.queue_s)
        with anyio.move_on_after(seconds + link_s) as limit:
            self._limits.add(limit)
            try:
                return await step()
            finally:
                self._limits.remove(limit)
        raise _overdue(problem, seconds)

    def extend_limits(self, seconds: float) -> None:
        """Gives each running `within` more time, because the link and not the node may have taken ``seconds``."""
        for limit in self._limits:
            limit.deadline += seconds

    async def ask(self, message: WireMessage, *, request: int = 0) -> WireMessage:
        """Sends a request, with a new id by default, and returns its first reply. Nothing else may use the connection.

        It has no timeout. An error reply is raised as a `LanyingError`.
        """
        request = request or self.new_request()
        await self.send(message, request)
        reply = await self._first_reply(request)
        if isinstance(reply, Error):
            raise reply.exception()
        return reply

    async def _first_reply(self, request: int) -> WireMessage:
        while True:
            received = await self.receive()
            for index, (other, reply) in enumerate(received):
                if other == request:
                    self._unread = received[index + 1 :]
                    return reply

    async def ping(self) -> bool:
        """Sends a ping. Returns False instead if another frame is being written."""
        if self._half_sent or self._unwritten or self._ended is not None:
            return False
        self._ping_written = written = anyio.Event()
        try:
            with suppress(ConnectionLost):  # the receiver sees a loss too
                await self._send_parts(self._protocol.send_in_parts(Ping(), self.new_request()))
        finally:
            self._ping_written = None
            written.set()
        return True

    async def aclose(self) -> None:
        is_silent = self.silent_at is not None
        is_uploading = self.unconfirmed_bytes > PACKET_BYTES
        is_lost = self._greeted and (self._is_lost or is_silent)
        if is_lost and (self.is_inside_frame or is_uploading):
            self.link.note_break(self._opened_at)
        if is_silent and is_uploading and self._socket is not None:
            reset_on_close(self._socket)  # or its batches would take a slow link from the next connection
        if self._reader is not None:
            self._reader.close()
        await anyio.aclose_forcefully(self._stream)


_with_sockets: WeakSet[NodeConnection] = WeakSet()


def _drop_inherited_sockets() -> None:
    """Closes the sockets that a forked child inherits, which would otherwise hide the parent's death from the nodes.

    The descriptors are redirected to /dev/null, because socket objects still own their numbers.
    """
    for conn in list(_with_sockets):
        of_socket = conn._socket.fileno()
        of_reader = -1 if conn._reader is None else conn._reader.fileno()
        descriptors = [of_socket, of_reader]
        with suppress(OSError), open(os.devnull, "rb") as null:
            for descriptor in descriptors:
                if descriptor >= 0:
                    os.dup2(null.fileno(), descriptor, inheritable=False)
    _with_sockets.clear()


after_fork(_drop_inherited_sockets)


async def _open_stream(
    address: Address, timing: Timing, waits_for_dns: bool, on_overdue: OnOverdue | None = None
) -> ByteStream:
    """Connects to the first of the host's addresses that answers. anyio sets TCP_NODELAY on both event loops."""

    async def connect(ip: str, port: int) -> ByteStream:
        async with AsyncExitStack() as unless_returned:

            async def step() -> ByteStream:
                stream = await anyio.connect_tcp(ip, port)
                unless_returned.push_async_callback(anyio.aclose_forcefully, stream)
                return stream

            stream = await _handshake_step(f"{address} did not answer", timing, on_overdue, step, is_accepted=False)
            unless_returned.pop_all()
        return stream

    try:
        return await dial(address, connect, lookup_s=timing.lookup_s, waits_for_dns=waits_for_dns)
    except (OSError, ValueError) as error:  # `ValueError` for an invalid host name
        raise _unreachable(address, error) from error


async def in_time(problem: str, seconds: float, step: Callable[[], Awaitable[T]]) -> T:
    """Awaits ``step``. Raises `ConnectionLost` with ``problem`` if it takes longer than ``seconds``."""
    with anyio.move_on_after(seconds):
        return await step()
    raise _overdue(problem, seconds)


async def _handshake_step(
    problem: str,
    timing: Timing,
    on_overdue: OnOverdue | None,
    step: Callable[[], Awaitable[T]],
    *,
    is_accepted: bool = True,
) -> T:
    if on_overdue is None:
        return await in_time(problem, timing.connect_s, step)

    async def report_delay() -> None:
        await anyio.sleep(timing.connect_s)
        on_overdue(_overdue(problem, timing.connect_s), is_accepted)
        await anyio.sleep(timing.stall_s)
        raise _overdue(problem, timing.connect_s + timing.stall_s)

    result: T = await race(step, report_delay)
    return result


def _overdue(problem: str, seconds: float) -> ConnectionLost:
    return ConnectionLost(f"{problem} within {seconds:g} s", FailureKind.TIMEOUT)


def _unreachable(address: Address, error: Exception) -> ConnectionLost:
    why = why_broken(error)
    kind = FailureKind.UNREACHABLE
    if isinstance(error, ssl.SSLCertVerificationError):
        kind = FailureKind.UNTRUSTED_CERTIFICATE
        if error.verify_code == _CERTIFICATE_HAS_EXPIRED:
            kind = FailureKind.EXPIRED_CERTIFICATE
    elif why == NO_TLS:
        kind = FailureKind.NO_TLS
    return ConnectionLost(f"{address} can't be reached: {why}", kind)


async def ask_status(conn: Channel, log: str) -> dict[str, object]:
    """The node's view of ``log`` (`log.reader.LogReader.status`)."""
    reply = await conn.ask(Status(log))
    if not isinstance(reply, StatusReply):
        raise ConnectionLost(f"{conn.address} answered a status request with {reply.NAME}")
    return dict(reply.status)
