"""Quotes go after their age and their space is used again, while the orders in main stay.

A log's file never shrinks. So the quotes come in rounds, and the file must stay far smaller than all of them together.
Only the removal of the log returns its space to the file system.
"""

from __future__ import annotations

import os
from typing import Any

import trio

import lanyinglog
from acceptance.assertions import require
from acceptance.cluster import POLL_S, Cluster, running
from acceptance.scale import Scale

AGE_S = 2
MESSAGE_BYTES, BATCH, BATCHES = 1_000, 500, 40
"""A round has 20 MB."""
FILE_SHARE_MAX = 0.5
WAIT_S_MAX = 60.0


def run(scale: Scale) -> dict[str, Any]:
    """Publishes 400 MB of quotes, and an order with each batch. Quick: 200 MB."""
    with running(nodes=scale.pick(3, 1), logs=1) as cluster:
        return trio.run(_run, cluster, scale.pick(20, 10))


async def _run(cluster: Cluster, rounds: int) -> dict[str, Any]:
    quotes = [("quotes.eur", os.urandom(MESSAGE_BYTES)) for _ in range(BATCH)]
    slowest_s = 0.0
    async with lanyinglog.connect(cluster.servers, timeout=WAIT_S_MAX) as client:
        await client.ask("log_create", name="quotes", filters=["quotes.>"], age_s=AGE_S)
        for number in range(rounds * BATCHES):
            await client.publish("orders.eu", b"%d" % number)
            sent_at = trio.current_time()
            await client.publish_batch(quotes)
            if (number + 1) % BATCHES == 0:
                await _wait_expired(client.log("quotes"), (number + 1) * BATCH)
                slowest_s = max(slowest_s, kept_s := trio.current_time() - sent_at)
                require(kept_s >= AGE_S, f"quotes went after {kept_s:.2f} s, before their age of {AGE_S} s")
        published, used = rounds * BATCHES * BATCH * MESSAGE_BYTES, _largest_directory(cluster)
        require(0 < used <= FILE_SHARE_MAX * published, f"quotes takes {used} bytes after {published} were published")
        await client.ask("log_remove", name="quotes")
        deadline = trio.current_time() + WAIT_S_MAX
        while any(cluster.directory.glob("*/data/quotes")):
            require(trio.current_time() < deadline, "the directory of a removed log is still there")
            await trio.sleep(POLL_S)
        async with client.subscribe("orders.>", start="first", until="last") as messages:
            orders = [int(message.payload) async for message in messages]
    require(orders == list(range(rounds * BATCHES)), f"{len(orders)} of {rounds * BATCHES} orders are left")
    return {
        "quotes MB": published // 10**6,
        "on disk MB": used // 10**6,
        "gone after s": round(slowest_s, 1),
        "orders": len(orders),
    }


async def _wait_expired(log: lanyinglog.Client, last_seq: int) -> None:
    deadline = trio.current_time() + WAIT_S_MAX
    while (info := await log.ask("log_info"))["first_seq"] <= last_seq:
        require(trio.current_time() < deadline, f"quotes of {AGE_S} s are still there after {WAIT_S_MAX:g} s: {info}")
        await trio.sleep(4 * POLL_S)


def _largest_directory(cluster: Cluster) -> int:
    """The bytes that the quotes occupy on the node where they take most."""
    return max(
        sum(file.stat().st_blocks * 512 for file in directory.rglob("*"))
        for directory in cluster.directory.glob("*/data/quotes")
    )
