"""What the handler of a request may use of its connection."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

from lanyinglog.access.rights import Rights
from lanyinglog.errors import LanyingError
from lanyinglog.format.lineage import Lineage
from lanyinglog.session.context import ServerContext
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection
from lanyinglog.wire.fetch import TransactFetched
from lanyinglog.wire.groups import Transact
from lanyinglog.wire.requests import Delay

Wait = Callable[[], Awaitable[object]]
Answer = Callable[["ClientSession", Any], Awaitable[WireMessage]]
"""Returns the reply to a request that may have to wait for other nodes."""


class SessionPart:
    """What a handler keeps for one connection. Most connections need few parts, so each is created on first use."""

    def __init__(self, session: ClientSession) -> None:
        self.session = session

    def is_open(self, request: int) -> bool:
        """Whether this part serves a stream of replies under this request id."""
        return False

    def cancel(self, request: int) -> None:
        """Ends the stream of replies under ``request``, from which the client has unsubscribed. It is one that
        `is_open`.
        """

    def on_ping(self) -> None:
        """Is called at each ping, with which the client shows that it is alive."""

    def close(self) -> None:
        """Releases what this part holds. It is called when the connection's tasks have ended."""


PartT = TypeVar("PartT", bound=SessionPart)


class Upstream(Protocol):
    """A connection to the leader, to which some of the client's requests are passed on."""

    @property
    def has_capacity(self) -> bool: ...

    async def wait_capacity(self) -> None: ...

    def put(self, message: WireMessage, request: int) -> None: ...


class ClientSession(Protocol):
    """One client's connection, as a handler sees it. `session.connection.Session` implements it."""

    context: ServerContext
    client: ClientInfo
    rights: Rights
    """What the client may do. A client with full rights has the object `ALL`, and its requests are not checked."""
    rights_watch: int
    """The handle of `Authenticator.watch`, or 0 if the rights can't change."""
    wire: Connection
    send_queue: SendQueue
    announced_eras: Lineage
    """The eras of the log that the client has been told of."""
    upstream: Upstream | None
    parts: dict[type[SessionPart], SessionPart]

    def part(self, kind: type[PartT]) -> PartT:
        """Returns this connection's part of that ``kind``, and creates it on first use."""

    def reply(self, message: WireMessage, request: int) -> None: ...

    def reject(self, error: LanyingError, request: int) -> None:
        """Replies with ``error``. A handler that has no task of its own raises it instead."""

    def fail(self, error: LanyingError) -> None:
        """Ends the connection."""

    def end_rights(self, error: LanyingError) -> None:
        """Ends the connection, because the client's rights have changed. An administrator first gets its replies."""

    def start_task(self, task: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Starts a task that ends with the connection. An error in the task ends only this connection."""

    def answer_in_task(self, request: int, asked: WireMessage, answer: Answer) -> None:
        """Replies with the result of ``answer``, from a task. Raises `Busy` if the connection has too many of those."""

    def checked_batch(self, asked: Transact | TransactFetched | Delay) -> bytes:
        """Checks the batch of a request for `answer_in_task`, and returns it with its owner."""
