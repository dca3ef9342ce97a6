"""A new node joins. Once it votes, a member leaves, perhaps the leader.

A change that has begun is finished even after the end of the run, because the suite has to know the members. Meanwhile
no copy is damaged or lost, because a change of members can make a damaged copy part of the majority that counts.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

import trio

import lanyinglog
from lanyinglog.client.client import Client
from lanyinglog.errors import LanyingError
from suite import liveness
from suite.cluster import Node, has_nearly_all, snapshot_marks
from suite.liveness import Pending
from suite.nemesis import FOLLOWER, LEADER, FaultSpec, Nemesis, Skipped, describe_nodes

NEEDS: tuple[str, ...] = ()
WEIGHT = 0.5
HARD = True
TIMEOUT_S = 5.0

Change = Callable[[Client], Awaitable[dict[str, Any]]]


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return LEADER if rng.random() < 0.4 else FOLLOWER, {}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    with nemesis.reserve(spec) as (leaving,):
        nemesis.acquire_damage_lock()
        try:
            joining = nemesis.cluster.add_node()
            if joining is None:
                raise Skipped("no name is left for a new node")
            description = f"{joining.name} joins, and {describe_nodes(spec, [leaving])} leaves"
            with nemesis.record(spec, description, [leaving], out=[joining.name]):
                _replace(nemesis, nemesis.cluster.nodes[leaving], joining)
        finally:
            nemesis.damage_lock.release()


def _replace(nemesis: Nemesis, leaving: Node, joining: Node) -> None:
    cluster, address = nemesis.cluster, "{}:{}".format(*joining.addresses.peer)
    has_caught_up = False

    def look_at_joining() -> Pending | None:
        """Asking for a change twice does no harm."""
        nonlocal has_caught_up
        members = trio.run(_ask, nemesis, lambda client: client.add_member(joining.name, address)) or {}
        if members.get(joining.name, {}).get("votes"):
            return None
        rows = cluster.statuses()
        marks = snapshot_marks(rows) | dict.fromkeys(members, 1.0)
        if not has_caught_up and (row := rows.get(joining.name)):  # after that, keeping up brings no vote nearer
            marks["applied"] = row["applied"]
            has_caught_up = has_nearly_all(row, rows)
        return Pending(f"{joining.name} has not become a voter", marks)

    def look_at_leaving() -> Pending | None:
        members = trio.run(_ask, nemesis, lambda client: client.remove_member(leaving.name))
        return Pending(f"{leaving.name} is not removed") if members is None or leaving.name in members else None

    if stall := liveness.wait(look_at_joining, cluster.standstill_s):
        cluster.stalls.append(stall)
        return
    joining.is_joining = False
    leaving.may_exit = True  # it learns that it was removed, and ends
    if stall := liveness.wait(look_at_leaving, cluster.standstill_s):
        cluster.stalls.append(stall)
        return
    cluster.remove_node(leaving.name)


async def _ask(nemesis: Nemesis, change: Change) -> dict[str, Any] | None:
    """The members after ``change``. None if it was refused, or is not known to have happened."""
    servers = [f"{node.addresses.client[0]}:{node.addresses.client[1]}" for node in nemesis.cluster.nodes.values()]
    try:
        async with lanyinglog.connect(servers, timeout=TIMEOUT_S) as client:
            return dict((await change(client))["members"])
    except LanyingError:
        return None
