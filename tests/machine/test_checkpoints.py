"""Every kind of command, on two machines: one that lives on, and one that is stored as rows and made anew at will.

Both give the same answers ever after, and both have stored the same bytes. So two nodes that made their checkpoints at
different entries hold the same state.
"""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from support.encoded_runs import OutgoingMessage, encode_run
from support.topic_stats import stats_of

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.machine import producers
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_CANCEL,
    KIND_DELAY,
    KIND_GROUP,
    KIND_LEVEL,
    KIND_MEMBERS,
    KIND_PURGE,
    KIND_SETTINGS,
    KIND_SETTLEMENT,
    KIND_TRANSACTION,
    KIND_TRIM,
    encode_entry,
    join_transaction,
)
from lanyinglog.machine.delayed import KEY, encode_delay
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.groups import Settlement, encode_change, encode_settlements
from lanyinglog.machine.members import Members
from lanyinglog.machine.parts import PARTS
from lanyinglog.machine.purge import REMEMBERED, Purge
from lanyinglog.machine.retention import TrimPoint, encode_settings, encode_trim
from lanyinglog.machine.state_machine import Applied, StateMachine
from lanyinglog.machine.tokens.access import Access, encode_access
from lanyinglog.machine.transaction import Preconditions

TOPICS = ("a", "a.b", "c", "d", "e")
GROUP = st.sampled_from(["g", "h"])
FOUNDERS = Members.of({"n1": "h:1", "n2": "h:2"})


def told(done: Applied) -> object:
    """``done`` as a value: errors of the same words are the same."""
    results = [result if isinstance(result, Stored) else (type(result), str(result)) for result in done.results]
    return done.record, done.runs, results


