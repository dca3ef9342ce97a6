"""Each entry is measured once, in the stage that held it up."""

from __future__ import annotations

import pytest
import trio
from support.log.three_nodes import ThreeNodes, cluster
from trio.testing import MockClock

from lanyinglog.log.batcher import BatcherLimits
from lanyinglog.log.driver import Driver
from lanyinglog.log.stage_latency import RECENT_S, Stages, TimedBatcher


def spent(node: Driver) -> dict[str, tuple[int, float]]:
    """Stage -> how many entries were measured there, and their time together."""
    return {stage: (sum(times.counts), round(times.seconds, 6)) for stage, times in node.stages.times.items()}


async def measure(nodes: ThreeNodes, name: str) -> Driver:
    """Has the entries of a leader measured from now on."""
    await nodes.publish(name)  # all that a new leader proposes is committed then
    node = nodes.loops[name]
    node.core.batcher = TimedBatcher(BatcherLimits(), node.stages)
    return node


@pytest.mark.trio
async def test_time_counts_for_the_stage_in_which_it_passes(autojump_clock: MockClock) -> None:
    async with cluster(mute=set()) as nodes:
        leader = await measure(nodes, "n1")
        for writer in nodes.writers.values():
            writer.stalls = True
        first = nodes.submit("n1")
        await trio.sleep(0.1)
        second = nodes.submit("n1")  # waits until the first is committed
        third = nodes.submit("n1")
        await trio.sleep(0.2)
        nodes.writers["n1"].resume()
        await trio.sleep(0.4)
        assert first.result is None, "no other node has it on disk"
        nodes.writers["n2"].resume()
        for ticket in (first, second, third):
            await ticket.wait()
        nodes.writers["n3"].resume()
        assert spent(leader) == {"queue": (2, 0.6), "sync": (2, 0.3), "raft": (2, 0.4), "deliver": (0, 0.0)}
        assert all(count == 0 for count, _ in spent(nodes.loops["n2"]).values()), "only the leader measures entries"


@pytest.mark.trio
async def test_entries_of_a_deposed_leader_are_not_measured(autojump_clock: MockClock) -> None:
    async with cluster(mute=set()) as nodes:
        leader = await measure(nodes, "n1")
        nodes.mute = nodes.deaf = {"n1"}
        nodes.submit("n1")
        await nodes.until_led_by("n2")
        nodes.mute = nodes.deaf = set()
        await nodes.publish("n2")
        while nodes.logs["n1"].reader.last_seq < 2:
            await leader.wait_turn()
        assert spent(leader)["queue"] == (0, 0.0)


@pytest.mark.trio
async def test_a_delivery_begins_when_the_first_of_its_messages_can_be_read(autojump_clock: MockClock) -> None:
    async with cluster(mute=set()) as nodes:
        for _ in range(3):
            await nodes.publish("n1")
            await trio.sleep(0.1)
        nodes.logs["n1"].reader.delivered(after=1)
        assert spent(nodes.loops["n1"])["deliver"] == (1, 0.2)


def _entry(stages: Stages, at: float, took_s: float) -> None:
    stages.now = at
    stages.proposed(1, came_at=at)
    stages.now = at + took_s
    stages.committed(1)


def test_recent_times_forget_those_of_a_minute_ago() -> None:
    stages = Stages(now=0.0)
    for at in range(100):
        _entry(stages, at / 100, took_s=4.0 if at else 0.003)
    assert stages.recent(1.0)["sync"] == {"count": 100, "ms": 3960.03, "ms_99": 5000.0}
    _entry(stages, RECENT_S + 5, took_s=0.003)
    assert stages.recent(RECENT_S + 6)["sync"]["count"] == 101
    assert stages.recent(2 * RECENT_S + 6)["sync"] == {"count": 1, "ms": 3.0, "ms_99": 5.0}
    assert stages.recent(4 * RECENT_S + 6) == {}
    assert sum(stages.times["sync"].counts) == 101, "Prometheus wants all"
