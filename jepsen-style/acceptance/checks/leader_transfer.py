"""Leadership moves within 200 ms on request, and on a clean shutdown, without client errors."""

from __future__ import annotations

import signal
import time
from typing import Any

import trio

import lanyinglog
from acceptance.assertions import require, require_time
from acceptance.clients import Probe, background
from acceptance.cluster import Cluster, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale

MOVE_MS_MAX = 200.0


def run(scale: Scale) -> dict[str, Any]:
    """Transfers leadership under load. Then stops leaders with SIGTERM, and starts them again."""
    with running() as cluster:
        return trio.run(_run, cluster, scale)


async def _run(cluster: Cluster, scale: Scale) -> dict[str, Any]:
    moves, stops = scale.pick((20, 3), (3, 1))
    load, probe = (
        LoadGenerator(cluster.servers, lines_s=scale.pick(10_000, 2_000)),
        Probe(cluster.servers, pause_s=scale.probe_pause_s),
    )
    took_ms: list[float] = []
    pauses_ms: list[float] = []
    async with background(load.run, probe.run):
        await probe.wait_more(2)
        # The first one may wait: a node that began with an empty disk counts as new for an election timeout.
        await trio.to_thread.run_sync(_transfer, cluster)
        for _ in range(moves):
            before = await trio.to_thread.run_sync(cluster.leader)
            began = trio.current_time()
            async with probe.without_pauses():
                moved = await trio.to_thread.run_sync(_transfer, cluster)
            took_ms.append(moved["ms"])
            is_prompt = took_ms[-1] <= scale.time_limit(MOVE_MS_MAX)
            require_time(is_prompt, f"a move took {took_ms[-1]:.0f} ms", last_s=trio.current_time() - began)
            await probe.wait_more(2)
            pauses_ms.append(probe.gap_s(began, trio.current_time()) * 1000)
            after = await trio.to_thread.run_sync(cluster.leader)
            require(after["node"] == moved["leader"] != before["node"], f"{after['node']} leads after {moved}")
        for _ in range(stops):
            leader = await trio.to_thread.run_sync(cluster.leader)
            began = trio.current_time()
            async with probe.without_pauses():
                await trio.to_thread.run_sync(cluster.kill, leader, signal.SIGTERM)
            await probe.wait_more(2)
            pauses_ms.append(probe.gap_s(began, trio.current_time()) * 1000)
            await trio.to_thread.run_sync(cluster.start)
    return {
        "moves": moves,
        "move ms, median and most": (sorted(took_ms)[len(took_ms) // 2], max(took_ms)),
        "clean stops of a leader": stops,
        "longest pause in acknowledgements ms": round(max(pauses_ms)),
    }


def _transfer(cluster: Cluster) -> dict[str, Any]:
    """The new leader, and how long the transfer took."""
    with lanyinglog.sync.connect(cluster.servers) as client:
        began = time.monotonic()
        leader = client.transfer_leadership()
        return {"leader": leader, "ms": round((time.monotonic() - began) * 1000, 1)}
