"""Binds the ports of an edge, with one socket for each process and address.

The kernel spreads new connections over the sockets of a port (SO_REUSEPORT), and resets those that wait at a socket
when it is closed. So the parent keeps all sockets open, and a restarted process takes over its predecessor's queue.

A socket listens only once its process can serve. Until then connections are refused, and clients go elsewhere at once.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

import trio

from lanyinglog.errors import ConfigError
from lanyinglog.net.accept import BACKLOG
from lanyinglog.net.address import Address

Sockets = Mapping[str, Sequence[socket.socket]]
"""The sockets of one process, by the key of their setting."""


def bind_ports(ports: Mapping[str, Address], processes: int, stack: ExitStack) -> list[Sockets]:
    """Binds ``ports``, and returns the sockets for each process, which ``stack`` closes. Raises `ConfigError` if a port
    can't be had.
    """
    sockets: list[dict[str, list[socket.socket]]] = [{key: [] for key in ports} for _ in range(processes)]
    for key, address in ports.items():
        try:
            port = address.port
            options = socket.getaddrinfo(address.listen_host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            for family, *_, found in set(options):
                if family == socket.AF_INET6 and address.listen_host is None and not socket.has_dualstack_ipv6():
                    continue
                # Without SO_REUSEPORT first, or a second edge would silently take half of the first one's clients.
                with _bound(family, (found[0], port, *found[2:]), is_shared=False) as probe:
                    port = probe.getsockname()[1]
                for own in sockets:
                    bound = _bound(family, (found[0], port, *found[2:]), is_shared=processes > 1)
                    own[key].append(stack.enter_context(bound))
        except (OSError, UnicodeError) as error:
            raise ConfigError(f"{key}: can't listen on {address}: {error}") from error
    return list(sockets)


def _bound(family: int, address: tuple[object, ...], *, is_shared: bool) -> socket.socket:
    plain = socket.socket(family, socket.SOCK_STREAM)
    try:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        plain.bind(address)
    except OSError:
        plain.close()
        raise
    return plain


def addresses_of(ports: Mapping[str, Address], sockets: Sockets) -> dict[str, Address]:
    """``ports``, each with the port that the kernel chose if it was 0."""
    return {key: Address(address.host, sockets[key][0].getsockname()[1]) for key, address in ports.items()}


def listen(sockets: Sockets, key: str) -> list[trio.SocketListener]:
    """Begins to take connections at the port ``key``. The list is empty if that is off. Raises `ConfigError`."""
    try:
        for plain in sockets.get(key, ()):
            plain.listen(BACKLOG)
    except OSError as error:  # another program has begun to listen since the port was bound
        raise ConfigError(f"{key}: can't listen on {Address(*plain.getsockname()[:2])}: {error}") from error
    return [trio.SocketListener(trio.socket.from_stdlib_socket(plain)) for plain in sockets.get(key, ())]
