"""A TLS connection as a trio stream that supports the fast paths of `sockets` and `writer`."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

import trio

from lanyinglog.net.sockets import reader_of
from lanyinglog.net.tls.context import Certificate
from lanyinglog.net.tls.session import RECORD_BYTES_MAX, TlsSession
from lanyinglog.net.tls.trust import watch_trust
from lanyinglog.net.writer import Part, Sending, Wrapper, writer_of


async def encrypted(
    stream: trio.SocketStream, context: ssl.SSLContext, *, to: str | None, is_between_nodes: bool = False
) -> TlsStream:
    """Performs the TLS handshake on ``stream``. ``to`` is the dialled host, or None on the server side.

    On failure it raises `trio.BrokenResourceError` with a cause, and the caller closes ``stream``. The connection
    lasts only while the other end is trusted (`trust`).
    """
    try:
        session = TlsSession(context, to=to)
        await stream.send_all(session.handshake(None))
        while not session.is_open:
            # A first message may come with the end of the handshake. It stays in the socket, where readers wait for it.
            seen = await stream.socket.recv(RECORD_BYTES_MAX, socket.MSG_PEEK)
            answer = session.handshake(seen)
            os.read(stream.socket.fileno(), len(seen) - session.discard_extra())
            await stream.send_all(answer)
    except OSError as error:
        raise trio.BrokenResourceError from error
    watch_trust(stream.socket, session, context, is_between_nodes=is_between_nodes)
    return TlsStream(stream, session)


class TlsStream(Wrapper, trio.abc.Stream):
    """A socket with a `TlsSession`, created by `encrypted`. It allows one sender and one receiver at a time."""

    def __init__(self, stream: trio.SocketStream, session: TlsSession) -> None:
        self._stream = stream
        self._socket = stream.socket
        self._session = session
        self._receive, self._write = reader_of(stream.socket), writer_of(stream)
        self._encrypted = b""  # the last encrypted data
        self._unsent = b""  # the part of it that the kernel did not accept

    @property
    def has_certificate(self) -> bool:
        return bool(self._session.certificate)

    @property
    def certificate(self) -> Certificate:
        return Certificate.of(self._session.certificate)

    @property
    def source(self) -> tuple[int, Callable[[bytes], bytes]]:
        """The socket's descriptor, and the function that decrypts what a poller reads from it (`sockets.source_of`)."""
        return self._socket.fileno(), self._unwrap

    def _unwrap(self, arrived: bytes) -> bytes:
        try:
            content = self._session.decrypt(arrived)
        except OSError as error:
            raise trio.BrokenResourceError from error
        if self._session.has_ended:
            with suppress(OSError):  # the other side is gone already
                self._socket.shutdown(socket.SHUT_RD)  # so that the next read returns EOF
        return content

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The next bytes, or none at the end. They may exceed ``max_bytes`` by a record, because a reader of `source`
        would not be woken for bytes that were kept back here."""
        while arrived := await self._receive(max_bytes or RECORD_BYTES_MAX):
            if content := self._unwrap(arrived):
                return content
        return b""

    def send_now(self, *parts: Part) -> int:
        """Encrypts ``parts``, and writes them without blocking. Returns how many bytes count as sent, possibly 0
        (`writer.sender_of`).
        """
        data = b"".join(parts)
        sending = self._begin(data)
        if sending is None:
            return 0
        try:
            taken = os.write(*sending)
        except OSError:
            taken = 0  # full, broken or closed: `send_all` will find out
        return self.end_send(data, taken)

    def begin_send(self, data: bytes) -> Sending | None:
        """Encrypts ``data``, and returns the descriptor and the bytes to write, or None if it can't be sent now
        (`Wrapper`). It is only for little data, because a copy stays here until the next time.
        """
        return self._begin(data) if len(data) <= RECORD_BYTES_MAX else None

    def _begin(self, data: bytes) -> Sending | None:
        if self._unsent or len(data) < 2:  # `end_send` can't report a partial send of one byte
            return None
        try:
            self._encrypted = self._session.encrypt(data)
        except OSError:
            return None  # `send_all` will raise it
        return self._socket.fileno(), self._encrypted

    def end_send(self, data: bytes, taken: int) -> int:
        """Keeps the encrypted bytes after the first ``taken`` for `send_all`, and returns how many bytes of ``data``
        count as sent. Encryption can't be undone, so ``data`` counts as started even if the kernel accepted nothing.
        """
        self._unsent, self._encrypted = self._encrypted[taken:], b""
        return 1 if self._unsent else len(data)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Sends ``data``. If `send_now` has left a rest, it must be that."""
        try:
            sending, self._unsent = self._unsent or self._session.encrypt(data), b""
        except OSError as error:
            raise trio.BrokenResourceError from error
        await self._write(sending)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()
