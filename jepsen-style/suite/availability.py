"""Computes when the cluster had a healthy majority, and so had to accept writes.

P9 guarantees that writes resume within two election timeouts *with a majority alive and connected*. A second fault may
stop the very nodes that were about to take over after the first. So a gap in writes counts only while one and the same
majority was healthy: its nodes, the links between them, and the links from clients. A reset of a link restarts the
count. Clients that use edges also need one healthy edge.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations, product

from suite.network import CLIENT


@dataclass(frozen=True, slots=True)
class Outage:
    """A period from ``t0`` to ``t1`` (ns since the start of the run) in which ``nodes`` or edges were unavailable, or
    ``links`` (`network.Link.name`) had a fault."""

    t0: int
    t1: int
    nodes: frozenset[str] = frozenset()
    links: frozenset[str] = frozenset()

    def concerns(self, group: frozenset[str]) -> bool:
        """Whether it kept the nodes of ``group`` from working with each other or with clients."""
        return not self.nodes.isdisjoint(group) or any(_ends(link) <= group for link in self.links)


def _ends(link: str) -> set[str]:
    """The nodes at the ends of a link. It is only one if clients are at the other end."""
    return set(link.split(">")) - {CLIENT}


class Availability:
    """The periods in which a connected majority existed. ``members`` are ``(since ns, names)``, in order."""

    def __init__(
        self, outages: Iterable[Outage], members: Sequence[tuple[int, frozenset[str]]], edges: Iterable[str] = ()
    ) -> None:
        self._edge_choices = [frozenset({edge}) for edge in edges] or [frozenset()]
        self._outages = sorted(outages, key=lambda outage: outage.t0)
        ends = [since for since, _ in members[1:]] + [1 << 62]
        self._members = [(since, end, names) for (since, names), end in zip(members, ends, strict=True)]

    def healthy_ns(self, start: int, end: int) -> int:
        """The longest period between ``start`` and ``end`` in which one majority was continuously healthy."""
        members = [one for one in self._members if one[0] < end and one[1] > start]
        near = [outage for outage in self._outages if outage.t0 < end and outage.t1 >= start]
        # If members changed, a majority of the largest set is enough in each of them.
        size = max((len(names) // 2 + 1 for _, _, names in members), default=0)
        all_nodes = sorted(frozenset().union(*(names for _, _, names in members)))
        longest = 0
        for group, edge in product(map(frozenset, combinations(all_nodes, size)), self._edge_choices):
            broken = [(outage.t0, outage.t1) for outage in near if outage.concerns(group | edge)]
            broken += [(since, until) for since, until, names in members if not group <= names]
            longest = max(longest, _longest_between(sorted(broken), start, end))
        return longest


def _longest_between(broken: Iterable[tuple[int, int]], start: int, end: int) -> int:
    """The longest time between ``start`` and ``end`` outside all ``broken`` intervals, which are sorted."""
    longest, free_from = 0, start
    for begins, ends in broken:
        longest = max(longest, min(begins, end) - free_from)
        free_from = max(free_from, ends)
    return max(longest, end - free_from)
