"""A socket reader for asyncio that stays registered with the event loop between reads.

asyncio's transports only read in callbacks, so `anyio` resumes and pauses reading around each call. That costs about 12
% of a single publish. This reader stays registered as long as its caller keeps up.
"""

from __future__ import annotations

import asyncio
import errno
import os
from typing import Any

import anyio

DESCRIPTORS_SHARE = 8
"""Readers may use 1/8 of the process's file descriptor limit. The rest is left for connections."""


class AsyncioReader:
    """Reads from ``transport_socket``, the socket of an asyncio transport, and must be its only reader.

    Call `close` when the transport closes. The reader duplicates the descriptor, and raises `OSError` if descriptors
    are scarce.
    """

    def __init__(self, transport_socket: Any, bytes_max: int) -> None:
        import resource  # Windows lacks it, and never gets here

        self._loop = asyncio.get_running_loop()
        self._socket = transport_socket.dup()  # asyncio refuses `add_reader` on a descriptor that a transport owns
        if self._socket.fileno() >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] // DESCRIPTORS_SHARE:
            self._socket.close()  # the kernel returns the lowest free number, so at least this many are in use
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        self._bytes_max = bytes_max
        self._arrived: bytes | OSError | None = None  # received, not yet returned
        self._listens = False
        self._waiter: asyncio.Future[None] | None = None
        self._listen()

    def _listen(self) -> None:
        self._loop.add_reader(self._socket, self._read)
        self._listens = True

    def _stop_listening(self) -> None:
        if self._listens:
            self._loop.remove_reader(self._socket)
            self._listens = False

    def _read(self) -> None:
        if self._arrived is not None:
            self._stop_listening()  # backpressure
            return
        try:
            self._arrived = self._socket.recv(self._bytes_max)
        except BlockingIOError:
            return
        except OSError as error:
            self._arrived = error
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def receive(self, _: int) -> bytes:
        """Returns the next bytes, or ``b""`` at end of stream. Raises `OSError` or `anyio.ClosedResourceError`.

        Cancel-safe. One caller at a time.
        """
        while self._arrived is None and self._socket.fileno() >= 0:
            self._waiter = self._loop.create_future()
            await self._waiter
        arrived, self._arrived = self._arrived, None
        if self._socket.fileno() < 0:
            raise anyio.ClosedResourceError
        if not self._listens:
            self._listen()
        if isinstance(arrived, OSError):
            raise arrived
        return arrived or b""

    @property
    def has_unread(self) -> bool:
        return self._arrived is not None

    def fileno(self) -> int:
        """The duplicated descriptor, or -1 after `close`."""
        return int(self._socket.fileno())

    def close(self) -> None:
        """Closes the duplicated descriptor and wakes a waiting `receive`."""
        self._stop_listening()
        self._socket.close()
        self._wake()
