"""The JavaScript client decides as the Python client does.

Its parts without I/O are ports. Here the Python parts live through random lives, and `replay.mjs` repeats each of them
step by step. So all that tests say of the Python parts holds for both.
"""

from __future__ import annotations

import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.docs.protocol_example import EXAMPLE, example
from support.encoded_runs import INVALID_HEADERS, OutgoingMessage, encode_run, run_with_headers
from support.groups import worker_protocol
from support.mixed_runs import packed, small_items, subscribed
from web.node import needs_node, start

from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.client.consumer.demand import Demand
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.network.liveness import Liveness, Observation, Spare, State
from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.sequencer import Sequencer
from lanyinglog.errors import BY_CODE, LanyingError
from lanyinglog.format.batch import Message
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.lineage import Era
from lanyinglog.format.mixed_run import encode_mixed
from lanyinglog.format.ranges import RangeSet, ranges_of
from lanyinglog.format.results import Item, Stored
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.format.topics import with_deletions
from lanyinglog.wire.codec import from_frame, to_frame
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.groups import AckKind, Begin, Deliver, DeliveredRun, Settle, Settled, Working
from lanyinglog.wire.replies import FRAME_BYTES_MAX, Push, Subscribed
from lanyinglog.wire.requests import Origin, Start

pytestmark = needs_node


def text(data: bytes | memoryview) -> str:
    return b64encode(data).decode()


@dataclass
class Life:
    """Everything that has happened to one part, in order."""

    kind: str
    options: dict[str, Any] = field(default_factory=dict)
    steps: list[tuple[str, Sequence[Any], Any]] = field(default_factory=list)

    def note(self, name: str, *arguments: Any, outcome: Any = None) -> None:
        self.steps.append((name, arguments, outcome))


def replay(lives: list[Life]) -> list[Any]:
    """The outcomes that are asked for. A step that ends otherwise than in Python fails the test."""
    process = start("replay.mjs")
    described, _ = process.communicate(
        "".join(json.dumps([life.kind, life.options, life.steps]) + "\n" for life in lives)
    )
    assert process.returncode == 0, described[-4_000:]
    return [json.loads(line) for line in described.splitlines()]


def coded(work: Callable[[], Any]) -> Any:
    """The result, or the code of the error."""
    try:
        return work()
    except LanyingError as error:
        return error.code


# -------------------------------------------------------------------------------------------------------------- codec
def test_the_frames_of_the_documents_example_are_read_and_written() -> None:
    life = Life("codec")
    for title, (request, message) in EXAMPLE.items():
        body = b"".join(message.body())
        header = json.loads(json.dumps(message.header()))
        if title == "acked":
            header["timestamp"] = str(header["timestamp"])  # JSON of JavaScript can't hold it
        life.note("read", text(example(title)), outcome=[message.KIND, request, header, text(body)])
        if message.KIND < 64:
            life.note("write", message.KIND, request, header, text(body), outcome="?")
    sent = [(request, message) for request, message in EXAMPLE.values() if message.KIND < 64]
    for (request, message), written in zip(sent, replay([life]), strict=True):
        decoder = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX)
        decoder.feed(b64decode(written))
        frame = decoder.next_frame()
        assert frame is not None and (frame.request, from_frame(frame)) == (request, message)


# ----------------------------------------------------------------------------------------------------------- producer
ERRORS = ("not_leader", "busy", "shutting_down", "storage_full", "too_many_topics", "bad_batch", "producer_unknown")
ERRORS += ("batch_out_of_order", "batch_out_of_order", "outcome_unknown", "conflict", "unverifiable_condition")


class Numbers(tuple[int, ...]):
    """A batch of messages, each of which could be stored alone."""

    @property
    def count(self) -> int:
        return len(self)

    @property
    def runs(self) -> list[bytes]:
        return [encode_run(f"t{number % 3}", [OutgoingMessage(str(number).encode())]) for number in self]

    def divide(self) -> list[Numbers]:
        return [Numbers([number]) for number in self] if self.count > 1 else []


