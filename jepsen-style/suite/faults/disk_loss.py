"""A follower loses its whole disk, and comes back with an empty one under its old name.

It may not vote, or count as a copy, before it has everything again that it may have acknowledged. For that it needs all
other nodes for a moment. So they may suffer faults meanwhile, but no second copy is damaged (`Nemesis.damage_lock`).
"""

from __future__ import annotations

import math
import random
import threading
import time
from contextlib import ExitStack
from typing import Any

from suite.cluster import has_nearly_all
from suite.nemesis import FOLLOWER, FaultSpec, Nemesis, describe_nodes

NEEDS: tuple[str, ...] = ()
WEIGHT = 0.7
HARD = True
BACK_S_MAX = 20.0
"""For so long other hard faults wait for the node. After that they may come, but damage still waits."""


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return FOLLOWER, {}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    with ExitStack() as stack, nemesis.reserve(spec) as (name,):
        nemesis.acquire_damage_lock()
        description = f"{describe_nodes(spec, [name])} loses its disk"
        event = stack.enter_context(nemesis.record(spec, description, [name], out=[name]))
        began = time.monotonic()
        nemesis.cluster.kill(name)
        nemesis.cluster.nodes[name].disk.wipe()
        nemesis.wait_duration(spec)
        nemesis.restart([name])
        if _wait_back(nemesis, name, began + spec.seconds + BACK_S_MAX):
            event.description += f" and is back after {time.monotonic() - began:.1f} s"
            nemesis.damage_lock.release()
        else:
            event.description += " and is slow to catch up"
            threading.Thread(target=_await_late, args=(nemesis, name, stack.pop_all()), daemon=True).start()


def _await_late(nemesis: Nemesis, name: str, stack: ExitStack) -> None:
    """Waits until the node is back or the run is over. Until then the node is out, and no other copy may be damaged."""
    with stack:
        if _wait_back(nemesis, name, math.inf):
            nemesis.damage_lock.release()


def _wait_back(nemesis: Nemesis, name: str, deadline: float) -> bool:
    """Whether the node follows again, and has everything that was committed at the last look."""
    while time.monotonic() < deadline and not nemesis.stopped.wait(0.1):
        rows = nemesis.cluster.statuses()
        row = rows.get(name)
        if row and row["role"] == "follower" and row.get("catch_up") is None and has_nearly_all(row, rows):
            return True
    return False
