"""A node loses its disk and rejoins under load, and then the leader is killed: nothing is lost or duplicated.

This happens twice. The first time the log is complete, and the node gets entries. The second time the log was trimmed,
and the node needs a snapshot.
"""

from __future__ import annotations

import shutil
import time
from typing import Any

import trio

from acceptance.assertions import require, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import POLL_S, Cluster, Row, run_cli, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale

LINES_S = 5_000
PAUSE_S_MAX = 2.0
"""Two election timeouts (P9)."""
BACK_S_MAX = 60.0


def run(scale: Scale) -> dict[str, Any]:
    """Deletes a follower's directory, starts it again, and kills the leader. Twice."""
    with running() as cluster:
        return trio.run(_run, cluster, scale)


async def _run(cluster: Cluster, scale: Scale) -> dict[str, Any]:
    lines, kept = scale.pick((10 * LINES_S, 20_000), (LINES_S // 2, 4_000))
    load, probe = LoadGenerator(cluster.servers, lines_s=LINES_S), Probe(cluster.servers, pause_s=scale.probe_pause_s)
    subscriber = Subscriber(cluster.servers, [])
    figures: dict[str, Any] = {}
    async with background(load.run, probe.run, subscriber.run):
        for method in ("fed", "by snapshot"):
            await load.wait_sent(load.sent + lines)
            if method == "by snapshot":
                await trio.to_thread.run_sync(_trim, cluster, kept)
            figures |= {
                f"{method}: {name}": figure
                for name, figure in (await _wipe(cluster, probe, scale.time_limit(PAUSE_S_MAX))).items()
            }
        await probe.wait_more(5)
        await probe.require_seen([subscriber])
    figures["lines"] = load.sent
    return figures


def _trim(cluster: Cluster, kept: int) -> None:
    """Removes the beginning of the log. The subscriber does not need it any more."""
    run_cli("log", "set", "--max-messages", str(kept), "--yes", "--server", cluster.server_list)
    deadline = time.monotonic() + 30
    while cluster.leader()["first_seq"] == 1:
        require(time.monotonic() < deadline, "nothing is trimmed")
        time.sleep(0.1)


async def _wipe(cluster: Cluster, probe: Probe, pause_s_max: float) -> dict[str, Any]:
    leader = await trio.to_thread.run_sync(cluster.leader)
    wiped = next(row for row in await trio.to_thread.run_sync(cluster.rows) if row["node"] != leader["node"])
    began = trio.current_time()
    await trio.to_thread.run_sync(cluster.kill, wiped)
    shutil.rmtree(cluster.directory / wiped["node"] / "data")
    seen = await trio.to_thread.run_sync(_rejoin, cluster, wiped)
    back_s = trio.current_time() - began
    pause_s = probe.gap_s(began, trio.current_time())
    require_time(pause_s <= pause_s_max, f"writes stopped for {pause_s:.2f} s while a node came back", last_s=back_s)
    async with probe.without_pauses():
        killed_at = trio.current_time()
        await trio.to_thread.run_sync(cluster.kill, leader)
    await probe.wait_begun_and_acked(killed_at)  # that takes two nodes, and one of them has just come back
    over_s = probe.gap_s(killed_at, trio.current_time())
    require_time(over_s <= pause_s_max, f"writes stopped for {over_s:.2f} s after the leader's death", last_s=over_s)
    await trio.to_thread.run_sync(cluster.start)
    return {"back in s": round(back_s, 1), "shown": "; ".join(seen), "failover s": round(over_s, 2)}


def _rejoin(cluster: Cluster, wiped: Row) -> list[str]:
    """Starts the node. Returns what it reported about itself until it was a full member again."""
    seen: list[str] = []
    deadline = time.monotonic() + BACK_S_MAX
    with cluster.starting():
        while True:
            row = next(row for row in cluster.rows() if row["node"] == wiped["node"])
            if row["catch_up"] and row["catch_up"] not in seen:
                seen.append(row["catch_up"])
            if row["role"] == "follower" and row["catch_up"] is None and row["lag"] < 2 * LINES_S:
                return seen
            require(time.monotonic() < deadline, f"{wiped['node']} is not back within {BACK_S_MAX:g} s: {row}")
            time.sleep(POLL_S)
