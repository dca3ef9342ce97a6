"""Checks the guarantees of consumer groups and delayed messages, on the wire and in the workers.

A separate state machine applies every entry as soon as any node has. So it always has the newest state, whatever
happens to checkpoints or leaders.

| rule | meaning |
|---|---|
| no redelivery once settled | no node delivers a settled message, and no worker starts a confirmed one |
| confirmed acks are committed | an ack that is confirmed to a worker is in the replicated state |
| one holder | two workers never process messages with the same ordering key at once |
| order | a message starts only when all before it with its key are settled, or acked by the same worker |
| previous job | in an exclusive group, no finished job lies between a job and the one that it names before it |
| exactly once | a message has at most one result or one dead letter, and is settled with it |
| only attempts count | a message becomes a dead letter only if a handler started it, or it was fetched over HTTP |
| a failure counts once | a message has no more failures than deliveries, fetches, and claims of a running job |
| no delivery to silent workers | no node delivers on a connection that has been silent for `SILENT` |
| credit | a worker holds no more messages than it asked for |
| no head-of-line blocking | after healing, all other keys finish while a worker holds a message of one key |
| not early | a delayed message is not published before its time |
| nothing is lost | at the end, each message was acked, has a result or a dead letter, or was trimmed (see `holds`) |
"""

from __future__ import annotations

import math
import random
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from typing import Protocol

import trio

from lanyinglog.format import decoded_run
from lanyinglog.format.batch import Message
from lanyinglog.format.groups import DEAD, Mode
from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.format.topics import matcher
from lanyinglog.groups import dead_letter_writer, group_reader, work_budget
from lanyinglog.groups.delivery import backlog, keyed_queue, pending_acks, ready_queue
from lanyinglog.machine.groups import Group
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.wire.codec import from_frame
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.groups import AckKind, Deliver, Settle, Work, Working
from lanyinglog.wire.replies import FRAME_BYTES_MAX
from simulator.checkers.committed_log import CommittedLog, SentBatch
from simulator.environment import Environment
from simulator.history import Violation

RESULTS = "results"
"""The topic of what transactions publish."""
DELAYED_TOPIC = "reminders"
"""The topic of delayed messages."""
AWAY = {Mode.SHARED: 0.9, Mode.KEY_SHARED: 2.0, Mode.EXCLUSIVE: 2.0}
"""A leader may reassign a message if its holder has been silent for this many election timeouts."""
SILENT = 3
"""A leader has noticed the silence of a worker after this many election timeouts: two, and some ticks."""
ACK_TIMEOUTS = 8
"""The ack timeout, in election timeouts. Frozen and HTTP workers reach it; others extend it."""
FILTERS = (("orders.>",), ("orders.eu", "audit"), ("audit", "reminders"))
SMALL_LIMITS = (
    *((module, "READY_MAX", 6) for module in (ready_queue, keyed_queue, backlog)),
    (backlog, "FAILED_MAX", 4),
    (decoded_run, "SHARED_BYTES_MAX", 0),
    (pending_acks, "PASSED_AHEAD_MIN", 2),
    (group_reader, "CACHED_MESSAGES_MIN", 4),
    (group_reader, "CACHE_BYTES_MAX", 4_000),
    (work_budget, "PASS_WORK_MAX", 24),
    (work_budget, "SMALL_WORK_MAX", 8),
    (dead_letter_writer, "DEAD_LETTERS_AT_ONCE", 2),
)
"""With these, a run of 40 messages is read in pages, cached, copied and paced like one of 40,000."""


class HeldMessage(Protocol):
    """A message that a worker holds."""

    seq: int
    topic: str
    key: bytes | None
    payload: bytes

    @property
    def lost(self) -> bool:
        """Whether the worker no longer holds it."""


class GroupMember(Protocol):
    """A worker, as the checks see it."""

    name: str
    incarnation: int
    scale: float
    heard_at: float

    def is_away(self, timeouts: float) -> bool:
        """Whether no leader has heard from it for this many election timeouts."""


