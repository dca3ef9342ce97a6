"""Leadership is transferred to a node that can take over. A node that can't does not block publishes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from support.log.three_nodes import NAMES, TIMING, ThreeNodes, cluster
from trio.testing import MockClock

from lanyinglog.errors import BadRequest, HandoverFailed
from lanyinglog.log.admin import REMOVAL_WAIT_S
from lanyinglog.node import leadership

pytestmark = pytest.mark.trio

WHOLE_S = 3.0


async def test_a_removal_waits_for_a_voter_that_was_silent_for_a_moment(autojump_clock: MockClock) -> None:
    async def unmute(nodes: ThreeNodes) -> None:
        await trio.sleep(2.0)
        nodes.mute = set()

    async with cluster(mute={"n2"}) as nodes, trio.open_nursery() as nursery:
        await trio.sleep(2.0)
        nursery.start_soon(unmute, nodes)
        assert list((await nodes.logs["n1"].admin.member_remove("n3"))["members"]) == ["n1", "n2"]


async def test_a_removal_is_refused_if_a_voter_that_it_needs_stays_silent(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n2"}) as nodes:
        began = trio.current_time()
        with pytest.raises(BadRequest, match="without a quorum, because of n2"):
            await nodes.logs["n1"].admin.member_remove("n3")
        assert trio.current_time() - began == pytest.approx(REMOVAL_WAIT_S)


async def test_a_transfer_ends_when_its_successor_disconnects_while_it_catches_up(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes:
        admin, gone_at = nodes.logs["n1"].admin, trio.current_time() + 0.2
        admin._connected = lambda name: trio.current_time() < gone_at
        with pytest.raises(HandoverFailed, match="n3 is not connected"):
            await admin.transfer("n3")
        assert trio.current_time() <= gone_at + 2 * TIMING.heartbeat_s


async def test_a_node_that_follows_takes_over(autojump_clock: MockClock) -> None:
    async with cluster(mute=set()) as nodes:
        assert await nodes.logs["n1"].admin.transfer("n3") == {"leader": "n3"}
        await nodes.until_led_by("n3")
        assert (await nodes.publish("n3")).first_seq == 1


async def test_a_node_that_never_replied_does_not_take_over_and_publishes_continue(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes:
        failed: list[HandoverFailed] = []

        async def hand_over() -> None:
            with pytest.raises(HandoverFailed, match="n3") as caught:
                await nodes.logs["n1"].admin.transfer("n3")
            failed.append(caught.value)

        async with trio.open_nursery() as asking:
            asking.start_soon(hand_over)
            await nodes.loops["n1"].wait_turn()
            await nodes.loops["n1"].wait_turn()
            for seq in range(1, 6):
                assert (await nodes.publish("n1")).first_seq == seq
            assert not failed, "publishes had to wait for it"
        assert failed
        assert nodes.loops["n1"].core.replica.leads


async def test_a_node_that_answers_late_takes_over_then(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes, trio.open_nursery() as asking:
        asking.start_soon(nodes.logs["n1"].admin.transfer, "n3")
        await nodes.loops["n1"].wait_turn()
        assert (await nodes.publish("n1")).first_seq == 1
        nodes.mute.clear()
        nodes.loops["n1"].peer_link_changed("n3", True)  # on a new link, all that still holds is said again
        await nodes.until_led_by("n3")


@asynccontextmanager
async def preferring(wishes: dict[str, bool]) -> AsyncIterator[ThreeNodes]:
    """Three nodes, of which some are preferred. One that is not in ``wishes`` is a stranger to the others."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leadership, "HEALTHY_S", WHOLE_S)
        patch.setattr(leadership, "PREFERENCE_CHECK_S", 0.1)
        async with cluster(mute=set()) as nodes, trio.open_nursery() as tasks:
            for name in NAMES:
                tasks.start_soon(leadership.return_to_preferred, nodes.loops[name], nodes.logs[name].admin, wishes.get)
            yield nodes
            tasks.cancel_scope.cancel()


async def test_a_preferred_node_leads_once_it_has_been_well_for_long_enough(autojump_clock: MockClock) -> None:
    async with preferring({"n1": False, "n2": False, "n3": True}) as nodes:
        began = trio.current_time()
        await nodes.until_led_by("n3")
        assert WHOLE_S <= trio.current_time() - began <= WHOLE_S + 1


@pytest.mark.parametrize("wishes", [{"n2": True, "n3": True}, {"n2": True}], ids=["preferred", "unknown"])
async def test_leadership_waits_for_every_node_that_may_be_preferred(
    wishes: dict[str, bool], autojump_clock: MockClock
) -> None:
    async with preferring({"n1": False, **wishes}) as nodes:
        nodes.mute, nodes.deaf = {"n3"}, {"n3"}
        await trio.sleep(2 * WHOLE_S)
        assert nodes.loops["n1"].core.replica.leads
        nodes.mute, nodes.deaf = set(), set()
        wishes["n3"] = True
        began = trio.current_time()
        while nodes.loops["n1"].core.replica.leads:
            await nodes.loops["n1"].wait_turn()
        assert trio.current_time() - began >= WHOLE_S


async def test_preferred_nodes_do_not_take_leadership_from_each_other(autojump_clock: MockClock) -> None:
    async with preferring({"n1": True, "n2": True, "n3": False}) as nodes:
        await trio.sleep(3 * WHOLE_S)
        assert nodes.loops["n1"].core.replica.leads
