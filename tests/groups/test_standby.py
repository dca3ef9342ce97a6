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

from lanyinglog.format.levels import REORDERED_SINCE, STANDBY_SINCE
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


async def test_a_job_whose_ack_was_lost_names_none_and_so_does_the_job_after_it(autojump_clock):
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
    assert [(job.previous_seq, job.seq) for job in node.started] == [(None, 1), (None, 3), (None, 5), (5, 6)]


def exclusive(node):
    return node.client.work(GROUP, TOPIC, mode="exclusive", ack_timeout=TIMEOUT_S)


async def finish(jobs, job, ending="ack"):
    if ending == "transaction":
        async with jobs.transaction(job) as result:
            result.publish("results", b"x")
    else:
        getattr(job, ending)()
    await jobs.flush()
    return job


@pytest.mark.parametrize("ending", ["ack", "transaction"])
@pytest.mark.parametrize("next_job", ["in the same frame", "in flight", "later", "after an election"])
async def test_the_job_after_a_redriven_dead_letter_names_none_before_it(ending, next_job, autojump_clock):
    async with virtual_node() as node, exclusive(node) as jobs:
        await node.publish([None])
        await finish(jobs, await anext(jobs), "reject")
        await node.publish([None])
        last = await finish(jobs, await anext(jobs))
        await node.client.ask("group_pause", group=GROUP, paused=True)
        await node.client.ask("letters_redrive", group=GROUP, first=1, last=last.seq)
        if next_job == "in the same frame":
            await node.publish([None] * 2)
        await trio.sleep(1)
        await node.client.ask("group_pause", group=GROUP, paused=False)
        letter = await anext(jobs)
        if next_job == "in flight":
            await node.publish([None] * 2)
            await trio.sleep(1)
        await finish(jobs, letter, ending)
        if next_job == "after an election":
            assert Group.of_row(node.group.row()).reordered_after == last.seq
            node.elect()
        if next_job in ("later", "after an election"):
            await node.publish([None] * 2)
        first, second = [await finish(jobs, await anext(jobs), ending) for _ in range(2)]
        await node.publish([None])
        third = await finish(jobs, await anext(jobs))
    assert letter.seq < last.seq
    assert [job.previous_seq for job in (letter, first, second, third)] == [None, None, first.seq, second.seq]


async def test_a_worker_that_mixes_acks_and_transactions_is_not_out_of_order(autojump_clock):
    seen = []
    async with virtual_node() as node, exclusive(node) as jobs:
        for _ in range(5):
            await node.publish([None] * 2)
            acked = await anext(jobs)
            acked.ack()
            seen += [acked, await finish(jobs, await anext(jobs), "transaction")]
    assert [job.previous_seq for job in seen[1:]] == [job.seq for job in seen[:-1]]


async def test_a_job_out_of_order_is_not_recorded_before_the_upgrade_is_complete():
    leader = Leader("exclusive", [run_of([None] * 3)])
    for seq in (3, 1):
        leader.groups.take([("g", leader.group.revision, seq)], None, REORDERED_SINCE - 1)
    assert leader.group.reordered_after == 0
    leader.groups.take([("g", leader.group.revision, 2)], None, REORDERED_SINCE)
    assert leader.group.reordered_after == 3


@pytest.mark.parametrize("has_election", [False, True], ids=["same leader", "new leader"])
async def test_a_stopped_worker_yields_as_soon_as_it_holds_no_job(has_election, autojump_clock):
    async with virtual_node() as node, exclusive(node) as old, exclusive(node) as retired, exclusive(node) as new:
        retired.stop()
        await node.publish([None] * 3)
        with await anext(old) as running:
            old.stop()
            if has_election:
                node.elect()
            with trio.move_on_after(3 * TIMEOUT_S) as waited:
                await anext(new)
        with trio.fail_after(1):
            job = await anext(new)
    assert (waited.cancelled_caught, running.lost, job.seq, job.previous_seq) == (True, False, 2, 1)


async def test_a_worker_that_hangs_between_jobs_yields_to_the_standby_that_waits_for_one(autojump_clock):
    async with virtual_node() as node, exclusive(node) as active, exclusive(node), exclusive(node) as waiting:
        await node.publish([None])
        await finish(active, await anext(active))
        await trio.sleep(3 * TIMEOUT_S)  # no job is due, so this time does not count
        await node.publish([None] * 2)
        published_at = trio.current_time()
        job = await finish(waiting, await anext(waiting))
        assert TIMEOUT_S <= trio.current_time() - published_at < TIMEOUT_S + 2
        assert (job.seq, job.deliveries, job.previous_seq) == (2, 1, 1)
        with trio.move_on_after(TIMEOUT_S / 2) as waited:
            await anext(active)
        assert waited.cancelled_caught


@pytest.mark.parametrize(
    ("job_s", "pause_s"), [(5 * TIMEOUT_S, 0), (0, 0.9 * TIMEOUT_S)], ids=["long jobs", "long pauses between jobs"]
)
async def test_a_slow_worker_stays_active(job_s, pause_s, autojump_clock):
    async with virtual_node() as node, exclusive(node) as active, exclusive(node) as standby:
        await node.publish([None] * 4)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(standby.run, node.started.append)
            for _ in range(4):
                with await anext(active):
                    await trio.sleep(job_s)
                await trio.sleep(pause_s)
            tasks.cancel_scope.cancel()
    assert (node.started, node.group.acked) == ([], 4)


@pytest.mark.parametrize("how", ["hangs", "has stopped"])
async def test_a_group_is_stuck_while_its_only_worker_leaves_a_job_waiting(how, autojump_clock):
    async def info_after(seconds):
        await trio.sleep(seconds)
        return await node.client.ask("group_info", group=GROUP)

    async with virtual_node() as node, exclusive(node) as active:
        if how == "has stopped":
            active.stop()
        assert "stuck" not in await info_after(2 * TIMEOUT_S)
        await node.publish([None])
        assert "stuck" not in await info_after(TIMEOUT_S - 1)
        info = await info_after(2)
        assert info["why"] == "stalled" and "has started no job for 21 s" in info["stuck"]
        await node.client.ask("group_pause", group=GROUP, paused=True)
        await trio.sleep(1)
        await node.client.ask("group_pause", group=GROUP, paused=False)
        assert "stuck" not in await info_after(1)
