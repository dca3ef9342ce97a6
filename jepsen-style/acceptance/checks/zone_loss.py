"""One zone after the other is killed: writes resume within 2 s, and no message is lost or duplicated."""

from __future__ import annotations

import statistics
from typing import Any

import trio

from acceptance.assertions import require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale
from acceptance.zoned_cluster import ZONES, ZonedCluster, running_in_zones

DISTANCE_MS = 20
RESUME_S_MAX = 2.0


def run(scale: Scale) -> dict[str, Any]:
    """Kills zones in turn under load, the leader's first. A subscriber in each zone reads all of it."""
    with running_in_zones(DISTANCE_MS) as zones:
        return trio.run(_run, zones, scale)


async def _run(zones: ZonedCluster, scale: Scale) -> dict[str, Any]:
    rounds, resume_s_max = scale.pick(12, 2), scale.time_limit(RESUME_S_MAX)
    load, probe = (
        LoadGenerator(zones.servers, lines_s=scale.pick(2_000, 400)),
        Probe(zones.servers, pause_s=scale.probe_pause_s),
    )
    subscribers = [Subscriber(zones.servers, [], zone=zone) for zone in ZONES]
    gaps_s: list[float] = []
    led = 0
    async with background(load.run, probe.run, *(subscriber.run for subscriber in subscribers)):
        await probe.wait_more(5)
        first = ZONES.index((await trio.to_thread.run_sync(zones.leader))["zone"])
        for number in range(first, first + rounds):
            zone = ZONES[number % len(ZONES)]
            led += (await trio.to_thread.run_sync(zones.leader))["zone"] == zone
            killed_at = trio.current_time()
            await trio.to_thread.run_sync(zones.kill_zone, zone)
            await probe.wait_begun_and_acked(trio.current_time())
            gap_s = probe.gap_s(killed_at, trio.current_time())
            gaps_s.append(gap_s)
            require_time(gap_s <= resume_s_max, f"writes stopped for {gap_s:.2f} s after a kill", last_s=gap_s)
            for subscriber in subscribers:
                await subscriber.wait_seq(probe.acked[-1][1])
            zones.send_command(f"start zone {zone}")
            await trio.to_thread.run_sync(zones.wait_healthy)
        await probe.require_seen(subscribers)
    return {
        "zones killed": rounds,
        "with the leader": led,
        "gap s, median and most": (round(statistics.median(gaps_s), 2), round(max(gaps_s), 2)),
        "messages": subscribers[0].last_seq,
    }
