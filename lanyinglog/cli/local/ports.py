"""Reserves loopback ports for nodes that are yet to start.

A port that was only checked can be gone when the node binds it, or while the node restarts. So a reserved port stays
bound, without listening:

- It is bound without ``SO_REUSEADDR``, which fails if any socket has the port, including another reservation.
- The option is set afterwards, so a server that sets it too can listen there, any number of times.
- The kernel does not choose a bound port for ``connect`` or for port 0, whatever its ephemeral range is.

Only Linux lets two sockets share an address in this way. Elsewhere the ports are checked and released at once.
"""

from __future__ import annotations

import secrets
import socket
import sys
from collections.abc import Iterable
from contextlib import ExitStack

from lanyinglog.cli.local.directory import ProcessError
from lanyinglog.log.routes.placement import local_port_offsets
from lanyinglog.net.address import (
    EDGE_PORT_OFFSET,
    METRICS_PORT_OFFSET,
    MQTT_PORT_OFFSET,
    PAGES_PORT_OFFSET,
    PEER_PORT_OFFSET,
    PUSHER_METRICS_PORT_OFFSET,
    WEB_PORT_OFFSET,
)

BASE_PORTS = range(20_000, 30_000)
"""The range from which a base port is chosen. It is below the usual ephemeral ranges, which matters where ports can't
be held."""
ATTEMPTS_MAX = 200


def reserve_cluster_ports(stack: ExitStack, *, nodes: int = 3, edges: int = 0, logs: int = 0) -> int:
    """Reserves all ports of a local cluster of ``nodes`` nodes until ``stack`` closes, with those of its first
    ``logs`` logs besides ``main``. Returns the first.
    """
    roles = (0, PEER_PORT_OFFSET, WEB_PORT_OFFSET, PAGES_PORT_OFFSET, MQTT_PORT_OFFSET, METRICS_PORT_OFFSET)
    numbers = [*range(nodes), *range(EDGE_PORT_OFFSET, EDGE_PORT_OFFSET + edges)]
    of_logs = [offset + role for offset in local_port_offsets(logs) for role in (0, PEER_PORT_OFFSET)]
    offsets = [PUSHER_METRICS_PORT_OFFSET, *(role + number for role in roles for number in numbers)]
    return reserve_ports(stack, offsets + [role + node for role in of_logs for node in range(nodes)])


def reserve_ports(stack: ExitStack, offsets: Iterable[int] = (0,)) -> int:
    """Returns a base port, and reserves it plus each of ``offsets`` until ``stack`` closes."""
    distinct = set(offsets)
    for _ in range(ATTEMPTS_MAX):
        base = secrets.choice(BASE_PORTS)
        with ExitStack() as attempt:
            if all(_hold(attempt.enter_context(socket.socket()), base + offset) for offset in distinct):
                if sys.platform == "linux":
                    stack.enter_context(attempt.pop_all())
                return base
    raise ProcessError(f"no free ports between {BASE_PORTS.start} and {BASE_PORTS.stop} on this machine")


def _hold(holder: socket.socket, port: int) -> bool:
    try:
        holder.bind(("127.0.0.1", port))
    except OSError:
        return False
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return True
