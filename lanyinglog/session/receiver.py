"""Receives one client's requests, and dispatches each in order, as soon as possible.

An idle client costs nothing: its socket is registered with the `poller`, whose task reads and handles what arrives. The
connection's own task handles whatever has to wait, such as a publish under backpressure or an incomplete frame. A
browser has no task until then (`lazy_tasks`). Without a poller, or if the stream has no socket, the connection's task
does all the work.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from functools import cached_property, partial
from typing import Protocol

import trio

from lanyinglog.errors import ProtocolError
from lanyinglog.net.sockets import receiver_of, source_of
from lanyinglog.session.poller import RECEIVE_BYTES, Poller
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection, Received
from lanyinglog.wire.requests import Ping

MESSAGES_AT_ONCE = 32
"""How many requests of one read are handled between two checkpoints.

A status request takes 0.5 ms. Our clients never send more batches at once (`machine.producers.WINDOW`).
"""
FRAME_S_MAX = 30.0
"""The time from a frame's first byte to its last, unless the frame keeps arriving at `BYTES_S_MIN`."""
BYTES_S_MIN = 500
"""A fifth of a link of 20 kbit/s, which several connections may share."""
ESTABLISHED_READS = 2
"""After this many reads a connection counts as established. Most clients send a hello and a subscription."""
IDLE_PINGS = 2
"""A client that only consumes counts as idle after this many pings in a row."""


class RequestHandler(Protocol):
    """What the receiver calls in a `connection.Session`."""

    def only_consumes(self) -> bool: ...
    def may_answer(self, message: WireMessage) -> bool: ...
    def answer(self, request: int, message: WireMessage) -> None: ...
    def answer_publish(self, request: int, batch: bytes, log: str, received: float) -> bool: ...
    async def wait_and_answer(self, request: int, message: WireMessage) -> None: ...
    def set_read_deadline(self, read_by: float) -> None: ...
    def note_unfinished(self, size: int) -> None: ...


