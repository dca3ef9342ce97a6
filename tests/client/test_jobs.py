"""A worker and the words of its leader, without a cluster. `test_worker` has real ones."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest
from msgspec import structs
from support.encoded_runs import OutgoingMessage, encode_run
from support.work_count import lines_run

from lanyinglog.client.consumer.demand import Demand
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.link_quality import Link
from lanyinglog.client.producer.joint import JointPart
from lanyinglog.client.timing import Timing
from lanyinglog.client.transaction import PendingTransaction, Transaction
from lanyinglog.errors import BadRequest, Lost, StorageFull, Unavailable
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.wire.groups import AckKind, AckRange, Begin, Deliver, DeliveredRun, Reclaim, Settled, Transact, Working
from lanyinglog.wire.replies import ConnectionLimits, Error, Welcome
from lanyinglog.wire.requests import Origin, Start

pytestmark = pytest.mark.anyio
START = Start(Origin.FIRST)


class Leader:
    """Answers a worker that it has lost message 12, as the leader of a restored log does."""

    timing = Timing()

    log, address = "main", "n1"
    welcome = Welcome(1, "n1", "test", None, ConnectionLimits())
    link = Link(lambda: 0.0)

    def note_served(self, _need: object) -> None: ...

    async def within(self, _problem: str, _seconds: float, step: Any) -> Any:
        return await step()

    async def ask(self, *_: object, request: int) -> Working:
        options = GroupSettings(("a",)).as_dict()
        return Working(options, "another era", 100, 0, RangeSet([(12, 13)]))


def add_transaction(jobs: Jobs, seq: int) -> PendingTransaction:
    txn = PendingTransaction((seq,), b"", JointPart(()), jobs._transactions.new_attempt(), 1)
    jobs._transactions.add(txn)
    return txn


async def test_a_transaction_does_not_settle_the_message_that_has_its_number_after_a_restore() -> None:
    leader = cast(Any, Leader())
    jobs = Jobs(Logs(leader), leader, log="main", group="g", options={}, start=START, credit=1, timeout=1)
    old, other = add_transaction(jobs, 12), add_transaction(jobs, 13)
    await jobs._connection._join(leader, 1)
    assert isinstance(old.result, Lost)
    assert other.result is None


async def test_a_transaction_that_the_log_refuses_for_now_is_not_sent_again_at_once() -> None:
    """With a full disk, each worker sent hundreds a second."""
    jobs = Jobs(
        Logs(cast(Any, Leader())), cast(Any, None), log="main", group="g", options={}, start=START, credit=1, timeout=1
    )
    txn = add_transaction(jobs, 12)
    jobs._transactions.frame([txn], work=5, request=1)
    jobs._connection._on_reply(1, Error.of(StorageFull("no room")))
    assert jobs._transactions.take() == [txn]
    assert not jobs._connection.send_due.is_set()


async def test_a_transaction_that_was_given_up_takes_no_place() -> None:
    """It ended while another one was being sent. After four of these, a worker had no place for more."""
    jobs = Jobs(
        Logs(cast(Any, Leader())), cast(Any, None), log="main", group="g", options={}, start=START, credit=1, timeout=1
    )
    large, given_up = add_transaction(jobs, 12), add_transaction(jobs, 13)

    async def send(message: Transact, _: int) -> None:
        if message.seqs == (12,):
            jobs._transactions.discard(given_up)

    await jobs._connection._send_transactions(cast(Any, SimpleNamespace(new_request=lambda: 7, send=send)), 1)
    assert jobs._transactions._open == {large: 7}


async def test_a_transaction_is_for_one_block() -> None:
    """A program that used it again after a failure published the results of both blocks."""
    runner = AsyncMock(_transact_if=AsyncMock(side_effect=Unavailable("nobody answered")))
    transaction = Transaction(runner, Job(runner, 12, 0, "t", None, {}, b"", 1, None))
    with pytest.raises(Unavailable):
        async with transaction as result:
            result.publish("t", b"x")
    with pytest.raises(BadRequest, match="only once"):
        async with transaction as result:
            result.publish("t", b"x")


def test_surplus_runs_of_a_shared_group_are_released_without_being_decoded() -> None:
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    first = DeliveredRun([(1, 3)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")] * 2))
    inflight.delivered(Deliver(0, (first, DeliveredRun([(3, 5)], 3, 0, 1, b"not decodable"))), 0)
    inflight.reclaimed(Reclaim(3, RangeSet([(2, 5)])), 0)
    acks = [ack for settle in inflight.take_settles(0) for ack in settle.acks]
    assert [(ack.kind, ack.start, ack.stop) for ack in acks] == [(AckKind.RELEASE, 2, 5)]


def test_a_release_that_was_sent_is_final() -> None:
    """The next leader would take the message from the worker that has started it since."""
    working = Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet())
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(working, 0, 0)
    run = DeliveredRun([(1, 4)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")] * 3))
    inflight.delivered(Deliver(0, (run,)), 0)
    inflight.reclaimed(Reclaim(1), 0)
    assert inflight.take_settles(0)
    inflight.reclaimed(Reclaim(1), 0)
    assert list(inflight.claims()) == [(1, 3)]

    inflight.joined(working, 0, 0)
    acks = [ack for settle in inflight.take_settles(0) for ack in settle.acks]
    ranges = {ack.kind: list(RangeSet((one.start, one.stop) for one in acks if one.kind is ack.kind)) for ack in acks}
    assert ranges == {AckKind.EXTEND: [(1, 2)], AckKind.RELEASE: [(2, 3)]}


def test_a_job_whose_release_is_final_is_not_reported_as_begun() -> None:
    """Its redelivery would count as an attempt if the worker died."""
    working = Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet())
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(working, 0, 0)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 2)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")])),)), 0)
    inflight.end(inflight.next_job(0), AckKind.RELEASE)
    assert inflight.take_settles(0)

    inflight.joined(structs.replace(working, reports=True), 0, 0)
    assert not inflight.take_begin(0).begun


@pytest.mark.parametrize(("guarded", "kinds"), [(True, [AckKind.EXTEND]), (False, [])])
def test_a_guarded_job_is_extended_as_soon_as_its_worker_has_rejoined(guarded: bool, kinds: list[AckKind]) -> None:
    """Otherwise a worker that reconnects three times per ack timeout would never extend it."""
    working = Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet())
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(working, 0, 0)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 2)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")])),)), 0)
    inflight.next_job(0).guarded = guarded

    inflight.joined(structs.replace(working, clock=15_000), 15, 15)
    assert [ack.kind for settle in inflight.take_settles(15) for ack in settle.acks] == kinds


def test_a_forgotten_job_frees_its_lane_although_its_worker_keeps_rejoining() -> None:
    working = Working(GroupSettings(("a",), mode=Mode.EXCLUSIVE).as_dict(), "an era", 1_000, 0, RangeSet())
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(working, 0, 0)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 2)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")])),)), 0)
    assert inflight.next_job(0)

    inflight.joined(structs.replace(working, clock=60_000, lost=RangeSet([(1, 2)])), 60, 60)
    for now, running in ((90, 1), (135, 1), (150, 0)):  # it may only be slow, so its loss gives it one more timeout
        inflight.joined(structs.replace(working, clock=now * 1_000), now, now)
        inflight.take_settles(now)
        assert inflight.running == running


def test_a_lost_message_is_not_claimed_because_more_time_was_asked_for() -> None:
    """Found by the fault suite (seed 1109695187). The next leader believed that the worker had it, and gave the worker
    what follows in its lane."""
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x", key=b"k")])
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 1, run),)), 0)
    job = inflight.next_job(0)
    assert job is not None
    job.guarded = True
    asked = [ending for settle in inflight.take_settles(100) for ending in settle.acks]
    assert [(one.kind, one.start) for one in asked] == [(AckKind.EXTEND, 7)]
    assert 7 in inflight.claims()
    inflight.settled_by_transaction(job, lost=True)
    assert 7 not in inflight.claims()


def test_a_rejection_that_crossed_a_redelivery_is_resent_to_the_next_leader() -> None:
    inflight = InflightJobs(cast(Any, None))
    working = Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet())
    inflight.joined(working, 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x")])
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 1, run),)), 0)
    inflight.end(inflight.next_job(0), AckKind.REJECT)
    [first] = inflight.take_settles(0)
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 2, run),)), 0)
    inflight.joined(working, 0, 0)
    [again] = inflight.take_settles(0)
    assert again.acks == (*first.acks, AckRange(AckKind.EXTEND, 7, 8))
    inflight.settled(Settled(again.number, 0, RangeSet()), 0)


def test_paced_acks_share_a_settle_and_do_not_hold_up_their_lane() -> None:
    inflight = InflightJobs(cast(Any, None))
    inflight.ack_linger_s = 0.05
    inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x", key=b"k")] * 4)
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 11)], 7, 0, 1, run),)), 0)

    def end_next(kind: AckKind, now: float) -> list[tuple[AckKind, int, int]]:
        job = inflight.next_job(now)
        assert job is not None
        inflight.end(job, kind)
        settles = inflight.take_settles(now)
        for settle in settles:
            inflight.settled(Settled(settle.number, round(now * 1_000)), now)
        return [(one.kind, one.start, one.stop) for settle in settles for one in settle.acks]

    assert end_next(AckKind.ACK, 0.01) == []
    assert end_next(AckKind.ACK, 0.06) == [(AckKind.ACK, 7, 9)]
    assert end_next(AckKind.ACK, 0.07) == []
    assert end_next(AckKind.FAIL, 0.08) == [(AckKind.ACK, 9, 10), (AckKind.FAIL, 10, 11)]


def confirm_settles(inflight: InflightJobs, now: int) -> None:
    """The leader replies that nothing is lost, so that redeliveries may start."""
    for settle in inflight.take_settles(now):
        inflight.settled(Settled(settle.number, now * 1_000), now)


def test_a_job_that_the_program_forgot_does_not_stop_its_lane() -> None:
    """The leader waited until what follows came back, and the worker asked for more time for it, for ever."""
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x", key=b"k")])
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 1, run), DeliveredRun([(8, 9)], 8, 0, 1, run))), 0)
    forgotten = inflight.next_job(0)
    assert forgotten is not None and inflight.next_job(0) is None
    [settle] = inflight.take_settles(60)
    assert [(one.kind, one.start) for one in settle.acks] == [(AckKind.EXTEND, 8)]
    assert not forgotten.lost, "the leader may have heard of it a little later"
    inflight.settled(Settled(settle.number, 60_000), 60)
    [settle] = inflight.take_settles(80)
    assert [(one.kind, one.start) for one in settle.acks] == [(AckKind.RELEASE, 8)]
    assert forgotten.lost
    inflight.settled(Settled(settle.number, 80_000), 80)
    inflight.delivered(Deliver(81_000, (DeliveredRun([(7, 8)], 7, 0, 2, run),)), 81)
    confirm_settles(inflight, 81)
    again = inflight.next_job(81)
    assert again is not None and again.seq == 7
    inflight.end(forgotten, AckKind.ACK)
    inflight.delivered(Deliver(81_000, (DeliveredRun([(8, 9)], 8, 0, 2, run),)), 81)
    confirm_settles(inflight, 81)
    assert inflight.next_job(81) is None, "the late word let two jobs of a lane begin"


def test_thousands_of_messages_that_come_again_do_not_stop_the_program() -> None:
    """They took ten seconds, in which the program answered nobody."""
    run = encode_run("a", [OutgoingMessage(b"x", key=b"k")])
    took_s = []
    for deliveries in (1, 2):
        inflight = InflightJobs(cast(Any, None))
        inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
        runs = tuple(DeliveredRun([(seq, seq + 1)], seq, 0, deliveries, run) for seq in range(1, 8_000))
        began = time.process_time()
        inflight.delivered(Deliver(0, runs), 0)
        confirm_settles(inflight, 0)
        first = inflight.next_job(0)
        assert first is not None and first.seq == 1
        assert inflight.next_job(0) is None, "all others wait for it"
        took_s.append(time.process_time() - began)
    assert took_s[1] < 20 * took_s[0], f"they took {took_s} s"
    assert took_s[0] < 2, "thousands of messages of one key took as long when they came for the first time"


@pytest.mark.parametrize(("job_s", "frames_max", "reserved_max"), [(1e-5, 12, 1_024), (0.02, 1_000, 0)])
def test_quick_handlers_share_a_report_and_slow_ones_reserve_nothing(
    job_s: float, frames_max: int, reserved_max: int
) -> None:
    inflight, now, reports = InflightJobs(cast(Any, None)), 0.0, list[Begin]()
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 60_000, 0, reports=True), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x")] * 1_000)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 1_001)], 1, 0, 1, run),)), 0)
    for seq in range(1, 1_001):
        while (job := inflight.next_job(now)) is None:
            begin = inflight.take_begin(now)
            assert begin is not None and inflight.next_job(now) is None, "it begins only when the report has left"
            reports.append(begin)
            inflight.reported()
        assert job.seq == seq and (seq in reports[-1].begun or seq in reports[-1].reserved)
        now += job_s
    assert len(reports) <= frames_max
    assert max(one.reserved.count for one in reports) <= reserved_max


def test_a_worker_whose_acks_linger_reports_no_more_often_than_it_sends_them() -> None:
    inflight, reports = InflightJobs(cast(Any, None)), 0
    inflight.ack_linger_s = 0.05
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 60_000, 0, reports=True), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x")] * 1_000)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 1_001)], 1, 0, 1, run),)), 0)
    for now_ms in range(1_000):
        while inflight.next_job(now_ms / 1_000) is None:
            assert inflight.take_begin(now_ms / 1_000) is not None
            inflight.reported()
            reports += 1
    assert reports <= 30, "20 in a second, and a few while the reservation grows"


def test_a_batch_needs_one_report_however_slow_the_event_loop_is() -> None:
    inflight = InflightJobs(cast(Any, None))
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 60_000, 0, reports=True), 0, 0)
    inflight.delivered(
        Deliver(0, (DeliveredRun([(1, 201)], 1, 0, 1, encode_run("a", [OutgoingMessage(b"x")] * 200)),)), 0
    )
    assert inflight.next_job(1, more=99) is None
    begin = inflight.take_begin(2)
    inflight.reported()
    assert begin is not None and (begin.begun.count, begin.reserved.count) == (1, 99)
    assert all(inflight.next_job(3, more=more) for more in range(99, -1, -1))


def test_a_failure_costs_the_same_however_many_jobs_of_other_keys_are_prefetched() -> None:
    def lines_of_a_failure(prefetched: int) -> int:
        inflight = InflightJobs(cast(Any, None))
        inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0), 0, 0)
        run = encode_run("a", [OutgoingMessage(b"x", key=b"%d" % (index // 2)) for index in range(prefetched)])
        inflight.delivered(Deliver(0, (DeliveredRun([(1, prefetched + 1)], 1, 0, 1, run),)), 0)
        job = inflight.next_job(0)
        assert job is not None
        lines = lines_run(lambda: inflight.end(job, AckKind.FAIL))
        [settle] = inflight.take_settles(0)
        assert [(one.kind, one.start, one.stop) for one in settle.acks] == [
            (AckKind.RELEASE, 2, 3),
            (AckKind.FAIL, 1, 2),
        ]
        return lines

    assert lines_of_a_failure(2_000) == lines_of_a_failure(20)


def test_asking_for_a_job_costs_the_same_however_many_wait_behind_a_running_one() -> None:
    def lines_of_a_call(prefetched: int) -> int:
        inflight = InflightJobs(cast(Any, None))
        inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0), 0, 0)
        run = encode_run("a", [OutgoingMessage(b"x", key=b"k")] * prefetched)
        inflight.delivered(Deliver(0, (DeliveredRun([(1, prefetched + 1)], 1, 0, 1, run),)), 0)
        assert inflight.next_job(0) is not None and inflight.next_job(0) is None
        return lines_run(lambda: inflight.next_job(0))

    assert lines_of_a_call(1_000) == lines_of_a_call(10)


def test_a_redelivery_starts_before_the_later_jobs_of_its_key() -> None:
    inflight, run = InflightJobs(cast(Any, None)), encode_run("a", [OutgoingMessage(b"x", key=b"k")])
    inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0), 0, 0)
    runs = [
        DeliveredRun([(seq, seq + 1)], seq, 0, count, run) for seq, count in ((1, 1), (3, 1), (4, 1), (2, 2), (3, 2))
    ]
    inflight.delivered(Deliver(0, tuple(runs)), 0)
    confirm_settles(inflight, 0)
    started = []
    while (job := inflight.next_job(0)) is not None:
        started.append((job.seq, job.deliveries))
        inflight.end(job, AckKind.ACK)
    assert started == [(1, 1), (2, 2), (3, 2), (4, 1)]


@pytest.mark.parametrize("lost", [False, True])
def test_a_redelivery_waits_for_the_transaction_of_its_earlier_job_and_is_then_released(lost: bool) -> None:
    """A transaction that is given up at a reconnect may be committed all the same."""
    inflight = InflightJobs(None)
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x")])
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 1, run),)), 0)
    job = inflight.next_job(0)
    job.in_transaction = True
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 2, run), DeliveredRun([(8, 9)], 8, 0, 1, run))), 0)
    confirm_settles(inflight, 0)
    assert inflight.next_job(0).seq == 8, "other jobs do not wait"
    inflight.settled_by_transaction(job, lost=lost)
    assert inflight.next_job(0) is None
    assert [(ack.kind, ack.start) for one in inflight.take_settles(0) for ack in one.acks] == [(AckKind.RELEASE, 7)]


@pytest.mark.parametrize(("job_s", "fewest", "most"), [(1e-6, 128, 256), (0.002, 3, 15), (0.02, 1, 1)])
def test_acks_wait_only_for_quick_jobs_and_only_for_a_moment(job_s: float, fewest: int, most: int) -> None:
    """If a handler then blocks the event loop or crashes, the jobs of the held acks are done twice."""
    inflight, now, shared = InflightJobs(cast(Any, None)), 0.0, [0]
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 60_000, 0, reports=True), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x")] * 300)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 301)], 1, 0, 1, run),)), 0)
    for _ in range(300):
        while (job := inflight.next_job(now)) is None:
            for settle in [] if inflight.holds_acks(now) else inflight.take_settles(now):
                inflight.settled(Settled(settle.number, 0, RangeSet()), now)
                shared.append(0)
            inflight.take_begin(now)
            inflight.reported()
            assert not inflight.holds_acks(now), "or the writer would spin while a handler waits"
        now += job_s
        inflight.end(job, AckKind.ACK)
        shared[-1] += 1
    assert fewest <= min(shared[:-1]) and max(shared) <= most


@pytest.mark.parametrize(("job_s", "window"), [(0.001, 21), (0.9, 0)], ids=["waits for its connection", "blocks"])
def test_only_a_slow_handler_closes_the_window_and_nothing_is_given_back(job_s: float, window: int) -> None:
    inflight, demand = InflightJobs(cast(Any, None)), Demand(credit=100)
    inflight.joined(Working(GroupSettings(("a",)).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    demand.joined(0)
    run = encode_run("a", [OutgoingMessage(b"x")] * 100)
    inflight.delivered(Deliver(0, (DeliveredRun([(1, 101)], 1, 0, 1, run),)), 0)
    for _ in range(16):  # these open the window
        demand.job_started(0)
        inflight.end(inflight.next_job(0), AckKind.ACK)
    opened = demand.update(inflight, 0, now=0.05)
    assert opened.window == 21
    demand.job_started(0.05)
    inflight.end(inflight.next_job(0.05), AckKind.ACK)
    demand.slot_freed(1, 0.05 + job_s)
    assert (demand.update(inflight, 1, now=1.05) or opened).window == window
    assert inflight.count_startable(100) == 83
