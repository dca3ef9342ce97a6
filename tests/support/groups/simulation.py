"""Random histories of one consumer group."""

from __future__ import annotations

import random
from bisect import bisect_right
from dataclasses import dataclass, field
from operator import attrgetter

from lanyinglog.errors import Busy, Lost
from lanyinglog.format.batch import decode_run
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import Mode
from lanyinglog.format.mixed_run import messages_of
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.topics import matcher
from lanyinglog.groups.delivery.backlog import ReadRequest
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.pending_acks import DeadLetter
from lanyinglog.groups.delivery.ready_queue import LoadedRun, LoadedStretch
from lanyinglog.groups.delivery.stretch import Stretch
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Groups, Settlement, encode_change, encode_settlements
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.wire.fetch import MARK_MAX, MARK_MIN, Finished
from lanyinglog.wire.groups import AckKind, AckRange
from support.encoded_runs import OutgoingMessage, encode_run

KEYS = (b"a", b"b", None)
LETTERS = "$dead.g"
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
    messages = []
    for loaded in found:
        messages += messages_of(loaded.run.extract(0, loaded.run.count), loaded.first_seq, loaded.timestamp)
    return LoadedStretch(Stretch(messages), found[0].first_seq, found[0].timestamp)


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
        return ApplyContext(self.entry, self.last_seq, TopicTable(), Producers(), self.entry, FeatureLevel.KNOWN)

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
        if worker.member is not None and worker.member.is_connected:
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
        if worker.member is not None and worker.member.is_connected:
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
        if worker.member is None or not worker.member.is_connected:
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
            is_away = other.member is None or not other.member.is_connected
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
        if worker.member is None or not worker.member.is_connected:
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
            self.commit_dead_letter(dead_letter)

    def commit_dead_letter(self, dead_letter: DeadLetter) -> None:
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
                    worker.member.disconnect(self.now)
                    worker.has, worker.said = {}, []
                worker.has = {seq: key for seq, key in worker.has.items() if seq in worker.member.held}
                if worker.member.is_evicted:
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