class Kept:
    """A machine and what it has stored of itself."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.rows: dict[bytes, bytes] = {}

    def store(self) -> None:
        for key, value in self.machine.take_checkpoint().rows.items():
            if value is None:
                self.rows.pop(key, None)
            else:
                self.rows[key] = value

    def start_again(self) -> None:
        self.store()
        applied, self.machine = self.machine.applied, StateMachine()
        self.machine.load(applied, sorted(self.rows.items()))


class CheckpointMachine(RuleBasedStateMachine):
    """Random commands, checkpoints and restarts of one state machine."""

    @initialize()
    def begin(self) -> None:
        self.whole, self.anew = Kept(), Kept()
        self.members = FOUNDERS
        self.numbers = {1: 0, 2: 0}
        self.purges = 0

    def apply(self, command: bytes) -> Applied:
        index = self.whole.machine.applied + 1
        done = self.whole.machine.apply(index, command)
        assert told(self.anew.machine.apply(index, command)) == told(done), "a checkpoint changed what an entry gives"
        return done

    def command(self, kind: int, body: bytes) -> Applied:
        return self.apply(encode_entry(1, [(kind, body)]))

    @rule(producer=st.sampled_from([1, 2]), topic=st.sampled_from(TOPICS), count=st.integers(1, 3))
    def publish(self, producer: int, topic: str, count: int) -> None:
        self.numbers[producer] += 1
        run = encode_run(topic, [OutgoingMessage(b"x")] * count)
        batch = encode_batch(bytes([producer]) * 16, self.numbers[producer], [run])
        assert all(isinstance(result, Stored) for result in self.apply(encode_entry(7, [(KIND_BATCH, batch)])).results)

    @rule(name=st.sampled_from(["messages", "age_s"]), limit=st.none() | st.integers(1, 9))
    def configure(self, name: str, limit: int | None) -> None:
        self.command(KIND_SETTINGS, encode_settings({name: limit}))
        assert getattr(self.anew.machine.log_start.retention, name) == limit

    @rule(back=st.integers(-1, 6), seqs=st.integers(-1, 6))
    def trim(self, back: int, seqs: int) -> None:
        """Also to where the log can't begin, as a leader that was overtaken would say."""
        machine = self.whole.machine
        point = TrimPoint(max(0, machine.applied - back), max(0, machine.last_seq + 1 - seqs))
        before = machine.log_start.first_index, machine.log_start.first_seq
        [result] = self.command(KIND_TRIM, encode_trim(point)).results
        assert (machine.log_start.first_index, machine.log_start.first_seq) == (
            point if isinstance(result, Stored) else before
        )
        assert (machine.log_start.first_index, machine.log_start.first_seq) >= before, (
            "the log's beginning never goes back"
        )

    @rule(what=st.sampled_from(["learner", "voter", "leave"]), name=st.sampled_from(["n3", "n4", "n5"]))
    def change(self, what: str, name: str) -> None:
        if what == "learner":
            self.members = self.members.with_learner(name, f"h:{name[1:]}")
        elif name in self.members.table:
            self.members = self.members.with_voter(name) if what == "voter" else self.members.without(name)
        self.command(KIND_MEMBERS, self.members.encode())
        assert self.anew.machine.members == self.members

    @rule(pattern=st.sampled_from(["a", "a.*", ">", "none"]), again=st.booleans())
    def purge(self, pattern: str, again: bool) -> None:
        again = again and self.purges > 0
        if not again:
            self.purges += 1
        before = self.whole.machine.purges.purged
        self.command(KIND_PURGE, Purge(pattern, self.purges).encode())
        assert not again or self.whole.machine.purges.purged is before, "a repeated purge took what came in between"

    @rule()
    def rise(self) -> None:
        self.command(KIND_LEVEL, encode_level(FeatureLevel.KNOWN, "1.0"))
        assert self.anew.machine.level == FeatureLevel.KNOWN

    @rule(topic=st.sampled_from(TOPICS))
    def a_purge_is_repeated(self, topic: str) -> None:
        """Its answer was lost; meanwhile the node started again, and more was published."""
        self.purge(">", False)
        self.publish(1, topic, 1)
        self.anew.start_again()
        self.purge(">", True)

    @rule()
    def many_purges(self) -> None:
        """So many that the first are no longer remembered."""
        for _ in range(REMEMBERED):
            self.purge("none", False)

    @rule(group=GROUP, verb=st.sampled_from(["create", "remove", "pause", "redrive", "drop"]), seq=st.integers(0, 9))
    def change_group(self, group: str, verb: str, seq: int) -> None:
        values = {"create": ({"filters": [">"]}, seq), "remove": (), "pause": (seq % 2 == 1,)}
        self.command(KIND_GROUP, encode_change(verb, group, *values.get(verb, (seq, seq + 3))))

    def number(self, group: str) -> int:
        known = self.whole.machine.groups.table.get(group)
        return 1 if known is None else known.number

    @rule(group=GROUP, start=st.integers(0, 9), failed=st.lists(st.integers(1, 9), max_size=2))
    def settle(self, group: str, start: int, failed: list[int]) -> None:
        done = RangeSet([(start, start + 2)])
        settlement = Settlement(group, self.number(group), done, 1, 1, [(seq, 2, 50) for seq in failed])
        self.command(KIND_SETTLEMENT, encode_settlements([settlement]))

    @rule(due=st.integers(1, 3), what=st.sampled_from([KIND_DELAY, KIND_CANCEL, KIND_TRANSACTION]))
    def delay(self, due: int, what: int) -> None:
        batch = encode_batch(bytes([9, due]) * 8, 1, [encode_run("c", [OutgoingMessage(b"later")])])
        key = KEY.pack(due, due)
        due_now = join_transaction(Preconditions([], delayed_key=key).encode(), batch)
        bodies = {KIND_DELAY: encode_delay(due, due, batch), KIND_CANCEL: key, KIND_TRANSACTION: due_now}
        self.command(what, bodies[what])
        assert list(self.anew.machine.delayed.sizes) == list(self.whole.machine.delayed.sizes)
        assert self.anew.machine.delayed.outcomes == self.whole.machine.delayed.outcomes

    @rule(
        name=st.sampled_from(["web", "app"]), verb=st.sampled_from(["set", "remove", "revoke"]), quota=st.integers(0, 2)
    )
    def change_key(self, name: str, verb: str, quota: int) -> None:
        """With the message that tells of it. Both are there, or neither."""
        values = {"set": ({"public": "x", "messages_s": quota},), "remove": (), "revoke": ("anna",)}
        batch = encode_batch(bytes(16), 1, [encode_run("$sys.access", [OutgoingMessage(b"x")])])
        preconditions = Preconditions([], access=encode_access(verb, name, *values[verb])).encode()
        keys: Access = self.whole.machine.parts[Access]
        before = keys.changes, self.whole.machine.last_seq
        self.command(KIND_TRANSACTION, join_transaction(preconditions, batch))
        happened = keys.changes - before[0]
        assert self.whole.machine.last_seq - before[1] == happened <= (self.whole.machine.level == FeatureLevel.KNOWN)

    @rule(group=GROUP, seq=st.integers(1, 9), is_dead_letter=st.booleans())
    def transact(self, group: str, seq: int, is_dead_letter: bool) -> None:
        preconditions = Preconditions([(group, self.number(group), seq)], is_dead_letter).encode()
        batch = encode_batch(bytes(16), 1, [encode_run("c", [OutgoingMessage(b"x")])])
        self.command(KIND_TRANSACTION, join_transaction(preconditions, batch))

    @rule(kind=st.integers(0, 255), body=st.binary(max_size=30))
    def nonsense(self, kind: int, body: bytes) -> None:
        self.command(kind, b"\xc1" + body)

    @rule()
    def anew_starts_again(self) -> None:
        self.anew.start_again()

    @rule()
    def whole_is_stored(self) -> None:
        self.whole.store()

    @invariant()
    def they_are_the_same(self) -> None:
        whole, anew = self.whole.machine, self.anew.machine
        assert (anew.log_start.retention, anew.log_start.first_index, anew.log_start.first_seq) == (
            whole.log_start.retention,
            whole.log_start.first_index,
            whole.log_start.first_seq,
        )
        assert anew.members == whole.members
        assert stats_of(anew.topics) == stats_of(whole.topics)
        assert anew.topics._table == whole.topics._table
        for name in {
            *anew.purges.purged.filters,
            *whole.purges.purged.filters,
        }:  # one may remember topics that are gone
            seqs = {machine.purges.purged.filters.get(name, 0) for machine in (whole, anew)}
            assert len(seqs) == 1 or (min(seqs) == 0 and max(seqs) < whole.log_start.first_seq)

    def teardown(self) -> None:
        self.whole.store()
        self.anew.store()
        assert self.anew.rows == self.whole.rows, "the same state is not the same bytes"


