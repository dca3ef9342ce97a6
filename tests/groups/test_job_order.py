"""What real workers observe on a backlog: the order of their jobs, how long a key waits, and what they download."""

from __future__ import annotations

import pytest
import trio
from support.groups.virtual_node import GROUP, TOPIC, virtual_node
from support.session.worker_scene import scene

from lanyinglog.client.consumer.free_slots import FreeSlots
from lanyinglog.client.consumer.inflight import InflightJobs

pytestmark = pytest.mark.trio
NEAR_AND_DISTANT = pytest.mark.parametrize("round_trip_s", [0.001, 0.1], ids=["near", "distant"])


def every(nth, seconds):
    """Jobs take a millisecond, except each ``nth``."""
    return lambda job: 0.001 if job.seq % nth else seconds


def seqs_of(jobs):
    return [job.seq for job in jobs]


@NEAR_AND_DISTANT
@pytest.mark.parametrize("slots", [1, 8])
async def test_a_sole_worker_gets_each_job_once_and_in_order(round_trip_s, slots, autojump_clock):
    async with virtual_node(round_trip_s) as node:
        await node.publish([None] * 600)
        await node.drain(every(100, 3), slots=[slots])
        assert seqs_of(node.started) == list(range(1, 601))
        assert node.received == 600


async def set_paused(node, paused):
    await node.client.ask("group_pause", group=GROUP, paused=paused)


def slow_after(quick_jobs):
    """A worker prefetches up to its credit during the ``quick_jobs``. All later ones take a second."""
    return lambda job: int(job.seq > quick_jobs)


async def wait_all_prefetched(node):
    """Waits until the middle of job 901. At its start, a delivery may still be on the way."""
    await node.wait_started(901)
    await trio.sleep(0.5)
    assert node.received == node.published


@NEAR_AND_DISTANT
@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
async def test_a_pause_takes_back_all_that_a_sole_worker_has_prefetched(round_trip_s, mode, autojump_clock):
    async with virtual_node(round_trip_s) as node:
        await node.publish([b"key"] * 1_000)
        async with node.working(slow_after(900), mode=mode):
            await wait_all_prefetched(node)
            await set_paused(node, True)
            await trio.sleep(10)
            assert len(node.started) == 901
            assert (await node.client.ask("group_info", group=GROUP))["held"] == 0
            await set_paused(node, False)
            await node.wait_started(1_000)
    assert [(job.seq, job.deliveries) for job in node.started] == [(seq, 1) for seq in range(1, 1_001)]


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_a_new_leader_takes_back_the_jobs_of_a_paused_group(mode, autojump_clock):
    async with virtual_node() as node:
        await node.publish([b"key"] * 1_000)
        async with node.working(slow_after(900), mode=mode):
            await wait_all_prefetched(node)
            await set_paused(node, True)
            node.elect()
            await trio.sleep(10)
            assert len(node.started) == 901
            await set_paused(node, False)
            await node.wait_started(1_000)
    assert seqs_of(node.started) == list(range(1, 1_001))


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_later_jobs_do_not_overtake_those_that_a_short_pause_takes_back(mode, autojump_clock):
    async with virtual_node(0.3) as node, node.client.work(GROUP, TOPIC, mode=mode) as jobs:
        await node.publish([b"key"] * 20)
        [first] = await jobs.next_batch(1)
        async with trio.open_nursery() as operators:  # both calls take effect before the worker hears of the first
            operators.start_soon(set_paused, node, True)
            await trio.sleep(0.15)
            operators.start_soon(set_paused, node, False)
            operators.start_soon(node.publish, [b"key"])
        first.ack()
        started = []
        while len(started) < 20:
            with await anext(jobs) as job:
                started.append(job.seq)
    assert started == list(range(2, 22))


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
async def test_a_sole_worker_starts_no_prefetched_job_of_a_removed_topic(mode, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, [TOPIC, "ads.>"], mode=mode) as jobs:
        await node.client.publish_batch([(topic, b"", b"key") for topic in [TOPIC, "ads.eu"] * 10])
        [first] = await jobs.next_batch(1)
        await trio.sleep(1)
        assert node.received == 20
        await node.client.set_group(GROUP, filter=TOPIC)
        await trio.sleep(0.5)
        first.ack()
        await node.publish([b"key"])
        started = []
        while 21 not in started:
            with await anext(jobs) as job:
                started.append(job.seq)
            assert job.deliveries == 1
        await jobs.flush()
        await trio.sleep(5)
        group = await node.client.ask("group_info", group=GROUP)
    assert started == list(range(3, 22, 2))
    assert (group["behind"], group["held"], group["missed"]) == (0, 0, 10)


