"""Producers whose batches have conditions, and which race for a few rows and topics. `checkers.conditions` judges them.

They read at any node, so what they know may be stale. Besides their planned batches, they race with entries that a
leader has just proposed or inherited, because an entry is in flight for too short a time to be met by chance.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.sequencer import Sequencer
from lanyinglog.errors import BadBatch, Conflict, LanyingError, UnverifiableCondition
from lanyinglog.format.batch import decode_run, encode_batch, encode_in_parts
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import table_of, table_topic
from lanyinglog.format.topics import matcher
from lanyinglog.log.conditions import check, gate
from lanyinglog.log.tables import reader as table_reader
from lanyinglog.machine.commands import KIND_BATCH, batch_of, parse_entry
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Hello, Publish
from simulator.checkers.committed_log import IDENTITY_HEADER, SentBatch
from simulator.checkers.conditions import ConditionalCall, row_seq
from simulator.checkers.tables import KEYS, TABLES
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis
from simulator.plan import Plan
from simulator.virtual_io.network import Connection
from simulator.workloads.producer import SimulatedProducer


class Subject(NamedTuple):
    """What a condition tests: a row of the table ``name``, or without a ``key`` a topic filter."""

    name: str
    key: str | None = None


SEATS = (Subject("seat.1"), Subject("seat.2"))
ROWS = (Subject(TABLES[0], KEYS[0]), Subject(TABLES[0], KEYS[-1]), Subject(TABLES[1], KEYS[0]))
FILTERS = tuple(map(Subject, ("seat.*", "orders.>", "*.us", "audit")))
RACE_SHARE, RARE_RACE_SHARE = 0.3, 0.8
"""The shares of proposals that writers race with: of batches, and of transactions and other commands with messages."""
STRIKE_SHARE = 0.05
"""The share of proposals after which the leader is killed, once in a run with faults."""


def read_conditions(cluster: Cluster, subjects: Sequence[Subject], rng: random.Random) -> list[Condition]:
    """Conditions that are true of what some node has applied."""
    machines = [node.core.applier.machine for node in cluster.nodes.values() if node.alive and not node.installing]
    machine = rng.choice(machines) if machines else None
    messages = cluster.committed_log.messages[: machine.last_seq if machine else 0]
    era = machine.lineage[-1].id if machine and machine.lineage else None

    def seq_of(subject: Subject) -> int:
        if subject.key is not None:
            return row_seq(messages, subject.name, subject.key)
        if rng.random() < 0.6:
            return len(messages)
        matches = matcher([subject.name])
        return next((one.seq for one in reversed(messages) if matches(one.topic)), 0)

    return [Condition(subject.name, subject.key, seq_of(subject), era) for subject in subjects]


def with_guess(condition: Condition, rng: random.Random) -> Condition:
    """A condition that may be false at first, and true for a later copy of its batch."""
    seq = condition.seq + rng.randint(1, 8) if condition.key is None else 0
    return condition._replace(seq=seq, era=None)


class ConditionalWriter(SimulatedProducer):
    """Mixes batches with and without conditions. After healing, it goes on until one with conditions is stored."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, name)
        self._calls: dict[SentBatch, ConditionalCall] = {}
        self._pipeline = Sequencer(new_id=lambda: self._rng.randbytes(16), conditions_of=self._encoded_conditions)
        self._last_attempt: SentBatch | None = None
        self._has_finished = False

    @property
    def done(self) -> bool:
        return self._has_finished and self.settled == self.made

    def start(self) -> None:
        super().start()
        self._finish()

    def race(self, subject: Subject) -> None:
        """Sends one more batch at once, with a condition on ``subject``."""
        if self._welcome and not self.closing:
            self._push(self._batch([self._rng.choice(SEATS + ROWS)], [subject]))

    def race_at(self, leader: Node, subject: Subject) -> None:
        """Like `race`, as a new client that finds ``leader`` at once, and does not wait for its answer."""
        name = f"{self.name}/{self._env.scheduler.steps}"
        run = b"".join(encode_in_parts(SEATS[0].name, [name.encode()]))
        batch = SentBatch(name, 0, (run,), ((SEATS[0].name, name.encode()),))
        self._cluster.committed_log.sent(batch)
        call = self._cluster.conditions.begins(batch, read_conditions(self._cluster, [subject], self._rng))
        conditions = encode_conditions(call.conditions)
        self._send_unheard(leader, encode_batch(self._rng.randbytes(16), 1, [run], conditions=conditions))

    def _send_unheard(self, node: Node, encoded: bytes) -> None:
        connection = Connection(self._cluster.network, self.name, node.name, lambda _: None, lambda: None)
        connection.to_node((0, Hello(client=self.name)))
        connection.to_node((1, Publish(encoded)))
        self._env.scheduler.after(3 * self._plan.link_s[1], connection.close)

    def _finish(self) -> None:
        if self._has_finished:
            return
        if self.closing and self.settled == self.made:
            subject = self._rng.choice(SEATS + ROWS)
            self._last_attempt = self._batch([subject], [subject])
            self._push(self._last_attempt)
        self._env.scheduler.after(self._scale * self._rng.uniform(0.05, 0.3), self._finish)

    def _push(self, batch: SentBatch) -> None:
        self._pipeline.push(batch)
        self.made, self._extra = self.made + 1, self._extra + 1
        self._send()

    # ---------------------------------------------------------------------------------------------------- batches
    def _new_batch(self) -> SentBatch:
        rng = self._rng
        usual = Subject(rng.choice(self.topics))
        written = rng.sample((*SEATS, *ROWS, usual), rng.choice((1, 1, 2)))
        if rng.random() < 0.2:
            return self._batch(written, [])
        if self._calls and rng.random() < 0.2:  # retention or a restore may have overtaken what it read long ago
            batch, earlier = self._batch(written, []), rng.choice(list(self._calls.values())[-12:])
            self._calls[batch] = self._cluster.conditions.begins(batch, earlier.conditions[:1], earlier.read_in)
            return batch
        tested = written + rng.sample((*ROWS, *FILTERS, usual), rng.choice((0, 0, 1, 2)))
        return self._batch(written, rng.sample(tested, len(tested)), guesses=rng.random() < 0.2)

    def _batch(self, written: Sequence[Subject], tested: Sequence[Subject], *, guesses: bool = False) -> SentBatch:
        runs, tokens = [], []
        for subject in written:
            payload = b"%s:%d:%d" % (self.name.encode(), self.made, len(tokens))
            topic = subject.name if subject.key is None else table_topic(subject.name)
            keys = None if subject.key is None else [subject.key.encode()]
            if keys and self._rng.random() < 0.35:
                runs.append(b"".join(encode_in_parts(topic, [b""], keys, [{IDENTITY_HEADER: payload.decode()}])))
            else:
                runs.append(b"".join(encode_in_parts(topic, [payload], keys)))
            tokens.append((topic, payload))
        batch = SentBatch(self.name, self.made, tuple(runs), tuple(tokens))
        self._cluster.committed_log.sent(batch)
        self._batches.append(batch)
        if conditions := read_conditions(self._cluster, tested, self._rng):
            if guesses:
                conditions[0] = with_guess(conditions[0], self._rng)
            self._calls[batch] = self._cluster.conditions.begins(batch, conditions)
        return batch

    def _encoded_conditions(self, batch: SentBatch) -> bytes:
        return encode_conditions(self._calls[batch].conditions) if batch in self._calls else b""

    # ---------------------------------------------------------------------------------------------------- answers
    def _failed(self, inflight: InflightBatch[SentBatch], answer: Error) -> None:
        if isinstance(answer.exception(), Conflict | UnverifiableCondition) and self._rng.random() < 0.4:
            delay_s = self._scale * self._rng.choice((0.01, 0.3, 1.0))
            self._env.scheduler.after(delay_s, self._send_late_copy, inflight.encoded, self._history)
        super()._failed(inflight, answer)

    def _send_late_copy(self, encoded: bytes, history: int) -> None:
        """Stands for a copy of a refused batch that was delayed on an old connection, which nobody reads any more."""
        leaders = [node for node in self._cluster.nodes.values() if node.alive and node.core.replica.leads]
        if leaders and history == self._cluster.committed_log.history and not self._env.healed:
            self._env.count("late copy of a refused batch")
            self._send_unheard(leaders[-1], encoded)

    def _settle(self, batch: SentBatch, result: Stored | LanyingError) -> None:
        if isinstance(result, Conflict | UnverifiableCondition):
            self._cluster.conditions.refused(self._calls[batch], result)
        elif isinstance(result, BadBatch):
            detail = f"batch {batch.ordinal} of {self.name} is valid, and is answered with {result!r}"
            raise Violation("a refusal is justified", detail, ("client", self.name))
        super()._settle(batch, result)
        if batch is self._last_attempt:
            self._has_finished = isinstance(result, Stored)


