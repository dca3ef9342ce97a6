"""The state machine of one client connection, for both sides: bytes in, messages out. No I/O.

`Connection.receive` takes bytes from a socket and yields messages. `Connection.send` takes a message, and returns the
bytes to send. Both follow `TRANSITIONS`, so neither side can send or accept a message out of order. Sessions, clients
and fuzzers use this same class.

It does not track open requests, credit or seqs. That is up to its users.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Any, NamedTuple

from lanyinglog.errors import ProtocolError, UnsupportedVersion
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import CLIENT_MESSAGES, NODE_MESSAGES, from_frame, to_parts
from lanyinglog.wire.frames import Frame, FrameDecoder
from lanyinglog.wire.replies import FRAME_BYTES_MAX, Error, Welcome, decode_acked
from lanyinglog.wire.requests import HELLO_BYTES_MAX, PROTOCOL_VERSION, Hello, Publish
from lanyinglog.wire.tables import LINEARIZABLE_FEATURE


class ConnectionRole(Enum):
    CLIENT = "client"
    NODE = "node"

    @property
    def other(self) -> ConnectionRole:
        return ConnectionRole.NODE if self is ConnectionRole.CLIENT else ConnectionRole.CLIENT


class ConnectionState(Enum):
    """The state of a connection. Both sides go through the same states."""

    NEW = "waiting for hello"
    GREETED = "waiting for welcome"
    OPEN = "open"
    BROKEN = "broken by the other side"
    CLOSED = "closed"


_REQUESTS = [cls for cls in CLIENT_MESSAGES if cls is not Hello]
_REPLIES = [cls for cls in NODE_MESSAGES if cls is not Welcome]

TRANSITIONS: dict[tuple[ConnectionState, ConnectionRole, type[WireMessage]], ConnectionState] = {
    (ConnectionState.NEW, ConnectionRole.CLIENT, Hello): ConnectionState.GREETED,
    (ConnectionState.GREETED, ConnectionRole.NODE, Welcome): ConnectionState.OPEN,
    **{(ConnectionState.OPEN, ConnectionRole.CLIENT, cls): ConnectionState.OPEN for cls in _REQUESTS},
    **{(ConnectionState.OPEN, ConnectionRole.NODE, cls): ConnectionState.OPEN for cls in _REPLIES},
}
"""(state, sender, message) -> next state.

Everything else is forbidden, with one exception: in any state but CLOSED, the node may send an error with request id 0,
which leads to CLOSED.
"""


_USUAL: dict[ConnectionRole, frozenset[type[WireMessage]]] = {
    speaker: frozenset(
        cls
        for (state, sender, cls), after in TRANSITIONS.items()
        if sender is speaker and state is after is ConnectionState.OPEN and cls is not Error
    )
    for speaker in ConnectionRole
}
"""Messages that each side may send on an open connection without changing its state.

