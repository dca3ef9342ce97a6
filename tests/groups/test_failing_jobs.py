"""How far the damage of a broken worker or a bad job spreads, with real workers in virtual time."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio
from support.groups.virtual_node import GROUP, TOPIC, virtual_node

from lanyinglog.client.consumer import batch_sizes
from lanyinglog.errors import BadRequest
from lanyinglog.groups.delivery.health import COOLDOWN_S, FAILED_JOBS

pytestmark = pytest.mark.trio
MODES = pytest.mark.parametrize("mode", ["shared", "key_shared"])


@pytest.fixture(autouse=True)
def virtual_backoff(monkeypatch, autojump_clock):
    monkeypatch.setattr("time.time_ns", lambda: 10**18 + int(autojump_clock.current_time() * 1e9))


class Handler:
    def __init__(self, job_s=0.0, *, fails=lambda job: False):
        self.job_s = job_s
        self.fails = fails
        self.failed = []
        self.done = []

    async def __call__(self, job):
        await trio.sleep(self.job_s)
        if self.fails(job):
            self.failed.append(job.seq)
            job.fail("no secret")
        else:
            self.done.append((trio.current_time(), job))


def broken():
    return Handler(0.001, fails=lambda job: True)


@asynccontextmanager
async def working(node, *handlers, slots=1, **options):
    async def work(handler, task_status):
        async with node.client.work(GROUP, TOPIC, **options) as jobs:
            task_status.started()
            await jobs.run(handler, concurrency=slots)

    async with trio.open_nursery() as workers:
        for handler in handlers:
            await workers.start(work, handler)
        yield
        workers.cancel_scope.cancel()


async def settled(node):
    """The group's description, once each job is acknowledged or dead."""
    while True:
        group = await node.client.ask("group_info", group=GROUP)
        if group["acked"] + group["letters"] >= node.published:
            return group
        await trio.sleep(0.2)


async def trickle(node, jobs, interval_s):
    for number in range(jobs):
        await node.publish([b"%d" % number])
        await trio.sleep(interval_s)


async def described_workers(node):
    return (await node.client.ask("group_info", group=GROUP))["workers"]


@MODES
async def test_a_worker_is_served_last_after_a_failure_and_recovers_by_one_success(mode, autojump_clock):
    bad = broken()
    async with virtual_node() as node, working(node, Handler(0.3), bad, slots=8, mode=mode, max_deliver=2):
        await trickle(node, 150, 0.1)
        assert (await settled(node))["letters"] == 0
        assert 2 <= len(bad.failed) <= 1 + 15 / COOLDOWN_S
        assert [worker["recent_failures"] for worker in await described_workers(node)] == [0, len(bad.failed)]
        bad.fails = lambda job: False
        await trickle(node, 80, 0.1)
        assert len(bad.done) > 10


@MODES
async def test_a_failing_worker_gets_one_first_attempt_for_each_cooldown(mode, autojump_clock):
    bad = broken()
    async with virtual_node() as node, working(node, Handler(0.5), bad, slots=4, mode=mode):
        await node.publish([b"%d" % number for number in range(400)])
        await trio.sleep(2)
        assert [worker["failing"] for worker in await described_workers(node)] == [False, True]
        found_after = len(bad.failed)
        await trio.sleep(4 * COOLDOWN_S)
        assert FAILED_JOBS <= found_after < 100, "its reports take a few round trips"
        probes = bad.failed[found_after:]
        assert len(set(probes) - set(bad.failed[:found_after])) == len(probes) == 4
        assert probes == sorted(probes) and probes[-1] < 200, "each is the oldest job that waits"
        bad.fails = lambda job: False
        await trio.sleep(COOLDOWN_S + 1)
        assert len(bad.done) > 100


@MODES
async def test_a_job_that_outlasts_the_cooldown_lets_a_failing_worker_fill_its_slots(mode, autojump_clock):
    repaired = broken()
    async with virtual_node() as node, working(node, Handler(500), repaired, slots=4, mode=mode):
        await node.publish([b"%d" % number for number in range(100)])
        await trio.sleep(2)
        repaired.job_s = 500
        busy_slots = []
        for _ in range(3):
            busy_slots.append((await described_workers(node))[1]["busy_slots"])
            await trio.sleep(COOLDOWN_S)
    assert busy_slots == [0, 1, 4]


