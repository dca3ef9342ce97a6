"""Random histories of workers and their leader, frame by frame."""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from lanyinglog.client.consumer.demand import Demand
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker_protocol import WorkerProtocol
from lanyinglog.errors import Lost
from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.member import Delivery, Member
from lanyinglog.groups.delivery.pending_acks import DeadLetter
from lanyinglog.machine.groups import Settlement
from lanyinglog.wire.groups import AckKind, Begin, Deliver, Settle, Settled, Want, Working
from support.groups.simulation import GroupSimulation

STEP_S, TRIP_S = 0.02, 0.06
BUSY_S = 25.0
BEGIN_MS = 125
CONNECT_S = 0.3
KEYS = (b"a", b"b", b"c", None)
REJOIN = "join again"
SLOTS = 3


@dataclass
class Transaction:
    """The request, and with ``is_lost`` its reply."""

    job: Job
    is_lost: bool | None = None
    is_refused: bool = False


@dataclass
class Link:
    """A connection. Everything arrives later, in order. But a reply may overtake the last push."""

    to_leader: deque[tuple[float, Any]] = field(default_factory=deque)
    to_worker: deque[tuple[float, Any]] = field(default_factory=deque)
    member: Member | None = None
    is_joined: bool = False


class Process:
    """One worker. It notes the messages that it knows to be confirmed."""

    def __init__(self, sim: ProtocolSimulation, name: str) -> None:
        self.sim, self.name = sim, name
        self.inflight = InflightJobs(self)
        self.demand = Demand(sim.credit)
        self.protocol = WorkerProtocol(self.inflight, self.demand)
        self.link: Link | None = None
        self.asked_at = 0.0
        self.still_until = self.dials_at = 0.0
        self.doing: list[tuple[float, Job]] = []
        self.acked: list[tuple[int, Job]] = []
        self.rejected: list[tuple[int, Job]] = []
        self.transactions: dict[Job, Link | None] = {}  # where each was sent

    def end(self, job: Job, word: AckKind, reason: str = "", delay_ms: int | None = None) -> None:
        self.sim.failures[job.seq] += word is AckKind.FAIL
        self.inflight.end(job, word, reason, delay_ms)

    def step(self, now: float) -> None:
        """Receives, works and speaks, if the process runs."""
        if now < self.still_until:
            return
        if self.link is None:
            if now >= self.dials_at:
                self.link, self.asked_at = Link(), now
                self.sim.send(self.link.to_leader, (self, self.inflight.claims(), self.inflight.weak_claims()))
            return
        is_reading = self.sim.random.random() < 0.8  # handlers may run before the socket is read
        for message in self.sim.arrived(self.link.to_worker) if is_reading else ():
            if message is REJOIN:
                self.sim.hang_up(self)
                return
            if isinstance(message, Working):
                self.protocol.joined(message, self.asked_at, now)
                self.link.is_joined = True
            elif isinstance(message, Transaction):
                if message.job in self.transactions and message.is_refused:
                    self.give_up_transaction(message.job)
                elif message.job in self.transactions:
                    self.end_transaction(message.job, is_lost=bool(message.is_lost))
            else:
                self.protocol.receive(message, self.free_slots, now)
        self.work(now)
        if self.link.member is not None and self.link.is_joined:
            while frames := self.protocol.take_frames(self.free_slots, now):
                for frame in frames:
                    self.sim.send(self.link.to_leader, frame)
                self.protocol.written()
                self.work(now)
            for job in [job for job, link in self.transactions.items() if link is not self.link]:
                self.transactions[job] = self.link
                if job.lost:
                    self.end_transaction(job, is_lost=True)
                else:
                    self.sim.send(self.link.to_leader, Transaction(job))
            for job in list(self.transactions):
                if self.sim.random.random() < self.sim.late_share / 3:
                    self.give_up_transaction(job)

    @property
    def free_slots(self) -> int:
        return SLOTS - len(self.doing) - len(self.transactions)

    def give_up_transaction(self, job: Job) -> None:
        """Its outcome is unknown, or it was refused. The program acknowledges the job by itself."""
        del self.transactions[job]
        job.in_transaction = False
        job.ack()
        self.acked.append((self.inflight.outcomes, job))

    def end_transaction(self, job: Job, *, is_lost: bool) -> None:
        del self.transactions[job]
        self.inflight.settled_by_transaction(job, lost=is_lost)
        if not is_lost:
            self.sim.confirmed.add(job.seq)

    def work(self, now: float) -> None:
        source = self.sim.random
        for ends_at, job in list(self.doing):
            if ends_at <= now:
                self.doing.remove((ends_at, job))
                word = source.choices((AckKind.ACK, AckKind.FAIL, AckKind.RELEASE, AckKind.REJECT), self.sim.shares)[0]
                job.guarded = job.in_transaction = word is AckKind.ACK and source.random() < 0.3
                if job.guarded:
                    self.transactions[job] = None
                elif word is AckKind.ACK:
                    job.ack()
                    self.acked.append((self.inflight.outcomes, job))
                else:
                    self.end(job, word, delay_ms=source.choice((0, 0, 500)))
                    if word is AckKind.REJECT:
                        self.rejected.append((self.inflight.outcomes, job))
        while self.free_slots and (job := self.inflight.next_job(now)) is not None:
            self.sim.check_begin(self, job)
            self.demand.job_started(now)
            job.guarded = True
            self.doing.append((now + source.choice((0, 0, 0, STEP_S, 0.3)), job))
            if source.random() < self.sim.late_share:
                self.sim.time_out(self, job)
        self.demand.slot_freed(self.free_slots, now)
        for said in (self.acked, self.rejected):
            for words, job in list(said):
                if self.inflight.has_confirmed(words):
                    said.remove((words, job))
                    if not job.lost:
                        assert not self.sim.group.is_open(job.seq), f"{self.name} is told that {job.seq} is settled"
                        self.sim.confirmed.add(job.seq)


