"""The buyers of the scenario *order*, with lanyinglog's Python client."""

from __future__ import annotations

import time
from contextlib import AbstractAsyncContextManager

import trio

import lanyinglog
from benchmarks.processes import BenchmarkError
from benchmarks.system import STOCK, THANKS


async def sell(
    connecting: AbstractAsyncContextManager[lanyinglog.Client], buyers: int, products: int, seconds: int
) -> float:
    """See `Cluster.order`."""
    keys, sold = [f"p{number}" for number in range(products)], 0

    async def buy(user: str, key: str) -> None:
        nonlocal sold
        while time.perf_counter() < began + seconds:
            async with client.batch() as batch:
                batch.increment("stock", key, -1, min=0)
                batch.add(f"orders.{user}", key)
                batch.notify(user, THANKS)
            sold += 1

    async with connecting as client:
        await client.publish_batch([lanyinglog.Change.put("stock", key, str(STOCK)) for key in keys])
        began = time.perf_counter()
        async with trio.open_nursery() as nursery:
            for buyer in range(buyers):
                nursery.start_soon(buy, f"u{buyer}", keys[buyer % products])
        rate = sold / (time.perf_counter() - began)
        rows = await client.table("stock").get_many(keys, linearizable=True)
    if (gone := sum(STOCK - int(row.value) for row in rows.values())) != sold:
        raise BenchmarkError(f"{sold} orders have taken {gone} items from the stock")
    return rate
