"""While the leader's disk hangs, writes resume within 4 s and subscribers move on. Equal disks cause no election."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import trio
from suite.disks import Disk, compile_shim

from acceptance.assertions import Skipped, require, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import Cluster, run_cli, running
from acceptance.scale import Scale

RESUME_S_MAX = 4.0
WAIT_S = 30.0
SLOW_SYNC_MS = 1_200
"""Longer than an election timeout."""


def run(scale: Scale) -> dict[str, Any]:
    """Makes the leader's syncs hang, and later those of all nodes slow."""
    with running() as cluster:
        shim, why = compile_shim(cluster.directory)
        if shim is None:
            raise Skipped(why)
        disks = {row["node"]: _restart_with(shim, cluster, row["node"]) for row in cluster.rows()}
        return trio.run(_run, cluster, disks, scale)


def _restart_with(shim: Path, cluster: Cluster, node: str) -> Disk:
    disk = Disk(cluster.directory / node, size_bytes=None, shim=shim)
    cluster.stop(node)
    with mock.patch.dict(os.environ, disk.environment()):
        cluster.start()
    return disk


async def _run(cluster: Cluster, disks: dict[str, Disk], scale: Scale) -> dict[str, Any]:
    leader = await trio.to_thread.run_sync(cluster.leader)
    probe, subscriber = Probe(cluster.servers, pause_s=0.02), Subscriber([leader["client"]], [])
    async with background(probe.run, subscriber.run):
        await probe.wait_more(30)  # so that the write that hangs is an inline one
        with disks[leader["node"]].hanging():
            began = trio.current_time()
            with trio.move_on_after(WAIT_S) as waiting:
                await probe.wait_more(3)
                gap_s = probe.gap_s(began, trio.current_time())
                await subscriber.wait_seq(probe.acked[-1][1])
            require(not waiting.cancelled_caught, f"writes or a subscriber have waited {WAIT_S:g} s for one disk")
            read_s = trio.current_time() - began
            require_time(gap_s <= scale.time_limit(RESUME_S_MAX), f"writes stopped for {gap_s:.2f} s", last_s=read_s)
            await trio.to_thread.run_sync(_require_cause, cluster, leader["node"])
        await probe.require_seen([subscriber])
    await trio.to_thread.run_sync(partial(cluster.wait_converged, timeout_s=WAIT_S))
    await _require_no_election(cluster, disks, writes=scale.pick(12, 2))
    return {"gap s": round(gap_s, 2), "subscriber's gap s": round(read_s, 2)}


def _require_cause(cluster: Cluster, node: str) -> None:
    report = run_cli("doctor", "--format", "json", "--server", cluster.server_list, check=False).stdout
    require("has not finished a write" in report, f"doctor does not name the disk: {report}")
    require("disk_stalled" in cluster.log_file(node).read_text(), f"{node} has not logged disk_stalled")


async def _require_no_election(cluster: Cluster, disks: dict[str, Disk], *, writes: int) -> None:
    before = await trio.to_thread.run_sync(cluster.leader)
    for disk in disks.values():
        disk.set_sync(delay_ms=SLOW_SYNC_MS)
    probe = Probe(cluster.servers, pause_s=0.0)
    async with background(probe.run):
        await probe.wait_more(writes)
    for disk in disks.values():
        disk.set_sync()
    after = await trio.to_thread.run_sync(cluster.leader)
    require_time(after["term"] == before["term"], "equally slow disks caused an election")
