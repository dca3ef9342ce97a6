"""When a group counts as failing, and what a redrive says of its jobs. Real workers, in virtual time."""

from __future__ import annotations

import pytest
import trio
from support.groups.virtual_node import GROUP, TOPIC, virtual_node

from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery import failure_streaks
from lanyinglog.groups.delivery.failure_streaks import FAILED_JOBS, LASTING_S, FailureStreaks
from lanyinglog.machine.groups import Group

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def virtual_wall_clock(monkeypatch, autojump_clock):
    monkeypatch.setattr("time.time_ns", lambda: 10**18 + int(autojump_clock.current_time() * 1e9))


async def end_jobs(node, jobs, count, end):
    await node.publish([None] * count)
    for _ in range(count):
        end(await anext(jobs))
    await jobs.flush()


async def why_stuck(node, group=GROUP):
    return (await node.client.ask("group_info", group=group)).get("stuck")


@pytest.mark.parametrize(
    ("count", "end", "is_failing"),
    [
        pytest.param(FAILED_JOBS, lambda job: job.fail(), True, id="ten jobs"),
        pytest.param(FAILED_JOBS - 1, lambda job: job.fail(), False, id="nine jobs"),
        pytest.param(30, lambda job: job.fail(delay=600), False, id="delays"),
        pytest.param(30, lambda job: job.reject(), False, id="rejections"),
    ],
)
async def test_a_group_is_failing_a_minute_after_the_first_of_ten_failed_jobs(count, end, is_failing, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, backoff=600) as jobs:
        await end_jobs(node, jobs, count, end)
        await trio.sleep(LASTING_S - 2)
        assert await why_stuck(node) is None
        await trio.sleep(4)
        assert (await why_stuck(node) is not None) == is_failing


async def test_the_retries_of_one_job_do_not_make_a_group_failing(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, backoff=6, max_deliver=0) as jobs:
        await node.publish([None])
        for _ in range(15):
            (await anext(jobs)).fail()
        assert await why_stuck(node) is None


@pytest.mark.parametrize("cure", ["a success", "a pause", "dropping the dead letters"])
async def test_a_failing_group_outlasts_its_worker_until_it_is_dealt_with(cure, autojump_clock):
    async with virtual_node() as node:
        async with node.client.work(GROUP, TOPIC, max_deliver=1) as jobs:
            await end_jobs(node, jobs, FAILED_JOBS, lambda job: job.fail())
        await trio.sleep(LASTING_S + 2)
        assert await why_stuck(node) == "no job has succeeded for 62 s, and at least 10 different ones have failed"
        if cure == "a success":
            async with node.client.work(GROUP, TOPIC) as jobs:
                await end_jobs(node, jobs, 1, lambda job: job.ack())
                await end_jobs(node, jobs, FAILED_JOBS, lambda job: job.fail())
        elif cure == "a pause":
            await node.client.ask("group_pause", group=GROUP, paused=True)
        else:
            await node.client.ask("letters_drop", group=GROUP)
        assert await why_stuck(node) is None


async def test_failures_are_counted_for_the_newest_groups_and_not_for_a_namesake(monkeypatch):
    monkeypatch.setattr(failure_streaks, "GROUPS_MAX", 2)
    streaks = FailureStreaks()
    group, namesake = (Group(GroupSettings((TOPIC,)), number, RangeSet()) for number in (1, 2))
    for name in "abbc":
        streaks.note(name, group, 1, 0, is_in_streak=False)
    assert [streaks.total(name, group) for name in "abc"] == [0, 2, 1]
    assert streaks.total("b", namesake) == 0


async def test_the_answer_to_a_redrive_counts_its_jobs_as_waiting(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs:
        await end_jobs(node, jobs, 3, lambda job: job.reject())
        await trio.sleep(5)
        answer = await node.client.ask("letters_redrive", group=GROUP)
    assert (answer["why"], answer["behind"]) == ("retry", 3)