Nearly all messages are of this kind, so they are looked up first.
"""


class Received(NamedTuple):
    request: int
    message: WireMessage


class Connection:
    """One side (``role``) of a connection.

    ``frame_bytes_max`` limits what is accepted and buffered. ``version`` is None until both sides have agreed on one.
    """

    def __init__(
        self,
        role: ConnectionRole,
        *,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        version_min: int = PROTOCOL_VERSION,
        version_max: int = PROTOCOL_VERSION,
    ) -> None:
        self.role = role
        self.state = ConnectionState.NEW
        self.version: int | None = None
        self.features: tuple[str, ...] = ()
        """The optional features that the other side supports."""
        self._usual = _USUAL[role.other]
        self._usually_sent = _USUAL[role]
        self._last_publish: tuple[dict[str, Any] | None, str] = (None, "")  # its header and its log
        self._versions = (version_min, version_max)
        self._frame_bytes_max = frame_bytes_max
        # An unauthenticated client can make a node buffer only a hello. A client trusts the node that it chose.
        first_bytes_max = HELLO_BYTES_MAX if role is ConnectionRole.NODE else frame_bytes_max
        self._decoder = FrameDecoder(frame_bytes_max=min(first_bytes_max, frame_bytes_max))

    @property
    def inside_frame(self) -> bool:
        return self._decoder.buffered_bytes > 0

    @property
    def unfinished_bytes(self) -> int:
        return self._decoder.buffered_bytes

    def send(self, message: WireMessage, request: int) -> bytes:
        """Encodes ``message``. Raises `AssertionError` if the state forbids it, which is a bug in the caller."""
        return b"".join(self.send_in_parts(message, request))

    def send_in_parts(self, message: WireMessage, request: int) -> Sequence[bytes | memoryview]:
        """Encodes ``message`` as `send` does, but returns uncopied parts. Raises `UnsupportedVersion` if the other side
        lacks the feature.
        """
        state = self.state
        if state is not ConnectionState.OPEN or type(message) not in self._usually_sent:
            after = self._next_state(self.role, message, request)
            if after is None:
                raise AssertionError(f"the {self.role.value} may not send {message.NAME} while {state.value}")
            state = after
        if message.FEATURE is not None and message.FEATURE not in self.features:
            raise UnsupportedVersion(f"the {self.role.other.value} is of a version without the frame {message.NAME!r}")
        self.state = state
        return to_parts(message, request)

    def repeated_publish(self, data: bytes) -> tuple[int, bytes, str] | None:
        """Fast path for a publish with the same header as the previous one, since small producers send little else.

        Returns the request id, batch and log if ``data`` is exactly one such frame. Otherwise it returns None and
        changes nothing, and ``data`` must be passed to `receive`.
        """
        if self.state is not ConnectionState.OPEN:
            return None
        header, log = self._last_publish
        found = self._decoder.repeated(data, Publish.KIND, header)
        return (*found, log) if found is not None and found[0] else None

    def receive(self, data: bytes | bytearray | memoryview) -> Iterator[Received]:
        """Yields the messages that ``data`` completes, in order. Consume all of them before the next call.

        Raises `ProtocolError` after yielding the messages before the fault. From then on nothing is received, and a
        node may only send the `Error` about it, with request id 0.
        """
        if self.state in (ConnectionState.BROKEN, ConnectionState.CLOSED):
            raise ProtocolError(f"{len(data)} bytes from the {self.role.other.value} on a connection that has ended")
        if (
            self.state is ConnectionState.OPEN
            and self.role is ConnectionRole.CLIENT
            and not self._decoder.buffered_bytes
        ):
            ack = decode_acked(data)
            if ack is not None and ack[0]:
                return iter((Received(*ack),))
        self._decoder.feed(data)
        return self._messages()

    def _messages(self) -> Iterator[Received]:
        try:
            while (frame := self._decoder.next_frame()) is not None:
                message = self._publish_like_the_last(frame) or from_frame(frame)
                if self.state is not ConnectionState.OPEN or type(message) not in self._usual:
                    self._accept(message, frame.request)
                yield Received(frame.request, message)
        except ProtocolError as error:
            is_first = self.state is ConnectionState.NEW and not isinstance(error, UnsupportedVersion)
            self.state = ConnectionState.BROKEN
            if is_first:
                raise ProtocolError(f"the first frame is not a hello of this protocol: {error.message}") from error
            raise

    def _publish_like_the_last(self, frame: Frame) -> Publish | None:
        """Decodes a publish, and validates its header only if it differs from the previous one. None for others."""
        if frame.kind != Publish.KIND or not frame.request:
            return None
        last_header, log = self._last_publish
        if frame.header is not last_header:
            publish = from_frame(frame)
            assert isinstance(publish, Publish)
            if publish.idempotency_key is None and publish.alias is None:  # the fast paths know only the log
                self._last_publish = frame.header, publish.log
            return publish
        return Publish(frame.body, log)

    def _accept(self, message: WireMessage, request: int) -> None:
        sender = self.role.other
        state = self._next_state(sender, message, request)
        if state is None:
            raise ProtocolError(f"the {sender.value} sent {message.NAME} while {self.state.value}")
        if isinstance(message, Hello | Welcome):
            self.features = message.features
        if isinstance(message, Hello):
            self._negotiate(message)
            self._decoder.frame_bytes_max = self._frame_bytes_max
        elif isinstance(message, Welcome):
            self._accept_welcome(message)
        self.state = state

    def _accept_welcome(self, welcome: Welcome) -> None:
        """Adopts the version that the server chose. Raises `UnsupportedVersion` if this side can't use that server."""
        low, high = self._versions
        if not low <= welcome.version <= high:
            raise UnsupportedVersion(f"the node chose version {welcome.version}, but {low} to {high} were offered")
        # A welcome names no release. A server with this feature has all earlier ones, so no caller tests for those.
        if LINEARIZABLE_FEATURE not in welcome.features:
            raise UnsupportedVersion("the server is too old for this client: upgrade the nodes and edges first")
        self.version = welcome.version

    def _negotiate(self, hello: Hello) -> None:
        low, high = self._versions
        version = min(high, hello.version_max)
        if version < max(low, hello.version_min):
            raise UnsupportedVersion(
                f"the client speaks versions {hello.version_min} to {hello.version_max}, but this node {low} to {high}"
            )
        self.version = version

    def _next_state(self, sender: ConnectionRole, message: WireMessage, request: int) -> ConnectionState | None:
        if isinstance(message, Error) and request == 0:
            may_close = sender is ConnectionRole.NODE and self.state is not ConnectionState.CLOSED
            return ConnectionState.CLOSED if may_close else None
        return TRANSITIONS.get((self.state, sender, type(message)))
