"""A group's dispatcher against what its users are promised, whatever its workers, its log and its leaders do.

A leader may change at any step. Words of members that no entry has applied are then lost. So the rules hold:

| rule | for |
|---|---|
| a message is handed out only while the applied state wants it | all groups |
| no two workers have the same message | all groups |
| no two workers have messages of the same lane | groups that keep an order |
| a lane's messages come in order, and none before those ahead of it are settled | the same |
| in the end everything is confirmed, or a dead letter | all groups |
| what a worker without a connection has fetched is its own until its time is up, whoever leads | all groups |
| a dead letter that is delivered again is a message like any other, but has no place in its lane | all groups |
"""

from __future__ import annotations

import random
from bisect import bisect_right
from collections import Counter
from dataclasses import dataclass, field, replace
from operator import attrgetter

import pytest
from support.encoded_runs import OutgoingMessage, encode_run
from support.samples import sample_size

from lanyinglog.errors import Busy, Lost
from lanyinglog.format import decoded_run
from lanyinglog.format.batch import decode_run
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.topics import matcher
from lanyinglog.groups.delivery import backlog, keyed_queue, ready_queue
from lanyinglog.groups.delivery.backlog import ReadRequest
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.pending_acks import FLUSH_SKIPPED_S, DeadLetter
from lanyinglog.groups.delivery.ready_queue import LoadedRun, LoadedStretch
from lanyinglog.groups.delivery.stretch import Stretch
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.groups import Groups, Settlement, encode_change, encode_settlements
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.wire.fetch import MARK_MAX, MARK_MIN, Finished
from lanyinglog.wire.groups import AckKind, AckRange

KEYS = (b"a", b"b", None)
LETTERS = "$dead.g"
RUNS = sample_size(50)
ABSENT_S = 3.0
TIMEOUT_S = 60


@dataclass
class Worker:
    """A worker's own view: what it has, in order of arrival."""

    id: str
    member: Member | None = None
    has: dict[int, bytes | None] = field(default_factory=dict)  # seq -> key
    said: list[AckRange] = field(default_factory=list)  # not confirmed
    away_since: float = 0.0


@dataclass
class HttpWorker(Worker):
    """A worker without a connection, which has what one request has fetched. Its time is up at ``until_ns``. It has
    said something of ``unsure`` messages, and heard no answer."""

    mark: int = 0
    until_ns: int = 0
    unsure: set[int] = field(default_factory=set)


def stretch_of(found: list[LoadedRun]) -> LoadedStretch:
    singles = [
        (seq, one.timestamp + at, one.run.extract(at, at + 1), one.run.key(at), one.run.size(at, at + 1))
        for one in found
        for at, seq in enumerate(one.seqs)
    ]
    return LoadedStretch(Stretch(singles), *singles[0][:2])


