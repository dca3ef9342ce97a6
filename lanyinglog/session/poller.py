"""Reads the sockets of many connections in one task.

If each connection waited for its own socket, trio would register and unregister the socket with the kernel, and run the
task, for every publish. That costs more than a small publish itself. The poller has its own epoll set instead. A socket
stays in it for as long as its connection is idle, and the set is awaited as a whole.

All ready sockets are read first, and only then is their data handled. Code that runs right after a system call is slow,
because the kernel has just displaced it from the CPU caches. With 500 producers this saves about 17 % of the time of a
publish, together with acknowledgements that are also sent back to back (`log.batcher.Ticket.notify`).

No socket is read twice before all other ready ones were read once, because the kernel reports them round-robin.

New connections have a separate set and task, because a handshake takes longer than a publish. When a node dies,
thousands of its clients reconnect at once, and without this, publishes of established clients wait 0.3 s behind them.

Idle consumers have a third set, which is read at most once every `IDLE_PAUSE_S`. Waking up costs several times as much
as answering a ping, so their pings are answered together.
"""

from __future__ import annotations

import os
import select
from collections import deque
from collections.abc import Callable
from typing import Self

import trio

from lanyinglog.net.inline_poll import Attend, Step, attend_alone
from lanyinglog.net.sockets import clock

RECEIVE_BYTES = 128 << 10
"""The most to read from one socket at a time."""
READ_AT_ONCE = 192
"""How many sockets are read between two checkpoints."""
READ_BYTES_AT_ONCE = 1 << 20
"""Bytes to read before they are handled. The last socket may exceed it."""
HANDLE_S_MAX = 0.01
"""How long data is handled between two checkpoints. A leader whose event loop stalls is voted out."""
NEW_HANDLE_S_MAX = 0.001
"""The same for new and idle connections."""
IDLE_PAUSE_S = 0.01
"""The pause after reading idle connections. It can delay the first request that such a client makes."""

OnReceived = Callable[[bytes | OSError, float], None]
_Arrived = deque[tuple[int, OnReceived, bytes | OSError]]
"""Sockets that were read, each with its callback and the result."""


class Poller:
    """Calls a callback with the data of each registered socket. It needs ``epoll``, so create it with `make`."""

    def __init__(self) -> None:
        self._new, self._established, self._idle = select.epoll(), select.epoll(), select.epoll()
        self._epolls: dict[int, select.epoll] = {}  # the set of each socket
        self._callbacks: dict[int, OnReceived] = {}
        self._unfinished: set[select.epoll] = set()

    @property
    def has_new_unread(self) -> bool:
        """Whether new connections have sent more than one step could handle."""
        return self._new in self._unfinished

    @classmethod
    def make(cls) -> Self | None:
        """A poller, or None if the platform has no ``epoll``. Each connection then waits for its own socket."""
        return cls() if hasattr(select, "epoll") else None

    def add(self, descriptor: int, on_received: OnReceived, *, is_new: bool = True) -> None:
        """Calls ``on_received`` with the data from socket ``descriptor`` and trio's time, until `discard`.

        The callback gets ``b""`` at end of file and an `OSError` if the socket is broken, repeatedly. It must not
        raise. It is not called after `run` has ended.
        """
        if self._established.closed:
            return
        epoll = self._new if is_new else self._established
        epoll.register(descriptor, select.EPOLLIN)
        self._epolls[descriptor], self._callbacks[descriptor] = epoll, on_received

    def establish(self, descriptor: int) -> None:
        """Moves a socket to the established set. Call it from its ``on_received``, with no data left unhandled."""
        self._move(descriptor, self._established)

    def mark_idle(self, descriptor: int) -> None:
        """Moves a socket to the set of idle connections, which is read less often. Call it as you would `establish`."""
        self._move(descriptor, self._idle)

    def _move(self, descriptor: int, epoll: select.epoll) -> None:
        if (before := self._epolls.get(descriptor, epoll)) is not epoll:
            before.unregister(descriptor)
            epoll.register(descriptor, select.EPOLLIN)
            self._epolls[descriptor] = epoll

    def discard(self, descriptor: int) -> bool:
        """Unregisters a socket, which must not be closed yet. Returns False if it was not registered.

        Data that was read but not yet handled is lost, so a connection calls this only when it gives up, or from
        ``on_received``.
        """
        if self._callbacks.pop(descriptor, None) is None:
            return False
        self._epolls.pop(descriptor).unregister(descriptor)
        return True

    async def run(self, attend: Attend = attend_alone) -> None:
        """Reads the registered sockets and calls their callbacks, until cancelled. ``attend`` waits for the set of
        established connections.
        """
        try:
            with self._new, self._established, self._idle:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._serve, self._new, NEW_HANDLE_S_MAX, attend_alone, name="new sockets")
                    nursery.start_soon(self._serve, self._idle, NEW_HANDLE_S_MAX, _attend_with_pauses)
                    await self._serve(self._established, HANDLE_S_MAX, attend)
        finally:
            self._callbacks.clear()
            self._epolls.clear()

    async def _serve(self, epoll: select.epoll, handle_s_max: float, attend: Attend) -> None:
        callbacks, time_now = self._callbacks, clock()
        ready: deque[tuple[int, int]] = deque()  # sockets that the kernel reported, and that were not read since
        arrived: _Arrived = deque()

        def serve_some() -> bool:
            """Reads some ready sockets, and calls their callbacks. Returns False if work is left for after a
            checkpoint.
            """
            if not arrived:
                if not ready:
                    ready.extend(epoll.poll(0, READ_AT_ONCE))
                self._read(epoll, ready, arrived)
            now = time_now()
            while arrived:
                descriptor, on_received, received = arrived.popleft()
                if callbacks.get(descriptor) is on_received:  # otherwise an earlier callback has discarded it
                    on_received(received, now)
                if arrived and time_now() > now + handle_s_max:
                    return False
            return not ready

        while True:
            await attend(epoll.fileno(), serve_some)
            self._unfinished.add(epoll)
            while arrived or ready:
                await trio.lowlevel.checkpoint()
                serve_some()
            self._unfinished.discard(epoll)

    def _read(self, epoll: select.epoll, ready: deque[tuple[int, int]], arrived: _Arrived) -> None:
        """Reads the ready sockets of one set, and appends the results to ``arrived``."""
        callbacks = self._callbacks
        size = 0
        while ready and size < READ_BYTES_AT_ONCE:
            descriptor, _ = ready.popleft()
            on_received = callbacks.get(descriptor)
            if on_received is None:
                continue  # discarded in the meantime
            if self._epolls[descriptor] is not epoll:
                continue  # reused by a socket of another set, whose task may have read a part
            received: bytes | OSError
            try:
                received = os.read(descriptor, RECEIVE_BYTES)
                size += len(received)
            except BlockingIOError:
                continue  # the descriptor was reused for another socket
            except OSError as error:
                received = error.with_traceback(None)  # or it would keep this frame, and each connection in it
            arrived.append((descriptor, on_received, received))


async def _attend_with_pauses(descriptor: int, step: Step) -> None:
    """Calls ``step`` whenever ``descriptor`` is readable, with `IDLE_PAUSE_S` between two calls, until it returns
    False.
    """
    while True:
        await trio.lowlevel.wait_readable(descriptor)
        if not step():
            return
        await trio.sleep(IDLE_PAUSE_S)
