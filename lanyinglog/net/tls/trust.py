"""Closes connections whose certificate a new handshake would reject, because its CA was removed or it has expired.

The socket is shut down, so every protocol sees a broken connection, and a client with a renewed certificate reconnects.
Links between nodes are closed one at a time, because followers that lose their leader together elect another. They
outlast an expiry, so that a forgotten renewal does not stop replication.
"""

from __future__ import annotations

import math
import random
import socket
import ssl
import time
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

import structlog
import trio

from lanyinglog.net.tls.context import Certificate, Tls, is_issued_by, origin_of
from lanyinglog.net.tls.session import TlsSession

CHECK_S = 1.0
CHECKED_AT_ONCE = 20
"""Each may cost a signature: about 3 ms together."""

_log = structlog.get_logger()
_watches: dict[Tls, _TrustWatch] = {}  # those that have connections


class _Verified(NamedTuple):
    certificate: bytes
    authorities: frozenset[bytes]  # those of its handshake
    ends_s: float
    is_inbound: bool
    is_between_nodes: bool


def watch_trust(
    sock: trio.socket.SocketType, session: TlsSession, context: ssl.SSLContext, *, is_between_nodes: bool
) -> None:
    """Has a connection closed when its certificate is no longer trusted. Call it after the handshake. It does nothing
    unless there is a certificate, and ``context`` is that of a `Tls`.
    """
    if (origin := origin_of(context)) is None or not (certificate := session.encoded_certificate):
        return
    if origin.tls not in _watches:
        _watches[origin.tls] = _TrustWatch(origin.tls)
        trio.lowlevel.spawn_system_task(_watches[origin.tls].run)  # so that no port has to remember to start it
    is_inbound = context.protocol == ssl.PROTOCOL_TLS_SERVER
    ends_s = Certificate.of(session.certificate).ends.timestamp() if is_inbound and not is_between_nodes else math.inf
    _watches[origin.tls].add(sock, _Verified(certificate, origin.authorities, ends_s, is_inbound, is_between_nodes))


class _TrustWatch:
    """Closes the connections of one `Tls` whose certificates are no longer trusted. It looks at them only when the CAs
    have changed, or a certificate may have expired.
    """

    def __init__(self, tls: Tls) -> None:
        self._tls, self._authorities = tls, frozenset[bytes]()
        self._open: WeakKeyDictionary[trio.socket.SocketType, _Verified] = WeakKeyDictionary()
        self._due_s = math.inf

    def add(self, sock: trio.socket.SocketType, verified: _Verified) -> None:
        self._open[sock] = verified
        self._due_s = min(self._due_s, verified.ends_s if verified.authorities <= self._authorities else 0)

    async def run(self) -> None:
        try:
            while self._open:
                await trio.sleep(CHECK_S)
                if (authorities := self._tls.authorities) != self._authorities or self._due_s <= time.time():
                    self._authorities, self._due_s = authorities, math.inf
                    await self._close(await self._untrusted())
        finally:
            del _watches[self._tls]

    async def _untrusted(self) -> list[tuple[trio.socket.SocketType, _Verified]]:
        """Removes and returns the open connections whose certificate has expired, or whose CA is gone. `ssl` does not
        tell a certificate's chain, so those of intermediate CAs reconnect if any CA is removed.
        """
        found, trusted = [], self._authorities
        for number, (sock, verified) in enumerate(list(self._open.items())):
            if number % CHECKED_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
            if verified.ends_s > time.time() and (
                verified.authorities <= trusted or is_issued_by(verified.certificate, trusted)
            ):
                self.add(sock, verified if verified.authorities <= trusted else verified._replace(authorities=trusted))
            else:
                found.append((sock, self._open.pop(sock)))
        return [(sock, verified) for sock, verified in found if sock.fileno() >= 0]

    async def _close(self, untrusted: list[tuple[trio.socket.SocketType, _Verified]]) -> None:
        if untrusted:
            _log.warning("tls_connections_closed", count=len(untrusted))
        untrusted.sort(key=lambda connection: (connection[1].is_between_nodes, not connection[1].is_inbound))
        for number, (sock, verified) in enumerate(untrusted):
            if verified.is_between_nodes:
                await trio.sleep(random.uniform(CHECK_S, 1.5 * CHECK_S))
            elif number % CHECKED_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
            with suppress(OSError):  # it has ended meanwhile
                sock.shutdown(socket.SHUT_RDWR)
