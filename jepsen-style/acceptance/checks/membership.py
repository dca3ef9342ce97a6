"""Nodes, including the leader, join, leave and restart under load: nothing is lost, and writes continue."""

from __future__ import annotations

import json
import shutil
import signal
from typing import Any

import trio

from acceptance.assertions import require, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import Cluster, Row, run_cli, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale

LINES_S = 5_000
PAUSE_S_MAX = 2.0
"""Two election timeouts (P9)."""


def run(scale: Scale) -> dict[str, Any]:
    """Three nodes become five, the leader leaves, one loses its disk and is replaced, and all restart one by one."""
    with running(ports_for=8) as cluster:
        return trio.run(_run, cluster, scale)


class _Operator:
    """Performs operations in turn, and measures the longest gap in writes during each."""

    def __init__(self, cluster: Cluster, load: LoadGenerator, probe: Probe, scale: Scale) -> None:
        self._cluster, self._load, self._probe, self._scale = cluster, load, probe, scale
        self.figures: dict[str, Any] = {}

    async def perform(self, what: str, act: Any, *arguments: Any) -> Any:
        """Runs ``act`` in a thread, with load before and after it."""
        await self._load.wait_sent(self._load.sent + self._scale.pick(10 * LINES_S, 40))
        began = trio.current_time()
        result = await trio.to_thread.run_sync(act, *arguments)
        took = trio.current_time() - began
        await self._probe.wait_begun_and_acked(began)
        pause = self._probe.gap_s(began, trio.current_time())
        require_time(
            pause <= self._scale.time_limit(PAUSE_S_MAX),
            f"writes stopped for {pause:.2f} s: {what}",
            last_s=trio.current_time() - began,
        )
        self.figures[f"{what}: s, pause s"] = (round(took, 2), round(pause, 2))
        return result


async def _run(cluster: Cluster, scale: Scale) -> dict[str, Any]:
    load, probe = (
        LoadGenerator(cluster.servers, lines_s=scale.pick(LINES_S, 400)),
        Probe(cluster.servers, pause_s=scale.probe_pause_s),
    )
    subscriber = Subscriber(cluster.servers, [])
    operator = _Operator(cluster, load, probe, scale)
    async with background(load.run, probe.run, subscriber.run):
        await probe.wait_more(2)
        await operator.perform("a fourth node joins", _change, cluster, "add")
        await operator.perform("a fifth node joins", _change, cluster, "add")
        leader = (await trio.to_thread.run_sync(cluster.leader))["node"]
        members = await operator.perform("the leader leaves", _change, cluster, "remove", leader)
        require(leader not in members and len(members) == 4, f"{members} belong after {leader} was removed")
        victim = (await trio.to_thread.run_sync(cluster.followers))[0]
        await trio.to_thread.run_sync(_lose_disk, cluster, victim)
        await operator.perform("a node replaces one without a disk", _change, cluster, "add")
        members = await operator.perform("the node without a disk leaves", _change, cluster, "remove", victim["node"])
        require(len(members) == 4 and victim["node"] not in members, f"the members at the end are {members}")
        for name in sorted(members)[: scale.pick(4, 1)]:
            await operator.perform(f"{name} restarts", _restart, cluster, name)
        await probe.wait_more(5)
        await probe.require_seen([subscriber])
    await trio.to_thread.run_sync(lambda: cluster.wait_converged(timeout_s=20))
    return {**operator.figures, "lines": load.sent, "members at the end": " ".join(sorted(members))}


def _change(cluster: Cluster, operation: str, *names: str) -> list[str]:
    """Runs ``cluster add`` or ``remove``. Returns the members afterwards."""
    printed = run_cli("cluster", operation, *names, "--dir", str(cluster.directory), "--format", "json").stdout
    rows = [json.loads(line) for line in printed.splitlines()]
    require(all(row["role"] == "voter" for row in rows), f"not all vote: {rows}")
    cluster.nodes = len(rows)
    return [row["node"] for row in rows]


def _lose_disk(cluster: Cluster, victim: Row) -> None:
    cluster.kill(victim)
    shutil.rmtree(cluster.directory / victim["node"] / "data")


def _restart(cluster: Cluster, name: str) -> None:
    row = next(row for row in cluster.rows() if row["node"] == name)
    cluster.kill(row, signal.SIGTERM)
    cluster.start()
    cluster.leader()
