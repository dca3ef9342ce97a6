"""Joint batches and transactions, with queues that the test drives by hand."""

from __future__ import annotations

import os

import pytest

from lanyinglog.client.consumer.transaction_queue import TransactionQueue
from lanyinglog.client.producer import joint
from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_batch
from lanyinglog.client.producer.overlap import JointOverlap
from lanyinglog.client.producer.pipeline import Pipeline
from lanyinglog.client.transaction import PendingTransaction
from lanyinglog.errors import Busy, Conflict, Forbidden, Lost, NotLeader, OutcomeUnknown, StorageFull
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.conditions import Condition, decode_conditions, encode_conditions
from lanyinglog.format.increments import Increment
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import Change

SOURCE = Source(BatchOptions())
TEA = Increment("stock", "tea", -1, 0)


def call_of(messages, conditions=(), attempt=None):
    call = prepare_batch(SOURCE, messages)
    if conditions:
        call.conditions = encode_conditions(conditions, attempt)
    return call


def part_of(messages, conditions=()):
    call = call_of(messages, conditions)
    return joint.JointPart(call.sealed, call.conditions)


ADD = part_of([TEA.as_put()], [TEA])
PUT = part_of([Change.put("stock", "tea", b"1")])
TEST = part_of([("t", b"")], [Condition.row("stock", "tea", 1)])


@pytest.mark.parametrize(
    ("parts", "count"),
    [
        pytest.param([TEST, TEST, ADD, ADD], 4, id="tests before increments"),
        pytest.param([TEST, PUT, PUT, TEST], 3, id="a test after a put"),
        pytest.param([ADD, TEST], 1, id="a test after an increment"),
        pytest.param([ADD, PUT], 1, id="a put after an increment"),
        pytest.param([PUT, ADD], 1, id="an increment after a put"),
        pytest.param([ADD, part_of([("t", b"")], [Condition.last_seq("t", 1)])], 1, id="a condition on a topic"),
        pytest.param([ADD] * 200, joint.PARTS_MAX, id="parts"),
        pytest.param([part_of([TEA.as_put()] * 100, [TEA] * 100)] * 3, 2, id="conditions"),
        pytest.param([part_of([("a", b""), ("b", b"")] * 200)] * 3, 2, id="runs"),
        pytest.param([part_of([("t", bytes(30_000))])] * 3, 2, id="bytes"),
    ],
)
def test_a_joint_batch_ends_at_a_dependent_part_or_at_a_limit(parts, count):
    joiner = joint.Joiner()
    joiner.is_offered = True
    assert joiner.count_joinable(parts) == count


class Producer(Pipeline):
    def __init__(self, *, is_offered=True):
        super().__init__(new_id=lambda: os.urandom(16))
        self._sequencer.joiner.is_offered = is_offered
        self.last_seq = 0

    def order(self, count):
        calls = [call_of([TEA.as_put()], [TEA]) for _ in range(count)]
        for call in calls:
            self._queue(call)
        return [call.pending for call in calls]

    def send(self):
        flights = []
        while True:
            if self._sequencer.has_capacity:
                self._take_batch()
            flight = self._next_flight()
            if flight is None:
                return flights
            flights.append(flight)

    def store(self, *flights):
        for flight in flights:
            self._sequencer.acked(flight, Stored(self.last_seq + 1, parse_batch(flight.encoded).count, 1))
            self.last_seq += flight.count
        self.deliver()

    def fail(self, flight, error):
        self._sequencer.failed(flight, error, error.outcome)
        self.deliver()


def sizes(flights):
    return [len(flight.batches) for flight in flights]


@pytest.mark.parametrize(
    ("calls", "is_offered", "window", "expected"),
    [(16, True, 16, [16]), (15, True, 16, [1] * 15), (40, False, 16, [1] * 16), (40, True, 3, [1] * 3)],
)
def test_calls_are_joined_if_they_would_fill_the_whole_window(calls, is_offered, window, expected):
    producer = Producer(is_offered=is_offered)
    producer._use_small_batches(None, window)
    producer.order(calls)
    assert sizes(producer.send()) == expected