class GroupSimulation:
    """One random life of a group. ``steps`` tells a person what happened."""

    def __init__(self, mode: Mode, seed: int, *, max_deliver: int | None = None) -> None:
        self.mode, self.random, self.steps = mode, random.Random(seed), list[str]()
        self.now, self.credit = 100.0, self.random.choice((1, 2, 8))
        max_deliver = self.random.choice((0, 2)) if max_deliver is None else max_deliver
        self.log: list[LoadedRun] = []
        self.joins_runs = seed % 3 == 2
        self.first_seq, self.last_seq = 1, 0
        self.groups = Groups()
        self.entry = 1
        options = {"filters": ["orders"], "mode": self.mode, "ack_timeout_s": TIMEOUT_S, "max_deliver": max_deliver}
        self.groups.change(encode_change("create", "g", options, 1), self.moment())
        self.group = self.groups.table["g"]
        self.workers = [Worker(f"w{number}") for number in range(3)]
        self.visitors: list[HttpWorker] = []
        self.dead: set[int] = set()
        self.born = 3
        self.letters: set[int] = set()
        self.skew_ns = 0
        self.lead()
        for place in range(3):
            self.join(place, False)

    def moment(self) -> ApplyContext:
        self.entry += 1
        return ApplyContext(self.entry, self.last_seq, TopicTable(), Producers(), self.entry)

    def lead(self) -> None:
        self.page: tuple[ReadRequest, list[LoadedRun], int] | None = None
        self.dispatcher = Dispatcher(
            "g", self.group, last_seq=self.last_seq, claims_until=self.now + ABSENT_S, absent_s=ABSENT_S
        )

    # ------------------------------------------------------------------------------------------------------ the log
    def publish(self, topic: str, keys: list[bytes | None]) -> None:
        run = encode_run(topic, [OutgoingMessage(b"x", key) for key in keys])
        self.log.append(LoadedRun(DecodedRun(run), self.last_seq + 1, 1_000))
        self.last_seq += len(keys)
        self.feed(1)

    def read(self, reading: ReadRequest, runs: int) -> tuple[list[LoadedRun], int]:
        """A page of at most so many runs."""
        matches = matcher(reading.filters)
        found, through = [], reading.after
        for one in self.log:
            if one.first_seq + one.run.count - 1 <= reading.after:
                continue
            if len(found) == runs:
                return found, through
            if matches(one.run.topic):
                found.append(one)
            through = one.first_seq + one.run.count - 1
        return found, self.last_seq

    def feed(self, runs: int) -> None:
        self.begin_to_read(runs)
        self.end_reading()

    def begin_to_read(self, runs: int) -> None:
        """The disk takes its time. Anything may happen until `end_reading`."""
        self.end_reading()
        reading = self.dispatcher.reading.next_reading(self.last_seq)
        if reading is not None and reading.after + 1 < self.first_seq:
            self.dispatcher.reading.trimmed(self.first_seq)
        elif reading is not None:
            found, through = self.read(reading, runs)
            self.page = reading, [stretch_of(found)] if found and self.joins_runs else found, through

    def end_reading(self) -> None:
        page, self.page = self.page, None
        if page is not None:
            self.dispatcher.reading.supply(*page)

    def trim(self, messages: int) -> None:
        """The log removes its oldest messages, whoever has them."""
        self.first_seq = min(self.first_seq + messages, self.last_seq + 1)

    # -------------------------------------------------------------------------------------------------------- workers
    def join(self, place: int, forgets: bool) -> None:
        """A worker comes, perhaps again. With ``forgets`` it is a new process, which has another id."""
        worker = self.workers[place]
        if worker.member is not None and worker.member.gone_at is None:
            return
        if forgets:
            self.born += 1
            worker.id, worker.has, worker.said = f"w{self.born}", {}, []
        claims = RangeSet((seq, seq + 1) for seq in worker.has)
        for ending in worker.said:
            claims.add(ending.start, ending.stop)
        worker.member, lost = self.dispatcher.membership.join(
            worker.id, self.credit, 1 << 20, claims, self.last_seq, self.now
        )
        assert all(seq in claims for seq in worker.member.held), "it is said to have what never reached it"
        gone, worker.has = dict(worker.has), {seq: key for seq, key in worker.has.items() if seq not in lost}
        for ending in worker.said:
            self.dispatcher.acknowledgements.settle(worker.member, [ending], self.now, self.wall_ns)
        for seq in gone.keys() - worker.has.keys():  # what is in its lane goes back, too
            for other in [one for one in worker.has if self.same_lane(self.key_of(seq), self.key_of(one))]:
                self.end(worker, other, AckKind.RELEASE)

    def leave(self, place: int, goodbye: bool) -> None:
        worker = self.workers[place]
        if worker.member is not None and worker.member.gone_at is None:
            self.dispatcher.membership.leave(worker.member, self.now, goodbye=goodbye)
            worker.away_since = self.now
            if goodbye:
                worker.has, worker.said = {}, []

    def lose_the_connection(self, place: int, forgets: bool) -> None:
        """The last messages may have been lost with it."""
        worker = self.workers[place]
        self.leave(place, False)
        worker.has = {seq: worker.has[seq] for seq in sorted(worker.has)[: self.random.randint(0, 9)]}
        self.join(place, forgets)

    def work_alone(self, credit: int) -> None:
        """Only the first worker stays, so that no message is kept for the free slots of the others."""
        self.credit = credit
        for place in range(3):
            self.leave(place, True)
        self.join(0, True)

    def begin_work(self, *keys: bytes) -> None:
        """For each key, the next worker has a message of it, and wants no other one."""
        self.credit = 1
        for place, key in enumerate(keys):
            self.lose_the_connection(place, True)
            self.publish("orders", [key])
            self.take(place)

    def take(self, place: int) -> None:
        worker = self.workers[place]
        if worker.member is None or worker.member.gone_at is not None:
            return
        for run in self.dispatcher.assignment.take(worker.member, self.now):
            seqs = [seq for start, stop in run.ranges for seq in range(start, stop)]
            for seq, message in zip(seqs, decode_run(run.run, first_seq=1, timestamp=1), strict=True):
                assert self.group.is_open(seq), f"message {seq} is settled"
                assert message.topic in ("orders", LETTERS)
                self.check_lane(worker, seq, message.key)
                worker.has[seq] = message.key
        assert worker.member.open_messages <= self.credit

    def fetch(self, count: int, is_answered: bool) -> None:
        """Somebody without a connection fetches messages. The answer may be lost."""
        visitor = HttpWorker(
            "http", mark=self.random.randint(MARK_MIN, MARK_MAX), until_ns=self.wall_ns + TIMEOUT_S * 10**9
        )
        member = Member("http", count, 1 << 20, fetches=True)
        self.dispatcher.state.roster.add(member)
        runs = self.dispatcher.fetches.fetch(member, visitor.mark, self.now, self.wall_ns)
        self.dispatcher.membership.leave(member, self.now, goodbye=True)
        for run in runs:
            seqs = [seq for start, stop in run.ranges for seq in range(start, stop)]
            for seq, message in zip(seqs, decode_run(run.run, first_seq=1, timestamp=1), strict=True):
                assert self.group.is_open(seq), f"message {seq} is settled"
                assert not any(self.same_lane(message.key, key) for key in visitor.has.values()), "two of one lane"
                self.check_lane(visitor, seq, message.key)
                visitor.has[seq] = message.key
        if is_answered:
            self.commit()
            assert sorted(self.dispatcher.fetches.fetched(visitor.mark)) == sorted(visitor.has)
            self.visitors.append(visitor)

    def finish(self, word: AckKind, is_answered: bool) -> None:
        """It says how its oldest message ended. It hears whether that counts, or nothing."""
        self.visitors = [one for one in self.visitors if one.has]
        if not self.visitors:
            return
        visitor = self.visitors[0]
        seq, member = min(visitor.has), Member("http", 1, 1)
        may_be_lost = self.wall_ns >= visitor.until_ns or seq < self.first_seq or seq in visitor.unsure
        finished = Finished(word, seq, visitor.mark, self.random.choice((None, 10_000)), "why")
        try:
            before = self.dispatcher.fetches.finish(member, [finished], self.now, self.wall_ns)
        except Busy:
            return
        except Lost:
            assert may_be_lost, f"{seq} was taken from it"
            del visitor.has[seq]
            return
        assert may_be_lost or not before
        if not is_answered:
            visitor.unsure.add(seq)
            return
        self.commit()
        if word is AckKind.EXTEND:
            visitor.until_ns = min(visitor.until_ns, self.wall_ns + TIMEOUT_S * 10**9)  # that of the others
        else:
            del visitor.has[seq]

    def check_lane(self, worker: Worker, seq: int, key: bytes | None) -> None:
        """Nobody else has the message, or another one of its lane, and everything before it in the lane is settled, or
        in the same hands."""
        for other in self.workers:
            is_away = other.member is None or other.member.gone_at is not None
            if other is not worker and not (is_away and self.now - other.away_since >= ABSENT_S):
                assert seq not in other.has, f"{other.id} has {seq} as well"
                held = [one for one in other.has if self.same_lane(key, self.key_of(one))]
                assert not held, f"{other.id} has {held} of the same lane"
        for visitor in self.visitors:
            sure = visitor.has.keys() - visitor.unsure
            held = [one for one in sure if one == seq or self.same_lane(key, self.key_of(one))]
            assert not held or self.wall_ns >= visitor.until_ns, f"somebody has fetched {held}"
        for ahead in range(self.first_seq, 0 if seq in self.letters else seq):
            if (
                self.same_lane(key, self.key_of(ahead))
                and self.group.is_open(ahead)
                and ahead not in self.dead | self.letters
            ):
                assert ahead in worker.has or any(one.start <= ahead < one.stop for one in worker.said), (
                    f"{seq} came before {ahead}"
                )

    def same_lane(self, one: bytes | None, other: bytes | str | None) -> bool:
        if self.mode is Mode.SHARED or other == "others":
            return False
        return self.mode is Mode.EXCLUSIVE or (one is not None and one == other)

    def key_of(self, seq: int) -> bytes | str | None:
        one = self.log[bisect_right(self.log, seq, key=attrgetter("first_seq")) - 1]
        assert one.first_seq <= seq < one.first_seq + one.run.count
        return "others" if one.run.topic == "others" else one.run.key(seq - one.first_seq)

    def say(self, place: int, word: AckKind, count: int) -> None:
        """As the client library does: in order, and after a failure it gives back what follows in the lane."""
        worker = self.workers[place]
        if worker.member is None or worker.member.gone_at is not None:
            return
        for seq in sorted(worker.has)[:count]:
            if seq not in worker.has:
                continue
            self.end(worker, seq, word)
            if word in (AckKind.RELEASE, AckKind.FAIL, AckKind.REJECT):
                for behind in sorted(worker.has):
                    if self.same_lane(self.key_of(seq), self.key_of(behind)):
                        self.end(worker, behind, AckKind.RELEASE)

    def end(self, worker: Worker, seq: int, word: AckKind) -> None:
        assert worker.member is not None
        delay_ms = self.random.choice((None, 10_000)) if word is AckKind.FAIL else None
        ending = AckRange(word, seq, seq + 1, delay_ms, "why")
        lost = self.dispatcher.acknowledgements.settle(worker.member, [ending], self.now, self.wall_ns)
        if word is not AckKind.EXTEND:
            del worker.has[seq]
        if word in (AckKind.ACK, AckKind.FAIL, AckKind.REJECT) and not lost:
            worker.said.append(ending)

    # --------------------------------------------------------------------------------------------------------- commits
    def commit(self) -> None:
        """An entry with everything that was said until now, and one for each dead letter."""
        settlement = self.dispatcher.acknowledgements.propose(self.now)
        if settlement is not None:
            said = {worker.id: list(worker.said) for worker in self.workers}
            self.apply(settlement)
            self.dispatcher.acknowledgements.applied()
            for worker in self.workers:
                worker.said = [one for one in worker.said if one not in said[worker.id]]
        dead_letters, self.dispatcher.acknowledgements.dead_letters = self.dispatcher.acknowledgements.dead_letters, []
        for dead_letter in dead_letters:
            self.bury(dead_letter)

    def bury(self, dead_letter: DeadLetter) -> None:
        condition = [("g", self.group.number, dead_letter.seq)]
        if self.groups.verdict(condition) is None:
            self.last_seq += 1
            letter = encode_run(LETTERS, [OutgoingMessage(b"x", self.key_of(dead_letter.seq))])
            self.log.append(LoadedRun(DecodedRun(letter), self.last_seq, 1_000))
            self.groups.take(condition, self.last_seq)
            self.dead.add(dead_letter.seq)
            self.letters.add(self.last_seq)
        self.dispatcher.acknowledgements.dead_lettered(dead_letter)

    def redrive(self) -> None:
        """Somebody has all dead letters delivered again."""
        self.groups.change(encode_change("redrive", "g", 0, self.last_seq + 1), self.moment())

    def apply(self, settlement: Settlement) -> None:
        self.groups.settle(encode_settlements([settlement]), self.moment())

    def change_leader(self) -> None:
        """Members lose their connections, and what was not committed may be forgotten."""
        for worker in self.workers:
            if worker.member is not None:
                worker.member, worker.away_since = None, self.now
        self.lead()

    def follow_the_leader(self) -> None:
        """All workers come back soon after a change."""
        self.change_leader()
        for place in range(3):
            self.join(place, False)

    def change_leader_behind_a_failure(self, place: int) -> None:
        """The next leader must not go on in a lane whose first message waits to be tried again."""
        self.say(place, AckKind.FAIL, 1)
        self.commit()
        self.follow_the_leader()
        self.wait(ABSENT_S)
        for _ in range(3):
            self.feed(3)
        self.take(place)

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.dispatcher.tick(self.now, self.wall_ns)
        for place, worker in enumerate(self.workers):
            if worker.member is not None:
                if self.dispatcher.state.members.get(worker.id) is not worker.member:
                    worker.member.gone_at, worker.has, worker.said = self.now, {}, []
                worker.has = {seq: key for seq, key in worker.has.items() if seq in worker.member.held}
                if worker.member.fence.must_rejoin and worker.member.gone_at is None:
                    self.leave(place, False)
                    self.join(place, False)

    @property
    def wall_ns(self) -> int:
        return int(self.now * 1e9) + self.skew_ns

    def end_well(self) -> None:
        """Everybody behaves from now on, and in the end there is nothing left."""
        orders = {seq for seq in range(1, self.last_seq + 1) if self.key_of(seq) != "others"} - self.letters
        for _ in range(40 + 4 * len(orders)):
            self.wait(TIMEOUT_S)
            for place in range(3):
                self.join(place, False)
                for _ in range(3):
                    self.feed(3)
                self.take(place)
                self.say(place, AckKind.ACK, 99)
                self.commit()
            if not any(self.group.is_open(seq) for seq in orders | self.group.failed.keys()):
                break
        left = [seq for seq in orders | self.group.failed.keys() if self.group.is_open(seq)]
        assert not left, f"nobody gets {left}"

    def live(self, steps: int) -> None:
        """Does random things."""
        pick, place = self.random.choice, lambda: self.random.randrange(3)
        for _ in range(steps):
            what, arguments = pick(
                [
                    (
                        self.publish,
                        (pick(("orders", "others")), self.random.choices(KEYS, k=pick((1, 2, 5)))),
                    ),
                    (pick((self.feed, self.begin_to_read)), (self.random.randint(1, 3),)),
                    (self.join, (place(), pick((False, True)))),
                    (self.leave, (place(), pick((False, True)))),
                    (self.lose_the_connection, (place(), pick((False, True)))),
                    *[(self.take, (one,)) for one in range(3)],
                    *[
                        (self.say, (place(), word, self.random.randint(1, 4)))
                        for word in (AckKind.ACK, pick(list(AckKind)))
                    ],
                    (self.fetch, (self.random.randint(1, 4), pick((True, True, False)))),
                    (self.finish, (pick((AckKind.ACK, pick(list(AckKind)))), pick((True, True, False)))),
                    (self.commit, ()),
                    (self.redrive, ()),
                    (self.trim, (pick((0, 0, 0, 3)),)),
                    (self.change_leader_behind_a_failure, (place(),)),
                    (pick((self.change_leader, self.follow_the_leader, self.commit)), ()),
                    (self.wait, (pick((0.1, 0.1, ABSENT_S, TIMEOUT_S)),)),
                ]
            )
            self.steps.append(f"{what.__name__}{arguments}")
            what(*arguments)