def producer_life(random: Random) -> Life:
    """Answers need not make sense: whatever comes, both must take it alike."""
    life, ids = Life("producer"), iter(range(1, 1_000))
    producer = Sequencer[Numbers](new_id=lambda: next(ids).to_bytes(16, "big"), divide=Numbers.divide)
    flights: list[InflightBatch[Numbers]] = []
    eras = [(Era(1, 1),), (Era(1, 1), Era(2, 9)), (Era(1, 1), Era(3, 5)), ()]
    for index in range(0, 600, 3):
        match random.choices(range(9), (30, 40, 3, 3, 1, 30, 20, 2, 1))[0]:
            case 0:
                batch = Numbers(range(index, index + random.choice((1, 1, 3))))
                producer.push(batch)
                life.note("push", batch)
            case 1:
                flight = producer.next_send()
                flights += [flight] if flight is not None else []
                life.note("next_send", outcome=None if flight is None else text(flight.encoded))
            case 2:
                producer.connection_lost()
                life.note("connection_lost")
            case 3:
                unwanted = index - 3
                producer.revise(lambda batch, unwanted=unwanted: None if batch[0] == unwanted else batch)  # type: ignore[misc]
                life.note("revise", unwanted)
            case 4:
                producer.give_up("enough")
                life.note("give_up")
            case 5 if flights:
                number = random.randrange(max(0, len(flights) - 4), len(flights))
                flight = flights[number]
                producer.acked(flight, Stored(index + 1, flight.batch.count, 0))
                life.note("acked", number, index + 1, flight.batch.count)
            case 6 if flights:
                number, kind = random.randrange(max(0, len(flights) - 4), len(flights)), BY_CODE[random.choice(ERRORS)]
                advice = producer.failed(flights[number], kind("no"), kind.outcome).name.lower().replace("_", " ")
                life.note("failed", number, [kind.code, kind.outcome], outcome=advice)
            case 7:
                lineage = random.choice(eras)
                life.note("joins", lineage, outcome=coded(partial(producer.joins, lineage)))
        settled = [
            [batch, [result.code, result.outcome] if isinstance(result, LanyingError) else result.first_seq]
            for batch, result in producer.take_settled()
        ]
        life.note("take_settled", outcome=settled)
        look = [
            producer.unsettled,
            producer.has_capacity,
            producer.awaits_reply,
            producer.newest_acked,
            producer.numbered,
        ]
        life.note("look", outcome=look)
    return life


# ------------------------------------------------------------------------------------------------------------- cursor
def a_run(random: Random, seq: int) -> bytes:
    """A run as any client could make it."""
    each = [
        OutgoingMessage(
            f"message {seq + index} ".encode() * random.choice((0, 1, 30)),
            key=random.choice((None, None, b"", b"key")),
            headers=random.choice((None, None, {"desk": "paris", "__proto__": "x" * 40})),
        )
        for index in range(random.choice((1, 2, 5, 40)))
    ]
    run = encode_run(random.choice(("a", "a.b", "ö")), each, compression=random.choice((0, 1, 2)))
    if seq % 7 == 0:
        run = run_with_headers("a", (INVALID_HEADERS * 9)[seq % 5 :][: len(each)])
    return run if random.random() < 0.95 else run[:-1] + bytes([run[-1] ^ 1])


def a_push(random: Random, prev: int, first: int) -> tuple[Push, int]:
    """A push behind ``prev``, which is sometimes not quite right, and where the next one begins."""
    items = []
    for _ in range(random.choice((0, 1, 3))):
        run = a_run(random, first)
        count = int.from_bytes(run[12:16], "little")
        if first + count - 1 > prev:
            items.append(Item(first, 10**18 + first, count, memoryview(run)))
        first += count + random.choice((0, 0, 0, 0, 2))
    last = items[-1].first_seq + items[-1].count - 1 if items else prev
    begins = prev + 1 if random.random() < 0.05 and items and items[0].first_seq > prev + 1 else prev
    count, size = sum(item.count for item in items), sum(len(item.run) + 20 for item in items)
    return Push(begins, last, count, tuple(items), size, random.choice((0, 0, 0, 2))), first


def described(message: Message) -> list[Any]:
    key = None if message.key is None else text(message.key)
    return [message.seq, str(message.timestamp), message.topic, key, message.headers, text(message.payload)]