def test_a_refused_call_fails_alone_and_nothing_overtakes_its_neighbours():
    producer = Producer()
    pendings = producer.order(50)
    (whole,) = producer.send()
    pendings += producer.order(1)
    assert producer.send() == []
    producer.fail(whole, Conflict("of the joint batch", hint="20:7"))
    assert not any(pending.done for pending in pendings)
    (before,) = producer.send()
    producer.store(before)
    suspect, after = producer.send()
    assert sizes([before, suspect, after]) == [20, 1, 29]
    producer.fail(suspect, Conflict("its own", hint="0:20"))
    producer.store(after)
    producer.store(*producer.send())
    with pytest.raises(Conflict, match="its own"):
        pendings.pop(20).result()
    assert [pending.first().seq for pending in pendings] == list(range(1, 51))


def test_after_an_error_without_a_position_all_calls_go_alone_with_a_new_id():
    producer = Producer()
    producer.order(20)
    (whole,) = producer.send()
    producer.fail(whole, Forbidden("one of them"))
    flights = producer.send()
    assert sizes(flights) == [1] * 16
    assert parse_batch(flights[0].encoded).producer != parse_batch(whole.encoded).producer


def test_a_joint_batch_that_may_be_stored_is_never_changed():
    producer = Producer()
    pendings = producer.order(20)
    (whole,) = producer.send()
    producer._sequencer.connection_lost()
    producer._sequencer.joiner.is_offered = False
    assert producer.withdraw(pendings[3]) == 0
    assert producer.send() == [whole]
    producer.fail(whole, StorageFull("only this attempt is refused"))
    assert producer.send() == []
    for pending in pendings:
        with pytest.raises(OutcomeUnknown):
            pending.result()


@pytest.mark.parametrize("was_stored", [False, True])
def test_a_rejection_after_a_lost_reply_leaves_no_outcome_unknown(was_stored):
    producer = Producer()
    pendings = producer.order(20)
    (whole,) = producer.send()
    original = parse_batch(whole.encoded)
    producer._sequencer.connection_lost()
    producer.fail(*producer.send(), Forbidden("one of them"))
    (reduced,) = producer.send()
    sent = parse_batch(reduced.encoded)
    assert (sent.producer, sent.number, sent.count) == (original.producer, original.number, 1)
    producer.last_seq = 20 if was_stored else 1
    producer._sequencer.acked(reduced, Stored(1, producer.last_seq, 1))
    producer.store(*producer.send())
    assert [pending.first().seq for pending in pendings] == list(range(1, 21))
    assert producer.last_seq == 20


def test_invalid_first_calls_after_a_lost_reply_fail_alone():
    producer = Producer()
    pendings = producer.order(20)
    producer.send()
    producer._sequencer.connection_lost()
    for text in ("one of them", "call 0", "call 1"):
        producer.fail(*producer.send(), Forbidden(text))
    producer.last_seq = 1
    producer._sequencer.acked(*producer.send(), Stored(1, 1, 1))
    producer.store(*producer.send())
    for number in range(2):
        with pytest.raises(Forbidden, match=f"call {number}"):
            pendings[number].result()
    assert [pending.first().seq for pending in pendings[2:]] == list(range(1, 19))


def test_a_part_that_may_be_stored_alone_gives_its_number_to_no_other():
    producer = Producer()
    pendings = producer.order(20)
    for _ in ("the whole", "its first part"):
        producer.send()
        producer._sequencer.connection_lost()
        producer.fail(*producer.send(), Forbidden("only this attempt"))
    assert producer.send() == []
    for pending in pendings:
        with pytest.raises(OutcomeUnknown):
            pending.result()


@pytest.mark.parametrize("error", [Conflict("sold out", hint="0:1"), Forbidden("one of them")])
def test_a_cancelled_call_is_not_sent_again_after_a_refusal(error):
    producer = Producer()
    pendings = producer.order(20)
    (whole,) = producer.send()
    for pending in pendings[2:]:
        producer.withdraw(pending)
    producer.fail(whole, error)
    assert sizes(producer.send()) == [1, 1]


