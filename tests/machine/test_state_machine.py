"""The state machine against a model of a page: what each batch gets, what is counted; and checkpoints change nothing.

Two machines take the same entries; one of them is stored as rows and made anew at every chance (P1-P5, audit 12).
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from support.encoded_runs import OutgoingMessage, encode_run
from support.topic_stats import stats_of

from lanyinglog.errors import BadRequest, BatchOutOfOrder, LanyingError, ProducerUnknown, TooManyTopics
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.levels import ALIKE_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import legacy_topic_table, producers
from lanyinglog.machine.commands import KIND_BATCH, KIND_SETTINGS, NO_OP, encode_entry
from lanyinglog.machine.producers import WINDOW, Producers
from lanyinglog.machine.retention import encode_settings
from lanyinglog.machine.state_machine import Applied, StateMachine, locate_runs

PRODUCERS_MAX = 3
IDLE_NS_MAX = 1_000
STEP_NS_MAX = 600
TOPICS_MAX = 4
BOUNDS = (
    (producers, "PRODUCERS_MAX", PRODUCERS_MAX),
    (producers, "IDLE_NS_MAX", IDLE_NS_MAX),
    (producers, "STEP_NS_MAX", STEP_NS_MAX),
    (legacy_topic_table, "TOPICS_MAX", TOPICS_MAX),
)
Runs = list[tuple[str, int]]


def key(producer: int) -> bytes:
    return bytes([producer]) * 16


def encoded(producer: int, number: int, runs: Runs) -> bytes:
    made = [encode_run(topic, [OutgoingMessage(b"%d" % place) for place in range(count)]) for topic, count in runs]
    return encode_batch(key(producer), number, made)


def told(done: Applied) -> object:
    """``done`` as a value: errors of the same words are the same."""
    results = [result if isinstance(result, Stored) else (type(result), str(result)) for result in done.results]
    return done.record, done.runs, results


@dataclass
class Model:
    """The effects that entries must have, in the words of the promises."""

    messages: list[tuple[int, str]] = field(default_factory=list)  # timestamp, topic
    known: OrderedDict[int, list[Stored]] = field(
        default_factory=OrderedDict
    )  # producer -> its acks, least recent first
    newest: int = 0  # the timestamp of the last batch
    time: int = 0  # without the large steps of timestamps
    used: dict[int, int] = field(default_factory=dict)  # producer -> when its last batch came

    @property
    def topics(self) -> set[str]:
        return {topic for _, topic in self.messages}

    def expect(self, producer: int, number: int, runs: Runs, timestamp: int) -> Stored | type[LanyingError]:
        acks = self.known.get(producer)
        if number <= len(acks or []):
            assert acks is not None
            first = acks[number - 1]
            forgotten = number <= len(acks) - WINDOW
            return Stored(0, 0, 0, True) if forgotten else Stored(first.first_seq, first.count, first.timestamp, True)
        if number != len(acks or []) + 1:
            return ProducerUnknown if acks is None else BatchOutOfOrder
        if len(self.topics | {topic for topic, _ in runs}) > TOPICS_MAX:
            return TooManyTopics
        ack = Stored(len(self.messages) + 1, sum(count for _, count in runs), timestamp)
        for topic, count in runs:
            for _ in range(count):
                self.messages.append((timestamp, topic))
                timestamp += 1
        self.known.setdefault(producer, []).append(ack)
        self.known.move_to_end(producer)
        self.time += min(ack.timestamp - self.newest, STEP_NS_MAX)
        self.newest = ack.timestamp
        self.used[producer] = self.time
        self._forget()
        return ack

    def _forget(self) -> None:
        for producer in list(self.known):
            if self.time - self.used[producer] > IDLE_NS_MAX or len(self.known) > PRODUCERS_MAX:
                del self.known[producer]


class ModelMachine(RuleBasedStateMachine):
    """Random batches, applied to the state machine and to a model of it."""

    @initialize()
    def begin(self) -> None:
        self.model = Model()
        self.bounds = ExitStack()
        for module, name, value in BOUNDS:
            self.bounds.enter_context(mock.patch.object(module, name, value))
        self.whole, self.reloaded = StateMachine(), StateMachine()
        self.rows: dict[bytes, bytes] = {}
        self.clock = 1_000

    def apply(self, command: bytes) -> Applied:
        index = self.whole.applied + 1
        done = self.whole.apply(index, command)
        assert told(self.reloaded.apply(index, command)) == told(done), "a checkpoint changed what an entry gives"
        assert done.record.count or done.record.timestamp == self.whole.last_timestamp, "an empty entry has no time"
        assert locate_runs(command, done.record) == done.runs, "what is read later is not what was applied"
        return done

    @rule(
        batches=st.lists(
            st.tuples(
                st.integers(1, 5),
                st.sampled_from(["next", "next", "next", "again", "oldest", "long ago", "skip", "first", "no batch"]),
                st.lists(st.tuples(st.sampled_from("abcdef"), st.integers(1, 3)), min_size=1, max_size=3),
            ),
            min_size=1,
            max_size=4,
        ),
        ahead=st.sampled_from([-500, 0, 1, 400, 2_000]),
    )
    def entry(self, batches: list[tuple[int, str, Runs]], ahead: int) -> None:
        """A leader's clock may go back, a producer may do anything, and batches may share an entry with settings."""
        self.clock = max(0, self.clock + ahead)
        last = self.model.messages[-1][0] if self.model.messages else 0
        timestamp = max(self.clock, last + 1)
        expected: list[Any] = []
        commands: list[tuple[int, bytes]] = []
        for producer, which, runs in batches:
            if which == "no batch":
                commands.append((KIND_SETTINGS, encode_settings({"messages": producer})))
                expected.append(Stored(len(self.model.messages) + 1, 0, timestamp))
                continue
            so_far = len(self.model.known.get(producer, []))
            number = {
                "next": so_far + 1,
                "again": so_far,
                "oldest": so_far - WINDOW + 1,  # the last one that is remembered
                "long ago": so_far - WINDOW,
                "skip": so_far + 2,
                "first": 1,
            }
            commands.append((KIND_BATCH, encoded(producer, max(1, number[which]), runs)))
            got = self.model.expect(producer, max(1, number[which]), runs, timestamp)
            expected.append(got)
            if isinstance(got, Stored) and not got.duplicate:
                timestamp += got.count
        done = self.apply(encode_entry(self.clock, commands))
        assert [result if isinstance(result, Stored) else type(result) for result in done.results] == expected

    @rule(producer=st.integers(1, 5), times=st.integers(1, 2 * WINDOW))
    def many(self, producer: int, times: int) -> None:
        """So many batches that the first are no longer remembered."""
        for _ in range(times):
            self.entry([(producer, "next", [("a", 1)])], 0)

    @rule(
        command=st.one_of(
            st.just(NO_OP),
            st.binary(max_size=40),
            st.builds(lambda kind, body: encode_entry(9, [(kind, body)]), st.integers(6, 255), st.binary(max_size=9)),
            st.builds(lambda body: encode_entry(9, [(KIND_BATCH, body)]), st.binary(max_size=60)),
        )
    )
    def nonsense(self, command: bytes) -> None:
        """Whatever an entry holds, applying it is total and the same everywhere."""
        done = self.apply(command)
        assert done.record.count == 0
        assert all(isinstance(result, BadRequest) for result in done.results)

    @rule()
    def reload(self) -> None:
        checkpoint = self.reloaded.take_checkpoint()
        for row, value in checkpoint.rows.items():
            if value is None:
                self.rows.pop(row, None)
            else:
                self.rows[row] = value
        self.reloaded = StateMachine()
        self.reloaded.load(checkpoint.applied, sorted(self.rows.items()))

    @invariant()
    def agrees(self) -> None:
        model, whole = self.model, self.whole
        assert whole.last_seq == len(model.messages)
        timestamps = [timestamp for timestamp, _ in model.messages]
        assert timestamps == sorted(set(timestamps)), "timestamps are unique and rise"
        assert whole.last_timestamp == (timestamps[-1] if timestamps else 0)
        counts = {stat.topic: (stat.messages, stat.last_seq, stat.last_timestamp) for stat in stats_of(whole.topics)}
        seqs = list(enumerate(model.messages, start=1))
        assert counts == {
            topic: (
                sum(1 for _, name in model.messages if name == topic),
                max(seq for seq, (_, name) in seqs if name == topic),
                max(timestamp for timestamp, name in model.messages if name == topic),
            )
            for topic in model.topics
        }
        assert len(whole.producers) == len(self.reloaded.producers) == len(model.known)

    def teardown(self) -> None:
        self.bounds.close()