def cursor_life(random: Random) -> Life:
    starts = (Start(Origin.FIRST), Start(Origin.SEQ, 20), Start(Origin.TIME, 10**18 + 5), Start(Origin.LAST, 50))
    start = random.choice(starts)
    filters, until = random.choice(([">"], ["a", "a.*"])), random.choice((None, 90))
    cursor = Cursor(filters, start, until=until)
    cursor.ends_with_log = until is not None and random.random() < 0.5
    began = start.as_dict() | ({"time": str(start.value)} if start.origin is Origin.TIME else {})
    life = Life("cursor", {"filters": filters, "start": began, "until": until, "ends": cursor.ends_with_log})
    eras = [(), (), (Era(1, 1),), (Era(1, 1), Era(2, 40))]

    def look() -> None:
        index = None if cursor.start.origin is Origin.TIME else cursor.start.as_dict()
        life.note("look", outcome=[cursor.through, cursor.is_done, index])

    for _ in range(3):
        lineage = random.choice(eras)
        life.note("joins", lineage, outcome=coded(partial(cursor.joins, lineage)))
        seq = cursor.start.value if cursor.start.origin is Origin.SEQ else 1
        seq += random.choice((0, 0, 0, 0, 0, 0, 1, -1 if seq > 1 else 0))
        trimmed = random.random() < 0.1
        life.note("subscribed", seq, trimmed, outcome=coded(partial(cursor.subscribed, Subscribed(seq, 99, trimmed))))
        look()
        if cursor.through != seq - 1:
            continue
        prev, first = seq - 1, max(1, seq - random.choice((0, 3)))  # runs come whole
        for _ in range(random.randrange(6)):
            push, first = a_push(random, prev, first)
            outcome = coded(partial(cursor.pushed, push))
            life.note("pushed", text(to_frame(push, 7)), outcome=outcome)
            if outcome is not None:
                break
            prev = push.through
            if random.random() < 0.6:
                outcome = coded(lambda: [described(message) for message in cursor.take()])
                life.note("take", outcome=outcome)
                if outcome == "bad_batch":
                    break
            look()
    life.note("restart_at_oldest", outcome=cursor.restart_at_oldest())
    look()
    return life


def test_neither_reads_a_message_that_is_behind_the_end() -> None:
    """Nobody can read this one, and so the subscription ended with an error."""
    damaged = encode_run("a", [OutgoingMessage(b"x")])[:-1] + b"y"
    push = Push(0, 9, 1, (Item(9, 1, 1, memoryview(damaged)),), len(damaged) + 20, 0)
    cursor = Cursor(["a"], Start(Origin.FIRST), until=5)
    cursor.subscribed(Subscribed(1, 9))
    cursor.pushed(push)
    assert cursor.take() == []
    life = Life("cursor", {"filters": ["a"], "start": {"first": True}, "until": 5})
    life.note("subscribed", 1)
    life.note("pushed", text(to_frame(push, 7)))
    life.note("take", outcome=[])
    replay([life])


# ----------------------------------------------------------------------------------------------------------- inflight
class Noted(InflightJobs):
    """Notes what is asked of it. It decodes messages as soon as they come, as the port does."""

    lives: list[Life]

    def __init__(self, owner: Any) -> None:
        super().__init__(owner)
        self._life = Life("inflight")
        self._jobs: list[Job] = []
        self._guarded: list[tuple[bool, bool]] = []
        self.lives.append(self._life)

    def _note(self, name: str, *arguments: Any, outcome: Any = None) -> None:
        for index, job in enumerate(self._jobs):
            if (flags := (job.guarded, job.in_transaction)) != self._guarded[index]:
                self._guarded[index] = flags
                self._life.note("guard", index, *flags)
        self._life.note(name, *arguments, outcome=outcome)
        lost = [index for index, job in enumerate(self._jobs) if job.lost]
        self._life.note("look", outcome=[self.outcomes, self.all_confirmed, lost])

    def joined(self, working: Working, asked_at: float, now: float) -> None:
        super().joined(working, asked_at, now)
        self._note("joined", dict(working.header()), list(working.lost), asked_at, now)

    def delivered(self, delivery: Deliver, now: float) -> None:
        super().delivered(delivery, now)
        self._prefetched.unpack_all()
        self._note("delivered", text(to_frame(delivery, 7)), now)

    def settled(self, reply: Settled, now: float) -> None:
        super().settled(reply, now)
        self._note("settled", reply.number, reply.clock, list(reply.lost), now)

    def reclaimed(self, request, free_slots):
        released = super().reclaimed(request, free_slots)
        self._note("reclaimed", request.messages, list(request.seqs), free_slots, request.everything, outcome=released)
        return released

    def next_job(self, now: float) -> Job | None:
        job = super().next_job(now)
        described = None if job is None else [job.seq, str(job.timestamp), job.topic, job.deliveries, job.lane]
        self._note("next_job", now, outcome=described)
        if job is not None:
            self._jobs.append(job)
            self._guarded.append((False, False))
        return job

    def end(self, job: Job, kind: AckKind, reason: str = "", delay_ms: int | None = None) -> None:
        super().end(job, kind, reason, delay_ms)
        self._note("end", self._jobs.index(job), kind, delay_ms)

    def settled_by_transaction(self, job: Job, *, lost: bool) -> None:
        super().settled_by_transaction(job, lost=lost)
        self._note("settled_by_transaction", self._jobs.index(job), lost)

    def take_settles(self, now: float) -> list[Settle]:
        settles = super().take_settles(now)
        described = [
            [
                settle.number,
                [[end.kind, seq, end.delay_ms] for end in settle.acks for seq in range(end.start, end.stop)],
            ]
            for settle in settles
        ]
        self._note("take_settles", now, outcome=described)
        return settles

    def take_begin(self, now: float, *, is_last: bool = False) -> Begin | None:
        begin = super().take_begin(now)
        both = () if begin is None else (begin.begun, begin.reserved)
        self._note(
            "take_begin", now, outcome=[[seq for span in spans for seq in range(*span)] for spans in both] or None
        )
        return begin

    def reported(self) -> None:
        super().reported()
        self._note("reported")

    def claims(self) -> RangeSet:
        claims = super().claims()
        self._note("claims", outcome=[seq for start, stop in claims for seq in range(start, stop)])
        return claims

    def weak_claims(self):
        delays = super().weak_claims()
        self._note("weak_claims", outcome={"failed": list(delays), "delays_ms": list(delays.values())})
        return delays