@MODES
async def test_a_new_leader_finds_a_broken_worker_again(mode, autojump_clock):
    bad = broken()
    async with virtual_node() as node, working(node, Handler(0.5), bad, slots=4, mode=mode):
        await node.publish([b"%d" % number for number in range(600)])
        await trio.sleep(3)
        node.elect()
        await trio.sleep(COOLDOWN_S)
        assert sorted(worker["failing"] for worker in await described_workers(node)) == [False, True]
        found_after = len(bad.failed)
        await trio.sleep(4 * COOLDOWN_S)
        assert len(bad.failed) - found_after <= 4
        assert (await settled(node))["letters"] == 0


async def test_a_worker_that_sleeps_after_a_poll_does_not_limit_a_failing_one(autojump_clock):
    bad = broken()
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, backoff=60) as jobs:
        await node.publish([None])
        (await anext(jobs)).ack()
        with pytest.raises(trio.TooSlowError), trio.fail_after(1):
            await anext(jobs)
        async with working(node, bad):
            await node.publish([None] * 200)
            await trio.sleep(COOLDOWN_S - 1)
    assert len(bad.failed) == 200


async def test_a_failing_worker_gets_all_jobs_once_the_healthy_one_has_left(autojump_clock):
    bad = broken()
    async with virtual_node() as node, working(node, bad, backoff=60):
        async with working(node, Handler(500)):
            await node.publish([None] * 100)
            await trio.sleep(1)
            assert len(bad.failed) < 50
        await trio.sleep(1)
        assert len(bad.failed) == 100


@MODES
@pytest.mark.parametrize("round_trip_s", [0.001, 0.1], ids=["near", "distant"])
@pytest.mark.parametrize(("max_deliver", "buried_max"), [(2, 2), (3, 0), (10, 0)])
async def test_a_broken_worker_does_not_delay_a_backlog(mode, round_trip_s, max_deliver, buried_max, autojump_clock):
    """It gets two probes. Once no first attempt is left, those may be last attempts."""
    good = Handler(0.5)
    options = {"slots": 4, "mode": mode, "max_deliver": max_deliver}
    async with virtual_node(round_trip_s) as node, working(node, good, good, broken(), **options):
        began = trio.current_time()
        await node.publish([b"%d" % (number % 80) for number in range(240)])
        assert (await settled(node))["letters"] <= buried_max
        assert trio.current_time() - began < 1.5 * 240 * 0.5 / 8
    if mode == "key_shared":
        by_key = sorted((job for _, job in good.done), key=lambda job: job.key)
        assert by_key == sorted(by_key, key=lambda job: (job.key, job.seq))


async def test_a_worker_that_breaks_at_full_speed_gives_back_what_it_has_prefetched(autojump_clock):
    breaking = Handler(0.001)
    async with virtual_node() as node, working(node, Handler(500), breaking):
        await node.publish([None] * 2_000)
        await trio.sleep(0.5)
        breaking.job_s = 0.02
        breaking.fails = lambda job: True
        await trio.sleep(COOLDOWN_S - 1)
    assert FAILED_JOBS <= len(breaking.failed) < 3 * FAILED_JOBS


async def test_first_attempts_that_are_the_last_wait_for_healthy_workers(autojump_clock):
    async with virtual_node() as node, working(node, Handler(0.05), broken(), max_deliver=1):
        await node.publish([None] * 300)
        assert (await settled(node))["letters"] < 50


@MODES
async def test_a_bad_job_uses_up_its_attempts_beside_a_busy_worker(mode, autojump_clock):
    idle = broken()
    async with virtual_node() as node, working(node, Handler(500), mode=mode, max_deliver=12, backoff=0.2):
        await trickle(node, 1, 2)
        async with working(node, idle):
            await node.publish([b"other"])
            await trio.sleep(COOLDOWN_S)
            assert idle.failed == [2] * 12


async def test_one_batch_does_not_make_a_worker_failing(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, backoff=0) as jobs:
        await node.publish([None] * 31)
        await trio.sleep(1)
        batch = await jobs.next_batch(30)
        [further] = await jobs.next_batch(1)
        failing = []
        for failed in batch, [further]:
            for job in failed:
                job.fail()
            await jobs.flush()
            failing.append((await described_workers(node))[0]["failing"])
    assert failing == [False, True]


