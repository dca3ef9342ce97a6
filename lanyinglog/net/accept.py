"""Accepts connections for an admission queue, and limits concurrent handshakes."""

from __future__ import annotations

import ctypes
import errno
import logging
import os
import socket
import struct
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import trio

from lanyinglog.net.admission import STARTS_PER_ROUND, AdmissionQueue
from lanyinglog.net.by_address import ByAddress, network_of
from lanyinglog.net.loop_budget import PASS_S, is_spent

RESOURCES_RETRY_S = 0.1
HANDSHAKE_GRACE_S = 2.0
STORM_SHARE = 0.02
BACKLOG, STORM_BACKLOG = 0xFFFF, 64
"""The kernel lowers them to its own limit."""
_OUT_OF_RESOURCES = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS}
_OPTIONS = {"TCP_NODELAY": 1, "TCP_NOTSENT_LOWAT": 1 << 14}
"""What `trio.SocketStream` sets. Sockets inherit this from the one that accepts them."""
_DEFER_ACCEPT = {"TCP_DEFER_ACCEPT": 1}
"""For ports whose clients send first. After this many seconds the kernel delivers a silent connection too."""
HANDSHAKES_END_S = 0.1
"""How long a closing port waits for the TCP handshakes that are under way."""
_ATTACH_FILTER, _DETACH_FILTER = 26, 27  # Linux's socket options, which Python does not name
_DROP_SYN = b"".join(
    struct.pack("HBBI", *instruction)
    for instruction in (  # classic BPF, on the TCP header
        (0x30, 0, 0, 13),  # load the flags
        (0x45, 0, 1, 0x02),  # if SYN is set:
        (0x06, 0, 0, 0),  # drop the packet
        (0x06, 0, 0, 0xFFFFFFFF),  # else keep it
    )
)
_log = logging.getLogger(__name__)

StreamHandler = Callable[[trio.SocketStream], Awaitable[object]]
OnAccepted = Callable[[socket.socket, str], None]
"""Takes a non-blocking socket and the network of its client. It must not raise."""


async def serve_connections(
    listeners: Sequence[trio.SocketListener], handler: StreamHandler, queue: AdmissionQueue
) -> None:
    """Runs ``handler`` for each connection that ``queue`` admits, and closes the others, until cancelled."""

    def decide(accepted: socket.socket, may_start: bool) -> None:
        if may_start:
            nursery.start_soon(serve_socket, handler, accepted, name=queue.name)
        else:
            accepted.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await accept_connections(
            listeners, lambda connection, network: queue.submit(network, connection, partial(decide, connection)), queue
        )


async def serve_socket(handler: StreamHandler, accepted: socket.socket) -> None:
    stream = trio.SocketStream(trio.socket.from_stdlib_socket(accepted))
    with stream.socket:
        await handler(stream)


async def accept_connections(
    listeners: Sequence[trio.SocketListener], on_accepted: OnAccepted, queue: AdmissionQueue, *, with_data: bool = False
) -> None:
    """Accepts until cancelled, and then closes ``listeners``. ``with_data`` has the kernel hold silent ones back.

    It keeps the kernel's queue empty, because that is neither fair nor knows how long a connection has waited. But
    retries multiply an overload, and to refuse them all would leave no time for work. So while ``queue`` refuses many,
    this takes `STORM_SHARE` of the time, and the kernel ignores the connections that find its shortened queue full.
    """
    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(
                _accept, listener, on_accepted, queue, _OPTIONS | _DEFER_ACCEPT if with_data else _OPTIONS
            )


async def stop_accepting(listeners: Sequence[trio.SocketListener], on_accepted: OnAccepted) -> None:
    """Passes on every connection that the kernel has accepted, and has it refuse all later ones.

    To just close a listener resets those that wait in its queue. Their clients have sent a request by then, and can't
    tell that nobody has read it. So on Linux, new attempts are first ignored for a moment. Cancel `accept_connections`
    right after this.
    """
    program = ctypes.create_string_buffer(_DROP_SYN)
    for listener in listeners if hasattr(socket, "TCP_DEFER_ACCEPT") else ():  # only Linux has it
        with suppress(OSError):  # a sandbox may forbid it
            where = struct.pack("HP", len(_DROP_SYN) // 8, ctypes.addressof(program))
            listener.socket.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, where)
            listener.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 0)
    await trio.sleep(HANDSHAKES_END_S)
    for listener in listeners:
        with socket.socket(fileno=os.dup(listener.socket.fileno())) as plain:
            plain.setblocking(False)
            with suppress(OSError):
                while True:
                    _accept_one(plain, on_accepted)
            with suppress(OSError):  # the parent of an edge's process keeps the socket open, for a successor
                plain.shutdown(socket.SHUT_RD)
                plain.setsockopt(socket.SOL_SOCKET, _DETACH_FILTER, 0)


