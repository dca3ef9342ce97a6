"""One end of a TLS connection, without I/O: bytes in, bytes out.

OpenSSL implements TLS and verifies the certificates. The TLS streams of trio and anyio add tasks and locks around it,
which double the latency of a single publish. With this class, encrypted connections use the same fast paths as plain
ones.

Neither end sends or requires close_notify, because everything sent is framed and counted.
"""

from __future__ import annotations

import ssl
from typing import Any

RECORD_BYTES_MAX = 1 << 14
"""The maximum plaintext size of a TLS record."""
OVERHEAD_BYTES_MAX = 2 * RECORD_BYTES_MAX
"""More consecutive bytes than this without application data count as a flood: each key update costs CPU time."""
HELLO_BYTES_MAX = 1 << 14
"""The longest hello of a client. OpenSSL takes memory for the length that a hello announces, up to 128 KiB."""
HANDSHAKE_BYTES_MAX = 1 << 15
"""The most that a client may send without finishing its handshake: its hello, perhaps twice, and its certificates."""
_HANDSHAKE_RECORD = 22
_HEADERS_BYTES = 9
"""A record's type, version and length, and then its first message's type and length."""


class TlsSession:
    """A TLS state machine. ``to`` is the dialled host, or None on the server side; an invalid one raises `ValueError`.
    All other errors are `OSError`, and fatal.

    Everything that `encrypt` returns must be sent, in order, or the peer aborts the connection.
    """

    def __init__(self, context: ssl.SSLContext, *, to: str | None) -> None:
        if to is not None and not to.isascii():  # `ssl` uses IDNA 2003, and would check another name than resolvers
            import idna  # rarely needed, and slow to load

            to = idna.encode(to, uts46=True).decode()
        self._overhead_bytes = 0
        self._headers, self._handshake_bytes = b"", 0
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=to is None, server_hostname=to)
        self.is_open = False
        """Whether the handshake has succeeded."""
        self.has_ended = False
        """Whether the peer has sent close_notify."""

    def handshake(self, arrived: bytes | None) -> bytes:
        """Goes on with the handshake, and returns what to send, perhaps nothing. ``arrived`` is None at first, and
        empty if the other end has closed."""
        if arrived:
            if self._tls.server_side:
                self._check_hello(arrived)
                self._handshake_bytes += len(arrived)
            self._incoming.write(arrived)
        elif arrived is not None:
            self._incoming.write_eof()
        try:
            self._tls.do_handshake()
            self.is_open = True
        except ssl.SSLWantReadError:
            if self._handshake_bytes > HANDSHAKE_BYTES_MAX:
                raise ConnectionError(f"its TLS handshake exceeds {HANDSHAKE_BYTES_MAX >> 10} KiB") from None
        return self._outgoing.read()

    def _check_hello(self, arrived: bytes) -> None:
        """Raises `ConnectionError` if a client's first bytes announce a hello above `HELLO_BYTES_MAX`."""
        headers = self._headers = (self._headers + arrived[:_HEADERS_BYTES])[:_HEADERS_BYTES]
        if len(headers) < _HEADERS_BYTES or headers[0] != _HANDSHAKE_RECORD:
            return  # OpenSSL says better what else it is
        if int.from_bytes(headers[3:5]) < 4:
            raise ConnectionError("its first TLS record is too short for the length of a hello")
        if int.from_bytes(headers[6:9]) > HELLO_BYTES_MAX:
            raise ConnectionError(f"its TLS hello exceeds {HELLO_BYTES_MAX >> 10} KiB")

    def discard_extra(self) -> int:
        """Discards the bytes that followed the handshake, and returns their count."""
        return len(self._incoming.read())

    @property
    def certificate(self) -> dict[str, Any]:
        """The peer's certificate as `ssl` decodes it; empty if none was verified."""
        return self._tls.getpeercert() or {}

    @property
    def encoded_certificate(self) -> bytes | None:
        """The peer's certificate in DER, or None if it has presented none."""
        return self._tls.getpeercert(binary_form=True)

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest) :]
        return self._outgoing.read()

    def decrypt(self, arrived: bytes) -> bytes:
        """The content of all records that ``arrived`` completes, perhaps none."""
        if len(arrived) > RECORD_BYTES_MAX:  # in slices, so that the bounds below hold within one call, too
            offsets = range(0, len(arrived), RECORD_BYTES_MAX)
            return b"".join([self.decrypt(arrived[at : at + RECORD_BYTES_MAX]) for at in offsets])
        if self.has_ended or max(self._overhead_bytes, self._outgoing.pending) > OVERHEAD_BYTES_MAX:
            raise ConnectionError("the other end violated the TLS protocol")
        self._incoming.write(arrived)
        parts = []
        try:
            while self._incoming.pending and not self.has_ended:
                parts.append(self._tls.read(RECORD_BYTES_MAX))
                self.has_ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass  # the rest of a record is still on its way
        self._overhead_bytes = 0 if parts else self._overhead_bytes + len(arrived)
        return b"".join(parts)
