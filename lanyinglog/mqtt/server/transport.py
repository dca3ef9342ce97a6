"""The socket of one MQTT client, whether plain, TLS or WebSocket.

The node's poller reads it, and writes go straight to the kernel. So a connection whose client keeps up needs no task
switch for a packet in either direction.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import trio

from lanyinglog.net.sockets import ENDS, clock, linger, receiver_of, source_of
from lanyinglog.net.writer import SocketWriter
from lanyinglog.session.poller import RECEIVE_BYTES, Poller


class MqttTransport:
    """Reads and writes ``stream``, with tasks in ``nursery`` when it has to wait.

    ``on_received`` gets what arrives and the time, and returns whether to go on reading. It gets ``b""`` once, at the
    end. ``on_drained`` is called when output that had to wait is written. Neither may raise.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        poller: Poller | None,
        nursery: trio.Nursery,
        *,
        on_received: Callable[[bytes, float], bool],
        on_drained: Callable[[], None],
    ) -> None:
        self._stream = stream
        self._nursery = nursery
        self._on_received = on_received
        self._on_drained = on_drained
        source = source_of(stream)
        self._poller = None if source is None else poller
        self._descriptor, self._unwrap = source or (-1, None)
        self._writer = SocketWriter(stream, lambda: nursery.start_soon(self._write))
        self._queued: list[bytes] = []
        self._is_new = True
        self._has_ended = self._is_broken = False
        self._flushed: trio.Event | None = None
        self._reader: tuple[trio.CancelScope, trio.Event] | None = None  # without a poller: its scope, and its end
        self.is_reading = False
        self.queued_bytes = 0
        """Bytes that wait behind the write in progress."""

    # -------------------------------------------------------------------------------------------------------- reading
    def resume_reading(self) -> None:
        if self.is_reading or self._has_ended:
            return
        self.is_reading = True
        if self._poller is not None:
            with suppress(OSError):  # the kernel's epoll set is full
                self._poller.add(self._descriptor, self._polled, is_new=self._is_new)
                return
        self._poller = None
        self._reader = trio.CancelScope(), trio.Event()
        self._nursery.start_soon(self._read, *self._reader)

    def end_reading(self) -> None:
        self._has_ended, self.is_reading = True, False
        if self._reader is not None:
            self._reader[0].cancel()
        if self._poller is not None:
            self._poller.discard(self._descriptor)
            self._poller = None  # another socket may get the descriptor

    def end(self) -> None:
        """Ends reading and writing. Call it before the nursery is closed."""
        self.end_reading()
        self._is_broken = True

    def release(self) -> None:
        """Forgets the callbacks, which refer to its owner. Call it after the nursery is closed."""
        self._writer.end()
        self._on_received, self._on_drained = lambda *_: False, lambda: None

    def _polled(self, arrived: bytes | OSError, now: float) -> None:
        received = b"" if isinstance(arrived, OSError) else arrived
        if received and self._unwrap is not None:
            with suppress(trio.BrokenResourceError):
                wrapped, received = received, b""
                if not (received := self._unwrap(wrapped)):
                    return
        goes_on = self._pass_on(received, now)
        if self._poller is None:
            return
        if not goes_on:  # only here, because the poller drops what it has read for a socket that it discards
            self.is_reading = False
            self._poller.discard(self._descriptor)
        elif self._is_new:
            self._poller.establish(self._descriptor)
        self._is_new = False

    async def _read(self, scope: trio.CancelScope, ended: trio.Event) -> None:
        receive, now = receiver_of(self._stream), clock()
        with scope:
            while self.is_reading:
                try:
                    received = bytes(await receive(RECEIVE_BYTES))
                except ENDS:
                    received = b""
                self.is_reading = not self._has_ended and self._pass_on(received, now())
        ended.set()

    def _pass_on(self, received: bytes, now: float) -> bool:
        if not received:
            self.end_reading()
        return self._on_received(received, now) and not self._has_ended

    # -------------------------------------------------------------------------------------------------------- writing
    @property
    def is_free(self) -> bool:
        """Whether the kernel has accepted all output so far."""
        return self._writer.is_free and not self._queued

    def send(self, encoded: bytes) -> None:
        if self._is_broken:
            return
        if not self._queued and self._writer.is_free:
            self._writer.send(encoded)
        else:
            self._queued.append(encoded)
            self.queued_bytes += len(encoded)
            self._writer.wake()

    async def finish(self) -> None:
        """After `end_reading`: writes all output, and waits for the client to close. The caller sets a deadline."""
        if not self.is_free and not self._is_broken:
            self._flushed = trio.Event()
            await self._flushed.wait()
        if self._reader is not None:
            await self._reader[1].wait()
        await linger(self._stream)

    async def _write(self) -> None:
        # After an error the reader goes on: a DISCONNECT may still be in the socket, and it decides about the will.
        with suppress(*ENDS):
            await self._writer.run(self._take)
        self._is_broken, self._queued, self.queued_bytes = True, [], 0
        await self._report_drained()

    def _take(self) -> Sequence[bytes]:
        queued, self._queued, self.queued_bytes = self._queued, [], 0
        if queued:
            return [b"".join(queued)]
        self._nursery.start_soon(self._report_drained)  # the writer is free only once it has parked
        return ()

    async def _report_drained(self) -> None:
        if self._flushed is not None and (self.is_free or self._is_broken):
            self._flushed.set()
        self._on_drained()
