"""The buyers and the worker of the scenarios *order* and *invoice*, with lanyinglog's Python client."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager

import trio

import lanyinglog
from benchmarks.loads.shop import BUYERS, SLOTS, Order, Shop, order_from_processes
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


def sell_blocking(servers: str, processes: int, seconds: float) -> float:
    """See `Cluster.order_blocking`."""
    stock = _new_stock(servers, processes)

    @contextmanager
    def connect(buyer: int) -> Iterator[Callable[[], None]]:
        def order() -> None:
            with client.batch() as batch:
                batch.increment(stock, f"p{buyer}", -1, min=0)
                batch.add(f"orders.u{buyer}", f"p{buyer}")
                batch.notify(f"u{buyer}", THANKS)

        with lanyinglog.sync.connect(servers) as client:
            yield order

    sold, rate = order_from_processes(connect, processes, seconds)
    if (gone := _items_sold(servers, stock)) != sold:
        raise BenchmarkError(f"{sold} orders have taken {gone} items from the stock")
    return rate


class LanyingShop(Shop):
    """A shop with the default options. Its worker stores the invoice and acknowledges the job in one commit."""

    def __init__(self, servers: str) -> None:
        self._servers = servers
        self._stock = _new_stock(servers, BUYERS)
        self._topic = f"orders{time.monotonic_ns()}"
        self._invoices = f"invoices{time.monotonic_ns()}"

    @asynccontextmanager
    async def buying(self) -> AsyncIterator[Order]:
        async def order(product: int, number: int) -> None:
            async with client.batch() as batch:
                batch.increment(self._stock, f"p{product}", -1, min=0)
                batch.add(self._topic, str(number))

        async with lanyinglog.connect(self._servers) as client:
            yield order

    async def work(self, report_invoice: Callable[[int], None]) -> None:
        async def bill(job: lanyinglog.Job) -> None:
            number = int(job.payload)
            async with jobs.transaction(job) as result:
                result.put(self._invoices, str(number), "billed")
            report_invoice(number)

        async with lanyinglog.connect(self._servers) as client, client.work(self._topic, self._topic) as jobs:
            await jobs.run(bill, concurrency=SLOTS)

    def invoices(self) -> Collection[int]:
        return [int(key) for key in _read_table(self._servers, self._invoices)]

    def items_sold(self) -> int:
        return _items_sold(self._servers, self._stock)


def _new_stock(servers: str, products: int) -> str:
    """Fills a new table with the stock of ``products``, and returns its name."""
    table = f"stock{time.monotonic_ns()}"
    with lanyinglog.sync.connect(servers) as client:
        client.publish_batch([lanyinglog.Change.put(table, f"p{number}", str(STOCK)) for number in range(products)])
    return table


def _items_sold(servers: str, stock: str) -> int:
    return sum(STOCK - int(items) for items in _read_table(servers, stock).values())


def _read_table(servers: str, table: str) -> dict[str | bytes, bytes]:
    with lanyinglog.sync.connect(servers) as client:
        return {row.key: row.value for row in client.table(table).scan(linearizable=True)}