class GroupChecker:
    """Chooses the settings of one group, and tracks the outcome of its messages."""

    def __init__(self, env: Environment, committed_log: CommittedLog, machine: StateMachine, number: int) -> None:
        rng = random.Random(f"{env.plan.seed} group {number}")
        self.name = f"g{number}"
        self.mode = rng.choice(list(Mode))
        self.filters = rng.choice(FILTERS)
        self.max_deliver = rng.choice((2, 10))
        self.workers = rng.choice((1, 2, 3, 3))
        self.work_s = rng.choice((0.001, 0.05, 0.05 if env.plan.large_batches else 0.5))
        """How long a message takes on average, in election timeouts."""
        self.has_results = rng.random() < 0.5
        """Whether its workers publish a result of each message, in a transaction."""
        self.has_frozen_worker = rng.random() < 0.5
        """Whether it has one more worker, which freezes for good with its connection open."""
        is_brief = env.plan.web or self.has_frozen_worker
        self.ack_timeout_s = math.ceil(ACK_TIMEOUTS * env.plan.timing.election_timeout_s) if is_brief else None
        self.env = env
        self._committed_log = committed_log
        self._machine = machine
        self._matches = matcher(self.filters)
        self._open: dict[object, deque[int]] = defaultdict(deque)  # by ordering key, with some that are settled
        self._in_progress: dict[object, dict[GroupMember, HeldMessage]] = defaultdict(dict)
        self._reassigned: list[HeldMessage] = []
        self._acked: set[tuple[GroupMember, int, int]] = set()  # with the number of the process
        self._attempted: set[int] = set()
        self._chances: Counter[int] = Counter()  # how often each message may have failed, apart from fetches
        self._fetches: dict[int, set[int]] = defaultdict(set)  # the marks, by seq
        self._confirmed: set[int] = set()
        self._ended: set[int] = set()  # acknowledged by some worker
        self._results: set[int] = set()
        self._result_payloads: set[bytes] = set()
        self._lost_payloads: set[bytes] = set()  # of the transactions that have raised `Lost`
        self._dead_letters: set[int] = set()
        self._holder: GroupMember | None = None

    @property
    def state(self) -> Group | None:
        """The newest state."""
        return self._machine.groups.table.get(self.name)

    def is_open(self, seq: int) -> bool:
        """Whether the newest state still wants message ``seq``, and the log has it."""
        return seq >= self._committed_log.first_seq and (self.state is None or self.state.is_open(seq))

    def is_finished(self, seq: int) -> bool:
        """Whether a worker has acknowledged message ``seq``, or the log has its result."""
        return seq in self._ended or seq in self._results

    def _ordering_key(self, seq: int, key: bytes | None) -> object:
        if self.mode is Mode.EXCLUSIVE:
            return "all"
        return seq if self.mode is Mode.SHARED or key is None else key

    def _violated(self, rule: str, detail: str, *about: tuple[str, object]) -> None:
        self.env.fail(Violation(rule, f"{self.name}, {self.mode}: {detail}", *about))

    # ------------------------------------------------------------------------------------------------------ the log
    def stored(self, message: Message) -> None:
        """The log has a new message."""
        if self._matches(message.topic):
            self._open[self._ordering_key(message.seq, message.key)].append(message.seq)

    def transaction_ended(self, worker: GroupMember, payload: bytes, *, is_committed: bool) -> None:
        """``worker`` is told for certain whether its transaction with the result ``payload`` is committed."""
        if is_committed != (payload in self._result_payloads):
            detail = f"{worker.name} is told the wrong outcome of {payload!r}"
            self._violated("a transaction knows its outcome", detail, ("client", worker.name))
        if not is_committed:
            self._lost_payloads.add(payload)

    def has_result(self, seq: int, payload: bytes) -> None:
        """The log has a result of message ``seq``."""
        if payload in self._lost_payloads:
            self._violated("a transaction knows its outcome", f"{payload!r} is stored after it has raised Lost")
        self._result_payloads.add(payload)
        if seq in self._results | self._dead_letters or self.state is None or self.state.is_open(seq):
            self._violated("exactly once", f"message {seq} has another result, or is open beside its result")
        self._results.add(seq)

    def has_dead_letter(self, seq: int, failures: int) -> None:
        """The log has a dead letter of message ``seq``."""
        self._check_failures(seq, failures)
        if seq in self._results | self._dead_letters or self.state is None or self.state.is_open(seq):
            self._violated("exactly once", f"message {seq} has another dead letter, or is open beside it")
        if seq not in self._attempted:
            self._violated("only attempts count", f"message {seq} is a dead letter, but no handler began it")
        self._dead_letters.add(seq)

    def applied(self) -> None:
        """The log has a new entry. A fetch is an attempt, because nobody knows whether its answer arrived."""
        for seq, failure in () if self.state is None else self.state.failed.items():
            if failure.mark:
                self._attempted.add(seq)
                self._fetches[seq].add(failure.mark)
            self._check_failures(seq, failure.deliveries)

    def _check_failures(self, seq: int, failures: int) -> None:
        if failures > (most := self._chances[seq] + len(self._fetches[seq])):
            self._violated("a failure counts once", f"message {seq} has {failures} failures after {most} deliveries")

    # --------------------------------------------------------------------------------------------------- on the wire
    def joins(self, node: str, client: str, work: Work) -> None:
        """``node`` receives the request of ``client`` to join the group."""
        self.env.record("joins", ("node", node), ("client", client), f"holds {list(work.held)}")
        # An earlier leader may have counted the timeout of a job that goes on, and then fails.
        running = (job for jobs in self._in_progress.values() for holder, job in jobs.items() if holder.name == client)
        self._chances.update(job.seq for job in running if job.seq in work.held)

    def sent(self, seqs: Iterable[int]) -> None:
        """A node sends messages to a worker."""
        self._chances.update(seqs)

    def delivered(self, node: str, client: str, seqs: Iterable[int]) -> None:
        """``node`` delivers messages to ``client``, or confirms its claim to them."""
        away = AWAY[self.mode]
        absent = [job for jobs in self._in_progress.values() for holder, job in jobs.items() if holder.is_away(away)]
        for seq in seqs:
            self._reassigned += [job for job in absent if job.seq == seq]  # its holder may be back before it arrives
            if self.state is None or not self.state.is_open(seq):
                detail = f"{node} gives {client} message {seq}, which is settled"
                self._violated("no redelivery once settled", detail, ("node", node), ("client", client))

    @property
    def now(self) -> float:
        """The time, in election timeouts."""
        return self.env.scheduler.now / self.env.plan.timing.election_timeout_s

    def flow_control(self, node: str, client: str, heard_at: float) -> None:
        """``node`` sends messages to ``client``, which it last heard at ``heard_at`` (see `now`)."""
        if self.now - heard_at > SILENT:
            detail = f"{node} gives {client} messages after {self.now - heard_at:.1f} election timeouts of silence"
            self._violated("no delivery to silent workers", detail, ("node", node), ("client", client))

    def holds(self, node: str, client: str, count: int, credit: int) -> None:
        """``client`` holds ``count`` messages, and asked for at most ``credit``."""
        if count > credit:
            self._violated(
                "credit", f"{node} gives {client} {count} messages, but it wants {credit}", ("client", client)
            )

    # ------------------------------------------------------------------------------------------------------- workers
    def begins(self, worker: GroupMember, job: HeldMessage) -> None:
        """``worker`` begins ``job``."""
        about, seq = (("client", worker.name),), job.seq
        self.env.record("begins", *about, ("message", seq))
        self._attempted.add(seq)
        known = self._committed_log.messages[seq - 1]
        if (known.topic, known.key, known.payload) != (job.topic, job.key, job.payload):
            self._violated("P2 content", f"{worker.name} begins {job}, which is {known}", *about)
        if seq in self._confirmed:
            self._violated(
                "no redelivery once settled", f"{worker.name} begins message {seq}, which is confirmed", *about
            )
        ordering_key = self._ordering_key(seq, job.key)
        for other, its in self._in_progress[ordering_key].items():
            is_at_it = self.is_open(its.seq) and not its.lost  # it may not know yet that its transaction is committed
            was_away = other.is_away(AWAY[self.mode]) or any(its is reassigned for reassigned in self._reassigned)
            if other is not worker and is_at_it and not was_away:
                self._violated(
                    "one holder",
                    f"{worker.name} begins message {seq}, {other.name} is at {its.seq}",
                    *about,
                    ("client", other.name),
                )
        for before in self._still_open(ordering_key):
            if before < seq and self.is_open(before) and (worker, worker.incarnation, before) not in self._acked:
                self._violated("order", f"{worker.name} begins message {seq}, but {before} is not settled", *about)
        self._check_previous(worker, job)
        self._in_progress[ordering_key][worker] = job

    def _check_previous(self, worker: GroupMember, job: HeldMessage) -> None:
        previous = getattr(job, "previous_seq", None)  # a fetched message has none
        if previous is None:
            return
        for seq in range(previous + 1, job.seq):
            if seq in self._results or seq in self._dead_letters or seq in self._confirmed:
                detail = f"{worker.name} is told that message {job.seq} follows {previous}, but {seq} is finished"
                self._violated("previous job", detail, ("client", worker.name))

    def ends(self, worker: GroupMember, job: HeldMessage) -> None:
        """``worker`` does nothing more for ``job``."""
        ordering_key = self._in_progress[self._ordering_key(job.seq, job.key)]
        if ordering_key.get(worker) is job:
            del ordering_key[worker]

    def acked(self, worker: GroupMember, job: HeldMessage) -> None:
        """``worker`` has acknowledged ``job``."""
        self.env.record("acked", ("client", worker.name), ("message", job.seq))
        self._acked.add((worker, worker.incarnation, job.seq))
        self._ended.add(job.seq)

    def confirmed(self, worker: GroupMember, jobs: Iterable[HeldMessage]) -> None:
        """``worker`` got the confirmation that its acks of ``jobs`` are committed."""
        for job in jobs:
            if self.state is None or self.state.is_open(job.seq):
                detail = f"{worker.name} is told that message {job.seq} is confirmed, but it is open"
                self._violated("confirmed acks are committed", detail, ("client", worker.name))
            self._confirmed.add(job.seq)

    # -------------------------------------------------------------------------------------------------------- the end
    def _still_open(self, ordering_key: object) -> deque[int]:
        seqs = self._open[ordering_key]
        while seqs and not self.is_open(seqs[0]):
            seq = seqs.popleft()
            if seq >= self._committed_log.first_seq and seq not in self._ended | self._results | self._dead_letters:
                self._violated("nothing is lost", f"message {seq} is settled, but no worker has processed it")
        return seqs

    @property
    def left(self) -> list[int]:
        """The messages that are not settled."""
        return [seq for ordering_key in list(self._open) for seq in self._still_open(ordering_key) if self.is_open(seq)]

    def startable(self) -> list[int]:
        """The messages that no worker has begun, and that wait for no other of their key."""
        seqs = []
        for ordering_key in list(self._open):
            waiting = [seq for seq in self._still_open(ordering_key) if seq not in self._ended]
            if waiting and not self._in_progress[ordering_key]:
                seqs.append(waiting[0])
        return seqs

    async def keep(self, worker: GroupMember, job: HeldMessage) -> None:
        """Lets ``worker`` keep ``job`` until everything else is settled. If another key waits for this one, that never
        happens, and the run does not end. One worker at a time does this, and it wants no second message."""
        if self._holder is not None or self.mode is not Mode.KEY_SHARED or self.workers == 1:
            return
        if self.env.plan.large_batches:  # the kept key may have enough failures for backpressure
            return
        ordering_key, self._holder = self._ordering_key(job.seq, job.key), worker
        self.env.count("key kept")

        def others_wait() -> bool:
            is_there = job.seq >= self._committed_log.first_seq  # otherwise a new leader lets all others wait for it
            return (
                is_there
                and not job.lost
                and any(self._has_open(one) for one in list(self._open) if one != ordering_key)
            )

        try:
            while others_wait():  # noqa: ASYNC110 - nobody says when the log has settled a message
                await trio.sleep(0.2 * worker.scale)
        finally:
            self._holder = None

    def _has_open(self, ordering_key: object) -> bool:
        return any(map(self.is_open, self._still_open(ordering_key)))

    @property
    def is_done(self) -> bool:
        """Whether all its messages are settled."""
        return not any(self._still_open(ordering_key) for ordering_key in list(self._open))


