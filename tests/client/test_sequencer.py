"""The producer's pipeline against a model log, over a network that loses, delays, repeats and reorders (P4, P5, P7)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from support.encoded_runs import encode_columns

from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.sequencer import WINDOW, Advice, Sequencer
from lanyinglog.errors import (
    BadBatch,
    BatchOutOfOrder,
    Busy,
    Forbidden,
    LanyingError,
    NotLeader,
    NotSent,
    Outcome,
    OutcomeUnknown,
    ProducerUnknown,
    Rewound,
    ShuttingDown,
    StorageFull,
)
from lanyinglog.format.batch import parse_batch
from lanyinglog.format.lineage import Era
from lanyinglog.format.results import Stored


@dataclass(eq=False)
class Sealed:
    """A batch of ``count`` messages of the publisher ``owner``. Every node refuses it at every try if it is
    ``poison``."""

    index: int
    count: int = 1
    poison: bool = False
    owner: int = 0
    runs: tuple[bytes, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.runs = (encode_columns(f"t{self.index}", [b"%d" % i for i in range(self.count)]),)

    def __repr__(self) -> str:
        return f"<{self.index}{' poison' if self.poison else ''}>"


def ids() -> Iterator[bytes]:
    number = 0
    while True:
        number += 1
        yield number.to_bytes(16, "big")


def make(**options: object) -> Sequencer[Sealed]:
    source = ids()
    return Sequencer(new_id=lambda: next(source), **options)  # type: ignore[arg-type]


class ModelLog:
    """A log as a dict that does what every node does: the rule of `machine.producers`, in the words of P4."""

    def __init__(self) -> None:
        self.stored: list[int] = []  # places, in the order of the log
        self.acks: dict[bytes, list[Stored]] = {}
        self.next_seq = 1

    def publish(self, flight: InflightBatch[Sealed], *, is_awaited: bool = True) -> Stored | LanyingError:
        batch = parse_batch(flight.encoded)
        acks = self.acks.get(batch.producer)
        if acks is None and batch.number > 1:
            return ProducerUnknown("who?")
        acks = self.acks.setdefault(batch.producer, [])
        if batch.number > len(acks) + 1:
            return BatchOutOfOrder("too soon")
        if batch.number <= len(acks):
            assert not is_awaited or batch.number > len(acks) - WINDOW, "older than anything the log remembers"
            old = acks[batch.number - 1]
            return Stored(old.first_seq, old.count, old.timestamp, duplicate=True)
        if flight.batch.poison:
            return Forbidden("never")
        acks.append(Stored(self.next_seq, batch.count, self.next_seq))
        self.next_seq += batch.count
        self.stored.append(flight.batch.index)
        return acks[-1]


class Weather(RuleBasedStateMachine):
    """Everything that can happen between a producer and the log.

    Two publishers share the producer with callers whose batches fail alone. A publisher stops at its first failure, as
    `client.publisher` does, so that a prefix of what it sent is stored."""

    def __init__(self) -> None:
        super().__init__()
        self.producer = make()
        self.stopped: set[int] = set()
        self.log = ModelLog()
        self.pushed: list[Sealed] = []
        self.results: dict[int, Stored | LanyingError] = {}
        self.conn: deque[InflightBatch[Sealed]] = deque()  # sent, not yet at the node
        self.ghosts: list[deque[InflightBatch[Sealed]]] = []  # what is still on its way on lost connections
        self.answers: list[tuple[InflightBatch[Sealed], Stored | LanyingError]] = []
        self.used: list[tuple[InflightBatch[Sealed], Stored | LanyingError]] = []
        self.withdrawn: set[int] = set()

    # ---------------------------------------------------------------------------------------------- what users do
    @rule(count=st.integers(1, 3), poison=st.sampled_from([False, False, False, True]), owner=st.integers(0, 2))
    def push(self, count: int, poison: bool, owner: int) -> None:
        if owner not in self.stopped:
            batch = Sealed(len(self.pushed), count, poison, owner)
            self.pushed.append(batch)
            self.producer.push(batch)

    @rule(index=st.integers(0, 40))
    def withdraw(self, index: int) -> None:
        """Callers wait no longer. Batches that a publisher has sent are only withdrawn together with all behind
        them."""
        self.drop(lambda one: one.index >= index)

    def drop(self, is_unwanted: Callable[[Sealed], bool]) -> None:
        def rest_of(batch: Sealed) -> Sealed | None:
            if is_unwanted(batch):
                self.withdrawn.add(batch.index)
                return None
            return batch

        self.producer.revise(rest_of)

    @rule()
    def give_up(self) -> None:
        self.producer.give_up("enough")
        assert self.producer.unsettled == 0
        self.collect()

    # ----------------------------------------------------------------------------------------- what the sender does
    @rule(times=st.integers(1, 20))
    def send(self, times: int) -> None:
        for _ in range(times):
            flight = self.producer.next_send()
            if flight is None:
                return
            self.conn.append(flight)

    @rule()
    def lose_connection(self) -> None:
        if self.conn:
            self.ghosts.append(self.conn)
        self.conn = deque()
        self.answers.clear()
        self.producer.connection_lost()

    # ------------------------------------------------------------------------------------------- what the node does
    @precondition(lambda self: self.conn)
    @rule(times=st.integers(1, 8))
    def serve(self, times: int) -> None:
        for _ in range(min(times, len(self.conn))):
            flight = self.conn.popleft()
            self.answers.append((flight, self.log.publish(flight)))

    @precondition(lambda self: self.conn)
    @rule(error=st.sampled_from([NotLeader, Busy, ShuttingDown, StorageFull]))
    def decline(self, error: type[LanyingError]) -> None:
        self.answers.append((self.conn.popleft(), error("not now")))

    @precondition(lambda self: self.conn)
    @rule(stores=st.booleans(), later=st.booleans())
    def lose_leadership(self, stores: bool, later: bool) -> None:
        flight = self.conn.popleft()
        if stores:
            self.log.publish(flight)
        if later:
            self.ghosts.append(deque([flight]))
        self.answers.append((flight, OutcomeUnknown("deposed")))

    @rule()
    def forget_producers(self) -> None:
        """Idle producers are forgotten. A producer with something under way is not idle."""
        if not self.conn and not self.ghosts and not self.answers and not self.producer.unsettled:
            self.log.acks.clear()

    # ---------------------------------------------------------------------------------------- what the network does
    @precondition(lambda self: self.ghosts)
    @rule(choice=st.integers(0, 100), stores=st.booleans())
    def a_ghost_arrives(self, choice: int, stores: bool) -> None:
        ghost = self.ghosts[choice % len(self.ghosts)]
        flight = ghost.popleft()
        if stores:
            self.log.publish(flight, is_awaited=False)
        if not ghost:
            self.ghosts.remove(ghost)

    @precondition(lambda self: self.answers)
    @rule(choice=st.integers(0, 100))
    def answer(self, choice: int) -> None:
        """Errors may overtake acknowledgements."""
        self.hear(*self.answers.pop(choice % len(self.answers)))

    @precondition(lambda self: self.answers)
    @rule()
    def all_answers(self) -> None:
        while self.answers:
            self.hear(*self.answers.pop(0))

    @precondition(lambda self: self.used)
    @rule(choice=st.integers(0, 100))
    def an_answer_is_repeated(self, choice: int) -> None:
        flight, result = self.used[choice % len(self.used)]
        if isinstance(result, Stored):
            self.producer.acked(flight, result)
            self.collect()

    def hear(self, flight: InflightBatch[Sealed], result: Stored | LanyingError) -> None:
        advice = Advice.CONTINUE
        if isinstance(result, Stored):
            self.producer.acked(flight, result)
        else:
            advice = self.producer.failed(flight, result, result.outcome)
        self.used.append((flight, result))
        self.collect()
        if advice is Advice.LEAVE:
            self.lose_connection()

    # ----------------------------------------------------------------------------------------------------- promises
    def collect(self) -> None:
        for batch, result in self.producer.take_settled():
            assert batch.index not in self.results, "settled twice"
            assert batch.index not in self.withdrawn, "settled though withdrawn"
            self.results[batch.index] = result
            if batch.owner and isinstance(result, LanyingError):
                self.stopped.add(batch.owner)
        self.drop(lambda one: one.owner in self.stopped)

    @invariant()
    def stored_once(self) -> None:
        assert len(set(self.log.stored)) == len(self.log.stored), "P4"

    @invariant()
    def outcomes_are_honest(self) -> None:
        for index, result in self.results.items():
            if isinstance(result, Stored):
                assert index in self.log.stored, "acknowledged and not stored"
                assert result.count == self.pushed[index].count
            elif result.outcome is Outcome.DEFINITE:
                assert index not in self.log.stored, "P7: reported as definitely failed, and stored"
        assert not self.withdrawn & set(self.log.stored), "withdrawn and stored"

    @invariant()
    def a_prefix_is_stored(self) -> None:
        for owner in (1, 2):
            mine = [one.index for one in self.pushed if one.owner == owner and one.index not in self.withdrawn]
            stored = [index for index in self.log.stored if self.pushed[index].owner == owner]
            assert stored == mine[: len(stored)]

    @invariant()
    def the_window_is_bounded(self) -> None:
        assert len(self.producer._window) <= WINDOW

    def teardown(self) -> None:
        """The weather clears. Everything ends, and what was acknowledged is stored in the order of the pushes (P5)."""
        self.lose_connection()
        for _ in range(2_000):
            if not self.producer.unsettled:
                break
            while (flight := self.producer.next_send()) is not None:
                self.hear(flight, self.log.publish(flight))
        self.collect()
        assert set(self.results) | self.withdrawn == set(range(len(self.pushed))), "forgotten"
        for ghost in self.ghosts:
            for flight in ghost:
                self.log.publish(flight, is_awaited=False)
        self.stored_once()
        self.outcomes_are_honest()
        self.a_prefix_is_stored()
        unknown = {
            index
            for index, result in self.results.items()
            if isinstance(result, LanyingError) and result.outcome is Outcome.UNKNOWN
        }
        acknowledged = [index for index in self.log.stored if index not in unknown]
        assert acknowledged == sorted(acknowledged), "P5"


TestWeather = Weather.TestCase
TestWeather.settings = settings(max_examples=200, stateful_step_count=60, deadline=None)


# ------------------------------------------------------------------------------------------------ single claims
def sent(producer: Sequencer[Sealed], count: int) -> list[InflightBatch[Sealed]]:
    for index in range(count):
        producer.push(Sealed(index))
    flights = []
    while (flight := producer.next_send()) is not None:
        flights.append(flight)
    return flights


def number_of(flight: InflightBatch[Sealed]) -> int:
    return parse_batch(flight.encoded).number


def test_no_more_than_the_window_is_under_way() -> None:
    producer = make()
    flights = sent(producer, WINDOW + 3)
    assert [number_of(flight) for flight in flights] == list(range(1, WINDOW + 1))
    assert not producer.has_capacity
    producer.acked(flights[0], Stored(1, 1, 1))
    following = producer.next_send()
    assert following is not None and number_of(following) == WINDOW + 1
    assert producer.next_send() is None


def test_after_a_lost_connection_all_goes_again_in_order_under_the_same_numbers() -> None:
    producer = make()
    first = sent(producer, 3)
    producer.acked(first[0], Stored(1, 1, 1))
    producer.connection_lost()
    again = [producer.next_send(), producer.next_send()]
    assert [flight and flight.encoded for flight in again] == [flight.encoded for flight in first[1:]]
    assert producer.next_send() is None


def test_an_answer_out_of_order_holds_a_batch_until_the_one_before_it_went_again() -> None:
    producer = make()
    one, two = sent(producer, 2)
    producer.failed(two, BatchOutOfOrder("1 comes next"), Outcome.DEFINITE)
    assert producer.next_send() is None, "the first is still under way"
    producer.failed(one, Busy("full"), Outcome.DEFINITE)
    assert producer.next_send() is one
    assert producer.next_send() is two


def test_behind_a_refused_batch_the_others_go_on_under_a_new_id() -> None:
    producer = make()
    one, two, three = sent(producer, 3)
    producer.failed(two, Forbidden("no"), Outcome.DEFINITE)
    assert producer.next_send() is None, "not before the first is settled"
    producer.acked(one, Stored(1, 1, 1))
    again = producer.next_send()
    assert again is not None and again.batch is three.batch
    assert number_of(again) == 1
    assert parse_batch(again.encoded).producer != parse_batch(three.encoded).producer
    settled = {batch.index: result for batch, result in producer.take_settled()}
    assert isinstance(settled[0], Stored) and isinstance(settled[1], Forbidden)


def test_a_batch_that_can_not_be_encoded_fails_alone_and_takes_no_number() -> None:
    producer = make()
    broken, good = Sealed(0), Sealed(1)
    broken.runs = ()
    for batch in (broken, good):
        producer.push(batch)
    assert producer.next_send() is None, "whoever is told may take back what is behind it"
    assert [(batch.index, type(result)) for batch, result in producer.take_settled()] == [(0, BadBatch)]
    flight = producer.next_send()
    assert flight is not None and (flight.batch.index, number_of(flight)) == (1, 1)


def test_of_a_refused_batch_that_can_be_divided_only_what_is_wrong_fails() -> None:
    halves = {0: (Sealed(1), Sealed(2)), 2: (Sealed(3, poison=True), Sealed(4))}
    producer = make(divide=lambda batch: halves.get(batch.index, ()))
    log = ModelLog()
    first, *_ = sent(producer, 1)
    producer.push(Sealed(5))
    producer.failed(first, Forbidden("no"), Outcome.DEFINITE)
    while (flight := producer.next_send()) is not None:
        if flight.batch.index == 2 or isinstance(answer := log.publish(flight), LanyingError):
            producer.failed(flight, Forbidden("no"), Outcome.DEFINITE)
        else:
            producer.acked(flight, answer)
    assert log.stored == [1, 4, 5]
    assert [batch.index for batch, result in producer.take_settled() if isinstance(result, LanyingError)] == [3]


def test_a_batch_is_not_divided_when_nothing_in_it_is_wrong() -> None:
    producer = make(divide=lambda batch: (Sealed(1), Sealed(2)))
    (one,) = sent(producer, 1)
    producer.failed(one, StorageFull("full"), Outcome.DEFINITE)
    assert [type(result) for _, result in producer.take_settled()] == [StorageFull]
    assert producer.unsettled == 0


def test_a_forgotten_producer_goes_on_under_a_new_id() -> None:
    producer = make()
    (one,) = sent(producer, 1)
    producer.acked(one, Stored(1, 1, 1))
    (two,) = sent(producer, 1)
    producer.failed(two, ProducerUnknown("who?"), Outcome.DEFINITE)
    again = producer.next_send()
    assert again is not None and number_of(again) == 1


@pytest.mark.parametrize(
    ("answered", "expected"),
    [(False, OutcomeUnknown), (True, NotSent)],
    ids=["no answer: it may be stored", "declined: it is not"],
)
def test_giving_up_tells_what_may_be_stored(answered: bool, expected: type[LanyingError]) -> None:
    producer = make()
    (one,) = sent(producer, 1)
    if answered:
        producer.failed(one, NotLeader("not me"), Outcome.DEFINITE)
    producer.give_up("too late")
    assert [type(result) for _, result in producer.take_settled()] == [expected]


def test_a_batch_that_went_once_without_an_answer_never_fails_for_sure() -> None:
    producer = make()
    (one,) = sent(producer, 1)
    producer.connection_lost()
    assert producer.next_send() is one
    producer.failed(one, Forbidden("no"), Outcome.DEFINITE)
    assert [type(result) for _, result in producer.take_settled()] == [OutcomeUnknown]


def test_an_acknowledgement_of_the_wrong_size_is_an_error() -> None:
    producer = make()
    (one,) = sent(producer, 1)
    producer.acked(one, Stored(1, 7, 1))
    ((_, result),) = producer.take_settled()
    assert isinstance(result, LanyingError) and "7 were acknowledged" in result.message


def test_what_may_be_stored_is_not_withdrawn() -> None:
    producer = make()
    sent(producer, WINDOW + 1)
    seen: list[int] = []
    producer.revise(lambda batch: seen.append(batch.index))
    assert seen == [WINDOW]
    assert [batch.index for batch in producer.numbered] == list(range(WINDOW))


def test_what_every_node_declined_can_be_withdrawn() -> None:
    producer = make()
    one, two = sent(producer, 2)
    producer.failed(one, Busy("full"), Outcome.DEFINITE)
    producer.failed(two, BatchOutOfOrder("1 comes next"), Outcome.DEFINITE)
    producer.revise(lambda batch: None)
    assert producer.unsettled == 0


# --------------------------------------------------------------------------------------------------- another log
OLD = Era(0xA0, 1)


def publish_all(producer: Sequencer[Sealed], log: ModelLog) -> None:
    """Every batch is sent and answered, until nothing is left."""
    while (flight := producer.next_send()) is not None:
        answer = log.publish(flight)
        if isinstance(answer, Stored):
            producer.acked(flight, answer)
        else:
            producer.failed(flight, answer, answer.outcome)


@pytest.mark.parametrize("backup_at", [3, 5, 6], ids=["before it", "right before it", "behind it"])
def test_what_had_no_answer_is_stored_once_in_a_restored_log(backup_at: int) -> None:
    """Until now the next publish failed as out of order. The backup may have the batch or not."""
    producer, log = make(), ModelLog()
    assert producer.joins((OLD,))
    for index in range(1, 6):
        producer.push(Sealed(index))
        if index == backup_at + 1:
            backup = deepcopy(log)
        publish_all(producer, log)
    producer.take_settled()
    if backup_at == 5:
        backup = deepcopy(log)
    unanswered = [Sealed(6), Sealed(7)]
    for batch in unanswered:
        producer.push(batch)
        flight = producer.next_send()
        assert flight is not None
        log.publish(flight)
        if backup_at == batch.index:
            backup = deepcopy(log)
    producer.connection_lost()
    with pytest.raises(Rewound) if backup_at < 5 else nullcontext():
        assert producer.joins((OLD, Era(0xB0, backup_at + 1)))
    publish_all(producer, backup)
    assert backup.stored == [*range(1, backup_at + 1), *range(max(6, backup_at + 1), 8)]
    assert [(batch, type(result)) for batch, result in producer.take_settled()] == [(one, Stored) for one in unanswered]


def test_once_another_log_has_answered_a_doubt_is_a_doubt_again() -> None:
    """The log may have stored the batch and forgotten its producer: under a new id it would be stored twice (P4)."""
    producer, log = make(), ModelLog()
    producer.joins((OLD,))
    producer.push(Sealed(1))
    publish_all(producer, log)
    producer.joins((OLD, Era(0xB0, 2)))
    producer.push(Sealed(2))
    publish_all(producer, log)
    producer.take_settled()
    producer.push(Sealed(3))
    flight = producer.next_send()
    assert flight is not None
    log.publish(flight)
    producer.connection_lost()
    log.acks.clear()
    publish_all(producer, log)
    assert [type(result) for _, result in producer.take_settled()] == [OutcomeUnknown]
    assert log.stored == [1, 2, 3]