def _accept_one(listener: socket.socket, on_accepted: OnAccepted) -> None:
    accepted, address = listener.accept()
    accepted.setblocking(False)
    on_accepted(accepted, network_of(address[0]))


async def _accept(
    listener: trio.SocketListener, on_accepted: OnAccepted, queue: AdmissionQueue, options: dict[str, int]
) -> None:
    # trio's own socket accepts one connection in a pass.
    with listener.socket, socket.socket(fileno=os.dup(listener.socket.fileno())) as plain:
        plain.setblocking(False)
        for option, value in options.items():
            with suppress(AttributeError, OSError):  # not every system has them
                plain.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        is_storm = False
        while True:
            await trio.lowlevel.wait_readable(listener.socket)
            began = trio.current_time()
            try:
                while True:
                    _accept_one(plain, on_accepted)
                    if is_spent():
                        break
            except OSError as error:
                if error.errno in _OUT_OF_RESOURCES:
                    _log.error("can't accept connections: %s", error)
                    await trio.sleep(RESOURCES_RETRY_S)
            if is_storm != queue.is_refusing_many:
                is_storm = not is_storm
                plain.listen(STORM_BACKLOG if is_storm else BACKLOG)
            if is_storm:
                await trio.sleep_until(began + min(trio.current_time() - began, PASS_S) / STORM_SHARE)


class HandshakeLimiter:
    """Limits unauthenticated connections to ``most`` at a time, each for ``within_s``.

    At the limit, a new connection evicts the oldest from the address that has the most. A legitimate peer authenticates
    within moments, so a flood of silent connections can't lock it out. ``files_max`` returns how many file descriptors
    the connections may hold at present, which is at least one. It lowers the limit while it is below ``most``.
    """

    def __init__(self, *, most: int, within_s: float, files_max: Callable[[], int] = lambda: sys.maxsize) -> None:
        self._most = most
        self._within_s = within_s
        self._files_max = files_max
        self._scopes: ByAddress[trio.CancelScope] = ByAddress()

    @property
    def slots(self) -> int:
        """How many handshakes may be under way at present."""
        return min(self._most, self._files_max())

    def is_crowded(self) -> bool:
        """Whether at least `STARTS_PER_ROUND` handshakes are under way. They take turns, so the more there are, the
        later each ends.
        """
        return len(self._scopes) >= STARTS_PER_ROUND

    def is_full(self) -> bool:
        """Whether new connections should wait, because they would soon evict a handshake that has hardly had time.

        Otherwise a crowd on slow links would evict each other, and nobody would get in.
        """
        if 4 * len(self._scopes) < 3 * self.slots:  # the rest is for connections whose tasks have yet to start
            return False
        oldest = next(iter(self._scopes.of(self._scopes.busiest())))
        return trio.current_time() < oldest.deadline - self._within_s + HANDSHAKE_GRACE_S

    @contextmanager
    def slot(self, address: str = "") -> Iterator[None]:
        """Holds a slot for one peer's handshake during the block, and evicts another at the limit. Raises
        `trio.TooSlowError` on timeout or eviction.
        """
        network, scopes = network_of(address), self._scopes
        while len(scopes) >= self.slots:
            busiest = scopes.busiest(network)
            oldest = next(iter(scopes.of(busiest)))
            scopes.discard(busiest, oldest)
            oldest.cancel()
        with trio.move_on_after(self._within_s) as scope:
            scopes.add(network, scope)
            try:
                yield
            finally:
                scopes.discard(network, scope)
        if scope.cancelled_caught:
            raise trio.TooSlowError
