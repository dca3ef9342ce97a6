"""The loads of a shop count only what was stored, and the job queues that they compare are optional."""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import sys
from collections.abc import AsyncIterator, Callable, Collection, Iterator

import pytest
from support.prerequisites import needs

from benchmarks.loads import shop
from benchmarks.processes import BenchmarkError, process_group
from benchmarks.schedule import Schedule
from benchmarks.systems import ALL
from benchmarks.systems.lanyinglog import LanyingCluster

pytestmark = needs("Linux")
WARM_UP = shop.BUYERS * shop.WARM_UP_ORDERS


class PatientCluster(LanyingCluster):
    def start(self, name: str, *more: str) -> None:
        super().start(name, *more, "--election-timeout", "5s")


@pytest.fixture(scope="module")
def cluster() -> Iterator[LanyingCluster]:
    with process_group() as group:
        started = PatientCluster(group)
        started.start_all()
        yield started


class FakeShop(shop.Shop):
    """A shop whose worker needs ``work_s`` for each job after the warm-up, and which can lose an invoice or an item."""

    def __init__(self, *, work_s: float = 0, lost_invoices: int = 0, lost_items: int = 0) -> None:
        self.orders = 0
        self._work_s = work_s
        self._lost_invoices = lost_invoices
        self._lost_items = lost_items
        self._jobs: multiprocessing.SimpleQueue[int] = multiprocessing.get_context("fork").SimpleQueue()

    @contextlib.asynccontextmanager
    async def buying(self) -> AsyncIterator[shop.Order]:
        async def order(product: int, number: int) -> None:
            self.orders += 1
            self._jobs.put(number)
            await asyncio.sleep(0.02)

        yield order

    async def work(self, report_invoice: Callable[[int], None]) -> None:
        while True:
            number = self._jobs.get()
            if number >= WARM_UP:
                await asyncio.sleep(self._work_s)
            report_invoice(number)

    def invoices(self) -> Collection[int]:
        return range(self._lost_invoices, self.orders)

    def items_sold(self) -> int:
        return self.orders + self._lost_items


def test_the_rate_counts_until_the_last_invoice() -> None:
    assert shop.invoice_rate(FakeShop(work_s=0.01), 0.05) <= 100  # the buyers alone reach 800


def test_a_latency_includes_the_wait_for_the_worker() -> None:
    latencies = shop.invoice_latencies(FakeShop(work_s=0.05), Schedule(rate=1_000, count=3))
    assert len(latencies) == 3
    assert latencies[-1] > 0.14


@pytest.mark.parametrize(
    ("fault", "says"),
    [
        pytest.param({"lost_invoices": 1}, "differ from the orders at number 0", id="a reported invoice is missing"),
        pytest.param({"lost_items": 1}, "161 orders have taken 162 items", id="the stock is wrong"),
        pytest.param({"work_s": 600}, "got no invoice", id="the worker stalls"),
    ],
)
def test_a_faulty_shop_gets_no_figure(fault: dict[str, int], says: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if "work_s" in fault:
        monkeypatch.setattr(shop, "READY_S_MAX", 0.2)
    with pytest.raises(BenchmarkError, match=says):
        shop.invoice_latencies(FakeShop(**fault), Schedule(rate=1, count=1))


def test_shops_of_one_cluster_invoice_their_own_orders(cluster: LanyingCluster) -> None:
    assert shop.invoice_rate(cluster.new_shop(), 0.2) > 0
    latencies = shop.invoice_latencies(cluster.new_shop(), Schedule(rate=100, count=5))
    assert len(latencies) == 5
    assert min(latencies) > 0


def test_blocking_processes_order_from_lanyinglog(cluster: LanyingCluster) -> None:
    assert cluster.order_blocking(2, 0.2) > 0


@needs("PostgreSQL")
def test_blocking_processes_order_from_postgresql() -> None:
    with ALL["postgresql"].running() as database:
        assert database.order_blocking(2, 0.2) > 0


@pytest.mark.parametrize("name", ["pgqueuer", "procrastinate"])
def test_a_missing_job_queue_says_how_to_install_it(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, name, None)
    assert f"{name} (pip install {name})" in ALL[name].missing()
