"""A log gets many times its size limit: the files stay below twice the limit, and a stopped node catches up.

Latency at the end is compared with latency in the same run before the log reaches its limit.
"""

from __future__ import annotations

import hashlib
import random
import statistics
import time
from collections.abc import Mapping, Sequence
from typing import Any

import trio

import lanyinglog
from acceptance import single_node_reader
from acceptance.assertions import require, require_time
from acceptance.clients import Probe, background
from acceptance.cluster import POLL_S, Cluster, Row, run_cli, running
from acceptance.scale import Scale
from lanyinglog.client.producer.batching import FILLED_BYTES_MAX
from lanyinglog.client.producer.sequencer import WINDOW
from lanyinglog.errors import Trimmed

TOPIC = "check.retention"
MESSAGE_BYTES = 1_000
BATCH = 200
DOWN_S_MAX = 30.0
CATCH_UP_S_MAX = 120.0
SLOWER_MAX = 3.0
"""The median latency at the end may be this many times that before trimming. Other programs disturb both."""
IN_FLIGHT_BYTES = WINDOW * FILLED_BYTES_MAX
"""What the producer keeps in flight. A probe waits behind that much, so the traffic decides the number of probes."""


def run(scale: Scale) -> dict[str, Any]:
    """Kills a follower at the beginning, publishes 5 GB with a limit of 256 MB, and starts it. Quick: 500 MB and 64 MB.

    The limit can't be smaller, because data in flight and preallocated space always come on top of it."""
    bound = scale.pick(256_000_000, 64_000_000)
    traffic = scale.pick(5_000_000_000, 500_000_000)
    with running() as cluster:
        run_cli("log", "set", "--max-bytes", f"{bound}B", "--yes", "--server", cluster.server_list)
        absent = cluster.followers()[0]
        cluster.kill(absent)
        _wait_counts_as_down(cluster, absent["node"])
        sizes = _FileSizes(cluster, bound)
        figures = trio.run(_fill, cluster, traffic, bound, sizes, scale)
        began = time.monotonic()
        with cluster.starting():
            seen = _wait_converged(cluster, sizes)
        figures["back in s"] = round(time.monotonic() - began, 1)
        figures["shown meanwhile"] = "; ".join(seen) or "nothing"
        figures["largest file MB"] = round(sizes.largest / 1e6, 1)
        _require_same_content(cluster)
        cluster.stop()
        run_cli("verify", str(cluster.directory))
        return figures


def _wait_counts_as_down(cluster: Cluster, follower: str) -> None:
    """Waits until the leader counts ``follower`` as down.

    Until then it keeps a further quarter of the limit, which with the smallest limit brings the file near its bound.
    """
    deadline = time.monotonic() + DOWN_S_MAX
    with lanyinglog.sync.connect(cluster.servers) as client:
        while not counts_as_down(follower, client.status()):
            require(time.monotonic() < deadline, f"no leader has counted {follower} as down within {DOWN_S_MAX:g} s")
            time.sleep(POLL_S)


def counts_as_down(follower: str, statuses: Sequence[Mapping[str, Any]]) -> bool:
    """Whether a leader answers, and has heard nothing from ``follower`` for an election timeout."""
    for status in statuses:
        if status["role"] == "leader":
            health = status["health"]
            silent_ms = (health["clock_ns"] - health["peers_heard_ns"].get(follower, 0)) / 1e6
            return silent_ms >= health["election_timeout_ms"]
    return False


class _FileSizes:
    """Checks the sizes of all nodes' files again and again."""

    def __init__(self, cluster: Cluster, bound: int) -> None:
        self._cluster = cluster
        self._bound = bound
        self.largest = 0

    def check(self) -> None:
        for number in range(1, self._cluster.nodes + 1):
            file = self._cluster.data_file(f"n{number}")
            size = file.stat().st_blocks * 512 if file.exists() else 0
            self.largest = max(self.largest, size)
            require(size <= 2 * self._bound, f"{file.parts[-4]} takes {size} bytes, but the limit is {self._bound}")

    async def run(self) -> None:
        """Checks until cancelled."""
        while True:
            self.check()
            await trio.sleep(0.1)


