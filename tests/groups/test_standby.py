"""An exclusive group has one active worker, and each of its jobs names the one before. All in virtual time."""

from __future__ import annotations

from itertools import pairwise

import pytest
import trio
from msgspec import structs
from session.harness import FIRST
from support.groups.leader import Leader, run_of
from support.groups.virtual_node import GROUP, TOPIC, virtual_node
from support.memory_service import MemoryLease
from support.session.worker_scene import REQUEST, TIMEOUT_S, scene

from lanyinglog.format.levels import STANDBY_SINCE
from lanyinglog.format.ranges import RangeSet
from lanyinglog.machine.groups import Group, Settlement, encode_change, encode_settlements
from lanyinglog.wire.fetch import MARK_MIN, Fetch
from lanyinglog.wire.groups import AckKind, Deliver, Working
from lanyinglog.wire.requests import Unsubscribe

pytestmark = pytest.mark.trio


async def finish_one(at, *workers):
    """Publishes a message, has the worker that gets it acknowledge it, and returns that worker."""
    before = [len(worker.handed) for worker in workers]
    await at.publish(b"k")
    [taker] = [worker for worker, count in zip(workers, before, strict=True) if len(worker.handed) > count]
    await taker.ack(taker.handed[-1])
    await trio.sleep(0.2)
    return taker


async def elect(at):
    at.service.led.lasts = False
    at.service.led = MemoryLease()
    await trio.sleep(0.3)


async def active_workers(at):
    return [worker["member"] for worker in (await at.do())["workers"] if worker["active"]]