@pytest.mark.parametrize("mode", Mode)
@pytest.mark.parametrize("is_tight", [False, True], ids=["usual limits", "tight limits"])
def test_whatever_happens(mode: Mode, is_tight: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """With tight limits, many messages wait for one that is still to be read, which must not block the group."""
    for _ in range(RUNS):
        seed = random.randrange(1 << 32)
        if is_tight:
            for module in (ready_queue, keyed_queue):
                monkeypatch.setattr(module, "READY_MAX", 3)
                monkeypatch.setattr(module, "BYTES_MAX", (1, 1 << 20)[seed % 2])
            monkeypatch.setattr(keyed_queue, "WAITING_MAX", 6)
            monkeypatch.setattr(backlog, "FAILED_MAX", (1, 2, 99)[seed % 3])
            monkeypatch.setattr(decoded_run, "SHARED_BYTES_MAX", 0)
        sim = GroupSimulation(mode, seed)
        try:
            sim.live(80)
            sim.end_well()
        except Exception as error:
            raise AssertionError(f"GroupSimulation({mode!r}, {seed}): {error}: " + "; ".join(sim.steps)) from error


def test_a_message_that_kills_its_workers_is_found_out_and_its_neighbours_are_spared() -> None:
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.credit, poison = 8, 2
    sim.lose_the_connection(0, True)
    sim.publish("orders", [None] * 4)
    for _ in range(9):
        for place, worker in enumerate(sim.workers):
            sim.join(place, True)
            sim.feed(1)
            sim.take(place)
            if poison in worker.has:
                sim.leave(place, False)
                sim.wait(ABSENT_S)
            else:
                sim.say(place, AckKind.ACK, 9)
            sim.commit()
    assert sim.dead == {poison}
    assert sim.group.acked == 3


def test_a_worker_that_is_slow_to_reconnect_makes_no_message_a_suspect() -> None:
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.credit = 8
    for place in range(3):
        sim.leave(place, True)
    sim.publish("orders", [None] * 4)
    for attempt in range(9):
        sim.join(0, not attempt)
        sim.feed(1)
        sim.take(0)
        assert len(sim.dispatcher.state.members[sim.workers[0].id].held) == 4
        sim.leave(0, False)
        sim.wait(ABSENT_S)
        sim.commit()
    assert not sim.dead


@pytest.mark.parametrize("mode", Mode)
def test_a_group_whose_workers_have_left_keeps_no_messages_in_memory(mode: Mode) -> None:
    """There may be thousands of such groups, and each had read some MiB ahead."""
    sim = GroupSimulation(mode, 1)
    sim.publish("orders", [None] * 9)
    sim.take(0)
    for place in range(3):
        sim.leave(place, True)
    assert sim.dispatcher.state.ready + sim.dispatcher.state.queue.waiting
    sim.wait(0.1)
    assert sim.dispatcher.is_needed
    assert not sim.dispatcher.state.ready + sim.dispatcher.state.queue.waiting


def test_a_reconnected_worker_with_a_dead_letter_has_it_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """It counted twice, so each such worker could have one message less from then on, and in the end none."""
    monkeypatch.setattr(ready_queue, "READY_MAX", 3)
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.credit = 8
    for place in range(3):
        sim.leave(place, True)
    sim.join(0, True)
    sim.publish("orders", [None])
    sim.take(0)
    sim.say(0, AckKind.REJECT, 1)
    for _ in range(20):
        sim.publish("orders", [None])
    sim.commit()
    sim.redrive()
    sim.wait(0.1)
    sim.feed(1)
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    assert sim.letters <= member.held.keys()
    assert sim.dispatcher.state.backlog.fresh.first < min(sim.letters), "it has not read that far"
    sim.leave(0, False)
    sim.join(0, False)
    assert member.open_messages == len(member.held)


def test_a_worker_learns_after_its_ack_timeout_that_its_message_is_lost() -> None:
    """It was told "confirmed" while the message became a dead letter."""
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.publish("orders", [None])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    sim.now += TIMEOUT_S
    sim.dispatcher.tick(sim.now, sim.wall_ns)
    assert sim.dispatcher.acknowledgements.settle(member, [AckRange(AckKind.ACK, 1, 2)], sim.now, sim.wall_ns) == [
        (1, 2)
    ]
    sim.commit()
    assert sim.dead == {1}


def test_retention_does_not_wait_for_a_group_that_wants_nothing() -> None:
    """It kept up to 65,536 messages of other topics for longer than it should."""
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.group.settings = replace(sim.group.settings, hold=True)
    sim.follow_the_leader()
    for _ in range(2):
        sim.publish("others", [None] * 9)
        sim.wait(FLUSH_SKIPPED_S)
        sim.commit()
        assert sim.group.oldest == sim.last_seq + 1


def test_a_message_that_is_tried_for_ever_never_ends_the_leader() -> None:
    """The pause before the next try doubled each time. After 1,024 failures it was too large for a number."""
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=0)
    sim.publish("orders", [None])
    sim.take(0)
    sim.group.failed[1] = Failure(1_024, 0)
    sim.wait(TIMEOUT_S)
    sim.commit()
    assert sim.group.failed[1].deliveries == 1_025