class NotedDemand(Demand):
    """Its steps are part of the life of the `Noted` that was made last."""

    def __init__(self, credit):
        super().__init__(credit)
        self._life = Noted.lives[-1]
        self._life.note("demand", credit)

    def joined(self, now):
        super().joined(now)
        self._life.note("tell_demand", "joined", now)

    def delivered(self, messages, now):
        super().delivered(messages, now)
        self._life.note("tell_demand", "delivered", messages, now)

    def job_started(self, now):
        super().job_started(now)
        self._life.note("tell_demand", "jobStarted", now)

    def gave_back(self, messages):
        super().gave_back(messages)
        self._life.note("tell_demand", "gaveBack", messages)

    def slot_freed(self, free_slots, now):
        super().slot_freed(free_slots, now)
        self._life.note("tell_demand", "slotFreed", free_slots, now)

    def update(self, jobs, free_slots, now):
        want = super().update(jobs, free_slots, now)
        due_at = self.due_at if self.due_at < math.inf else None
        self._life.note("update_demand", free_slots, now, outcome=[want and list(want.header().values()), due_at])
        return want


def inflight_lives(random: Random, monkeypatch: pytest.MonkeyPatch) -> Iterator[Life]:
    """Workers of each kind of group, while connections break, processes stand still, and leaders change."""
    Noted.lives = []
    monkeypatch.setattr(worker_protocol, "InflightJobs", Noted)
    monkeypatch.setattr(worker_protocol, "Demand", NotedDemand)
    for mode in Mode:
        talk = worker_protocol.ProtocolSimulation(mode, random.randrange(1 << 32), late=random.random() < 0.5)
        talk.go_on(12, (talk.hang_up, talk.stand_still, talk.die, talk.another_leader))
    yield from Noted.lives


