"""However many groups have work at once, one pass of the event loop does a bounded amount of it."""

from __future__ import annotations

from collections import Counter

import pytest
import trio
import trio.testing

from lanyinglog.groups.work_budget import PASS_WORK_MAX, WorkBudget

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


async def passes_of(steps):
    """Starts all ``steps`` at once. Returns the pass in which each ran."""
    budget, passes, ran_in = WorkBudget(), 0, {}

    async def step(number, work):
        await budget.spend(work)
        ran_in[number] = passes

    async with trio.open_nursery() as tasks:
        for number, work in enumerate(steps):
            tasks.start_soon(step, number, work)
        while len(ran_in) < len(steps):
            await trio.lowlevel.checkpoint()
            passes += 1
    return [ran_in[number] for number in range(len(steps))]


@pytest.mark.parametrize("work", [1, 100, 3 * PASS_WORK_MAX])
async def test_a_crowd_is_spread_over_passes(work):
    steps = [work] * max(20, 4 * PASS_WORK_MAX // work)
    # The counting task runs anywhere in a pass, so it may see the steps of two passes as one.
    assert max(Counter(await passes_of(steps)).values()) * work <= 2 * max(work, PASS_WORK_MAX)


async def test_a_small_step_does_not_wait_behind_large_ones():
    assert (await passes_of([PASS_WORK_MAX] * 50 + [1]))[-1] <= 1


async def test_a_step_within_the_budget_does_not_wait():
    with trio.testing.assert_no_checkpoints():
        await WorkBudget().spend(PASS_WORK_MAX)


async def test_a_cancelled_step_holds_up_no_other():
    budget = WorkBudget()
    with trio.CancelScope() as scope:
        scope.cancel()
        await budget.spend(2 * PASS_WORK_MAX)
    assert scope.cancelled_caught
    with trio.fail_after(10):
        await budget.spend(2 * PASS_WORK_MAX)
        await budget.wait_admitted()
