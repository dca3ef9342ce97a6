"""A node measures the lag of its event loop, and tells its own work from time in which it could not run."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock, wait_all_tasks_blocked

from lanyinglog.log_throttle import LOG_INTERVAL_S
from lanyinglog.node.loop_lag import RECENT_S, TICK_S, LoopLag

pytestmark = pytest.mark.trio


class Loop:
    """An event loop whose clocks the test moves."""

    def __init__(self, clock: MockClock, election_timeout_s: float) -> None:
        self._clock, self._cpu_s = clock, 0.0
        self.monitor = LoopLag(election_timeout_s=election_timeout_s, cpu_clock=lambda: self._cpu_s)
        self.lines: list[Any] = []

    async def tick(self, *, lag_s: float, cpu_s: float) -> None:
        self._clock.jump(TICK_S + lag_s + 1e-9)
        self._cpu_s += cpu_s
        await wait_all_tasks_blocked()


@asynccontextmanager
async def _loop(clock: MockClock, election_timeout_s: float = 1.0) -> AsyncIterator[Loop]:
    loop = Loop(clock, election_timeout_s)
    with capture_logs() as loop.lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop.monitor.run)
            await wait_all_tasks_blocked()
            yield loop
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("lag_s", "cpu_s", "own_ms", "causes"),
    [
        pytest.param(0.0, TICK_S, 0, [], id="busy, and on time"),
        pytest.param(0.3, 0.3, 300, [], id="a short stall"),
        pytest.param(2.0, 2.04, 2000, ["cpu"], id="own work"),
        pytest.param(8.0, 0.01, 10, ["waiting"], id="SIGSTOP, or a slow disk"),
        pytest.param(0.6, 0.4, 400, ["mixed"], id="short work on a busy machine"),
        pytest.param(3.0, 0.6, 600, ["cpu"], id="long work on a busy machine"),
    ],
)
async def test_lag_is_own_work_only_as_far_as_it_is_cpu_time(
    mock_clock: MockClock, lag_s: float, cpu_s: float, own_ms: float, causes: list[str]
) -> None:
    async with _loop(mock_clock) as loop:
        await loop.tick(lag_s=lag_s, cpu_s=cpu_s)
    assert loop.monitor.recent(trio.current_time()) == {"loop_lag_ms_max": lag_s * 1000, "loop_lag_cpu_ms_max": own_ms}
    assert (loop.monitor.lag.seconds, loop.monitor.cpu.seconds) == pytest.approx((lag_s, own_ms / 1000), abs=1e-6)
    assert [line["cause"] for line in loop.lines] == causes


async def test_each_cause_is_logged_once_a_minute_with_a_count(mock_clock: MockClock) -> None:
    async with _loop(mock_clock) as loop:
        for cpu_s in (0.0, 0.0, 1.0, 1.0, 0.0):
            await loop.tick(lag_s=1.0, cpu_s=cpu_s)
        await loop.tick(lag_s=LOG_INTERVAL_S, cpu_s=0.0)
    assert [(line["cause"], line["count"]) for line in loop.lines] == [("waiting", 1), ("cpu", 1), ("waiting", 3)]


async def test_a_short_election_timeout_makes_a_shorter_lag_a_stall(mock_clock: MockClock) -> None:
    async with _loop(mock_clock, election_timeout_s=0.4) as loop:
        await loop.tick(lag_s=0.25, cpu_s=0.25)
    assert [line["event"] for line in loop.lines] == ["event_loop_stalled"]


async def test_the_status_forgets_a_stall_after_a_minute(mock_clock: MockClock) -> None:
    async with _loop(mock_clock) as loop:
        await loop.tick(lag_s=2.0, cpu_s=2.0)
    assert loop.monitor.recent(trio.current_time() + RECENT_S + 1)["loop_lag_ms_max"] == 0


async def test_the_status_has_the_next_longest_stall_once_the_longest_is_old(mock_clock: MockClock) -> None:
    async with _loop(mock_clock) as loop:
        for lag_s in (1.0, 9.0, 2.0, 3.0, 1.0):
            await loop.tick(lag_s=lag_s, cpu_s=0.0)
    assert loop.monitor.recent(trio.current_time())["loop_lag_ms_max"] == 9000
    assert loop.monitor.recent(trio.current_time() + RECENT_S - 5)["loop_lag_ms_max"] == 3000


async def test_work_of_another_thread_is_not_the_loops_own() -> None:
    def compute() -> None:
        until = time.thread_time() + 0.2
        while time.thread_time() < until:
            pass

    monitor = LoopLag(election_timeout_s=1.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run)
        await wait_all_tasks_blocked()
        with ThreadPoolExecutor() as pool:
            pool.submit(compute).result()
        await trio.sleep(TICK_S)
        await wait_all_tasks_blocked()  # the monitor may have woken in the same turn
        assert monitor.lag.seconds > 0.1 > monitor.cpu.seconds
        compute()
        await trio.sleep(TICK_S)
        await wait_all_tasks_blocked()  # the monitor may have woken in the same turn
        assert monitor.cpu.seconds > 0.1
        nursery.cancel_scope.cancel()
