"""A paused follower catches up under load without an election, and the leader's memory stays bounded."""

from __future__ import annotations

from typing import Any

import trio

from acceptance.assertions import require, require_time
from acceptance.clients import background
from acceptance.cluster import POLL_S, Cluster, memory_bytes, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale

GROWTH_BYTES_MAX = 64 << 20
LINES_S = 40_000


def run(scale: Scale) -> dict[str, Any]:
    """Stops a follower for 30 s (SIGSTOP) at 40,000 lines a second. The load also goes on afterwards."""
    with running() as cluster:
        return trio.run(_run, cluster, scale.pick(2.0, 0.25), scale.pick(30, 2))


async def _run(cluster: Cluster, warm_up_s: float, pause_s: int) -> dict[str, Any]:
    load = LoadGenerator(cluster.servers, lines_s=LINES_S)
    async with background(load.run):
        await load.wait_sent(round(warm_up_s * LINES_S))
        leader = await trio.to_thread.run_sync(cluster.leader)
        follower = next(row for row in await trio.to_thread.run_sync(cluster.rows) if row["node"] != leader["node"])
        before = memory_bytes(leader["pid"])
        sent_before = load.sent
        cluster.pause(follower["pid"])
        most = before
        ends = trio.current_time() + pause_s
        while trio.current_time() < ends:
            await trio.sleep(0.25)
            most = max(most, memory_bytes(leader["pid"]))
        missed = load.sent - sent_before
        require_time(
            missed > pause_s * LINES_S / 4,
            f"only {missed} lines were taken while one follower was stopped",
            last_s=pause_s,
        )
        cluster.resume(follower["pid"])
        resumed_at = trio.current_time()
        target = (await trio.to_thread.run_sync(cluster.leader))["last_seq"]
        behind = follower
        while behind["last_seq"] is None or behind["last_seq"] < target:
            require(trio.current_time() < resumed_at + 120, f"the follower did not catch up: {behind}")
            await trio.sleep(POLL_S)
            rows = await trio.to_thread.run_sync(cluster.rows)
            behind = next(row for row in rows if row["node"] == follower["node"])
            most = max(most, memory_bytes(leader["pid"]))
        caught_up_s = trio.current_time() - resumed_at
        after = await trio.to_thread.run_sync(cluster.leader)
    grown = most - before
    require(grown <= GROWTH_BYTES_MAX, f"the leader grew by {grown >> 20} MiB")
    require(
        (after["node"], after["term"]) == (leader["node"], leader["term"]),
        f"leader {leader['node']} of term {leader['term']} was replaced: now {after['node']}, term {after['term']}",
    )
    return {
        "paused s": pause_s,
        "lines meanwhile": missed,
        "leader MiB": f"{before >> 20} -> {most >> 20}",
        "caught up in s": round(caught_up_s, 1),
        "term": after["term"],
    }
