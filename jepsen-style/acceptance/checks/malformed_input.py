"""Malformed, truncated, oversized and endless input affects only its own connection, on client and peer ports."""

from __future__ import annotations

import math
import os
import random
import statistics
from collections import Counter
from typing import Any
from unittest.mock import patch

import trio

from acceptance import malformed_frames
from acceptance.assertions import require, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import Cluster, memory_bytes, running
from acceptance.scale import Scale
from lanyinglog.process.settings import variable

GROWTH_BYTES_MAX = 64 << 20
AT_ONCE = 32
SLOW_AT_ONCE = 50
HELLO_S, PEER_HELLO_S, FRAME_S = 10.0, 5.0, 30.0
"""A node's timeouts for a client's hello, a peer's handshake, and an unfinished frame."""
SLACK_S = 3.0
"""How much later than its timeout a connection may be closed on a busy machine."""


def run(scale: Scale) -> dict[str, Any]:
    """Sends 10,000 cases from a fresh seed, and slow ones, to all six ports, while a client publishes and reads."""
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"  seed {seed}", flush=True)
    hello_s = scale.pick(HELLO_S, 3.0)
    with patch.dict(os.environ, {variable("handshake_s_max"): f"{hello_s:g}"}), running() as cluster:
        return {"seed": seed, **trio.run(_run, cluster, scale, seed, hello_s)}


async def _run(cluster: Cluster, scale: Scale, seed: int, hello_s: float) -> dict[str, Any]:
    rows = cluster.rows()
    leader = cluster.leader()
    before = {row["node"]: memory_bytes(row["pid"]) for row in rows}
    probe, subscriber = Probe(cluster.servers, pause_s=scale.probe_pause_s), Subscriber(cluster.servers, [])
    verdicts: Counter[str] = Counter()
    slowest: list[float] = []
    async with background(probe.run, subscriber.run):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_send_all, cluster, scale.pick(10_000, 480), seed, verdicts)
            nursery.start_soon(_slowloris_all, cluster, scale.pick(SLOW_AT_ONCE, 5), scale, hello_s, slowest)
        most = {row["node"]: memory_bytes(row["pid"]) for row in rows}
        last = probe.acked[-1][1]
        with trio.fail_after(10):
            await subscriber.wait_seq(last)
            await probe.wait_more(5)
    after = cluster.leader()
    require(not verdicts["hung"], f"{verdicts['hung']} connections were neither answered nor closed")
    require(
        (after["node"], after["term"], after["pid"]) == (leader["node"], leader["term"], leader["pid"]),
        f"malformed input changed the cluster: {leader} -> {after}",
    )
    require([row["pid"] for row in cluster.rows()] == [row["pid"] for row in rows], "a node exited")
    grown = max(most[node] - before[node] for node in most)
    require(grown <= GROWTH_BYTES_MAX, f"a node grew by {grown >> 20} MiB")
    cuts = statistics.quantiles(probe.waits_s, n=100)
    return {
        "cases": sum(verdicts.values()),
        **dict(verdicts.most_common()),
        "slow connections": len(slowest),
        "slowest closed after s": round(max(slowest), 1),
        "grown MiB": round(grown / (1 << 20), 1),
        "others' publishes": len(probe.acked),
        "others' p50 and p99 ms": (round(cuts[49] * 1000, 1), round(cuts[98] * 1000, 1)),
    }


async def _send_all(cluster: Cluster, count: int, seed: int, verdicts: Counter[str]) -> None:
    ports = [cluster.port + i + offset for i in range(cluster.nodes) for offset in (0, 100)]
    left = iter(list(enumerate(malformed_frames.cases(count, seed=seed))))

    async def one_after_the_other() -> None:
        for number, case in left:
            verdicts[await malformed_frames.send(case, ports[number // len(malformed_frames.KINDS) % len(ports)])] += 1

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(one_after_the_other)


async def _slowloris_all(cluster: Cluster, count: int, scale: Scale, hello_s: float, slowest: list[float]) -> None:
    """Opens connections that never finish a hello, on both kinds of port. A full run adds some that never finish a
    frame."""
    kinds = [(cluster.port, b"", hello_s), (cluster.port + 100, b"\x40", PEER_HELLO_S)]
    if not scale.quick:
        kinds.append((cluster.port, malformed_frames.unfinished_frame(), FRAME_S))

    async def one(port: int, start: bytes, limit_s: float) -> None:
        took_s = await malformed_frames.slowloris(port, start=start, seconds_max=limit_s)
        require_time(
            took_s < math.inf, f"a slow connection to port {port} was still open after {limit_s:g} s", last_s=limit_s
        )
        slowest.append(min(took_s, limit_s))

    async with trio.open_nursery() as nursery:
        for port, start, limit_s in kinds:
            for _ in range(count):
                nursery.start_soon(one, port, start, limit_s + SLACK_S)
