"""Connections that go from one request to the next."""

from __future__ import annotations

import asyncio
import math
from typing import Any

import anyio
import anyio.lowlevel
import pytest
import trio
import trio.testing
from anyio.abc import TaskGroup
from support import virtual_time
from support.virtual_time import all_idle

from lanyinglog.client.network.pool import OPENING_MAX, LeaderPool


class _Connections:
    """Opens connections that do nothing, and knows which are open."""

    def __init__(self, open_s: float = 0.0) -> None:
        self.opened, self.now = 0, set[Any]()
        self.open_s = open_s

    async def open(self) -> Any:
        conns = self

        class FakeConnection:
            async def aclose(self) -> None:
                conns.now.remove(self)

        await anyio.sleep(self.open_s)
        self.opened += 1
        self.now.add(conn := FakeConnection())
        return conn


@pytest.mark.parametrize(
    ("open_s", "answer_s", "within_s", "opened_max"),
    [(0.01, 0.001, 0.2, 100), (0.02, 0.25, 2.0, 1_000), (0.6, 0.4, 10.0, 1_000)],
    ids=["near", "slow to store", "far away"],
)
def test_a_thousand_requests_are_answered_in_time(
    open_s: float, answer_s: float, within_s: float, opened_max: int
) -> None:
    """Each message for later opened its own connection. Then they shared 16, and waited for each other's answers."""
    conns = _Connections(open_s)

    async def main() -> None:
        pool = LeaderPool(conns.open)

        async def ask() -> None:
            conn = await pool.take()
            await anyio.sleep(answer_s)
            await pool.give(conn)

        with anyio.fail_after(within_s):
            async with anyio.create_task_group() as tasks:
                for _ in range(1_000):
                    tasks.start_soon(ask)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert conns.opened < opened_max
    assert not conns.now


async def _with_all_turns_taken(conns: _Connections, pool: LeaderPool, tasks: TaskGroup) -> Any:
    """All turns to open a connection are taken, for ever. The result is one that was opened before."""
    conn = await pool.take()
    conns.open_s = math.inf
    for _ in range(OPENING_MAX):
        tasks.start_soon(_ask, pool)
    await all_idle()
    return conn


async def _ask(pool: LeaderPool) -> None:
    conn = await pool.take()
    try:
        await anyio.lowlevel.checkpoint()
    finally:
        await pool.give(conn)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_whoever_is_cancelled_leaves_no_connection_open(backend: str) -> None:
    conns = _Connections()

    async def main() -> None:
        pool = LeaderPool(conns.open)
        async with anyio.create_task_group() as tasks:
            conn = await _with_all_turns_taken(conns, pool, tasks)
            tasks.start_soon(_ask, pool)
            await all_idle()
            await pool.give(conn)
            tasks.cancel_scope.cancel()
        assert not conns.now
        conns.open_s = 0.0
        with anyio.fail_after(1):
            await _ask(pool)

    virtual_time.run(main, backend=backend)
    assert not conns.now


def test_a_connection_is_closed_if_its_next_user_is_cancelled_before_it_hears_of_it() -> None:
    """A task of asyncio can be cancelled after it was woken, and before it runs."""
    conns = _Connections()

    async def main() -> None:
        pool = LeaderPool(conns.open)
        async with anyio.create_task_group() as tasks:
            conn = await _with_all_turns_taken(conns, pool, tasks)
            waits = asyncio.create_task(_ask(pool))
            await all_idle()
            await pool.give(conn)
            waits.cancel()
            await asyncio.wait([waits])
            assert not conns.now
            tasks.cancel_scope.cancel()

    virtual_time.run(main)
