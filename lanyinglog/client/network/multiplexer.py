"""One connection that carries the requests and streams of many callers.

The multiplexer owns reading, writing, request ids and the connection's `watcher`. Its task writes all frames, so no
caller's cancellation cuts one in two. It reads all the time, so a caller that does not wait holds up no other. The
number of callers bounds its queues.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import NamedTuple, NoReturn, TypeVar

from lanyinglog.client.eventloop import Alarm, events
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import SEND_BYTES, NodeConnection
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.client.network.watcher import WatchedServers, Watcher
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Received
from lanyinglog.wire.fetch import Fetch
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Unsubscribe

OnFrame = Callable[[WireMessage | None], None]
"""A callback for a frame, which gets None when the connection ends. For a frame it may raise an error, with which the
connection then ends."""
T = TypeVar("T")


class _Asked(NamedTuple):
    on_reply: OnFrame | None  # None once the caller has left
    size: int


class Multiplexer:
    """Shares ``conn`` while `run` runs. ``need``, ``awaits_pushes`` and ``on_recovery`` are those of `Watcher`."""

    def __init__(
        self,
        servers: WatchedServers,
        conn: NodeConnection,
        need: Need | None,
        *,
        awaits_pushes: Callable[[], bool] = lambda: False,
        on_recovery: Callable[[], None] = lambda: None,
    ) -> None:
        self.conn = conn
        self.address = conn.address
        self.welcome = conn.welcome
        self.is_open = True
        self.watcher = Watcher(
            servers,
            conn,
            need,
            is_reply_due=self.is_reply_due,
            awaits_pushes=awaits_pushes,
            unconfirmed_bytes=self._unconfirmed_bytes,
            on_recovery=on_recovery,
        )
        self._why_ended = f"the connection to {conn.address} was closed", FailureKind.CLOSED
        self._asked: dict[int, _Asked] = {}
        self._streams: dict[int, OnFrame] = {}
        self._unsent_requests: dict[int, bytes] = {}
        self._unsent_frames: list[bytes] = []  # of streams
        self._write_due = Alarm()
        self._new_event = events()

    def is_reply_due(self) -> bool:
        return bool(self._asked)

    @property
    def has_callers(self) -> bool:
        """Whether anybody still wants one of the replies that are due."""
        return any(asked.on_reply is not None for asked in self._asked.values())

    def _unconfirmed_bytes(self) -> int:
        return sum(asked.size for asked in self._asked.values())

    def check_open(self) -> None:
        if not self.is_open:
            raise ConnectionLost(*self._why_ended)

    # ------------------------------------------------------------------------------------------------- requests
    def submit(self, message: WireMessage, on_reply: OnFrame) -> int:
        """Queues a request that has one reply. Returns its id, for `forget`. Raises `ConnectionLost`."""
        self.check_open()
        request = self.conn.new_request()
        frame = self.conn.encode(message, request)
        self.watcher.expect_reply()
        self._asked[request] = _Asked(on_reply, len(frame))
        self._unsent_requests[request] = frame
        self._write_due.ring()
        return request

    def forget(self, request: int) -> None:
        """Drops the callback of ``request``, and the request too if it is still unsent.

        The reply to a sent request stays due, so that callers who give up early still reveal a frozen node.
        """
        asked = self._asked.pop(request, None)
        was_sent = self._unsent_requests.pop(request, None) is None
        if asked is not None and was_sent:
            self._asked[request] = _Asked(None, asked.size)

    async def ask(self, message: WireMessage) -> WireMessage:
        """Sends a request and returns its reply, like `NodeConnection.ask`. The reply may take any time, as long as the
        node answers pings.
        """
        reply: WireMessage | None = None
        has_ended = self._new_event()

        def on_reply(received: WireMessage | None) -> None:
            nonlocal reply
            reply = received
            has_ended.set()

        request = self.submit(message, on_reply)
        try:
            await has_ended.wait()
        finally:
            self.forget(request)
            if isinstance(message, Fetch):
                self._cancel_fetch(request)
        if reply is None:
            raise ConnectionLost(*self._why_ended)
        if isinstance(reply, Error):
            raise reply.exception()
        return reply

    def _cancel_fetch(self, request: int) -> None:
        """Cancels the fetch ``request`` if it still waits at the node, where it would take messages that nobody
        gets.
        """
        is_at_node = self._asked.pop(request, None) is not None
        if is_at_node:
            self.send(Unsubscribe(), request)

    async def within(self, problem: str, seconds: float, step: Callable[[], Awaitable[T]]) -> T:
        return await self.conn.within(problem, seconds, step)

    # -------------------------------------------------------------------------------------------------- streams
    def open_stream(self, on_frame: OnFrame) -> int:
        """Returns a request id for `send`. ``on_frame`` gets all frames with that id until `close_stream`."""
        request = self.conn.new_request()
        self._streams[request] = on_frame
        self.watcher.has_streams = True
        return request

    def send(self, message: WireMessage, request: int) -> None:
        if self.is_open:
            self._unsent_frames.append(self.conn.encode(message, request))
            self._write_due.ring()

    def close_stream(self, request: int) -> None:
        self._streams.pop(request, None)

    # ----------------------------------------------------------------------------------------------------- task
    async def run(
        self, *beside: Callable[[], Awaitable[T]], after_read: Callable[[list[Received]], None] | None = None
    ) -> T:
        """Serves the callers until one of ``beside`` returns, or until `ConnectionLost`. Then closes the connection.

        ``after_read`` gets the frames of each read, possibly none, when their callers have got them.
        """

        async def read() -> NoReturn:
            while True:
                received = await self.conn.receive()
                for request, frame in received:
                    self._dispatch(request, frame)
                if after_read is not None:
                    after_read(received)

        try:
            result: T = await race(*(self._closing(part) for part in (self.watcher.run, read, self._write, *beside)))
            return result
        finally:
            self.is_open = False
            self._tell_end()
            await self.conn.aclose()

    def _closing(self, part: Callable[[], Awaitable[T]]) -> Callable[[], Awaitable[T]]:
        """Wraps ``part`` so that the connection takes no request from the moment in which it ends. The other parts take
        a few more turns to end.
        """

        async def run_part() -> T:
            try:
                return await part()
            except ConnectionLost as error:
                if self.is_open:
                    self._why_ended = str(error), error.kind
                raise
            finally:
                self.is_open = False

        return run_part

    def _dispatch(self, request: int, frame: WireMessage) -> None:
        on_frame = self._streams.get(request)
        if on_frame is None and request in self._asked:
            on_frame = self._asked.pop(request).on_reply
        if on_frame is not None:
            on_frame(frame)

    def _tell_end(self) -> None:
        callers = [*(asked.on_reply for asked in self._asked.values()), *self._streams.values()]
        self._asked.clear()
        self._streams.clear()
        for on_frame in callers:
            if on_frame is not None:
                on_frame(None)

    async def _write(self) -> NoReturn:
        while True:
            await self._write_due.wait(math.inf)
            while self._unsent_requests or self._unsent_frames:
                await self.conn.send_encoded(self._take_unsent())

    def _take_unsent(self) -> list[bytes]:
        """Removes and returns the frames for one write: all those of streams, and requests up to about `SEND_BYTES`.

        A write takes a pass of the event loop, in which a busy client gets many requests.
        """
        frames, self._unsent_frames = self._unsent_frames, []
        size = 0
        while self._unsent_requests and size < SEND_BYTES:
            oldest = next(iter(self._unsent_requests))
            frames.append(self._unsent_requests.pop(oldest))
            size += len(frames[-1])
        return frames
