"""The leader fills free slots first, and asks for the jobs that wait inside a busy worker."""

from __future__ import annotations

import math

import pytest
from support.groups.leader import Leader, run_of

from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.diagnosis import slots_of, why_idle
from lanyinglog.wire.groups import AckKind

UNORDERED_AND_KEYED = pytest.mark.parametrize("mode", [Mode.SHARED, Mode.KEY_SHARED])


def leader_with(mode, jobs):
    """Its worker is one of an earlier release, which reports its starts and not its slots."""
    leader = Leader(mode, [run_of([b"%d" % number for number in range(jobs)])])
    leader.member.connect(0, silence_s=math.inf, reports=True)
    return leader


def add_worker(leader, free_slots):
    member, _ = leader.dispatcher.membership.join("other", 1_024, 1 << 30, RangeSet(), leader.last_seq, 0)
    member.connect(0, silence_s=math.inf, reports=True, wants=True)
    member.want(free_slots, free_slots)
    return member


def hold_all_and_start_one(leader):
    leader.deliver()
    leader.member.begin(RangeSet([(1, 2)]), RangeSet(), 0)


def asked_for(leader):
    return [request.frame.messages for request in leader.dispatcher.reclaiming.requests(leader.last_seq, 1)]


@UNORDERED_AND_KEYED
def test_a_worker_prefetches_only_what_the_free_slots_of_others_leave_over(mode):
    leader = leader_with(mode, 10)
    other = add_worker(leader, 8)
    assert leader.deliver() == [1, 2]
    while leader.dispatcher.assignment.take(other, 0):
        pass
    assert len(other.held) == 8


@pytest.mark.parametrize(("mode", "asked"), [(Mode.SHARED, [3]), (Mode.KEY_SHARED, [3]), (Mode.EXCLUSIVE, [])])
def test_a_busy_worker_is_asked_for_all_but_its_running_job(mode, asked):
    leader = leader_with(mode, 4)
    hold_all_and_start_one(leader)
    assert asked_for(leader) == []
    add_worker(leader, 8)
    assert asked_for(leader) == asked
    assert slots_of(leader.dispatcher, fetched=0) == (1, 0 if mode is Mode.EXCLUSIVE else 8)  # a standby has none


@UNORDERED_AND_KEYED
def test_a_job_that_was_released_for_an_http_worker_waits_for_its_next_fetch(mode):
    leader = leader_with(mode, 2)
    hold_all_and_start_one(leader)
    leader.dispatcher.reclaiming.note_empty_fetch(1)
    assert asked_for(leader) == [1]
    leader.say(AckKind.RELEASE, [2])
    assert leader.deliver() == [1]
    assert not leader.group.failed
    leader.say(AckKind.ACK, [1])
    assert leader.deliver() == [2]


def test_a_worker_gets_nothing_if_its_want_has_crossed_a_delivery():
    leader = leader_with(Mode.KEY_SHARED, 10)
    other = add_worker(leader, 2)
    leader.read()
    assert leader.dispatcher.assignment.take(other, 0)
    other.want(0, 0)
    assert other.room == 0
    assert not leader.dispatcher.assignment.take(other, 0)


@pytest.mark.parametrize("slow_keys", [1, 2, 8])
@pytest.mark.parametrize(("group", "in_all"), [("webhook.shop", None), ("g", 2_000)])
def test_slow_keys_leave_credit_for_a_later_one(slow_keys, group, in_all):
    slow = run_of([b"%d" % (number % slow_keys) for number in range(2_000)])
    leader = Leader(Mode.KEY_SHARED, [slow, run_of([b"later"])], credit=512, name=group)
    leader.member.want(0, in_all)
    later = leader.log.pop()
    leader.last_seq -= 1
    leader.deliver()
    leader.log.append(later)
    leader.last_seq += 1
    assert later.first_seq in leader.deliver()


@pytest.mark.parametrize("keys", [2, 4, 20])
def test_a_few_keys_fill_a_batch_that_is_as_large_as_the_credit(keys):
    leader = Leader(Mode.KEY_SHARED, [run_of([b"%d" % (number % keys) for number in range(2_000)])], credit=100)
    assert len(leader.deliver()) == 100


def test_a_member_is_not_asked_for_the_sake_of_its_own_free_slot():
    leader = leader_with(Mode.SHARED, 10)
    leader.member.connect(0, silence_s=math.inf, reports=True, wants=True)
    leader.member.want(11, 11, window=0, slots=1)
    hold_all_and_start_one(leader)
    assert asked_for(leader) == []


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("rounds", [[[8, 9, 10]], [[2, 3], [7, 8]], [[7, 8], [2, 9], [5]]])
def test_jobs_that_are_given_back_return_to_their_places(rounds, is_full, monkeypatch):
    leader = Leader(Mode.SHARED, [run_of([None] * 20)])
    leader.member.want(10, 10)
    leader.deliver()
    if is_full:
        monkeypatch.setattr("lanyinglog.groups.delivery.ready_queue.BYTES_MAX", 1)
    for seqs in rounds:
        leader.read()
        leader.say(AckKind.RELEASE, seqs)
    leader.member.want(0, None)
    delivered = []
    while (runs := leader.dispatcher.assignment.take(leader.member, 0)) or leader.read():
        delivered += [seq for run in runs for span in run.ranges for seq in range(*span)]
    assert delivered == [*sorted(seq for seqs in rounds for seq in seqs), *range(11, 21)]


@pytest.mark.parametrize(("megabytes", "is_blocked"), [(42, False), (60, True)])
def test_a_slow_key_blocks_others_only_beyond_the_queue_and_a_credit_and_the_group_says_so(megabytes, is_blocked):
    megabyte = run_of([b"slow"] * 100, bytes(10_000))
    leader = Leader(Mode.KEY_SHARED, [*[megabyte] * megabytes, run_of([b"quiet"])])
    leader.member.connect(0, silence_s=math.inf, reports=True, wants=True)
    leader.member.want(8, 8, window=0, slots=8)
    for page in leader.log:
        reading = leader.dispatcher.reading.next_reading(leader.last_seq)
        if reading is not None:
            leader.dispatcher.reading.supply(reading, [page], page.seqs[-1])
        leader.dispatcher.assignment.take(leader.member, 0)
    assert (leader.last_seq not in leader.member.held) == is_blocked
    reason = why_idle(leader.group, leader.dispatcher, leader.last_seq, 0, sure=True)
    assert (reason.code == "lane_held" and "all keys wait" in reason.text) == is_blocked