async def test_the_failures_of_an_exclusive_worker_are_shown_and_open_no_circuit(autojump_clock):
    async with virtual_node() as node, working(node, broken(), mode="exclusive", max_deliver=1):
        await node.publish([None] * 20)
        [worker] = (await settled(node))["workers"]
    assert (worker["recent_failures"], worker["failing"]) == (20, False)


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
@pytest.mark.parametrize("workers", [1, 3])
async def test_nothing_waits_if_all_workers_fail(mode, workers, autojump_clock):
    bad = broken()
    async with virtual_node() as node, working(node, *[bad] * workers, mode=mode, max_deliver=3, backoff=0):
        await node.publish([b"%d" % number for number in range(40)])
        with trio.fail_after(12 if mode == "exclusive" else 2):
            await settled(node)
        assert Counter(bad.failed) == dict.fromkeys(range(1, 41), 3)


@pytest.mark.parametrize("end", [lambda job: job.fail(delay=0.1), lambda job: job.reject()], ids=["delay", "reject"])
async def test_delays_and_rejections_say_nothing_of_a_worker(end, autojump_clock):
    async with virtual_node() as node, working(node, Handler(500), max_deliver=2):
        await trickle(node, 1, 2)
        async with working(node, end):
            await node.publish([None] * 30)
            await trio.sleep(2)
            group = await node.client.ask("group_info", group=GROUP)
    assert group["letters"] == 30
    assert not any(worker["failing"] for worker in group["workers"])


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_worker_recovers_although_only_last_attempts_are_left(is_shared, autojump_clock):
    large = broken()
    small = broken() if is_shared else Handler(1)
    async with (
        virtual_node() as node,
        working(node, small, max_deliver=2, backoff=8),
        working(node, large, slots=16),
    ):
        await node.publish([None] * 200)
        await trio.sleep(6)
        large.job_s = small.job_s = 1
        large.fails = small.fails = lambda job: False
        with trio.fail_after(30):
            assert (await settled(node))["letters"] == 0


async def test_a_dead_letter_keeps_own_headers_with_the_new_names(autojump_clock):
    own = {"dead-time": "250", "dead-trace": "mine"}
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=1) as jobs:
        await node.client.publish(TOPIC, b"", headers=own)
        with await anext(jobs):
            raise KeyError
        await jobs.flush()
        await node.client.ask("letters_redrive", group=GROUP)
        assert own.items() <= (await anext(jobs)).headers.items()


async def test_one_bad_job_visits_each_worker_and_makes_none_look_broken(autojump_clock):
    handlers = [broken() for _ in range(3)]
    async with virtual_node() as node, working(node, *handlers, max_deliver=60, backoff=0):
        await node.publish([None])
        group = await settled(node)
    assert all(handler.failed for handler in handlers)
    assert not any(worker["failing"] for worker in group["workers"])


# ------------------------------------------------------------------------------------------------------------ batches
@asynccontextmanager
async def batching(node, fails, *, workers=1, **options):
    """Yields the seqs of the batches that succeed."""
    batches = []

    async def work(task_status):
        async with node.client.work(GROUP, TOPIC, backoff=0.5, **options) as jobs:
            task_status.started()
            while True:
                batch = await jobs.next_batch(100, whole_keys=True)
                seqs = [job.seq for job in batch]
                async with jobs.transaction(*batch):
                    if fails(seqs):
                        raise KeyError("id")
                    batches.append(seqs)

    async with trio.open_nursery() as tasks:
        for _ in range(workers):
            await tasks.start(work)
        yield batches
        tasks.cancel_scope.cancel()


async def sizes_of_attempts(node, jobs, end, attempts, **options):
    """The size of the batch in which job 1 comes at each attempt, if ``end(batch)`` ends each batch."""
    sizes = []
    while len(sizes) < attempts:
        await trio.sleep(1)  # all retries are due, and have arrived
        seen = set()
        while len(seen) < node.published:
            batch = await jobs.next_batch(100, **options)
            seqs = {job.seq for job in batch}
            seen |= seqs
            if 1 in seqs:
                sizes.append(len(batch))
            await end(batch)
    return sizes


async def fail_all(batch):
    for job in batch:
        job.fail()


