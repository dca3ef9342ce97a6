"""Planted defects in zone failover."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from lanyinglog.client.network.zones import Zones
from lanyinglog.diagnostics import checks
from lanyinglog.node.leadership import Preference
from simulator.defects import Change, defect


@defect("leadership returns to a zone that has only just recovered", caught_by=["leadership returns in time"])
def returns_too_early() -> Sequence[Change]:
    return [(Preference, "_are_healthy", staticmethod(lambda replica, names, now: True))]


@defect("a reader prefers its own zone to nodes that serve", caught_by=["P9 liveness"])
def clings_to_its_zone() -> Sequence[Change]:
    def order(self: Zones[Any], ranks: Mapping[Any, int], given: Any = ()) -> list[Any]:
        return sorted(ranks, key=lambda one: (self.is_remote(one), ranks[one]))

    return [(Zones, "order", order)]


@defect("`doctor` believes that half of the nodes are a majority", caught_by=["zone warning"])
def warns_too_late() -> Sequence[Change]:
    return [(checks, "majority", lambda nodes: nodes // 2)]