async def test_a_new_worker_prefetches_no_slow_job(autojump_clock):
    async with virtual_node() as node:
        await node.publish([None] * 60)
        async with node.working(lambda _: 1, slots=[2]):
            await node.wait_started(6)
            assert node.received == 6


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
@pytest.mark.parametrize(("nth", "seconds"), [(50, 0.1), (100, 0.5)])
async def test_four_workers_download_few_jobs_twice(mode, nth, seconds, autojump_clock):
    async with virtual_node() as node:
        await node.publish([b"%d" % number for number in range(1_000)])
        await node.drain(every(nth, seconds), slots=[1] * 4, mode=mode)
        assert node.received <= 1_500


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_no_job_stays_behind_a_slow_one_while_another_worker_takes_later_ones(mode, autojump_clock):
    async with virtual_node() as node:
        await node.publish([b"%d" % number for number in range(300)])
        await node.drain(lambda job: 50 if job.seq == 40 else 0.01, slots=[1, 1], mode=mode)
        assert max(place - job.seq for place, job in enumerate(node.started)) < 50


async def test_a_worker_that_is_late_to_ask_gets_a_full_first_batch(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs:
        await node.publish([None] * 500)
        await trio.sleep(1)
        assert len(await jobs.next_batch(500)) == 500


async def test_a_worker_that_will_call_run_prefetches_nothing_before(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC)._expecting_run():
        await node.publish([None] * 5)
        await trio.sleep(1)
        assert node.received == 0


@pytest.mark.parametrize("setup_s", [0.05, 0.2, 1])
async def test_a_first_poll_finds_the_backlog(setup_s, autojump_clock):
    async with virtual_node(0.02) as node:
        await node.publish([None] * 5)
        await trio.sleep(2)
        async with node.client.work(GROUP, TOPIC) as jobs:
            await trio.sleep(setup_s)
            assert node.received == 5
            with trio.fail_after(0.001):
                assert (await anext(jobs)).seq == 1


async def test_a_first_poll_for_a_batch_finds_the_backlog(autojump_clock):
    async with virtual_node(0.02) as node:
        await node.publish([None] * 50)
        await trio.sleep(2)
        async with node.client.work(GROUP, TOPIC) as jobs:
            await trio.sleep(0.1)
            with trio.fail_after(0.001):
                assert len(await jobs.next_batch()) == 50


async def test_a_worker_keeps_its_jobs_beside_one_that_could_start_none(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, credit=1) as busy:
        await node.publish([None] * 300)
        with await anext(busy):
            await trio.sleep(2)
            async with node.working(every(100, 3)):
                await node.wait_started(299)
                assert node.received == 300


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_jobs_that_a_program_keeps_releasing_do_not_keep_out_the_others(mode, autojump_clock):
    def release_the_first(job):
        if job.seq <= 20:
            job.release()
        return 0.02

    async with virtual_node() as node:
        await node.publish([b"%d" % number for number in range(100)])
        with trio.fail_after(6):
            await node.drain(release_the_first, mode=mode)


async def test_the_jobs_of_a_cancelled_batch_are_the_next_to_start(monkeypatch, autojump_clock):
    next_job = InflightJobs.next_job

    def cancel_after_a_job(inflight, *arguments):
        job = next_job(inflight, *arguments)
        if job is not None:
            timeout.cancel()
        return job

    monkeypatch.setattr(InflightJobs, "next_job", cancel_after_a_job)
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs:
        await node.publish([None] * 20)
        with trio.CancelScope() as timeout:
            await jobs.next_batch(10)
        assert timeout.cancelled_caught
        assert seqs_of(await jobs.next_batch(20)) == list(range(1, 21))


@pytest.mark.parametrize(("is_restart", "handed"), [(True, [1, 2, 3]), (False, [3, 1, 2])])
async def test_only_a_restarted_sole_worker_waits_for_the_jobs_of_a_dead_one(is_restart, handed, autojump_clock):
    async with scene() as at:
        dead = await at.join()
        await at.publish(b"a", b"b")
        if is_restart:
            await dead.die()
            await trio.testing.wait_all_tasks_blocked()
        other = await at.join()
        await dead.die()
        await trio.testing.wait_all_tasks_blocked()
        await at.publish(b"c")
        await trio.sleep(2)
        assert other.handed == handed


@NEAR_AND_DISTANT
@pytest.mark.parametrize(("slots", "nth", "job_s"), [(8, 10, 0.06), (8, 10, 0.005), (8, 10, 2), (2, 3, 0.01)])
async def test_a_busy_key_keeps_up_with_the_log(round_trip_s, slots, nth, job_s, autojump_clock):
    async with virtual_node(round_trip_s) as node:
        await node.publish([b"%d" % number if number % nth else b"busy" for number in range(400)])
        await node.drain(lambda _: job_s, slots=[slots], mode="key_shared")
        assert {job.key for job in node.started[-6:]} != {b"busy"}


@pytest.mark.parametrize("busy_keys", [1, 3])
@pytest.mark.parametrize("quick_jobs", [0, 900], ids=["new", "was quick"])
@pytest.mark.parametrize(("job_s", "places_max"), [(0.01, 30), (1, 8)])
async def test_a_quiet_key_passes_the_backlog_of_others_in_a_single_slot(
    busy_keys, quick_jobs, job_s, places_max, autojump_clock
):
    async with virtual_node() as node:
        await node.publish([b"%d" % (number % busy_keys) for number in range(quick_jobs + 600)])
        async with node.working(lambda job: job_s if job.seq > quick_jobs else 0, mode="key_shared"):
            await node.wait_started(quick_jobs + 20)
            await node.publish([b"quiet"])
            await node.wait_started(quick_jobs + 20 + places_max)
        assert b"quiet" in [job.key for job in node.started]


async def test_keys_move_from_a_worker_that_has_more_of_them_than_slots(autojump_clock):
    async with virtual_node() as node:
        await node.publish([b"%d" % (number % 4) for number in range(600)])
        async with node.working(lambda _: 0.01, slots=[2], mode="key_shared"):
            await node.wait_started(100)
            seconds = await node.drain(lambda _: 0.01, slots=[2], mode="key_shared")
        assert seconds < 2, "0.5 s in two slots, and 1.25 s in four"


@pytest.mark.parametrize("slots", [10, 200])
async def test_a_job_wakes_one_task_however_many_wait(slots, monkeypatch, autojump_clock):
    waits, wait = [], FreeSlots.wait
    monkeypatch.setattr(FreeSlots, "wait", lambda free_slots: waits.append(1) or wait(free_slots))
    async with virtual_node() as node:
        await node.publish([b"%d" % (number % 10) for number in range(200)])
        await node.drain(lambda job: 0.02 + job.seq % 7 / 100, slots=[slots], mode="key_shared")
        assert len(waits) - slots <= 250


async def test_the_end_of_a_job_starts_the_next_of_its_key_before_any_reply(autojump_clock):
    """A webhook takes jobs in one task, and ends them in others."""

    async def handle(job):
        with job:
            await trio.sleep(0.001)

    async with virtual_node(0.1) as node, node.client.work(GROUP, TOPIC, mode="key_shared") as jobs:
        jobs._pace_acks(0.05)
        await node.publish([b"key"] * 100)
        began = trio.current_time()
        async with trio.open_nursery() as handlers:
            for _ in range(100):
                handlers.start_soon(handle, await anext(jobs))
        assert trio.current_time() - began < 0.5


async def test_a_job_goes_to_another_task_if_the_one_that_it_woke_is_cancelled(monkeypatch, autojump_clock):
    wait, timeout = FreeSlots.wait, trio.CancelScope()

    async def cancel_after_waking(free_slots):
        await wait(free_slots)
        timeout.cancel()
        await trio.lowlevel.checkpoint_if_cancelled()

    async def give_up():
        with timeout:
            await anext(jobs)

    monkeypatch.setattr(FreeSlots, "wait", cancel_after_waking)
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs, trio.open_nursery() as tasks:
        tasks.start_soon(give_up)
        await trio.testing.wait_all_tasks_blocked()
        tasks.start_soon(node.publish, [None])
        with trio.fail_after(0.02):
            await anext(jobs)
        assert timeout.cancelled_caught