@pytest.mark.parametrize(
    ("options", "sizes"),
    [
        ({}, [100, 100, 100, 100, 100, 25, 6, 1]),
        ({"split_after": 2}, [100, 100, 25, 6, 1, 1, 1, 1]),
        ({"split_after": 50}, [100] * 7 + [1]),
        ({"split_after": None}, [100] * 8),
    ],
    ids=["default", "early", "only the last attempt", "never"],
)
async def test_batches_shrink_from_split_after_failures_on(options, sizes, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=8, backoff=0.5) as jobs:
        await node.publish([None] * 100)
        assert await sizes_of_attempts(node, jobs, fail_all, 8, **options) == sizes


@pytest.mark.parametrize(("delay", "sizes"), [(None, [100, 100, 25, 1]), (0.5, [100] * 4)])
async def test_the_sizes_of_batches_and_their_exemption_outlast_elections(delay, sizes, autojump_clock):
    async def fail_and_elect(batch):
        for job in batch:
            job.fail(delay=delay)
        await jobs.flush()
        if batch[0].seq == 1:
            node.elect()
            await trio.sleep(2)

    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=4, backoff=0.5) as jobs:
        await node.publish([None] * 100)
        assert await sizes_of_attempts(node, jobs, fail_and_elect, 4, split_after=2) == sizes


async def test_a_delayed_batch_stays_whole_until_it_fails_without_a_delay(autojump_clock):
    async def delay_and_raise(batch):
        async with jobs.transaction(*batch):
            for job in batch:
                job.fail("429", delay=0.5)
            raise ConnectionError

    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=8, backoff=0.5) as jobs:
        await node.publish([None] * 100)
        assert await sizes_of_attempts(node, jobs, delay_and_raise, 6) == [100] * 6
        assert await sizes_of_attempts(node, jobs, fail_all, 2) == [100, 1]


@pytest.mark.parametrize("is_transaction", [False, True], ids=["ack", "transaction"])
async def test_a_job_that_fails_beside_a_success_comes_in_a_full_batch_at_its_last_attempt(
    is_transaction, autojump_clock
):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=2, backoff=0.5) as jobs:
        await node.publish([None] * 10)
        await trio.sleep(1)
        *refused, stored = await jobs.next_batch(100)
        await fail_all(refused)
        if is_transaction:
            async with jobs.transaction(stored) as result:
                result.publish("results", b"")
        else:
            stored.ack()
        await node.publish([None] * 10)
        await trio.sleep(1)
        assert len(await jobs.next_batch(100)) == 19


async def test_a_job_that_has_raised_beside_a_success_comes_alone_at_its_last_attempt(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=2, backoff=0.5) as jobs:
        await node.publish([None] * 10)
        await trio.sleep(1)
        duplicate, *others = await jobs.next_batch(100)
        duplicate.ack()
        async with jobs.transaction(*others):
            raise ValueError("one bad row")
        await trio.sleep(1)
        assert len(await jobs.next_batch(100)) == 1


async def test_a_worker_remembers_only_its_latest_failures(monkeypatch, autojump_clock):
    monkeypatch.setattr(batch_sizes, "REMEMBERED_JOBS_MAX", 7)
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=2) as jobs:
        await node.publish([None] * 10)
        await trio.sleep(1)
        for job in await jobs.next_batch(100):
            job.fail(delay=0.1)
        await trio.sleep(1)
        assert [len(await jobs.next_batch(100)) for _ in range(4)] == [1, 1, 1, 7]