class DeliveryChecker:
    """Follows the committed log for all groups of a run, and for its delayed messages."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._committed_log = committed_log
        self.machine = StateMachine()
        """The newest state of the log."""
        self.groups = [GroupChecker(env, committed_log, self.machine, number) for number in range(env.plan.groups)]
        self.promised: list[SentBatch] = []
        """Delayed messages that must be published, because they were acknowledged."""
        self.not_before: dict[bytes, float] = {}
        """The payload of each delayed message, and the virtual time when it is due."""

    def applied(self, index: int, command: bytes) -> None:
        """A first node has applied entry ``index``."""
        while self.machine.applied < index - 1:
            self.machine.apply(self.machine.applied + 1, self._committed_log.entries[self.machine.applied].command)
        self.machine.apply(index, command)
        for group in self.groups:
            group.applied()

    def stored(self, message: Message) -> None:
        """The log has a new message."""
        now = self._env.scheduler.now
        if self.not_before.get(message.payload, now) > now and message.topic == DELAYED_TOPIC:
            self._env.fail(
                Violation("not early", f"message {message.seq} was due at {self.not_before[message.payload]}")
            )
        for group in self.groups:
            group.stored(message)
            if message.topic == DEAD + group.name:
                group.has_dead_letter(int(message.headers["dead-seq"]), int(message.headers["dead-deliveries"]))
            elif message.topic == RESULTS and message.payload.startswith(group.name.encode() + b":"):
                group.has_result(int(message.payload.split(b":")[1]), bytes(message.payload))

    def describe(self) -> list[str]:
        """The messages that are unsettled or overdue, for the text of a violation."""
        late = [batch.client for batch in self.promised if not batch.first_seq]
        return [f"{group.name}: {group.left} are open" for group in self.groups] + [f"late: {late}"] * bool(late)

    @property
    def is_done(self) -> bool:
        """Whether all delayed messages are published, and all groups have settled everything."""
        return all(batch.first_seq for batch in self.promised) and all(group.is_done for group in self.groups)


class WorkerConnectionChecker:
    """Watches one connection between a worker and a node."""

    def __init__(self, group: GroupChecker, node: str, worker: GroupMember) -> None:
        self._group, self._node, self._worker, self._client = group, node, worker, worker.name
        self._from_client, self._from_node = (FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX) for _ in range(2))
        self.works = False
        """Whether the worker has joined its group here. It may also have come to ask who leads."""
        self._credit = 0
        self._heard_at = 0.0
        self._claims = RangeSet()
        self._holds: set[int] = set()

    def to_node(self, data: bytes, *, leads: bool) -> None:
        """The node receives ``data``."""
        self._heard_at = self._group.now
        self._from_client.feed(data)
        while (frame := self._from_client.next_frame()) is not None:
            if frame.kind == Work.KIND:
                work = from_frame(frame)
                assert isinstance(work, Work)
                self._credit, self._claims, self.works = work.credit_messages, work.held, True
                self._group.joins(self._node, self._client, work)
            elif frame.kind == Settle.KIND:
                settle = from_frame(frame)
                assert isinstance(settle, Settle)
                for one in settle.acks:
                    if one.kind not in (AckKind.ACK, AckKind.EXTEND):
                        self._holds.difference_update(range(one.start, one.stop))
        if self.works and leads:
            self._worker.heard_at = self._group.env.scheduler.now

    def to_client(self, data: bytes | bytearray | memoryview) -> None:
        """The node sends ``data``."""
        self._from_node.feed(data)
        while (frame := self._from_node.next_frame()) is not None:
            if frame.kind == Working.KIND:
                working = from_frame(frame)
                assert isinstance(working, Working)
                self._heard_at = self._group.now  # it has waited for this
                for start, stop in working.lost:
                    self._claims.remove(start, stop)
                self._group.delivered(self._node, self._client, _seqs(self._claims))
            elif frame.kind == Deliver.KIND:
                deliver = from_frame(frame)
                assert isinstance(deliver, Deliver)
                seqs = [seq for run in deliver.runs for seq in _seqs(run.ranges)]
                self._group.sent(seqs)
                self._group.delivered(self._node, self._client, seqs)
                self._group.flow_control(self._node, self._client, self._heard_at)
                self._holds = {seq for seq in self._holds if self._group.is_open(seq)} | set(seqs)
                self._group.holds(self._node, self._client, len(self._holds), self._credit)


def _seqs(ranges: Iterable[Range]) -> list[int]:
    return [seq for start, stop in ranges for seq in range(start, stop)]