class ProtocolSimulation(GroupSimulation):
    """A life of a group with whole workers. If they are ``late``, many jobs end just as they are redelivered."""

    def __init__(self, mode: Mode, seed: int, *, late: bool = False) -> None:
        super().__init__(mode, seed, max_deliver=0)
        self.shares, self.late_share = ((55, 15, 15, 15), 0.3) if late else ((88, 5, 5, 2), 0.0)
        self.transactions: list[tuple[float, Link, Job, dict[int, Delivery]]] = []
        self.pending_dead_letters: list[tuple[float, DeadLetter]] = []
        self.confirmed: set[int] = set()
        self.failures: Counter[int] = Counter()
        """How often a worker has failed each message, or the leader has taken it away."""
        self.links: list[Link] = []
        self.commits_at, self.settlement = 0.0, Settlement("g", 0, RangeSet())
        self.change_leader()
        self.workers = []
        self.processes = [Process(self, f"p{number}") for number in range(3)]

    # ------------------------------------------------------------------------------------------------------- the wire
    def send(self, way: deque[tuple[float, Any]], message: object) -> None:
        at = self.now + self.random.uniform(0, TRIP_S)
        is_reply = isinstance(message, Settled | Transaction)
        if is_reply and way and isinstance(way[-1][1], Deliver) and self.random.random() < 0.5:
            way.insert(len(way) - 1, (way[-1][0], message))
        else:
            way.append((max(at, way[-1][0]) if way else at, message))

    def arrived(self, way: deque[tuple[float, Any]]) -> list[Any]:
        found = []
        while way and way[0][0] <= self.now:
            found.append(way.popleft()[1])
        return found

    # ----------------------------------------------------------------------------------------------------- the leader
    def serve(self) -> None:
        """Do the part of `groups.coordinator`."""
        dispatcher = self.dispatcher
        for process in self.processes:
            link = process.link
            if link is None:
                continue
            for message in self.arrived(link.to_leader):
                if isinstance(message, Settle):
                    self.hear(link, message)
                elif isinstance(message, Transaction):
                    self.begin_transaction(link, message.job)
                elif isinstance(message, Begin):
                    assert link.member is not None
                    link.member.begin(message.begun, message.reserved, self.now)
                    dispatcher.reclaiming.note_start(link.member, self.now)
                elif isinstance(message, Want):
                    link.member.want(message.at_once, message.in_all, message.window, message.slots)
                else:
                    self.let_in(link, *message)
        dispatcher.tick(self.now, self.wall_ns)
        for process in self.processes:
            member = process.link and process.link.member
            if member is not None and member.is_due_to_rejoin:
                member.tell_to_rejoin(self.now)
                self.send(process.link.to_worker, REJOIN)
        self.feed(3)
        for request in dispatcher.reclaiming.requests(self.last_seq, self.now):
            for process in self.processes:
                if process.link is not None and process.link.member is request.member:
                    self.send(process.link.to_worker, request.frame)
        for link in [one for process in self.processes if (one := process.link) is not None]:
            if link.member is not None and (runs := dispatcher.assignment.take(link.member, self.now)):
                self.send(link.to_worker, Deliver(self.clock, tuple(runs)))
        self.bury_in_time()
        self.commit_transactions()
        if dispatcher.state.acks.proposed is None:
            settlement = dispatcher.acknowledgements.propose(self.now)
            if settlement is not None:
                self.settlement, self.commits_at = settlement, self.now + self.random.choice((0, 0.05, 0.3))
        elif self.now >= self.commits_at:
            self.apply(self.settlement)
            for seq, failures, *_ in self.settlement.failures:
                assert failures <= self.failures[seq], f"a failure of {seq} has counted twice"
            dispatcher.acknowledgements.applied()
        self.tell(dispatcher.state.acks.take_confirmed())

    def begin_transaction(self, link: Link, job: Job) -> None:
        assert link.member is not None
        if job.seq in link.member.lent:  # by an earlier attempt; the worker sends it again unless it has given up
            for process in self.processes:
                if job in process.transactions:
                    process.transactions[job] = None
            return
        try:
            lent = self.dispatcher.acknowledgements.lend(link.member, [job.seq])
        except Lost:
            self.send(link.to_worker, Transaction(job, is_lost=True))
        else:
            self.transactions.append((self.now + self.random.choice((0, 0.05, 0.3)), link, job, lent))

    def commit_transactions(self) -> None:
        for one in [one for one in self.transactions if one[0] <= self.now]:
            self.transactions.remove(one)
            _, link, job, lent = one
            assert link.member is not None
            assert self.group.is_open(job.seq)
            settled = []
            if done := self.random.random() >= self.late_share:
                self.groups.take([("g", self.group.number, job.seq)], None)
                settled = [job.seq]
            self.dispatcher.acknowledgements.transacted(link.member, lent, self.now, self.wall_ns, settled=settled)
            self.send(link.to_worker, Transaction(job, is_lost=False, is_refused=not done))

    def bury_in_time(self) -> None:
        """Each dead letter is committed in an entry of its own."""
        dead_letters, self.dispatcher.acknowledgements.dead_letters = self.dispatcher.acknowledgements.dead_letters, []
        self.pending_dead_letters += [
            (self.now + self.random.choice((0, 0.2)), dead_letter) for dead_letter in dead_letters
        ]
        for at, dead_letter in list(self.pending_dead_letters):
            if at <= self.now:
                self.pending_dead_letters.remove((at, dead_letter))
                self.commit_dead_letter(dead_letter)

    @property
    def clock(self) -> int:
        return int(self.now * 1_000)

    def let_in(self, link: Link, process: Process, claims: RangeSet, weak_claims: dict) -> None:
        member, lost = self.dispatcher.membership.join(
            process.name, self.credit, 1 << 20, claims, self.last_seq, self.now, weak_claims
        )
        link.member = member
        member.connect(self.now, silence_s=math.inf, reports=True, wants=True, reads_mixed=True)
        options = self.group.settings.as_dict()
        working = Working(options, None, BEGIN_MS, self.clock, lost, reports=True, fences=True, wants=True)
        self.send(link.to_worker, working)

    def hear(self, link: Link, settle: Settle) -> None:
        assert link.member is not None
        self.dispatcher.acknowledgements.receive(link.member, settle.number, settle.acks, self.now, self.wall_ns)

    def tell(self, said: dict[Member, int]) -> None:
        for process in self.processes:
            link = process.link
            if link is not None and link.member in said and not link.member.must_rejoin:
                number = said[link.member]
                self.send(link.to_worker, Settled(number, self.clock, link.member.confirm(number, self.now)))

    # ---------------------------------------------------------------------------------------------------- the promises
    def check_begin(self, process: Process, job: Job) -> None:
        assert job.seq not in self.confirmed, f"{process.name} begins {job.seq}, which is confirmed"
        member = process.link and process.link.member
        assert member is None or job.seq in member.held, f"{process.name} begins {job.seq}, which it does not hold"
        mine = {one.seq for _, one in process.acked if not one.lost}
        key = self.key_of(job.seq)
        assert not isinstance(key, str)
        for ahead in range(1, job.seq):
            if self.group.is_open(ahead) and ahead not in mine and self.same_lane(key, self.key_of(ahead)):
                raise AssertionError(f"{process.name} begins {job.seq} before {ahead} is done")

    # --------------------------------------------------------------------------------------------------------- faults
    def hang_up(self, process: Process) -> None:
        """The connection breaks, and the leader notices it."""
        link, process.link = process.link, None
        process.dials_at = self.now + self.random.uniform(0, CONNECT_S)
        if link is not None and link.member is not None:
            self.dispatcher.membership.leave(link.member, self.now, goodbye=False)

    def time_out(self, process: Process, job: Job) -> None:
        """The ack timeout of a running job is over."""
        member = process.link and process.link.member
        if member is not None and job.seq in member.held:
            overdue = Delivery(self.now, member.held.pop(job.seq).bytes_each)
            member.held = {job.seq: overdue} | member.held

    def lead(self) -> None:
        super().lead()
        abandon = self.dispatcher.membership._abandon

        def counted(member: Member, seq: int, *arguments: Any, is_certain: bool) -> None:
            self.failures[seq] += is_certain
            abandon(member, seq, *arguments, is_certain=is_certain)

        self.dispatcher.membership._abandon = counted

    def stand_still(self, process: Process) -> None:
        process.still_until = self.now + self.random.choice((0.1, 1, 5, 70))

    def pause_or_resume(self, _: Process) -> None:
        self.group.paused = not self.group.paused and self.random.random() < 0.5

    def die(self, process: Process) -> None:
        self.hang_up(process)
        self.processes[self.processes.index(process)] = Process(self, process.name + "'")

    def another_leader(self, _: Process) -> None:
        """Messages of the old one still arrive. The new one begins after that."""
        for process in self.processes:
            if process.link is not None:
                process.link.member = None
                process.link.to_leader.clear()
        self.lead()
        self.pending_dead_letters.clear()
        self.transactions.clear()
        self.now += TRIP_S
        for process in self.processes:
            process.step(self.now)
            process.link = None

    def go_on(self, seconds: float, faults: tuple[Callable[[Process], None], ...] = ()) -> None:
        until = self.now + seconds
        while self.now < until:
            self.now += STEP_S
            if faults and self.random.random() < 0.02:
                fault, process = self.random.choice(faults), self.random.choice(self.processes)
                self.steps.append(f"{self.now:.2f} {fault.__name__} {process.name}")
                fault(process)
            if faults and self.random.random() < 0.1:
                self.publish("orders", self.random.choices(KEYS, k=self.random.choice((1, 2, 5))))
            self.serve()
            for process in self.processes:
                process.step(self.now)

    def run_to_the_end(self) -> None:
        self.go_on(BUSY_S, (self.hang_up, self.stand_still, self.die, self.another_leader, self.pause_or_resume))
        self.group.paused = False
        self.shares, self.late_share = (1, 0, 0, 0), 0.0
        for _ in range(30):
            self.go_on(10)
            left = [seq for seq in range(1, self.last_seq + 1) if self.group.is_open(seq)]
            if not left:
                break
        assert not left, f"nobody does {left}"