class Races:
    """Has ``writers`` test what a leader has just proposed to write, or has found unapplied in its log."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, writers: Sequence[ConditionalWriter]) -> None:
        self._nodes = cluster.nodes
        self._env = cluster.env
        self._nemesis = nemesis
        self._writers = writers
        self._may_strike = bool(cluster.env.plan.rates)
        self._term = 0
        self._left = {True: cluster.env.plan.batches, False: 8}  # by whether the command is a plain batch
        self._seen: object = None

    def begin(self) -> None:
        for node in self._nodes.values():
            node.on_append = self._appends

    def _appends(self, leader: Node) -> None:
        if self._env.healed:
            return
        if leader.core.replica.engine.term != self._term:
            self._term = leader.core.replica.engine.term
            self._race_inherited(leader)
        pending = list(leader.core.batcher.pending())
        if pending and pending[-1][2] is not self._seen:
            kind, body, self._seen = pending[-1]
            self._race_proposed(kind, body)
            if self._may_strike and self._env.rng.random() < STRIKE_SHARE:
                self._may_strike = False
                self._env.scheduler.after(self._env.plan.link_s[1], self._nemesis.strike, leader)

    def _race_inherited(self, leader: Node) -> None:
        journal, applied = leader.core.replica.journal, leader.core.applier.machine.applied
        for index in range(max(applied + 1, journal.last_index - 2), journal.last_index):
            if index in leader.disk.damaged:
                continue
            command = journal.entry(index).command
            for batch in [batch for *_, batch in parse_entry(command).commands if batch and batch[2]][:2]:
                topic, _, start, stop = batch[2][0]
                self._env.count("race with an inherited entry")
                subject = self._subject(topic, command[start:stop])
                self._env.scheduler.after(0.0, self._writers[0].race_at, leader, subject)

    def _race_proposed(self, kind: int, body: bytes) -> None:
        rng = self._env.rng
        batch, is_plain = batch_of(kind, body), kind == KIND_BATCH
        if batch and batch[2] and self._left[is_plain] and rng.random() < (RACE_SHARE if is_plain else RARE_RACE_SHARE):
            self._left[is_plain] -= 1
            topic, *_, start, stop = rng.choice(batch[2])
            self._env.scheduler.after(0.0, rng.choice(self._writers).race, self._subject(topic, body[start:stop]))

    def _subject(self, topic: str, run: bytes) -> Subject:
        rng = self._env.rng
        if (table := table_of(topic)) in TABLES:
            key = rng.choice(decode_run(run, first_seq=1, timestamp=1)).key
            assert table is not None and key is not None
            return Subject(table, key.decode())
        first, dot, _ = topic.partition(".")
        return Subject(f"{first}.>" if dot and rng.random() < 0.4 else topic)


def small_limits(plan: Plan) -> list[tuple[object, str, object]]:
    """With these, a batch of three conditions needs reads and rounds like one of hundreds."""
    if not plan.slow_conditions:
        return []
    inline = [(module, "INLINE_KEYS_MAX", 0) for module in (check, table_reader)]
    return [*inline, (check, "CALL_WORK_MAX", 6 * check.CONDITION_WORK), (gate, "ROUND_WORK_MAX", check.CONDITION_WORK)]
