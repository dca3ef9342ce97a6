"""How many unfinished TLS handshakes a client port or an MQTT port holds.

A port has as many slots as ``connections_max``, from `WAITING_MAX` to `SLOTS_MAX`. All clients of a lost node come at
once, and with fewer slots slow ones would evict each other.

The slots take at most an eighth of the file descriptors that the admitted clients leave free, and the connections that
wait for a slot at most a quarter. Both ports together thus leave a quarter, for the store, peers, HTTP and further
clients. The shares follow the clients that are connected, because ``connections_max`` may exceed the limit on files.
"""

from __future__ import annotations

import resource
import sys
from collections.abc import Sized
from functools import partial

from lanyinglog.limits import Limits
from lanyinglog.net.accept import HandshakeLimiter
from lanyinglog.net.admission import STARTS_PER_ROUND, WAITING_MAX

FILES_SHARE = 8
"""The slots of a port take one in this many of the free file descriptors."""
WAITING_PER_SLOT = 2
"""With fewer places in its queue, a port would refuse crowds of fast clients for which it has descriptors."""
SLOTS_MIN = 4 * STARTS_PER_ROUND
"""Clients must be able to take the last descriptors. `HandshakeLimiter.is_full` keeps a quarter for one round."""
SLOTS_MAX = 1_536
"""A stranger can make a handshake take about 350 KiB, so the two ports of a process take about 1 GiB at most."""


def handshake_limiter(limits: Limits, clients: Sized) -> HandshakeLimiter:
    """Returns the slots of one port. ``clients`` are those that the process has admitted."""
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if files_max == resource.RLIM_INFINITY:
        files_max = sys.maxsize
    return HandshakeLimiter(
        most=min(max(WAITING_MAX, limits.connections_max), SLOTS_MAX),
        within_s=limits.handshake_s_max,
        files_max=partial(_share_of_free_files, files_max, clients),
    )


def _share_of_free_files(files_max: int, clients: Sized) -> int:
    return max(SLOTS_MIN, (files_max - len(clients)) // FILES_SHARE)