def test_a_key_does_not_wait_for_a_failed_message_that_was_trimmed() -> None:
    """Found by the simulator (seed 125): the lane waited until the next change of leader."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a", b"a"])
    sim.take(0)
    sim.say(0, AckKind.FAIL, 1)
    sim.commit()
    sim.feed(1)
    sim.take(0)
    assert not sim.workers[0].has
    sim.dispatcher.reading.trimmed(2)
    sim.commit()
    sim.feed(1)
    sim.take(0)
    assert list(sim.workers[0].has) == [2]


@pytest.mark.parametrize("mode", list(Mode))
def test_a_message_that_failed_and_was_purged_since_is_missed(mode: Mode) -> None:
    """The group counted it as failed until something else was confirmed, which may have been never."""
    sim = GroupSimulation(mode, 1, max_deliver=0)
    sim.publish("orders", [None])
    sim.take(0)
    sim.say(0, AckKind.FAIL, 1)
    sim.commit()
    assert sim.group.failed
    sim.log.clear()
    sim.wait(TIMEOUT_S)
    sim.feed(1)
    sim.commit()
    assert not sim.group.failed
    assert sim.group.missed == 1


def test_a_second_try_of_a_transaction_waits_for_the_first_one() -> None:
    """If it was told "lost", its worker would forget a message that is still its own after the first one has failed."""
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.publish("orders", [None])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    lent = sim.dispatcher.acknowledgements.lend(member, [1])
    with pytest.raises(Busy):
        sim.dispatcher.acknowledgements.lend(member, [1])
    sim.dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, done=False)
    assert sim.dispatcher.acknowledgements.lend(member, [1])


def test_a_reconnected_worker_gets_no_message_of_a_key_that_another_worker_holds() -> None:
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 2
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a", b"a"])
    for _ in range(2):  # each time it gets its share
        sim.take(0)
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1, 2]
    sim.say(0, AckKind.RELEASE, 2)
    sim.credit = 1
    sim.lose_the_connection(1, True)
    sim.feed(1)
    sim.take(1)
    assert list(sim.workers[1].has) == [1]
    _, lost = sim.dispatcher.membership.join(member.id, 2, 1 << 20, RangeSet([(2, 3)]), sim.last_seq, sim.now)
    assert 2 in lost


def test_a_key_with_two_holders_delivers_nothing_more() -> None:
    """Found by the fault suite: a worker got 4 and later messages of a key, while another one still had 2 and 3."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"] * 5)
    sim.change_leader()
    for place, claims in enumerate(([2, 3], [1])):
        sim.workers[place].has = dict.fromkeys(claims, b"a")
        sim.join(place, False)
    sim.feed(9)
    sim.wait(ABSENT_S)
    sim.feed(9)
    for place in range(3):
        sim.take(place)
    assert [list(worker.has) for worker in sim.workers] == [[2, 3], [1], []]
    sim.say(0, AckKind.ACK, 2)
    sim.commit()
    for _ in range(2):  # each time it gets its share
        sim.take(1)
    assert list(sim.workers[1].has) == [1, 4, 5]


