"""Consumer groups with large batches and many failures: each step has a bounded cost, and an outage is backpressure."""

from __future__ import annotations

import pytest
from support.groups.leader import Leader, run_of
from support.work_count import lines_run

from lanyinglog.format.batch import decode_run
from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery import backlog, keyed_queue, ready_queue
from lanyinglog.groups.delivery.assignment import DELIVERY_BYTES_MAX
from lanyinglog.groups.delivery.diagnosis import why_idle
from lanyinglog.groups.delivery.member import Member
from lanyinglog.machine.groups import FAILED_MAX
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.fetch import MARK_MIN, Finished
from lanyinglog.wire.groups import AckKind, AckRange, Deliver


# ---------------------------------------------------------------------------------------------- the cost of a step
@pytest.mark.parametrize("mode", Mode)
def test_the_cost_of_a_page_with_gaps_depends_on_the_page_and_not_on_its_run(mode):
    leader = Leader(mode, [run_of([b"%d" % (n % 10) for n in range(65_536)])])
    leader.group.done = RangeSet([(0, 1), *((seq, seq + 1) for seq in range(1, 400, 10))])
    leader.elect()
    assert lines_run(leader.read) < 40 * ready_queue.READY_MAX


@pytest.mark.parametrize("mode", Mode)
def test_a_redelivery_costs_the_same_beside_ten_times_the_failures(mode):
    def cost(failures):
        leader = Leader(mode, [run_of([None] * 20)] * (failures // 10 + 1), credit=1).with_failures(failures)
        while leader.dispatcher.state.backlog.claimed:
            leader.read()
        leader.dispatcher.state.backlog.retry(1, 0)

        def redeliver():
            leader.dispatcher.tick(0, 0)
            reading = leader.dispatcher.reading.next_reading(leader.last_seq)
            leader.dispatcher.reading.supply(reading, leader.log[:1], 20)
            leader.dispatcher.assignment.take(leader.member, 0)
            assert list(leader.member.held) == [1]
            leader.say(AckKind.ACK, [1])

        return lines_run(redeliver)

    assert cost(5_000) < 1.2 * cost(500)


QUESTIONS = {
    "a tick without workers": lambda leader: (leader.dispatcher.tick(0, 0), leader.dispatcher.is_needed),
    "the oldest open message": lambda leader: leader.group.oldest_job(0),
    "how many are fetched": lambda leader: leader.group.fetched(0),
    "a repeated fetch": lambda leader: leader.dispatcher.fetches.fetched(MARK_MIN),
    "acknowledging a long range": lambda leader: leader.group.settle(100_000, 200_000),
}


@pytest.mark.parametrize("ask", QUESTIONS.values(), ids=QUESTIONS)
def test_failures_that_wait_cost_nothing(ask):
    def cost(failures):
        leader = Leader(Mode.SHARED, [run_of([None] * 20_000)]).with_failures(failures)
        leader.dispatcher.membership.leave(leader.member, 0, goodbye=True)
        return lines_run(lambda: ask(leader))

    assert cost(5_000) == cost(500)


def test_passing_other_topics_costs_the_same_beside_ten_times_the_blocked_keys():
    def cost(failures):
        leader = Leader(Mode.KEY_SHARED, [run_of([None] * 20_000)]).with_failures(failures)
        while leader.dispatcher.state.backlog.claimed:
            leader.read()
        reading = leader.dispatcher.reading.next_reading(leader.last_seq)
        return lines_run(lambda: leader.dispatcher.reading.supply(reading, [], reading.after + 1))

    assert cost(5_000) == cost(500)


# ---------------------------------------------------------------------------------------------------------- memory
def test_a_blocked_key_keeps_only_its_own_messages_in_memory():
    run = run_of([b"blocked", *[b"other"] * 199], payload=bytes(1_000))
    leader = Leader(Mode.KEY_SHARED, [run] * 20, credit=1)
    leader.say(AckKind.FAIL, leader.deliver())
    leader.member.credit_messages = 1_024
    while seqs := leader.deliver():
        leader.say(AckKind.ACK, seqs)
    waiting = [one for lane in leader.dispatcher.state.queue._lanes.values() for one in lane.queue]
    assert len(waiting) == 19
    assert sum(one.chunk.run.memory_bytes for one in waiting) < run.memory_bytes

    leader.wait_an_hour()
    while leader.read():
        pass
    runs = leader.dispatcher.assignment.take(leader.member, 0)
    assert [one.ranges for one in runs] == [[(seq, seq + 1)] for seq in range(1, 4_000, 200)]
    assert all(one.timestamp - one.first_seq == 1_000 for one in runs)
    messages = [message for one in runs for message in decode_run(one.run, first_seq=1, timestamp=1)]
    assert {(message.key, message.payload) for message in messages} == {(b"blocked", bytes(1_000))}


def test_redeliveries_do_not_keep_their_runs_in_memory():
    run = run_of([b"%d" % n for n in range(200)], payload=bytes(1_000))
    leader = Leader(Mode.SHARED, [run] * 20)
    while seqs := leader.deliver():
        leader.say(AckKind.FAIL, [seq for seq in seqs if seq % 200 == 7])
        leader.say(AckKind.ACK, list(leader.member.held))
    leader.wait_an_hour()
    while leader.read():
        pass
    assert sum(piece.run.memory_bytes for _, piece in leader.dispatcher.state.queue._slices) < run.memory_bytes
    runs = leader.dispatcher.assignment.take(leader.member, 0)
    assert [one.ranges for one in runs] == [[(seq, seq + 1)] for seq in range(7, 4_000, 200)]
    assert all(one.timestamp - one.first_seq == 1_000 for one in runs)
    assert {decode_run(one.run, first_seq=1, timestamp=1)[0].key for one in runs} == {b"6"}


@pytest.mark.parametrize("mode", [Mode.SHARED, Mode.KEY_SHARED])
def test_redeliveries_are_read_only_as_fast_as_workers_take_them(mode, monkeypatch):
    leader = Leader(mode, [run_of([None] * 5_000, payload=bytes(100))] * 2).with_failures(5_000)
    for module in ("ready_queue", "keyed_queue"):
        monkeypatch.setattr(f"lanyinglog.groups.delivery.{module}.BYTES_MAX", 1_000)
    leader.group.done.add(0, leader.last_seq + 1)
    leader.elect()
    leader.wait_an_hour()
    while leader.read():
        pass
    assert 0 < leader.dispatcher.state.ready < 5_000
    while seqs := leader.deliver():
        leader.say(AckKind.ACK, seqs)
    assert not leader.group.failed


def test_tiny_messages_with_long_topics_fit_into_a_frame():
    leader = Leader(Mode.EXCLUSIVE, [run_of([None], topic="t" * 250)] * 8_000, credit=65_536)
    while leader.read():
        pass
    frame = to_frame(Deliver(0, tuple(leader.dispatcher.assignment.take(leader.member, 0))), 1)
    assert len(frame) < 1.1 * DELIVERY_BYTES_MAX


# ---------------------------------------------------------------------------------------------------- backpressure
@pytest.mark.parametrize("mode", [Mode.SHARED, Mode.KEY_SHARED])
def test_an_outage_stops_new_deliveries_and_makes_no_dead_letters(mode, monkeypatch):
    for module in (ready_queue, keyed_queue, backlog):
        monkeypatch.setattr(module, "READY_MAX", 40)
    monkeypatch.setattr(backlog, "FAILED_MAX", 100)
    leader = Leader(mode, [run_of([None] * 1_000)], credit=10)
    while seqs := leader.deliver():
        leader.say(AckKind.FAIL, seqs)
    assert not leader.dispatcher.acknowledgements.dead_letters
    assert 100 <= len(leader.group.failed) <= 100 + 3 * ready_queue.READY_MAX
    assert why_idle(leader.group, leader.dispatcher, leader.last_seq, 0, sure=True).code == "too_many_failures"

    failed = list(leader.group.failed)
    leader.elect()
    assert not leader.deliver(), "the next leader waits, too"
    leader.wait_an_hour()
    while seqs := leader.deliver():
        leader.say(AckKind.ACK, seqs)
    assert (leader.group.acked, leader.group.dead) == (1_000, 0)
    assert failed == list(range(1, len(failed) + 1))


def test_a_message_that_fails_beyond_the_limit_is_no_dead_letter():
    leader = Leader(Mode.SHARED, [run_of([None] * 2 * FAILED_MAX)]).with_failures(FAILED_MAX)
    leader.read()
    leader.dispatcher.assignment.take(leader.member, 0)
    leader.say(AckKind.FAIL, [2])
    assert not leader.dispatcher.acknowledgements.dead_letters
    assert len(leader.group.failed) == FAILED_MAX + 1


def test_workers_over_http_get_redeliveries_however_many_have_failed():
    leader = Leader(Mode.SHARED, [run_of([None] * 2 * FAILED_MAX)]).with_failures(FAILED_MAX)
    leader.wait_an_hour()
    leader.read()
    visitor = Member("http", 1, 1 << 20, fetches=True)
    leader.dispatcher.state.roster.add(visitor)
    (run,) = leader.dispatcher.fetches.fetch(visitor, MARK_MIN, 0, leader.wall_ns)
    assert (run.ranges, run.deliveries) == ([(1, 2)], 2)
    leader.commit()
    leader.dispatcher.fetches.finish(visitor, [Finished(AckKind.ACK, 1, MARK_MIN, None, "")], 0, leader.wall_ns)
    leader.commit()
    assert not leader.group.is_open(1)


def test_failures_that_are_not_committed_yet_count_for_backpressure(monkeypatch):
    monkeypatch.setattr(backlog, "FAILED_MAX", 10)
    leader = Leader(Mode.SHARED, [run_of([None] * 1_000)] * 50)
    while seqs := leader.deliver():
        leader.dispatcher.acknowledgements.settle(leader.member, [AckRange(AckKind.FAIL, seqs[0], seqs[-1] + 1)], 0, 0)
    assert leader.dispatcher.state.acks.failures <= 3 * ready_queue.READY_MAX


@pytest.mark.parametrize(("others", "keys_held"), [(0, 6), (1, 3)])
def test_a_backlog_of_few_keys_keeps_a_worker_busy_with_its_share_of_them(others, keys_held):
    leader = Leader(Mode.KEY_SHARED, [run_of([b"%d" % (seq % 6) for seq in range(1, 4_001)])], credit=512)
    for number in range(others):
        leader.dispatcher.membership.join(f"other {number}", 512, 1 << 30, RangeSet(), leader.last_seq, 0)
    for _ in range(3):
        held = leader.deliver()
        assert (len(held), len({seq % 6 for seq in held})) == (512, keys_held)
        leader.say(AckKind.ACK, held[:50])


def test_a_group_says_when_a_blocked_key_holds_up_the_others(monkeypatch):
    monkeypatch.setattr(keyed_queue, "WAITING_MAX", 20)
    monkeypatch.setattr(backlog, "READY_MAX", 10)
    leader = Leader(Mode.KEY_SHARED, [run_of([b"hot"] * 50 + [b"cold"])], credit=1)
    leader.say(AckKind.FAIL, leader.deliver())
    assert not leader.deliver()
    assert "all keys wait" in why_idle(leader.group, leader.dispatcher, leader.last_seq, 0, sure=True).text