@pytest.mark.parametrize("error", [Busy("later"), NotLeader("elsewhere")])
def test_a_call_can_be_withdrawn_from_a_joint_batch_that_is_not_stored(error):
    producer = Producer()
    pendings = producer.order(20)
    producer.fail(*producer.send(), error)
    assert producer.withdraw(pendings.pop(3)) == 1
    producer.store(*producer.send())
    assert [pending.first().seq for pending in pendings] == list(range(1, 20))


def test_joining_pauses_while_the_product_is_sold_out():
    producer = Producer()
    producer.order(200)
    refused = []
    while flights := producer.send():
        refused += flights
        for flight in flights:
            producer.fail(flight, Conflict("sold out", hint="0:1"))
    assert sum(flight.is_joint for flight in refused) == 3
    producer.order(joint.DEBT_MAX)
    while flights := producer.send():
        producer.store(*flights)
    producer.order(20)
    assert sizes(producer.send()) == [20]


@pytest.mark.parametrize(
    ("calls", "commit_s", "parts_max"), [(64, 0.01, 32), (64, 0.1, 128), (31, 0.01, 128), (1_000, 0.01, 128)]
)
def test_calls_travel_in_halves_only_while_commits_are_quick(calls, commit_s, parts_max):
    overlap = JointOverlap()
    overlap.sent(1.0, encoding_since=0.999)
    assert overlap.parts_max(calls, 1.0 + commit_s) == parts_max


def queue_of(count, *, offers_joint=True, jobs=1):
    queue = TransactionQueue()
    queue.joined(RangeSet(), offers_joint=offers_joint)
    transactions = []
    for first in range(1, 1 + count * jobs, jobs):
        attempt = queue.new_attempt()
        call = call_of([TEA.as_put(), ("t", b"")], [TEA], attempt)
        batch = encode_batch(*attempt, call.sealed, conditions=call.conditions)
        part = joint.JointPart(call.sealed, call.conditions)
        txn = PendingTransaction(tuple(range(first, first + jobs)), batch, part, attempt, 2)
        queue.add(txn)
        transactions.append(txn)
    return queue, transactions


def frames_of(queue, first_request):
    frames = []
    while taken := queue.take():
        frames.append(queue.frame(taken, work=1, request=first_request + len(frames)))
    return frames


@pytest.mark.trio
@pytest.mark.parametrize(
    ("count", "options", "expected"),
    [(5, {}, [5]), (4, {}, [1] * 4), (9, {"offers_joint": False}, [1] * 4), (5, {"jobs": 500}, [1_000, 500, 500, 500])],
)
async def test_transactions_are_joined_if_some_would_have_to_wait(count, options, expected):
    queue, _ = queue_of(count, **options)
    assert [len(frame.seqs) for frame in frames_of(queue, 10)] == expected


@pytest.mark.trio
async def test_a_transaction_keeps_its_seqs_when_a_neighbour_is_cancelled():
    queue, transactions = queue_of(5)
    frames_of(queue, 10)
    queue.discard(transactions.pop(1))
    queue.acked(10, Stored(100, 10, 500))
    assert [txn.result for txn in transactions] == [Stored(100 + at, 2, 500 + at) for at in (0, 4, 6, 8)]


@pytest.mark.trio
@pytest.mark.parametrize(
    ("error", "expected"),
    [(Conflict("", hint="2:1"), [(1, 2), (3,), (4, 5, 6)]), (Lost("one of them"), [(1,), (2,), (3,), (4,)])],
)
async def test_the_error_of_a_joint_transaction_ends_none_of_its_parts(error, expected):
    queue, transactions = queue_of(7)
    first = frames_of(queue, 10)
    queue.discard(transactions[-1])
    assert queue.failed(10, error)
    assert [txn.result for txn in transactions] == [None] * 7
    again = frames_of(queue, 20)
    assert [frame.seqs for frame in again] == expected
    attempts = [decode_conditions(parse_batch(frame.batch).conditions)[1] for frame in first + again]
    assert len(set(attempts)) == len(attempts)
