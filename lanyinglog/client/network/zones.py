"""Zone-aware server selection: a subscription prefers a working server in the client's zone.

A server that has failed ranks last regardless of its zone. Otherwise a client would alternate between two nodes of a
partitioned zone.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Container, Hashable, Mapping
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class Zones(Generic[T]):
    """The servers' zones, as reported by the nodes. ``own`` is the client's zone, or None for no preference."""

    def __init__(self, own: str | None) -> None:
        self.own = own
        self._of: dict[T, str | None] = {}
        self._warned = False

    def note(self, server: T, zone: object) -> None:
        self._of[server] = zone if isinstance(zone, str) else None

    def forget(self, server: T) -> None:
        self._of.pop(server, None)

    def knows(self, server: T) -> bool:
        """Whether the zone of ``server`` is known, or irrelevant because the client has none."""
        return self.own is None or server in self._of

    def is_remote(self, server: T) -> bool:
        """Whether ``server`` is not known to be in the client's own zone."""
        return self.own is not None and self._of.get(server) != self.own

    def order(self, ranks: Mapping[T, int], given: Container[T] = ()) -> list[T]:
        """Sorts the servers by failure rank (`node_table.FailedServers`), then own zone, then ``given``, then
        randomly.
        """
        order = {
            server: (rank, self.is_remote(server), server not in given, random.random())
            for server, rank in ranks.items()
        }
        return sorted(order, key=order.__getitem__)

    def warn_if_unknown(self) -> None:
        """Warns once if no server is in the client's zone, whose name may be misspelt."""
        known = sorted({zone for zone in self._of.values() if zone is not None})
        if not self._warned and self.own is not None and self.own not in known:
            self._warned = True
            others = f"there are {', '.join(known)}" if known else "no node has a zone"
            logging.getLogger("lanyinglog").warning(
                "no node is in zone %s, so any node will be used: %s", self.own, others
            )
