"""All processes of one log are frozen, and then killed: the other logs go on, and that one loses nothing.

A quick check requires only that the others make progress meanwhile, and reports their longest gap.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psutil
import trio

import lanyinglog
from acceptance.assertions import require, require_time
from acceptance.clients import Probe, background
from acceptance.cluster import Cluster, end_all, running
from acceptance.scale import Scale

STRUCK = "quotes"
GAP_S_MAX = 0.5
"""Half an election timeout, so no other log has waited for an election."""
PUBLISHES = 20
"""What each other log must acknowledge during the freeze, however long that takes."""
WAIT_S_MAX = 60.0


def run(scale: Scale) -> dict[str, Any]:
    """Three nodes and three logs, with a freeze of 5 s. Quick: one node and two logs."""
    logs = scale.pick((STRUCK, "inbox"), (STRUCK,))
    with running(nodes=scale.pick(3, 1), logs=len(logs)) as cluster:
        gap_s, acknowledged = trio.run(_run, cluster, logs, scale.pick(5.0, 0.0))
    if not scale.quick:
        require_time(gap_s <= GAP_S_MAX, f"another log stopped for {gap_s:.2f} s")
    return {"longest gap in other logs s": round(gap_s, 3), "acknowledged": acknowledged}


async def _run(cluster: Cluster, logs: Sequence[str], frozen_s: float) -> tuple[float, dict[str, int]]:
    async with lanyinglog.connect(cluster.servers, timeout=WAIT_S_MAX) as client:
        for name in logs:
            await client.ask("log_create", name=name, filters=[f"{name}.>"])
        probes = {name: Probe(cluster.servers, pause_s=0.01, topic=f"{name}.probe") for name in ("main", *logs)}
        struck, others = probes[STRUCK], [probe for name, probe in probes.items() if name != STRUCK]
        async with background(*(probe.run for probe in probes.values())):
            await _wait_progress(list(probes.values()), "at the start")
            began, processes = trio.current_time(), _processes(cluster)
            with cluster.frozen(processes):
                await _wait_progress(others, f"while {STRUCK} was frozen")
                await trio.sleep_until(began + frozen_s)
            await _wait_progress([struck], "after its freeze")
            await trio.to_thread.run_sync(end_all, processes)
            await _wait_progress(list(probes.values()), f"after {STRUCK} was killed")
            gap_s = max(probe.gap_s(began, trio.current_time()) for probe in others)
        for name, probe in probes.items():
            await _require_stored(client, name, len(probe.acked))
        return gap_s, {name: len(probe.acked) for name, probe in probes.items()}


def _processes(cluster: Cluster) -> list[psutil.Process]:
    children = [child for row in cluster.rows() for child in psutil.Process(row["pid"]).children()]
    found = [child for child in children if STRUCK in child.cmdline()]
    require(len(found) == cluster.nodes, f"{STRUCK} has {len(found)} processes on {cluster.nodes} nodes")
    return found


async def _wait_progress(probes: Sequence[Probe], when: str) -> None:
    with trio.move_on_after(WAIT_S_MAX) as waiting:
        for probe in probes:
            await probe.wait_more(PUBLISHES)
    require(not waiting.cancelled_caught, f"a log took no publishes for {WAIT_S_MAX:g} s {when}")


async def _require_stored(client: lanyinglog.Client, log: str, acknowledged: int) -> None:
    """One more message may have been in flight at the end."""
    async with client.subscribe(f"{log}.probe", start="first", until="last") as messages:
        found = [int(message.payload) async for message in messages]
    is_whole = found == list(range(1, len(found) + 1)) and len(found) - acknowledged in (0, 1)
    require(is_whole, f"{log} has acknowledged 1 to {acknowledged}, and has {len(found)} messages: {found[-20:]}")