TestModelMachine = ModelMachine.TestCase
TestModelMachine.settings = settings(max_examples=40, stateful_step_count=25, deadline=None)


@pytest.mark.parametrize("number", [0, 1, 1 << 63])
def test_a_batch_of_an_unknown_producer_must_be_its_first(number: int) -> None:
    verdict = Producers().verdict(b"p" * 16, number)
    assert (verdict is None) == (number == 1)


def test_as_many_acknowledgements_are_remembered_as_a_producer_may_have_under_way() -> None:
    table = Producers()
    for number in range(1, 2 * WINDOW + 1):
        table.accept(b"p" * 16, number, Stored(10 * number, 1, number), ALIKE_SINCE)
    oldest = WINDOW + 1
    assert table.verdict(b"p" * 16, oldest) == Stored(10 * oldest, 1, oldest, duplicate=True)
    assert table.verdict(b"p" * 16, oldest - 1) == Stored(0, 0, 0, duplicate=True)


def test_a_clock_that_is_briefly_weeks_ahead_expires_no_producer() -> None:
    """A leader's clock was 20 days ahead: others' retries came, and their producers were not known any more."""
    day = 24 * 3600 * 10**9
    table = Producers()
    for place, timestamp in enumerate((day, day + 1, 21 * day, 21 * day + 1), start=1):
        table.accept(bytes([place]) * 16, 1, Stored(place, 1, timestamp), ALIKE_SINCE)
    assert [table.verdict(bytes([place]) * 16, 1) for place in (1, 2)] == [
        Stored(1, 1, day, True),
        Stored(2, 1, day + 1, True),
    ]


def test_a_producer_that_is_idle_for_a_week_expires_and_a_reload_changes_nothing() -> None:
    hour = 3600 * 10**9
    table, rows = Producers(), dict[bytes, bytes]()
    table.accept(b"i" * 16, 1, Stored(1, 1, hour), ALIKE_SINCE)
    for count in range(1, 7 * 24 + 2):
        assert table.verdict(b"i" * 16, 1) is not None, f"forgotten after {count} hours"
        table.accept(b"b" * 16, count, Stored(1 + count, 1, (1 + count) * hour), ALIKE_SINCE)
        rows.update((key, row) for key, row in table.take_changes().items() if row is not None)
        if count % 50 == 0:
            table = Producers()
            table.load(rows)
    assert table.verdict(b"i" * 16, 1) is None