async def _fill(cluster: Cluster, traffic: int, bound: int, sizes: _FileSizes, scale: Scale) -> dict[str, Any]:
    probe = Probe(cluster.servers, pause_s=0.0)  # the bulk load sets its pace
    rng = random.Random(7)
    began = trio.current_time()
    async with (
        background(sizes.run, probe.run),
        lanyinglog.connect(cluster.servers) as client,
        client.publisher() as publisher,
    ):
        await probe.wait_more(1)  # a probe that is still connecting could miss the time before trimming
        for _ in range(traffic // (MESSAGE_BYTES * BATCH)):
            block = rng.randbytes(MESSAGE_BYTES + BATCH)  # slices of it can't be compressed
            await publisher.send_many(TOPIC, [block[at : at + MESSAGE_BYTES] for at in range(BATCH)])
        await publisher.flush()
    seconds = trio.current_time() - began
    first, last = first_and_last_latency_s(probe, traffic=traffic, bound=bound)
    require_time(
        last <= scale.time_limit(SLOWER_MAX) * first,
        f"a publish took {first * 1e3:.1f} ms at first and {last * 1e3:.1f} ms at last",
        last_s=seconds,
    )
    return {
        "MB": traffic // 1_000_000,
        "MB/s": round(traffic / 1e6 / seconds, 1),
        "latency ms": f"{first * 1e3:.1f} -> {last * 1e3:.1f}",
    }


def first_and_last_latency_s(probe: Probe, *, traffic: int, bound: int) -> tuple[float, float]:
    """The median latencies before the log reaches its ``bound``, and in the last fifth of the ``traffic``.

    Both leave out one window of the producer at the ends of the run, where a probe has little to wait behind.
    """
    end = traffic - IN_FLIGHT_BYTES
    first = _median_latency_s(probe, from_bytes=IN_FLIGHT_BYTES, to_bytes=bound)
    last = _median_latency_s(probe, from_bytes=end - traffic // 5, to_bytes=end)
    return first, last


def _median_latency_s(probe: Probe, *, from_bytes: int, to_bytes: int) -> float:
    """The median latency of the probes that were stored in this part of the traffic."""
    waits_s = []
    for (_, seq), wait_s in zip(probe.acked, probe.waits_s, strict=True):
        if from_bytes <= seq * MESSAGE_BYTES <= to_bytes:
            waits_s.append(wait_s)
    require(bool(waits_s), f"no probe was stored between {from_bytes / 1e6:.0f} and {to_bytes / 1e6:.0f} MB")
    return statistics.median(waits_s)


def _wait_converged(cluster: Cluster, sizes: _FileSizes) -> list[str]:
    """Waits until all nodes are equal. Returns what the absent node reported about itself until then."""
    seen: list[str] = []
    deadline = time.monotonic() + CATCH_UP_S_MAX
    while True:
        sizes.check()
        rows = cluster.rows()
        seen += [row["catch_up"] for row in rows if row["catch_up"] and row["catch_up"] not in seen]
        if _are_equal(rows):
            return seen
        require(time.monotonic() < deadline, f"the nodes did not converge within {CATCH_UP_S_MAX:g} s: {rows}")
        time.sleep(POLL_S)


def _are_equal(rows: list[Row]) -> bool:
    alike = len({(row["last_seq"], row["first_seq"]) for row in rows}) == 1
    return alike and all(row["role"] != "unreachable" and row["catch_up"] is None for row in rows)


def _require_same_content(cluster: Cluster) -> None:
    """Every node must serve the same messages from the same first one on, and name that one."""
    contents = set()
    row = cluster.rows()[0]
    first, last = row["first_seq"], row["last_seq"]
    require(first > 1, "nothing was trimmed")
    for server in cluster.servers:
        digest = hashlib.sha256()
        expected = first
        for message in single_node_reader.read(server, ">", through=last):
            require(message.seq == expected, f"{server} gives seq {message.seq}, {expected} comes next")
            digest.update(b"%d %d " % (message.seq, message.timestamp) + message.payload)
            expected += 1
        require(expected == last + 1, f"{server} ends with seq {expected - 1}, not {last}")
        contents.add(digest.digest())
        _require_trimmed(server, first)
    require(len(contents) == 1, "the nodes serve different messages")


def _require_trimmed(server: str, first: int) -> None:
    with lanyinglog.sync.connect(server) as client:
        try:
            with client.subscribe(">", start=1) as subscription:
                next(iter(subscription))
        except Trimmed as error:
            require(error.hint == str(first), f"{server} says that the log begins at {error.hint}, not {first}")
        else:
            require(False, f"{server} accepts a subscription from seq 1, but the log begins at {first}")
