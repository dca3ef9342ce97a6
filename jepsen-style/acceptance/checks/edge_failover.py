"""An edge is killed, one is frozen, then all are killed: nothing is lost or duplicated, and the nodes do not wait.

All publishers and subscribers use edges, except one probe that measures publishes at the nodes. That one has a
process of its own, because subscribers that catch up hold up this one.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import trio

from acceptance.assertions import HANG_FACTOR, limit_wait, require_time
from acceptance.clients import CliPublisher, Probe, Subscriber, background, own_connections
from acceptance.cluster import Cluster, end_all, family_of, running
from acceptance.log_lines import lines_of
from acceptance.scale import Scale
from lanyinglog import sync
from lanyinglog.cli.local.edges import LocalEdge

FROZEN_S = 5.0
"""Longer than the three election timeouts after which the edge's node drops its feed."""
WAIT_AT_NODE_S_MAX = 1.0
PROBE_PAUSE_S = 0.005
WAIT_S_MAX = 180.0


def run(scale: Scale) -> dict[str, Any]:
    """Publishes 200,000 lines through two edges, of one and of two processes."""
    lines = lines_of(scale.lines_file, scale.pick(200_000, 10_000), seed=3)
    with running(edges=2) as cluster:
        edges, stop = cluster.add_edges(1, 2), cluster.directory / "stop"
        with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
            probing = pool.submit(_probe_nodes, cluster.servers, stop)
            try:
                figures, (since, until) = trio.run(_run, cluster, edges, lines)
            finally:
                stop.touch()
            waits = probing.result()
    usual = [ended - began for began, ended in waits if ended < since]
    frozen = [ended - began for began, ended in waits if ended >= since and began <= until]
    if not (usual and frozen):
        require_time(False, "the probe started too late")
        return figures
    require_time(
        max(frozen) <= scale.time_limit(WAIT_AT_NODE_S_MAX), f"with an edge frozen, a publish took {max(frozen):.2f} s"
    )
    medians = [round(statistics.median(some) * 1000, 1) for some in (usual, frozen)]
    return {"lines": len(lines), **figures, "publish at a node, p50 ms before and while frozen": medians}


def _probe_nodes(servers: Sequence[str], stop: Path) -> list[tuple[float, float]]:
    """Publishes until the file ``stop`` exists. Returns when each publish began and ended."""
    waits = []
    with sync.connect(list(servers)) as client:
        while not stop.exists():
            began = time.monotonic()
            client.publish("check.direct", b"x")
            waits.append((began, time.monotonic()))
            time.sleep(PROBE_PAUSE_S)
    return waits


async def _run(
    cluster: Cluster, edges: Sequence[LocalEdge], lines: list[bytes]
) -> tuple[dict[str, Any], tuple[float, float]]:
    """Returns figures, and from when to when an edge was frozen."""
    servers = [str(edge.client) for edge in edges]
    publisher, probe = CliPublisher(cluster, lines, servers=servers), Probe(servers, pause_s=PROBE_PAUSE_S)
    subscribers = [Subscriber(servers, lines)]

    async def under_load(struck: Sequence[LocalEdge], share: float) -> None:
        """Returns when the ``struck`` edges have subscribers, and the publisher is in the middle of its lines."""
        while any(own_connections(int(str(edge.client).rpartition(":")[2])) < 3 for edge in struck):
            subscribers.append(Subscriber(servers, lines))
            nursery.start_soon(subscribers[-1].run)
            await subscribers[-1].wait_seq(1)
        publisher.allow(share + 0.15)
        await publisher.wait_fed(share)

    async def recovery_s() -> float:
        """How long it takes until a new publish through an edge has reached all subscribers."""
        began = trio.current_time()
        with trio.move_on_after(HANG_FACTOR * WAIT_S_MAX):
            await probe.wait_begun_and_acked(began)
            await probe.require_seen(subscribers)
        limit_wait(trio.current_time() - began, WAIT_S_MAX, "the clients have not recovered")
        return round(trio.current_time() - began, 2)

    figures: dict[str, Any] = {}
    async with background(probe.run, publisher.run, subscribers[0].run) as nursery:
        publisher.allow(0.05)
        await subscribers[0].wait_lines(1)
        await under_load(edges[:1], 0.15)
        await trio.to_thread.run_sync(end_all, family_of(edges[0]))
        figures["killed: caught up in s"] = await recovery_s()
        await trio.to_thread.run_sync(cluster.start_edges)

        await under_load(edges[1:], 0.4)
        frozen_at = time.monotonic()
        with cluster.frozen(family_of(edges[1])):
            figures["frozen: caught up in s"] = await recovery_s()
            await trio.sleep(max(0.0, frozen_at + FROZEN_S - time.monotonic()))
        frozen = frozen_at, time.monotonic()

        await under_load(edges, 0.7)
        await trio.to_thread.run_sync(end_all, [process for edge in edges for process in family_of(edge)])
        await trio.to_thread.run_sync(cluster.start_edges)
        figures["all restarted: caught up in s"] = await recovery_s()
        publisher.allow(1.0)
        for subscriber in subscribers:
            await subscriber.wait_lines(len(lines))
        await publisher.wait_finished()
    return {**figures, "subscribers": len(subscribers)}, frozen