@pytest.mark.parametrize("times", [(5, 5), (9, 5)], ids=["in the same moment", "by a clock that is behind"])
def test_a_restart_does_not_change_which_producer_is_forgotten(
    times: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The table is full. Delayed batches have no seq that could make their times differ."""
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 2)
    whole, anew = Kept(), Kept()

    def give(kind: int, body: bytes, timestamp: int) -> None:
        entry = encode_entry(timestamp, [(kind, body)])
        done = [one.machine.apply(one.machine.applied + 1, entry) for one in (whole, anew)]
        assert told(done[0]) == told(done[1])

    def batch(producer: int) -> bytes:
        return encode_batch(bytes([producer]) * 16, 1, [encode_run("a", [OutgoingMessage(b"x")])])

    give(KIND_LEVEL, encode_level(FeatureLevel.KNOWN, "1.0"), 1)
    for producer, timestamp in zip((2, 1), times, strict=True):
        give(KIND_DELAY, encode_delay(99, producer, batch(producer)), timestamp)
    anew.start_again()
    for producer in (3, 1):
        give(KIND_BATCH, batch(producer), 10)


TestCheckpointMachine = CheckpointMachine.TestCase
TestCheckpointMachine.settings = settings(max_examples=30, stateful_step_count=25, deadline=None)


def test_each_part_of_the_state_has_a_prefix_of_its_own() -> None:
    prefixes = [prefix for prefix, _, _ in PARTS]
    assert len(set(prefixes)) == len(prefixes)