def test_both_go_on_with_a_lane_after_a_job_that_the_program_forgot() -> None:
    Noted.lives = []
    inflight = Noted(None)
    inflight.joined(Working(GroupSettings(("a",), Mode.KEY_SHARED).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
    run = encode_run("a", [OutgoingMessage(b"x", key=b"k")])
    inflight.delivered(Deliver(0, (DeliveredRun([(7, 8)], 7, 0, 1, run), DeliveredRun([(8, 9)], 8, 0, 1, run))), 0)
    forgotten = inflight.next_job(0)
    assert forgotten is not None

    def confirm_settle(now: int) -> None:
        [settle] = inflight.take_settles(now)
        inflight.settled(Settled(settle.number, now * 1_000), now)

    confirm_settle(60)
    confirm_settle(80)
    assert forgotten.lost
    inflight.delivered(Deliver(81_000, (DeliveredRun([(7, 8)], 7, 0, 2, run),)), 81)
    assert inflight.next_job(81) is not None
    inflight.end(forgotten, AckKind.ACK)
    inflight.delivered(Deliver(81_000, (DeliveredRun([(8, 9)], 8, 0, 2, run),)), 81)
    assert inflight.next_job(81) is None
    replay(Noted.lives)


@settings(max_examples=5, deadline=None)
@given(st.lists(small_items(), min_size=10, max_size=20))
def test_both_read_in_a_mixed_run_what_a_subscriber_reads(histories: list[list[Item]]) -> None:
    Noted.lives = []
    for items in histories:
        messages = packed(items)
        ranges = ranges_of([message.seq for message in messages])
        inflight = Noted(None)
        inflight.joined(Working(GroupSettings((">",)).as_dict(), "an era", 1_000, 0, RangeSet()), 0, 0)
        inflight.delivered(Deliver(0, (DeliveredRun(ranges, 1, items[0].timestamp, 1, encode_mixed(messages)),)), 0)
        for index, expected in enumerate(subscribed(items)):
            job = inflight.next_job(0)
            assert job is not None
            assert (job.seq, job.timestamp, job.topic, job.key, job.headers, job.payload) == expected
            key = None if job.key is None else text(job.key)
            Noted.lives[-1].note("content", index, outcome=[text(job.payload), key, job.headers])
    replay(Noted.lives)


def test_a_name_has_the_same_token_of_a_topic_everywhere() -> None:
    life = Life("topics")
    for name, token in json.loads(Path(__file__).with_name("topic_tokens.json").read_text()).items():
        life.note("token", name, outcome=token)
    replay([life])


def test_both_clients_find_the_same_logs() -> None:
    parts = [LogRoute(f"p.{part}", "0", ("b.*.>", "c.a.*"), part, 3) for part in range(3)]
    routes = Routes([LogRoute("q", "0", ("a.*", "a.*.>")), *parts, LogRoute("r", "0", ("b.a", "c.b.>"))])
    life = Life("routes", routes.as_dict())
    for size in (1, 2, 3, 4):
        for tokens in product(("a", "b", "c", "ö", "*", ">", "$dead"), repeat=size):
            for name in with_deletions([".".join(tokens)]):
                if ">" not in tokens[:-1]:
                    life.note("logsOf", [name], outcome=routes.logs_of([name]))
                if {"*", ">"}.isdisjoint(tokens):
                    life.note("logOf", name, outcome=routes.log_of(name))
    replay([life])


@pytest.mark.hypothesis  # so that the slow tier repeats it with a fresh seed
def test_both_clients_decide_alike(monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config) -> None:
    seed = int(pytestconfig.getoption("hypothesis_seed") or Random().randrange(1 << 32))
    print("seed", seed)
    random = Random(seed)
    lives = [producer_life(random) for _ in range(40)] + [cursor_life(random) for _ in range(200)]
    replay([*lives, *inflight_lives(random, monkeypatch)])


# ------------------------------------------------------------------------------------------------------------- liveness
def finite(value: Any) -> Any:
    return None if value == math.inf else value


def liveness_life(random: Random, silence_s: float, greeting_s: float) -> Life:
    """Most checks come when they are due, some earlier, and some after a pause of the process."""
    life = Life("liveness", {"silence_s": silence_s, "greeting_s": greeting_s})
    liveness = Liveness(silence_s, greeting_s)
    now = heard_at = 1.0
    answer_chance = random.choice([0.01, 0.1, 0.4])
    for _ in range(150):
        if random.random() < answer_chance:
            heard_at = now
        if random.random() < 0.1:
            silent_at = now + random.uniform(-1, 1) * silence_s
            liveness.doubt(silent_at)
            life.note("doubt", silent_at)
        seen = Observation(
            heard_at,
            reply_due_since=random.choice([None, 0.0, now - random.random() * silence_s]),
            quiet_s_max=random.choice([math.inf, silence_s * 5 / 8]),
            queue_s=random.choice([0, 0, 0, 0.5, 9]),
            unconfirmed_bytes=random.choice([0, 2_000, 1 << 20]),
            wants_small_frames=random.random() < 0.5,
            spare=random.choice(list(Spare)),
            kept_s_max=random.choice([math.inf, 0, 2]),
            replacing_is_futile=random.random() < 0.2,
        )
        state, check_at, must_ping = liveness.check(now, seen)
        fields = {name: finite(value) for name, value in seen._asdict().items()}
        fields["spare"] = list(Spare).index(seen.spare)
        life.note("check", now, fields, outcome=[state, finite(check_at), must_ping, finite(liveness.silent_at)])
        due_at = min(check_at, now + 20)
        now = random.choice([due_at, due_at, random.uniform(now, due_at), due_at + random.random() * silence_s])
    return life


@settings(max_examples=10, deadline=None)
@given(seed=st.integers(0), silence_s=st.floats(0.1, 30), greeting_s=st.floats(0, 3))
def test_liveness_judges_alike(seed: int, silence_s: float, greeting_s: float) -> None:
    random = Random(seed)
    times = [(silence_s, greeting_s), (1.2, 0.001), (1.2, 0.3)] * 8
    lives = [liveness_life(random, *pair) for pair in times]
    assert {outcome[0] for life in lives for _, _, outcome in life.steps if outcome} == set(State)
    assert replay(lives) == []
