"""The loads of a Python shop, which are the same for every system.

`order_from_processes` is a web backend with blocking processes. `invoice_rate` and `invoice_latencies` follow each
order until a worker in another process has stored its invoice. Both processes read the same clock, and the worker
writes the time of each invoice into shared memory, so reporting it costs no system call.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from typing import Any, TypeVar

from benchmarks.harness.background import in_background
from benchmarks.pace import paced
from benchmarks.processes import READY_S_MAX, BenchmarkError
from benchmarks.schedule import STAMP_BYTES, Schedule, latency_s, now_ns

T = TypeVar("T")
BlockingBuyer = Callable[[int], AbstractContextManager[Callable[[], None]]]
"""Connects the buyer with this number, and yields a function that commits one order of that buyer's product."""
Order = Callable[[int, int], Awaitable[None]]
"""Takes a product and an order's number. One commit lowers that product's stock, and enqueues the order's job."""
BUYERS = 16
"""Each has a product of its own."""
SLOTS = 16
"""The invoices that the worker stores at a time."""
WARM_UP_ORDERS = 10
"""Of each buyer, so that connections are open and statements are prepared."""
ORDERS_MAX = 1_000_000
_SETTLE_S = 0.2
_POLL_S = 0.02


def order_from_processes(connect: BlockingBuyer, processes: int, seconds: float) -> tuple[int, float]:
    """Orders from ``processes``, with one call in flight each. Returns the number of all orders, and the rate.

    The number includes the warm-up, so that the caller can compare it with the stock.
    """
    all_ready = multiprocessing.get_context("fork").Barrier(processes)

    def buy(buyer: int) -> tuple[int, float, float]:
        with connect(buyer) as order:
            for _ in range(WARM_UP_ORDERS):
                order()
            all_ready.wait(READY_S_MAX)
            began, orders = time.monotonic(), 0
            while time.monotonic() < began + seconds:
                order()
                orders += 1
            return orders, began, time.monotonic()

    with contextlib.ExitStack() as stack:
        results = [stack.enter_context(in_background(partial(buy, buyer))) for buyer in range(processes)]
        counts, beginnings, ends = zip(*(result() for result in results), strict=True)
    return sum(counts) + processes * WARM_UP_ORDERS, sum(counts) / (max(ends) - min(beginnings))


class Shop(ABC):
    """One system's buyers and worker. A new shop has a full stock of `BUYERS` products, no jobs and no invoices."""

    @abstractmethod
    def buying(self) -> AbstractAsyncContextManager[Order]:
        """Connects the buyers."""

    @abstractmethod
    async def work(self, report_invoice: Callable[[int], None]) -> None:
        """Stores an invoice for each job, for ever. Reports the order's number once that is committed."""

    @abstractmethod
    def invoices(self) -> Collection[int]:
        """Reads the numbers of the orders that have an invoice."""

    @abstractmethod
    def items_sold(self) -> int:
        """Reads how many items have left the stock."""

    def run(self, main: Coroutine[Any, Any, T]) -> T:
        """Runs the buyers or the worker on this system's event loop."""
        return asyncio.run(main)


class _Orders:
    """Numbers the orders, and knows when each got its invoice."""

    def __init__(self) -> None:
        self.count = 0
        self.invoiced_ns = multiprocessing.RawArray("q", ORDERS_MAX)

    def next_number(self) -> int:
        self.count += 1
        return self.count - 1

    def report_invoice(self, number: int) -> None:
        self.invoiced_ns[number] = now_ns()

    async def wait_invoiced(self) -> None:
        """Returns once all orders have their invoices. Raises `BenchmarkError` if the worker stalls."""
        for number in range(self.count):
            deadline = time.monotonic() + READY_S_MAX
            while not self.invoiced_ns[number]:
                if time.monotonic() > deadline:
                    raise BenchmarkError(f"order {number} got no invoice within {READY_S_MAX:g} s")
                await asyncio.sleep(_POLL_S)

    async def warm_up(self, order: Order) -> None:
        """Places the first orders, and waits until the worker is idle again."""
        for _ in range(WARM_UP_ORDERS):
            await asyncio.gather(*(order(product, self.next_number()) for product in range(BUYERS)))
        await self.wait_invoiced()
        await asyncio.sleep(_SETTLE_S)


@contextlib.contextmanager
def _with_worker(shop: Shop) -> Iterator[_Orders]:
    """Runs the worker during the block. Then raises `BenchmarkError` unless invoices and stock match the orders."""
    orders = _Orders()
    with in_background(lambda: shop.run(shop.work(orders.report_invoice))):
        yield orders
    if mismatched := set(shop.invoices()) ^ set(range(orders.count)):
        raise BenchmarkError(f"the stored invoices differ from the orders at number {min(mismatched)}")
    if (sold := shop.items_sold()) != orders.count:
        raise BenchmarkError(f"{orders.count} orders have taken {sold} items from the stock")


def invoice_rate(shop: Shop, seconds: float) -> float:
    """Has all buyers order for ``seconds``. Returns orders a second, counted until the last invoice was stored."""

    async def buy(order: Order, product: int, ends: float) -> None:
        while time.monotonic() < ends:
            await order(product, orders.next_number())

    async def measure() -> float:
        async with shop.buying() as order:
            await orders.warm_up(order)
            first, began_ns, ends = orders.count, now_ns(), time.monotonic() + seconds
            await asyncio.gather(*(buy(order, product, ends) for product in range(BUYERS)))
            await orders.wait_invoiced()
        last_ns: int = max(orders.invoiced_ns[first : orders.count])
        return (orders.count - first) * 1e9 / (last_ns - began_ns)

    with _with_worker(shop) as orders:
        return shop.run(measure())


def invoice_latencies(shop: Shop, schedule: Schedule) -> list[float]:
    """Orders on ``schedule``. Returns the seconds from each order's due time until its invoice was stored."""

    async def measure() -> list[float]:
        stamps, calls = {}, []
        async with shop.buying() as order:
            await orders.warm_up(order)
            async for due in paced(schedule, STAMP_BYTES):
                for stamp in due:
                    number = orders.next_number()
                    stamps[number] = stamp
                    calls.append(asyncio.ensure_future(order(number % BUYERS, number)))
            await asyncio.gather(*calls)
            await orders.wait_invoiced()
        return [latency_s(stamp, orders.invoiced_ns[number]) for number, stamp in stamps.items()]

    with _with_worker(shop) as orders:
        return shop.run(measure())
