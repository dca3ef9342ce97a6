"""Reading from and closing sockets without the overhead of trio's streams, and the parts of trio that clients use.

`receiver_of` waits for readability before it reads. In a request-response exchange nothing has arrived yet when a task
reads again, so trying the read first would be a wasted call.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
from collections.abc import Awaitable, Callable
from typing import Protocol

import trio

from lanyinglog.net.address import Address
from lanyinglog.net.tls import context

Plain = socket.socket
"""A standard library socket, as opposed to trio's."""
LINGER_S_MAX = 1.0
"""How long to read after the last message. Closing with unread input would reset the connection and lose that
message."""


async def linger(stream: trio.abc.Stream, seconds: float = LINGER_S_MAX) -> None:
    """Sends EOF, then drains input until the peer closes too, for at most ``seconds``."""
    with trio.move_on_after(seconds):
        try:
            if isinstance(stream, trio.abc.HalfCloseableStream):
                await stream.send_eof()
            while await stream.receive_some(1 << 16):
                pass
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            return  # the client has closed: there is nothing more to wait for


def why_broken(error: BaseException) -> str:
    """A readable reason for a failed connection. Unlike `tls.context.why_broken`, it knows trio's timeout."""
    return "it did not answer in time" if isinstance(error, trio.TooSlowError) else context.why_broken(error)


Event = trio.Event
checkpoint_if_cancelled = trio.lowlevel.checkpoint_if_cancelled
wait_readable = trio.lowlevel.wait_readable
defer_interrupts = trio.lowlevel.enable_ki_protection


running_loop = trio.lowlevel.current_trio_token
"""Returns an object that no other run of trio has. `RuntimeError` outside."""


def clock() -> Callable[[], float]:
    """The clock of the running event loop. `trio.current_time` would look for it each time."""
    return trio.lowlevel.current_clock().current_time


class _FunctionClock(trio.abc.Clock):
    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now

    def start_clock(self) -> None:
        """Does nothing, because the function is running already."""

    def current_time(self) -> float:
        return self._now()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self._now()


def run_with_clock(function: Callable[[], Awaitable[None]], now: Callable[[], float]) -> None:
    """Runs ``function`` in a new event loop that reads the time from ``now``."""
    trio.run(function, clock=_FunctionClock(now))


def address_of(stream: trio.SocketStream | socket.socket) -> str:
    """The address of the other end, or nothing if that has gone."""
    plain = stream.socket if isinstance(stream, trio.SocketStream) else stream
    try:
        return str(Address(*plain.getpeername()[:2]))
    except OSError:
        return ""  # it is gone already


def detached(stream: trio.SocketStream) -> socket.socket:
    """Takes the socket out of ``stream``, so that closing the stream no longer closes it."""
    plain = socket.socket(fileno=stream.socket.detach())
    plain.setblocking(False)
    return plain


def source_of(stream: trio.abc.Stream) -> tuple[int, Callable[[bytes], bytes] | None] | None:
    """The descriptor from which a poller can read ``stream``, and a function that unwraps the raw bytes if needed.

    Returns None if the stream is not a plain socket and has no ``source`` of its own.
    """
    own: tuple[int, Callable[[bytes], bytes]] | None = getattr(stream, "source", None)
    return (stream.socket.fileno(), None) if own is None and isinstance(stream, trio.SocketStream) else own


def receiver_of(stream: trio.abc.ReceiveStream) -> Callable[[int], Awaitable[bytes | bytearray]]:
    """Returns ``receive(bytes_max)`` for ``stream``, with the results and errors of ``receive_some``. One caller at a
    time.
    """
    return reader_of(stream.socket) if isinstance(stream, trio.SocketStream) else stream.receive_some


ENDS = (trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that signal the end of a stream, besides an empty read."""


class Socket(Protocol):
    """A socket that does not block, of trio or of Python."""

    def fileno(self) -> int: ...


def reader_of(socket: Socket) -> Callable[[int], Awaitable[bytes]]:
    """Returns ``receive(bytes_max)`` for ``socket``, which waits until that is readable, and then reads. It has the
    results and errors of ``receive_some``.
    """

    async def receive(bytes_max: int) -> bytes:
        while True:
            descriptor = socket.fileno()
            if descriptor < 0:
                raise trio.ClosedResourceError("this socket was closed")
            await trio.lowlevel.wait_readable(descriptor)
            try:
                return os.read(descriptor, bytes_max)
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError(f"socket connection broken: {error}") from error

    return receive


def unacknowledged_bytes(socket: Socket) -> int:
    """What was written to ``socket``, and has not reached the other end. 0 if the system does not tell."""
    if sys.platform != "linux":
        return 0
    from fcntl import ioctl
    from termios import TIOCOUTQ

    try:
        return int.from_bytes(ioctl(socket.fileno(), TIOCOUTQ, bytes(4)), sys.byteorder)
    except (OSError, ValueError):  # it is closed
        return 0


def has_closed(socket: Socket) -> bool:
    """Whether the other end has closed its side, even if data is still unread. False if the system does not tell."""
    if not hasattr(select, "POLLRDHUP") or socket.fileno() < 0:
        return False
    poll = select.poll()
    poll.register(socket, select.POLLRDHUP)
    return bool(poll.poll(0))


def close(plain: Plain) -> None:
    """Closes ``plain``, and wakes any task waiting on it."""
    if plain.fileno() >= 0:
        trio.lowlevel.notify_closing(plain)
        plain.close()


def may_listen(address: Address) -> bool:
    """False if something listens at ``address``, which is on this machine. It only binds."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
    except OSError as error:
        return error.errno != errno.EADDRINUSE
    return True
