"""Each cell of the table in `client.consumer.rejoining`, with a real worker's state and a real dispatcher."""

from __future__ import annotations

import math

import pytest
from support.groups.leader import HOUR_MS, Leader, run_of

from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.wire.groups import AckKind, Deliver, Working

CLAIMS_END = 3
pytestmark = pytest.mark.parametrize("mode", Mode)


class Worker:
    """It joins, and receives the group's only message. No confirmation ever reaches it."""

    def __init__(self, leader, name):
        self._leader = leader
        self._name = name
        self.jobs = InflightJobs(None)
        self.join()
        leader.activate(self.member)
        leader.dispatcher.tick(0, 0)
        leader.read()
        self.jobs.delivered(Deliver(0, tuple(leader.dispatcher.assignment.take(self.member, 0))), 0)

    def join(self):
        weak_claims = self.jobs.weak_claims()
        membership = self._leader.dispatcher.membership
        self.member, lost = membership.join(self._name, 9, 9_999, self.jobs.claims(), 1, 0, weak_claims)
        self.member.connect(0, silence_s=math.inf, reports=True)
        options = self._leader.group.settings.as_dict()
        self.jobs.joined(Working(options, None, 1_000, 0, lost, fences=True, wants=True), 0, 0)

    def begin(self):
        self.member.begin(RangeSet([(1, 2)]), RangeSet(), 0)
        return self.jobs.next_job(0)

    def send(self, *, arrives=True):
        for settle in self.jobs.take_settles(0):
            if arrives:
                self._leader.dispatcher.acknowledgements.settle(self.member, settle.acks, 0, 0)
        self._leader.commit()


def end_claims(leader):
    """Returns the messages that a further worker then gets."""
    leader.dispatcher.tick(CLAIMS_END, 0)
    leader.commit()
    leader.dispatcher.tick(CLAIMS_END, 0)
    return leader.deliver()


@pytest.mark.parametrize("next_leader", ["same", "new"])
@pytest.mark.parametrize("stage", ["prefetched", "begun", "lent"])
def test_an_unfinished_job_stays_with_its_worker(mode, next_leader, stage):
    leader = Leader(mode, [run_of([b"key"])])
    worker = Worker(leader, "first")
    if stage != "prefetched":
        worker.begin().in_transaction = stage == "lent"
    if stage == "lent":
        leader.dispatcher.acknowledgements.lend(worker.member, [1])
    if next_leader != "same":
        leader.elect(CLAIMS_END)
    worker.join()
    assert end_claims(leader) == []
    assert 1 in worker.jobs.claims()
    assert {*worker.member.held, *worker.member.lent} == {1}


@pytest.mark.parametrize("next_leader", ["same", "new"])
@pytest.mark.parametrize("progress", ["not sent", "lost on the way", "arrived"])
@pytest.mark.parametrize("kind", [AckKind.ACK, AckKind.FAIL, AckKind.REJECT, AckKind.RELEASE])
def test_an_outcome_takes_effect_once(mode, next_leader, progress, kind):
    leader = Leader(mode, [run_of([b"key"])])
    worker = Worker(leader, "first")
    worker.jobs.end(worker.begin(), kind, delay_ms=HOUR_MS)
    if progress != "not sent":
        worker.send(arrives=progress == "arrived")
    if next_leader != "same":
        leader.elect(CLAIMS_END)
    worker.join()
    worker.send()
    effects = {
        AckKind.RELEASE: len(end_claims(leader)),
        AckKind.ACK: leader.group.acked,
        AckKind.FAIL: leader.group.failed.count_of(1),
        AckKind.REJECT: len(leader.dispatcher.acknowledgements.dead_letters),
    }
    assert effects == dict.fromkeys(effects, 0) | {kind: 1}


@pytest.mark.parametrize("kind", [AckKind.FAIL, AckKind.RELEASE])
@pytest.mark.parametrize("next_leader", ["same", "new"])
def test_a_running_job_wins_over_an_unconfirmed_outcome_of_its_last_worker(mode, kind, next_leader):
    leader = Leader(mode, [run_of([b"key"])])
    first = Worker(leader, "first")
    first.jobs.end(first.begin(), kind, delay_ms=0)
    first.send()
    second = Worker(leader, "second")
    running = second.begin()
    if next_leader == "new":
        leader.elect(CLAIMS_END)
    first.join()
    second.join()
    first.send()
    assert end_claims(leader) == []
    assert not running.lost


def test_the_failure_of_a_retry_keeps_its_delay_although_it_never_arrived(mode):
    leader = Leader(mode, [run_of([b"key"])])
    leader.say(AckKind.FAIL, leader.deliver())
    leader.wait_an_hour()
    worker = Worker(leader, "first")
    worker.jobs.end(worker.begin(), AckKind.FAIL, delay_ms=5 * HOUR_MS)
    worker.send(arrives=False)
    leader.elect(CLAIMS_END)
    worker.join()
    assert end_claims(leader) == []
    assert leader.group.failed[1].delay_ns == 5 * HOUR_MS * 1_000_000