class RequestReceiver:
    """The receiving half of a session. ``hello_s_max`` is the timeout for the first message."""

    _unfinished_bytes = 0  # a default of the class, so that most connections need no memory for it

    def __init__(
        self,
        stream: trio.abc.Stream,
        wire: Connection,
        session: RequestHandler,
        *,
        poller: Poller | None,
        hello_s_max: float,
    ) -> None:
        self._stream = stream
        source = None if poller is None else source_of(stream)
        self._poller = None if source is None else poller
        self._descriptor, self._unwrap = source or (-1, None)
        self._wire = wire
        self._session = session
        self._read_by = trio.current_time() + hello_s_max
        self._deadline = self._read_by  # the deadline last passed to its enforcer, while the poller reads
        self._scope: trio.CancelScope | None = None  # enforces the deadline once the connection has a task
        self._wake: Callable[[], None] | None = None  # set while the poller reads the socket, or has just stopped
        self._last: bytes | Exception | None = None  # why it stopped: EOF, an error, or data that has to wait
        self._incoming: Iterator[Received] = iter(())
        self._held: Received | None = None
        self._frame_bytes = 0  # that have arrived since the read deadline was set
        self._completed = 0  # the number of messages in the last read
        self._reads = 0  # by the poller
        self._pings = 0  # since its last other message

    @cached_property
    def _receive_some(self) -> Callable[[int], Awaitable[bytes | bytearray]]:
        return receiver_of(self._stream)

    async def run(self, scope: trio.CancelScope) -> None:
        """Receives messages until the client closes. Raises `ProtocolError`, or trio's errors if it is gone.

        It sets the deadline of ``scope``, which encloses all of the connection's work.
        """
        self._scope = scope
        while True:
            if self._poller is not None:
                if not await self._wait_for_poller(scope):
                    return
            else:
                received = await self._receive()
                if not received:
                    return
                self._take(received)
            while self._held is not None:
                await trio.lowlevel.checkpoint()
                await self._session.wait_and_answer(*self._held)
                self._held = None
                self._dispatch()
            self._set_read_by(trio.current_time())

    async def _receive(self) -> bytes | bytearray:
        """The next bytes. Raises `ProtocolError` after the read deadline."""
        if self._read_by == math.inf:  # a cancel scope would add 20 % to a small publish
            return await self._receive_some(RECEIVE_BYTES)
        with trio.move_on_at(self._read_by):
            return await self._receive_some(RECEIVE_BYTES)
        raise self._overdue()

    def _overdue(self) -> ProtocolError:
        what = "a hello" if self._wire.version is None else "the rest of a frame"
        return ProtocolError(f"the client took too long to send {what}")

    def _set_read_by(self, now: float) -> None:
        """Updates the read deadline. An idle connection has none, but a partial frame and the hello do."""
        if self._wire.version is None:
            return
        if self._held is None and self._wire.unfinished_bytes != self._unfinished_bytes:  # a held frame still counts
            self._unfinished_bytes = self._wire.unfinished_bytes
            self._session.note_unfinished(self._unfinished_bytes)
        if not self._wire.inside_frame:
            self._read_by = math.inf
        elif self._completed or self._read_by == math.inf:
            self._read_by, self._frame_bytes = now + FRAME_S_MAX, 0
        elif self._read_by - now < FRAME_S_MAX - 1 and self._frame_bytes >= BYTES_S_MIN:  # not on fast links
            self._read_by = min(now + FRAME_S_MAX, self._read_by + self._frame_bytes / BYTES_S_MIN)
            self._frame_bytes = 0

    def _take(self, received: bytes | bytearray) -> None:
        """Parses ``received``, and dispatches the messages that it completes."""
        self._completed = 0
        self._frame_bytes += len(received)
        self._incoming = self._wire.receive(received)
        self._dispatch()

    def _dispatch(self) -> None:
        """Dispatches messages until one has to wait, and holds that one. Every `MESSAGES_AT_ONCE`-th is held, so that
        other tasks get a turn.
        """
        session = self._session
        for received in self._incoming:
            self._completed += 1
            self._pings = self._pings + 1 if type(received.message) is Ping else 0
            if self._completed % MESSAGES_AT_ONCE == 0 or not session.may_answer(received.message):
                self._held = received
                return
            session.answer(*received)

    def use_poller(self, wake: Callable[[], None]) -> bool:
        """Hands receiving to the poller's task, or returns False if there is no poller.

        The poller calls the callback when a message has to wait, and on a close or an error. `run` takes over then, or
        earlier.
        """
        if self._poller is None:
            return False
        self._poller.add(self._descriptor, self._on_received, is_new=self._reads < ESTABLISHED_READS)
        self._wake, self._last = wake, None
        return True

    def _on_received(self, received: bytes | Exception, now: float) -> None:
        try:
            if isinstance(received, bytes) and received:
                plaintext = received if self._unwrap is None else self._unwrap(received)
                if not plaintext or self._take_inline(plaintext, now):
                    self._reads += 1
                    if self._poller is None or self._reads < ESTABLISHED_READS:
                        return
                    if self._pings >= IDLE_PINGS and self._session.only_consumes():
                        self._poller.mark_idle(self._descriptor)
                    else:
                        self._poller.establish(self._descriptor)
                    return
        except Exception as error:
            received = error  # the connection's task raises it
        assert self._poller is not None and self._wake is not None
        if self._poller.discard(self._descriptor):  # otherwise handling has cancelled that task, which wakes it
            self._last = received
            self._wake()

    def leave(self, _: object = None) -> trio.lowlevel.Abort:
        if self._poller is not None:
            self._poller.discard(self._descriptor)
        return trio.lowlevel.Abort.SUCCEEDED

    async def _wait_for_poller(self, scope: trio.CancelScope) -> bool:
        """Waits while the poller's task receives.

        Returns True when a message has to wait in this task, and False when the client has closed. Re-raises errors
        from the poller's task, and raises `ProtocolError` if a frame times out.
        """
        wake = partial(trio.lowlevel.reschedule, trio.lowlevel.current_task())
        if self._wake is None:
            self.use_poller(wake)
        self._wake = wake
        scope.deadline = self._deadline = self._read_by
        if self._last is None:
            try:
                await trio.lowlevel.wait_task_rescheduled(self.leave)
            except trio.Cancelled:
                if trio.current_time() < self._read_by:
                    raise
                raise self._overdue() from None
        last, self._wake = self._last, None
        scope.deadline = math.inf
        if isinstance(last, OSError):
            raise trio.BrokenResourceError("the client disconnected") from last
        if isinstance(last, Exception):
            raise last
        return bool(last)

    def _take_inline(self, received: bytes, now: float) -> bool:
        """Handles ``received`` in the poller's task. True if nothing has to wait."""
        publish = self._wire.repeated_publish(received)
        if publish is not None and self._session.answer_publish(*publish, now):
            return True
        self._take(received)
        self._set_read_by(now)
        if self._deadline != self._read_by:
            self._deadline = self._read_by
            if self._scope is None:
                self._session.set_read_deadline(self._read_by)
            else:
                self._scope.deadline = self._read_by
        return self._held is None
