"""Automatic leadership transfer: on shutdown, when the disk is full, and back to a preferred node.

All three use `LogAdmin.transfer`, which causes no client errors. Elections ignore preference, because the node with
the complete log must be able to win. A leader whose disk hangs or is slow gives up in `raft.disk_watch`, and one that
has diverged in `raft.replica`.

*Preferred* nodes, usually those of one zone, are marked in their settings and announce it in the `handshake`. Any other
leader transfers to one of them once all of them have been healthy for `HEALTHY_S`; if leadership returned sooner, it
would move again at that zone's next problem. A member that the leader has not met yet may be preferred too, so it also
has to be healthy. Preferred nodes never transfer to each other, so conflicting settings can't make leadership
oscillate.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from lanyinglog.errors import LanyingError
from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.driver import Driver
from lanyinglog.raft.replica import Replica

FULL_CHECK_S = 0.5
"""How often a node checks whether it leads with a full disk: a quarter of the time that writes may stall."""
FULL_PAUSE_S = 10.0
HEALTHY_S = 30.0
ASSIGNED_HEALTHY_S = 0.5
PREFERENCE_CHECK_S = 1.0
log = structlog.get_logger()


async def transfer(admin: LogAdmin, why: str, successor: str | None = None) -> bool:
    """Transfers leadership to ``successor`` or the best node. False if that fails, or this node is not the leader."""
    successor = successor or admin.best_successor()
    if successor is None:
        return False
    try:
        await admin.transfer(successor)
    except LanyingError as error:
        log.warning("handover_failed", to=successor, why=error.message)
        return False
    log.info("handed_over", to=successor, why=why)
    return True


async def leave(admin: LogAdmin) -> None:
    """Transfers leadership before shutdown, so that the cluster need not wait for an election timeout (P9)."""
    while await transfer(admin, "the node is stopping"):
        pass


async def transfer_when_full(driver: Driver, admin: LogAdmin) -> None:
    """Transfers leadership while this node's disk is full, because another node may have space (P9). It stays if no
    majority has space: no leader could accept publishes, and each election would use up some of the reserve.
    """
    while True:
        await trio.sleep(FULL_CHECK_S)
        if driver.is_full_in_minority() and admin.best_successor() is not None:
            await transfer(admin, "the disk is full")
            await trio.sleep(FULL_PAUSE_S)


class Preference:
    """Decides when a leader hands over to a preferred node. ``prefers`` tells whether a node is preferred, or None for
    a node that this one has not met. The times are seconds on the caller's monotonic clock."""

    def __init__(self, prefers: Callable[[str], bool | None]) -> None:
        self._prefers = prefers
        self._healthy_since: float | None = None

    def successor(self, replica: Replica, now: float, healthy_s: float | None = None) -> str | None:
        """The node that should lead instead of this one, if it is time. Call it every `PREFERENCE_CHECK_S`."""
        wanted = sorted(name for name in replica.guard.voters - replica.diverged if self._prefers(name) is not False)
        known = [name for name in wanted if self._prefers(name)]
        if not replica.leads or not known or self._prefers(replica.node) or not self._are_healthy(replica, wanted, now):
            self._healthy_since = None
            return None
        if self._healthy_since is None:
            self._healthy_since = now
        if healthy_s is None:
            healthy_s = HEALTHY_S
        if now - self._healthy_since < healthy_s:
            return None
        self._healthy_since = None
        return max(known, key=replica.engine.match_index)

    @staticmethod
    def _are_healthy(replica: Replica, names: list[str], now: float) -> bool:
        return all(
            replica.keeps_up(name, now) and (name == replica.node or not replica.disk.is_slow(name)) for name in names
        )


class AssignedLeader:
    """Decides when the leader of a log other than ``main`` hands over to the node that it is assigned to.

    A newly assigned node takes over at once. One that has led and then lost the log must be healthy for `HEALTHY_S`.
    """

    def __init__(self) -> None:
        self._node: str | None = None
        self._last_leader: str | None = None  # the last assigned node that was seen to lead
        self._preference = Preference(lambda name: name == self._node)

    def assign(self, node: str | None) -> None:
        self._node = node

    def successor(self, replica: Replica, now: float) -> str | None:
        if self._node is not None and replica.engine.leader == self._node:
            self._last_leader = self._node
        healthy_s = None if self._node == self._last_leader else ASSIGNED_HEALTHY_S
        return self._preference.successor(replica, now, healthy_s)


async def return_to_preferred(driver: Driver, admin: LogAdmin, prefers: Callable[[str], bool | None]) -> None:
    preference = Preference(prefers)
    while True:
        await trio.sleep(PREFERENCE_CHECK_S)
        successor = preference.successor(driver.replica, trio.current_time())
        if successor is not None:
            await transfer(admin, "it is preferred", successor)