def test_no_worker_runs_beside_one_whose_messages_were_trimmed_before_their_keys_were_known() -> None:
    """Found by the simulator (seed 171034349): the next leader handed out 2, while 1 was still under way."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 8
    sim.publish("orders", [b"a"])
    sim.take(0)
    assert list(sim.workers[0].has) == [1]
    sim.follow_the_leader()
    sim.trim(1)
    sim.feed(1)
    sim.wait(ABSENT_S)
    sim.publish("orders", [b"a"])
    sim.feed(1)
    sim.take(1)
    assert not sim.workers[1].has
    sim.say(0, AckKind.ACK, 1)
    sim.commit()
    sim.take(1)
    assert list(sim.workers[1].has) == [2]


@pytest.mark.parametrize("has_failed", [False, True], ids=["first try", "second try"])
def test_a_removed_message_stays_its_workers_until_that_had_time_to_come_back(has_failed: bool) -> None:
    """The next message of the same key went to the worker that was back first."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 1
    sim.lose_the_connection(0, True)
    sim.lose_the_connection(1, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    if has_failed:
        sim.say(0, AckKind.FAIL, 1)
        sim.commit()
        sim.wait(TIMEOUT_S)
        sim.feed(1)
        sim.take(0)
    sim.publish("orders", [b"b"])
    sim.take(1)
    assert (list(sim.workers[0].has), list(sim.workers[1].has)) == ([1], [2])
    sim.trim(2)
    sim.change_leader()
    sim.publish("orders", [b"a"])
    sim.join(1, False)
    for _ in range(3):
        sim.feed(3)
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.take(1)  # `check_lane` sees to it that this is no message of the other one's key
    sim.join(0, False)
    sim.say(0, AckKind.ACK, 1)
    sim.commit()
    assert (sim.group.acked, sim.group.missed) == (2, 0)
    sim.end_well()


def test_a_group_does_not_wait_for_a_purged_message_until_that_would_be_tried_again() -> None:
    """After a change of leader it stood still for an hour. Three seconds are enough for a worker to come back."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 1
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1]
    sim.dispatcher.acknowledgements.settle(
        member, [AckRange(AckKind.FAIL, 1, 2, 3_600_000, "why")], sim.now, sim.wall_ns
    )
    sim.commit()
    run = encode_run("others", [OutgoingMessage(b"x", b"a")])
    sim.log[0] = LoadedRun(DecodedRun(run), 1, 1_000)  # no reading finds it any more
    sim.publish("orders", [b"b"])
    sim.change_leader()
    sim.join(0, True)
    sim.feed(3)
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(0)
    assert list(sim.workers[0].has) == [2]


def test_a_worker_that_reconnects_at_the_last_moment_keeps_the_key_of_a_trimmed_message() -> None:
    """The time to come back ended before its message was looked for. Then another worker got the next one."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.begin_work(b"a", b"b")
    assert [list(worker.has) for worker in sim.workers] == [[1], [2], []]
    sim.trim(2)
    sim.change_leader()
    sim.publish("orders", [b"a"])
    sim.join(1, False)
    sim.feed(1)  # it notices what was removed
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.join(0, False)
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(1)
    assert [list(worker.has) for worker in sim.workers] == [[1], [], []]
    sim.end_well()


def test_a_key_does_not_wait_for_a_failed_message_that_was_removed_while_workers_came_back() -> None:
    """Nothing else would have told the group, until the message would have been tried again after an hour."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.begin_work(b"a", b"b")
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1]
    sim.dispatcher.acknowledgements.settle(
        member, [AckRange(AckKind.FAIL, 1, 2, 3_600_000, "why")], sim.now, sim.wall_ns
    )
    sim.commit()
    sim.publish("orders", [b"a"])
    sim.change_leader()
    sim.join(0, True)
    sim.feed(1)  # it finds the key of 1
    sim.trim(2)
    sim.join(1, False)
    sim.feed(1)  # it notices what was removed
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(0)
    assert list(sim.workers[0].has) == [3]


def test_a_hot_key_does_not_starve_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its holder is slow, and more of its messages wait than are read ahead."""
    monkeypatch.setattr(keyed_queue, "READY_MAX", 3)
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 1
    for place in range(2):
        sim.lose_the_connection(place, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    for _ in range(9):
        sim.publish("orders", [b"a"])
    sim.publish("orders", [b"b"])
    sim.take(1)
    assert [list(worker.has) for worker in sim.workers] == [[1], [11], []]


@pytest.mark.parametrize(
    ("mode", "held"),
    [(Mode.KEY_SHARED, [{b"a": 28}, {b"a": 28, b"b": 4}]), (Mode.EXCLUSIVE, [{b"a": 32}] * 2)],
)
def test_a_key_whose_handler_hangs_leaves_credit_for_later_keys(mode: Mode, held: list[dict[bytes, int]]) -> None:
    sim = GroupSimulation(mode, 1)
    sim.work_alone(32)
    for keys, expected in zip(([b"a"] * 200, [b"b"] * 100), held, strict=True):
        sim.publish("orders", [*keys])
        sim.take(0)
        assert Counter(sim.workers[0].has.values()) == expected


@pytest.mark.parametrize("mode", Mode)
def test_large_messages_do_not_fill_the_memory(mode: Mode, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ready_queue, keyed_queue):
        monkeypatch.setattr(module, "BYTES_MAX", 20)
    sim = GroupSimulation(mode, 1)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    for _ in range(9):
        sim.publish("orders", [None])
    read = sim.dispatcher.state.ready
    assert 1 < read < 9
    sim.take(0)
    for _ in range(9):
        sim.feed(1)
    assert sim.dispatcher.reading.next_reading(sim.last_seq) is None
    sim.end_well()


def test_many_failures_among_unread_messages_are_not_read_over_and_over() -> None:
    """Found by the fault suite: after each change of leader, that kept the next one busy until it was replaced."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.work_alone(60)
    sim.publish("orders", [None] * 60)
    while len(sim.workers[0].has) < 60:
        sim.take(0)
    for seq in range(2, 60, 2):
        sim.end(sim.workers[0], seq, AckKind.FAIL)
    sim.commit()
    sim.change_leader()
    sim.join(0, True)
    sim.feed(1)  # it finds the lanes of those that have failed
    sim.wait(TIMEOUT_S)
    asked = 0
    while (reading := sim.dispatcher.reading.next_reading(sim.last_seq)) is not None:
        asked += min(reading.messages, sim.last_seq)
        sim.dispatcher.reading.supply(reading, *sim.read(reading, 9))
    assert sim.dispatcher.state.ready == 60
    assert asked < 2 * 60


@pytest.mark.parametrize(("is_replaced", "is_brief"), [(False, False), (True, False), (False, True)])
def test_a_leader_whose_clock_was_weeks_ahead_delays_no_retry_by_weeks(is_replaced: bool, is_brief: bool) -> None:
    """Found by the fault suite: a message that had failed meanwhile, and all behind it, would have waited for weeks."""
    sim = GroupSimulation(Mode.EXCLUSIVE, 1, max_deliver=0)
    sim.lose_the_connection(0, True)
    sim.publish("orders", [None])
    sim.take(0)
    true_time, sim.skew_ns = sim.wall_ns, 10**15
    assert sim.wall_ns > true_time
    sim.say(0, AckKind.FAIL, 1)
    if is_brief:  # it is right again before the failure is committed
        sim.skew_ns = 0
    sim.commit()
    sim.wait(0.1)
    sim.skew_ns = 0
    if is_replaced:
        sim.follow_the_leader()
        sim.feed(1)
    sim.wait(ABSENT_S)
    sim.wait(20)
    sim.feed(1)
    sim.take(0)
    assert list(sim.workers[0].has) == [1]


def test_a_dead_letter_waits_while_a_later_message_of_its_key_is_fetched() -> None:
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    sim.say(0, AckKind.REJECT, 1)
    sim.commit()
    sim.publish("orders", [b"a"])
    sim.fetch(1, True)
    assert [list(visitor.has) for visitor in sim.visitors] == [[3]]
    sim.redrive()
    for expected in ([], [2]):
        sim.wait(0.1)
        sim.feed(3)
        sim.take(0)
        assert list(sim.workers[0].has) == expected
        sim.finish(AckKind.ACK, True)


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("ends_beside_an_entry", [False, True])
def test_an_ack_beside_a_transaction_of_unknown_outcome_is_confirmed_only_as_far_as_it_holds(
    is_committed: bool, ends_beside_an_entry: bool
) -> None:
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.credit = 2
    for place in (1, 2):
        sim.leave(place, True)
    sim.lose_the_connection(0, True)
    sim.publish("orders", [None, None])
    sim.take(0)
    dispatcher, member = sim.dispatcher, sim.workers[0].member
    lent = dispatcher.acknowledgements.lend(member, [1])
    dispatcher.acknowledgements.receive(member, 1, [AckRange(AckKind.ACK, 1, 3)], sim.now, sim.wall_ns)
    settlement = dispatcher.acknowledgements.propose(sim.now)
    if ends_beside_an_entry:
        dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, done=is_committed)
    sim.apply(settlement)
    dispatcher.acknowledgements.applied()
    if not ends_beside_an_entry:
        assert not dispatcher.state.acks.take_confirmed()
        dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, done=is_committed)
    if not is_committed:
        assert not dispatcher.state.acks.take_confirmed()
        sim.commit()
        assert not sim.group.is_open(1)
    assert dispatcher.state.acks.take_confirmed() == {member: 1}
    assert list(member.fence.confirmed(1)) == ([(1, 2)] if is_committed else [])
