"""Calls from a parent process to its child, over a socket pair that the child inherits.

A node asks the processes of its logs for their metrics this way, and an edge its worker processes. Nobody else can
reach the socket, so there is no authentication. A frame is a length of 4 bytes and a msgpack value: the parent sends
``[name, arguments]``, and the child replies ``[result, problem]``.

At most one call is unanswered at a time, so calls to a frozen child do not pile up.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

import trio

from lanyinglog.errors import Unavailable
from lanyinglog.format import codec

CALL_S = 1.0
"""How long a child may take to reply."""
_LATE_S = 0.05
"""How long later calls wait for a child that is already late, so that it does not slow every question down."""
_LENGTH_BYTES = 4
_READ_BYTES = 1 << 16
_log = logging.getLogger(__name__)

ChildHandlers = Mapping[str, Callable[..., Awaitable[Any]]]


class _FramedSocket:
    """Sends and receives whole values. A cancelled call loses no bytes. Raises `OSError` or `EOFError`."""

    def __init__(self, plain: socket.socket) -> None:
        self.socket = trio.socket.from_stdlib_socket(plain)
        self._unsent = b""
        self._received = bytearray()

    def put(self, value: object) -> None:
        body = codec.pack(value)
        self._unsent += len(body).to_bytes(_LENGTH_BYTES, "big") + body

    async def exchange(self) -> Any:
        """Sends what was `put`, and returns the next value from the other side."""
        while self._unsent:
            sent = await self.socket.send(self._unsent)
            self._unsent = self._unsent[sent:]
        while len(self._received) < (end := _LENGTH_BYTES + int.from_bytes(self._received[:_LENGTH_BYTES], "big")):
            if not (more := await self.socket.recv(_READ_BYTES)):
                raise EOFError
            self._received += more
        value = codec.unpack_own(bytes(self._received[_LENGTH_BYTES:end]))
        del self._received[:end]
        return value


class ChildChannel:
    """The parent's end, for one start of one child. Let the child inherit ``child_fd``, and then call `started`."""

    def __init__(self) -> None:
        own, self._theirs = socket.socketpair()
        self.child_fd = self._theirs.fileno()
        self._frames = _FramedSocket(own)
        self._calling = trio.Lock()
        self._is_unanswered = False

    def started(self) -> None:
        """Closes the parent's copy of the child's end, so that calls fail at once when the child has exited."""
        self._theirs.close()

    def close(self) -> None:
        self._theirs.close()
        self._frames.socket.close()

    async def call(self, name: str, /, **arguments: object) -> Any:
        """The result of the child's handler ``name``. Raises `Unavailable` if there is none within `CALL_S`."""
        try:
            with trio.fail_after(CALL_S):
                async with self._calling:
                    if self._is_unanswered:
                        with trio.fail_after(_LATE_S):
                            await self._frames.exchange()  # the reply to a call that gave up
                    self._is_unanswered = True
                    self._frames.put([name, arguments])
                    result, problem = await self._frames.exchange()
                    self._is_unanswered = False
        except trio.TooSlowError:
            raise Unavailable(f"it did not answer within {CALL_S:g} s") from None
        except (OSError, EOFError, trio.ClosedResourceError):
            raise Unavailable("it has exited") from None
        if problem is not None:
            raise Unavailable(problem)
        return result


async def answer_parent(descriptor: int, handlers: ChildHandlers) -> None:
    """Answers the calls that arrive at the inherited ``descriptor``. Returns when the parent has exited or closed it.

    ``handlers`` may be filled later, while the child starts.
    """
    frames = _FramedSocket(socket.socket(fileno=descriptor))
    frames.socket.set_inheritable(False)
    with frames.socket, suppress(OSError, EOFError):
        while True:
            name, arguments = await frames.exchange()
            try:
                frames.put([await handlers[name](**arguments), None] if name in handlers else [None, "it is starting"])
            except Exception as error:  # monitoring must not end the process that it watches
                _log.exception("a call from the parent process failed")
                frames.put([None, repr(error)])
