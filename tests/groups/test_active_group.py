"""The tasks of a group's members are woken when there are messages for them."""

import pytest
import trio
from support.groups.leader import Leader, run_of
from trio.testing import wait_all_tasks_blocked

from lanyinglog.format.groups import Mode
from lanyinglog.groups.group import ActiveGroup


@pytest.mark.trio
async def test_the_task_of_a_replaced_connection_does_not_take_the_turn_of_the_new_one(autojump_clock):
    leader = Leader(Mode.SHARED, [run_of([b"key"])])
    active = ActiveGroup(leader.dispatcher)
    with trio.fail_after(60):
        async with trio.open_nursery() as new_connection:
            new_connection.start_soon(active.wait_turn, leader.member)
            await wait_all_tasks_blocked()
            with trio.CancelScope() as replaced:
                replaced.cancel()
                await active.wait_turn(leader.member)
            assert leader.dispatcher.state.roster.call(leader.member), "it is still in the line"
            active.wake(leader.member)
