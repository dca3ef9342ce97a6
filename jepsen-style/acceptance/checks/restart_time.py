"""Restarts and snapshot transfers take no longer with a long log.

Each node serves within three seconds after its start. With ten times the messages, nothing takes notably longer.
"""

from __future__ import annotations

import shutil
import time
from typing import Any

import lanyinglog
from acceptance.assertions import require, require_time
from acceptance.cluster import POLL_S, Cluster, Row, run_cli, running
from acceptance.scale import Scale

SERVES_S_MAX = 3.0
QUICK_TOLERANCE = 3
"""A quick run may share a slow machine with other tests. It shows that a long log takes no longer."""
GROWS_MAX = 1.5
"""How much longer the long log may take than the short one, after `NOISE_S` is subtracted."""
NOISE_S = 0.3
SNAPSHOTS = 3
"""How often a snapshot transfer is measured. The fastest counts."""
LIMIT = 5_000
"""Messages that the log keeps when it is trimmed, so that a new node needs a snapshot."""
KEPT = LIMIT + (2 << 20) // 100
"""The most messages that it keeps. Entries are only removed whole, and may have two full batches."""
WAIT_S_MAX = 120.0
_CHUNK = 10_000


def run(scale: Scale) -> dict[str, Any]:
    """With 1,000,000 and with 10,000,000 messages of 100 bytes, kills a follower and the leader, and stops all nodes.
    Then the log is trimmed to about `LIMIT` messages, and a follower's directory is deleted."""
    sizes = scale.pick((1_000_000, 10_000_000), (30_000, 300_000))
    tolerance = scale.pick(1, QUICK_TOLERANCE)
    serves_s_max = SERVES_S_MAX * tolerance
    with running() as cluster:
        before = 0
        times: list[dict[str, float]] = []
        for size in sizes:
            fill(cluster, before, size)
            before = size
            restarts = _restarts(cluster, size, serves_s_max)  # first, because the snapshots need a trimmed log
            times.append(restarts | {"snapshot": min(_snapshot(cluster) for _ in range(scale.pick(SNAPSHOTS, 1)))})
        short, long = times
        for name, seconds in short.items():
            message = f"{name}: {long[name]:.2f} s with {sizes[1]:,} messages, {seconds:.2f} s with {sizes[0]:,}"
            require_time(long[name] <= GROWS_MAX * seconds + NOISE_S * tolerance, message)
        return {f"{name} s": f"{short[name]:.2f} -> {long[name]:.2f}" for name in short} | {"messages": sizes[1]}


def fill(cluster: Cluster, begin: int, end: int) -> None:
    """Publishes the messages from ``begin`` to ``end``, with 100 bytes and a number each. The log keeps all of them."""
    with lanyinglog.sync.connect(cluster.servers) as client, client.publisher() as publisher:
        if begin:
            run_cli("log", "set", "--no-max-messages", "--server", cluster.server_list)
        for first in range(begin, end, _CHUNK):
            publisher.send_many("check.fill", [b"%-100d" % number for number in range(first, min(end, first + _CHUNK))])
    cluster.wait_converged(timeout_s=WAIT_S_MAX)


def _restarts(cluster: Cluster, count: int, serves_s_max: float) -> dict[str, float]:
    follower = cluster.followers()[0]
    cluster.kill(follower)
    times = {"follower killed": _serving_again(cluster, follower, count)}
    leader = cluster.leader()
    cluster.kill(leader)
    times["leader killed"] = _serving_again(cluster, leader, count)
    cluster.stop()
    times["all stopped"] = _serving_again(cluster, follower, count)
    for name, took_s in times.items():
        require_time(took_s <= serves_s_max, f"{name}: a node served {took_s:.1f} s after its start")
    return times


def _serving_again(cluster: Cluster, row: Row, count: int) -> float:
    """Seconds from the start command until the node serves the middle and the end of the log."""
    began = time.monotonic()
    cluster.start()
    with lanyinglog.sync.connect(row["client"]) as client:
        for seq in (count // 2, count):
            with client.subscribe(">", start=seq) as subscription:
                first = next(iter(subscription))
            require(
                first.seq == seq and first.payload == b"%-100d" % (seq - 1),
                f"{row['node']} gave seq {first.seq} {first.payload[:20]!r} for {seq}",
            )
    return time.monotonic() - began


def _snapshot(cluster: Cluster) -> float:
    """Seconds from the start of a node with an empty disk until it has the whole trimmed log."""
    run_cli("log", "set", "--max-messages", str(LIMIT), "--yes", "--server", cluster.server_list)
    _wait(cluster, "the log is trimmed", _is_trimmed)
    wiped = cluster.followers()[0]
    cluster.kill(wiped)
    shutil.rmtree(cluster.directory / wiped["node"] / "data")
    began = time.monotonic()
    cluster.start()
    _wait(cluster, f"{wiped['node']} is back", _are_healthy)
    return time.monotonic() - began


def _is_trimmed(rows: list[Row]) -> bool:
    return all(row["role"] != "unreachable" and row["last_seq"] - row["first_seq"] < KEPT for row in rows)


def _are_healthy(rows: list[Row]) -> bool:
    roles = {row["role"] for row in rows}
    return (
        roles == {"leader", "follower"}
        and len({(row["first_seq"], row["last_seq"]) for row in rows}) == 1
        and all(row["catch_up"] is None for row in rows)
    )


def _wait(cluster: Cluster, what: str, holds: Any) -> None:
    """Polls the status of the nodes until ``holds``."""
    deadline = time.monotonic() + WAIT_S_MAX
    with lanyinglog.sync.connect(cluster.servers) as client:
        while not holds(rows := client.status()):
            require(time.monotonic() < deadline, f"not within {WAIT_S_MAX:g} s: {what}: {rows}")
            time.sleep(POLL_S)