@pytest.mark.parametrize("split_after", [0, -1, 2.5, True, "5"])
async def test_an_invalid_split_after_is_refused_before_a_job_is_taken(split_after, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs:
        await node.publish([None])
        with pytest.raises(BadRequest, match="split_after must be"):
            await jobs.next_batch(split_after=split_after)
        assert [job.deliveries for job in await jobs.next_batch()] == [1]


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("max_deliver", [2, 3, 10])
async def test_one_bad_job_is_the_only_dead_letter_of_its_batch(mode, workers, max_deliver, autojump_clock):
    options = {"workers": workers, "mode": mode, "max_deliver": max_deliver}
    async with virtual_node() as node:
        await node.publish([b"%d" % (number % 5) for number in range(150)])
        async with batching(node, lambda seqs: 50 in seqs, **options) as batches:
            assert (await settled(node))["letters"] == 1
    if mode != "shared":
        of_its_key = [seq for seqs in batches for seq in seqs if seq % 5 == 0]
        assert of_its_key == sorted(of_its_key)


async def test_the_others_get_past_a_bad_job_that_is_retried_for_ever(autojump_clock):
    async with virtual_node() as node:
        await node.publish([None] * 100)
        async with batching(node, lambda seqs: 99 in seqs, max_deliver=0) as batches:
            await trio.sleep(8)
    assert sum(map(len, batches)) == 99


async def test_batches_grow_again_after_an_outage(caplog, autojump_clock):
    caplog.set_level(logging.ERROR)
    async with virtual_node() as node:
        await node.publish([None] * 500)
        ends_at = trio.current_time() + 4.5
        async with batching(node, lambda _: trio.current_time() < ends_at) as batches:
            assert (await settled(node))["letters"] == 0
    assert len(batches) < 20


async def test_first_deliveries_fill_their_batch_around_a_last_attempt(autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=2) as jobs:
        await node.publish([None] * 6)
        [first] = await jobs.next_batch(1)
        first.fail()
        await trio.sleep(2)
        await node.publish([None] * 8)
        await trio.sleep(1)
        assert [job.seq for job in await jobs.next_batch(10)] == list(range(2, 12))
        assert [job.seq for job in await jobs.next_batch(10)] == [1]


# ------------------------------------------------------------------------------------------------------------ the log
def levels(caplog):
    return [record.levelname for record in caplog.records if record.exc_info]


@pytest.mark.parametrize(("max_deliver", "warnings"), [(1, 1), (3, 3), (12, 12), (0, 10)])
async def test_one_failure_of_a_job_is_also_an_error(max_deliver, warnings, caplog, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=5, backoff=0) as jobs:
        await node.client.set_group(GROUP, max_deliver=max_deliver)
        await node.publish([None])
        (await anext(jobs)).release()  # a delivery that is no failure
        for _ in range(max_deliver or 12):
            with await anext(jobs):
                raise KeyError("vat")
    assert levels(caplog).count("ERROR") == 1
    assert levels(caplog).index("ERROR") == warnings


@pytest.mark.parametrize(("end", "errors"), [("ack", 0), ("release", 0), ("fail", 1), ("reject", 1)])
async def test_an_exception_after_an_outcome_is_an_error_only_with_a_dead_letter(end, errors, caplog, autojump_clock):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=1) as jobs:
        await node.publish([None])
        with await anext(jobs) as job:
            getattr(job, end)()
            raise KeyError("vat")
    assert levels(caplog).count("ERROR") == errors


async def test_a_dead_letter_keeps_its_original_time_and_has_the_latest_trace(autojump_clock):
    def total(depth, secret):
        if depth:
            total(depth - 1, secret)
        raise KeyError("vat")

    async def redriven():
        await jobs.flush()
        await node.client.ask("letters_redrive", group=GROUP)
        return await anext(jobs)

    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=1) as jobs:
        await node.publish([None] * 2)
        (await anext(jobs)).ack()
        with await anext(jobs) as original:
            total(9, "swordfish")
        job = await redriven()
        frames = job.headers["dead-trace"].splitlines()
        assert [frame.split()[-1][:5] for frame in frames] == ["test_", "total", "...", "total", "total", "total"]
        assert frames[-1].endswith(f"test_failing_jobs.py:{total.__code__.co_firstlineno + 3} in total")
        assert "swordfish" not in str(job.headers)
        job.reject()
        job = await redriven()
        assert (job.original_seq, job.original_timestamp) == (2, original.timestamp)
        assert "dead-trace" not in job.headers


@pytest.mark.parametrize(("asked", "unasked"), [(TOPIC, ["refunds.>"]), (None, [])])
async def test_a_worker_and_the_change_tell_of_topics_that_it_did_not_ask_for(asked, unasked, caplog, autojump_clock):
    async with virtual_node() as node:
        async with node.client.work(GROUP, TOPIC):
            pass
        async with node.client.work(GROUP, asked) as jobs:
            changed = await node.client.set_group(GROUP, filter=[TOPIC, "refunds.>"])
            await node.client.publish("refunds.eu", "tea")
            assert (await anext(jobs)).topic == "refunds.eu"
    assert changed["unasked_filters"] == unasked
    assert caplog.text.count("also gets refunds.>") == len(unasked)
