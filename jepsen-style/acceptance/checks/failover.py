"""The leader is killed during a publish, then its successor: each line is there once, in order."""

from __future__ import annotations

from typing import Any

import trio

from acceptance.assertions import require, require_time
from acceptance.clients import LINES_TOPIC, CliPublisher, Probe, Subscriber, background, own_connections
from acceptance.cluster import Cluster, running
from acceptance.log_lines import first_difference, lines_of
from acceptance.readers import by_async_client
from acceptance.scale import Scale

RESUME_S_MAX = 2.0
SUBSCRIBERS = 4


def run(scale: Scale) -> dict[str, Any]:
    """Publishes 200,000 lines and kills two leaders."""
    lines = lines_of(scale.lines_file, scale.pick(200_000, 10_000), seed=2)
    with running() as cluster:
        figures = trio.run(_run, cluster, lines, scale)
        cluster.start()
        cluster.wait_converged(timeout_s=30)
        for server in cluster.servers:
            found = [message.payload for message in by_async_client(server, LINES_TOPIC, backend="trio")]
            difference = first_difference(lines, found)
            require(difference is None, f"read back from {server}: {difference}")
        return {"lines": len(lines), **figures}


async def _run(cluster: Cluster, lines: list[bytes], scale: Scale) -> dict[str, Any]:
    publisher, probe = CliPublisher(cluster, lines), Probe(cluster.servers, pause_s=scale.probe_pause_s)
    subscribers = [Subscriber(cluster.servers, lines) for _ in range(SUBSCRIBERS)]
    gaps: list[float] = []
    moved = 0
    async with background(probe.run, publisher.run, *(subscriber.run for subscriber in subscribers)) as nursery:
        publisher.allow(0.1)
        await subscribers[0].wait_lines(1)  # the command has started, so the kills find it publishing
        for share in (0.3, 0.7):
            leader = await trio.to_thread.run_sync(cluster.leader)
            port = int(str(leader["client"]).rpartition(":")[2])
            while own_connections(port) < 2:  # the probe's, and a subscriber's
                subscribers.append(Subscriber(cluster.servers, lines))
                nursery.start_soon(subscribers[-1].run)
                await subscribers[-1].wait_seq(1)
            moved += own_connections(port) - 1
            async with probe.without_pauses():
                publisher.allow(share + 0.25)
                await publisher.wait_fed(share)
                killed_at = trio.current_time()
                await trio.to_thread.run_sync(cluster.kill, leader)
            await probe.wait_begun_and_acked(killed_at)
            gaps.append(probe.gap_s(killed_at, trio.current_time()))
            require_time(
                gaps[-1] <= scale.time_limit(RESUME_S_MAX),
                f"writes stopped for {gaps[-1]:.2f} s after a kill",
                last_s=gaps[-1],
            )
            await trio.to_thread.run_sync(cluster.start)
        publisher.allow(1.0)
        for subscriber in subscribers:
            await subscriber.wait_lines(len(lines))
        await publisher.wait_finished()
    return {"gaps s": [round(gap, 2) for gap in gaps], "subscribers": len(subscribers), "moved": moved}