async def test_the_active_worker_never_changes_in_ten_minutes_without_a_fault(autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        for _ in range(60):
            assert await finish_one(at, first, second) is first
            await trio.sleep(10)
        assert await active_workers(at) == [first.work.member]


async def test_a_standby_takes_over_at_once_from_a_worker_that_leaves(autojump_clock):
    async with scene("exclusive") as at:
        first, second, third = await at.join(), await at.join(), await at.join()
        await first.client.send(Unsubscribe(), REQUEST)
        assert await finish_one(at, first, second, third) is second


async def test_a_standby_takes_over_within_four_seconds_of_a_death(autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        await first.die()
        await at.publish(b"k")
        assert (await at.do())["why"] == "awaits_members"
        await trio.sleep(2.5)
        assert second.handed == []
        await trio.sleep(0.7)
        assert second.handed == [1]


@pytest.mark.parametrize(
    ("holds", "within_s"), [("nothing", 2.2), ("prefetched", 5.4), ("started", TIMEOUT_S + 0.2)], ids=str
)
async def test_a_standby_replaces_a_frozen_worker_and_stays_active_after_the_thaw(holds, within_s, autojump_clock):
    async with scene("exclusive") as at:
        at.options["max_deliver"] = 0
        at.options["backoff_ms"] = [0]
        first, second = await at.join(), await at.join()
        if holds != "nothing":
            await at.publish(b"k")
        await first.begin(*[1] * (holds == "started"))
        first.is_frozen = True
        await trio.sleep(within_s)
        assert await active_workers(at) == [second.work.member]
        if holds != "nothing":
            assert second.handed == [1]
            await second.ack(1)
        first = await at.rejoin(first)
        assert [await finish_one(at, first, second) for _ in range(3)] == [second] * 3


async def test_a_handler_that_blocks_its_event_loop_keeps_its_worker_active(autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        await at.publish(b"k")
        await first.begin(1)
        first.is_frozen = True
        await trio.sleep(TIMEOUT_S / 2)
        first.is_frozen = False
        await first.ack(1)
        assert await finish_one(at, first, second) is first


async def test_a_standby_replaces_a_worker_that_misses_an_ack_timeout_although_it_sends_heartbeats(autojump_clock):
    async with scene("exclusive") as at:
        at.options |= {"max_deliver": 0, "backoff_ms": [0]}
        first, second = await at.join(), await at.join()
        await at.publish(b"k")
        await first.begin(1)
        await trio.sleep(TIMEOUT_S + 0.2)
        first = await at.rejoin(first)
        await trio.sleep(2)
        assert (first.handed, second.handed) == ([], [1])


async def test_a_reconnect_in_time_changes_nothing(autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        await first.die()
        await at.publish(b"k")
        await trio.sleep(2)
        first = await at.rejoin(first)
        assert (first.handed, second.handed) == ([1], [])


@pytest.mark.parametrize("is_back", [True, False], ids=["back in time", "gone"])
async def test_a_new_leader_waits_for_the_active_worker(is_back, autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        await finish_one(at, first, second)
        await elect(at)
        second = await at.rejoin(second)
        await at.publish(b"k")
        await trio.sleep(1.5)
        taker = await at.rejoin(first) if is_back else second
        await trio.sleep(1.5)
        assert (taker.handed, taker.of(Deliver)[0].previous) == ([2], 1)
        assert await active_workers(at) == [taker.work.member]


async def test_a_new_leader_does_not_wait_for_a_worker_that_has_left(autojump_clock):
    async with scene("exclusive") as at:
        first = await at.join()
        await first.client.send(Unsubscribe(), REQUEST)
        await trio.sleep(0.5)
        await elect(at)
        second = await at.join()
        assert await finish_one(at, second) is second


async def test_a_worker_stays_active_through_a_change_of_its_group(autojump_clock):
    async with scene("exclusive") as at:
        first, second = await at.join(), await at.join()
        await (await at.at.client()).do("group_set", group="g", ack_timeout_s=9)
        await trio.sleep(0.3)
        second = await at.rejoin(second)
        first = await at.rejoin(first)
        assert first.of(Working)[0].options["ack_timeout_s"] == 9
        assert await finish_one(at, first, second) is first


async def test_a_connectionless_worker_is_no_standby(autojump_clock):
    async with scene("exclusive") as at:
        worker = await at.join(work=structs.replace((await at.join()).work, wants=True, attempt=1))  # it asks for none
        await at.publish(b"k")
        client = await at.at.client()
        await client.send(Fetch("g", at.options, FIRST, 1, 1_000, MARK_MIN), REQUEST)
        assert [run.ranges for run in (await client.receive()).message.runs] == [[(1, 2)]]
        assert await active_workers(at) == [worker.work.member]


@pytest.mark.parametrize("ending", ["ack", "transaction", "retry", "reject"])
async def test_each_job_names_the_one_before_it_whichever_worker_had_that(ending, autojump_clock):
    seen = []

    async def work(count):
        async with node.client.work(GROUP, TOPIC, mode="exclusive", backoff=[0.1]) as jobs:
            async for job in jobs:
                if ending == "retry" and job.seq % 5 == 0 and job.seq not in failed:
                    failed.add(job.seq)
                    job.fail()
                    continue
                seen.append((job.previous_seq, job.seq))
                if ending == "transaction":
                    async with jobs.transaction(job) as result:
                        result.publish("results", b"x")
                elif ending == "reject" and job.seq % 5 == 0:
                    job.reject()
                else:
                    job.ack()
                if len(seen) == count:
                    break

    async def publish():
        for size in [1, 1, 7, 1, 30] * 2:
            await node.publish([None] * size)
            await node.client.publish("other", b"x")
            await trio.sleep(0.3)

    failed = set()
    async with virtual_node() as node, trio.open_nursery() as tasks:
        tasks.start_soon(publish)
        await work(15)
        await work(41)
        node.elect()
        await work(80)
    assert seen == list(pairwise([None, *sorted(seq for _, seq in seen)]))


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_the_jobs_of_other_groups_name_none_before_them(mode, autojump_clock):
    async with virtual_node() as node:
        await node.publish([b"k"] * 3)
        await node.drain(lambda job: 0.1, mode=mode)
    assert [job.previous_seq for job in node.started] == [None] * 3


async def test_the_last_job_and_the_active_worker_are_stored_and_a_seek_forgets_the_job():
    leader = Leader("exclusive", [run_of([None] * 3)])
    leader.say(AckKind.ACK, leader.deliver())
    assert Group.of_row(leader.group.row()) == leader.group
    assert (leader.group.last_job, leader.group.active) == (3, "w")
    leader.groups.change(encode_change("seek", "g", 1, 7), leader.moment._replace(level=STANDBY_SINCE))
    assert (leader.groups.table["g"].last_job, leader.groups.table["g"].active) == (0, "w")


async def test_an_ack_that_is_applied_after_the_next_job_does_not_become_the_last_job():
    leader = Leader("exclusive", [run_of([None] * 2)])
    leader.groups.take([("g", leader.group.revision, 2)], None)
    late = Settlement("g", leader.group.revision, RangeSet([(1, 2)]), acked=1, last_job=1, active="w")
    leader.groups.settle(encode_settlements([late]), leader.moment)
    assert (leader.group.floor, leader.group.last_job) == (2, 2)


async def test_a_job_whose_ack_was_lost_names_none_and_the_next_names_the_last_finished(autojump_clock):
    """A leader may die after it has committed a transaction, and before it has committed an earlier ack."""
    async with virtual_node() as node:
        async with node.client.work(GROUP, TOPIC, mode="exclusive"):
            pass
        await node.publish([None] * 6)
        node.elect()
        group = node.group
        for seq in (2, 4):
            group.note_finished(seq)
            group.settle(seq, seq + 1)
        async with node.working(lambda job: 0, mode="exclusive"):
            await node.wait_started(4)
    assert [(job.previous_seq, job.seq) for job in node.started] == [(None, 1), (None, 3), (4, 5), (5, 6)]
