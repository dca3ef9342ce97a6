"""Groups connections by source address, so that limits can be shared fairly between addresses."""

from __future__ import annotations

import ipaddress
from functools import lru_cache
from typing import Generic, TypeVar

T = TypeVar("T")


def network_of(address: str) -> str:
    """The key under which ``address``, with or without a port, is counted; empty if it is not an IP address. For IPv6
    it is the /64, because a host usually controls all of one.
    """
    return _network(address.rpartition(":")[0] if address.count(":") == 1 or "]:" in address else address)


@lru_cache(maxsize=1_024)
def _network(host: str) -> str:
    try:
        found = ipaddress.ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return ""
    if isinstance(found, ipaddress.IPv4Address):
        return str(found)
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return f"{ipaddress.IPv6Address(int(found) >> 64 << 64)}/64"


class ByAddress(Generic[T]):
    """Items grouped by network. It finds the network with the most items in constant time."""

    def __init__(self) -> None:
        self._held: dict[str, dict[T, None]] = {}  # the oldest first
        self._ranks: dict[int, dict[str, None]] = {}  # item count -> the networks with that many
        self._most = 0
        self._total = 0

    def __len__(self) -> int:
        return self._total

    def of(self, network: str) -> dict[T, None]:
        """The items of ``network``, oldest first."""
        return self._held.get(network, {})

    def busiest(self, preferred: str = "") -> str:
        """The network with the most items. A tie goes to ``preferred``, or else to the first to reach that count."""
        first = self._ranks[self._most]
        return preferred if preferred in first else next(iter(first))

    def add(self, network: str, item: T) -> None:
        held = self._held.setdefault(network, {})
        held[item] = None
        self._total += 1
        self._rank(network, len(held) - 1, len(held))

    def discard(self, network: str, item: T) -> None:
        held = self._held.get(network, {})
        if item in held:
            del held[item]
            self._total -= 1
            self._rank(network, len(held) + 1, len(held))
            if not held:
                del self._held[network]

    def _rank(self, network: str, before: int, now: int) -> None:
        if now:
            self._ranks.setdefault(now, {})[network] = None
        if before:
            del self._ranks[before][network]
            if not self._ranks[before]:
                del self._ranks[before]
        if now > self._most or self._most not in self._ranks:
            self._most = now
