"""Tells whether a connection on loopback comes from another account of this machine.

Linux knows the owner of each socket, and tells it over netlink (see sock_diag(7)). Other systems don't.
"""

from __future__ import annotations

import errno
import os
import platform
import socket
import struct
from functools import cache

import trio

OTHER_ACCOUNT = (
    "without a token, this port serves only the account that runs the server, and root: use that account, send a"
    " token, or set i_accept_an_open_unencrypted_port at the server"
)
UNKNOWN_ACCOUNT = (
    "without a token, this port serves only the account that runs the server, and root, but the system does not tell"
    " who has made this connection: send a token, or set i_accept_an_open_unencrypted_port at the server"
)

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_ALL_STATES, _NO_COOKIE = 0xFFFFFFFF, b"\xff" * 8
_REQUEST = struct.Struct("=IHH8x BB2xI 4s16s16s4x8s")
"""``nlmsghdr`` and ``inet_diag_req_v2``: length, type, flags, family, protocol, states, ports, addresses, cookie."""
_ANSWER = struct.Struct("=4xH10x 64xII")
"""``nlmsghdr`` and ``inet_diag_msg``: type, uid and inode."""
_ANSWER_BYTES_MAX = 1_024
_UNSUPPORTED = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EACCES, errno.EPERM, errno.EINVAL, errno.EOPNOTSUPP)
_ESTABLISHED = b"\x01"
"""The state of a connection, which is the first byte of ``tcp_info``."""

Endpoint = tuple[str, int]


def why_stranger(connection: trio.SocketStream | socket.socket) -> str:
    """Why the other end of ``connection`` is not known to be this process's account or root.

    It is empty if it is known, and on a system that names no owners.
    """
    plain = connection.socket if isinstance(connection, trio.SocketStream) else connection
    if plain.family not in (socket.AF_INET, socket.AF_INET6):
        return ""
    try:
        if not _names_owners():
            return ""
        owner = _owner(plain.family, plain.getpeername()[:2], plain.getsockname()[:2])
        if owner is not None:
            return "" if owner in (0, os.geteuid()) else OTHER_ACCOUNT
        # A sender that has closed has no socket either. Asking after the owner leaves it no time to close in between.
        is_open = plain.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == _ESTABLISHED
    except OSError:
        return UNKNOWN_ACCOUNT  # the client is gone, or this process has no file descriptor left
    if is_open and _is_wsl():  # it is a program of Windows, which names no owners
        return ""
    return UNKNOWN_ACCOUNT


def _is_wsl() -> bool:
    return "microsoft" in platform.release().lower()


@cache
def _names_owners() -> bool:
    """Whether this system names the owner of a socket. Raises `OSError` if it can't be asked at present."""
    if not hasattr(socket, "AF_NETLINK"):
        return False
    with socket.create_server(("127.0.0.1", 0)) as own:
        try:
            return _owner(socket.AF_INET, own.getsockname(), ("0.0.0.0", 0)) is not None
        except OSError as error:
            if error.errno in _UNSUPPORTED:  # in a sandbox such as gVisor, or on WSL 1
                return False
            raise


def _owner(family: int, local: Endpoint, remote: Endpoint) -> int | None:
    """The uid of the TCP socket from ``local`` to ``remote``, or None unless a process of this machine has it open."""
    ports = struct.pack("!HH", local[1], remote[1])
    hosts = [socket.inet_pton(family, host) for host, _ in (local, remote)]
    head = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(*head, family, socket.IPPROTO_TCP, _ALL_STATES, ports, *hosts, _NO_COOKIE))
        answer = kernel.recv(_ANSWER_BYTES_MAX, socket.MSG_DONTWAIT)
    kind, uid, inode = _ANSWER.unpack_from(answer.ljust(_ANSWER.size))
    # A socket that its process has closed has no inode, and seems to be root's.
    return uid if kind == _SOCK_DIAG_BY_FAMILY and inode else None
