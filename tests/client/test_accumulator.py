"""Before the pipeline, messages become batches within bounds, in order. None is lost, and none is doubled (P5)."""

from __future__ import annotations

import gc
import random
import sys
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lanyinglog.client.producer.accumulator import COALESCE_S, Accumulator
from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import (
    Batch,
    BatchOptions,
    Source,
    encode,
    prepare_batch,
    prepare_many,
    prepare_one,
)
from lanyinglog.errors import BadBatch, NotSent, OutcomeUnknown, TooManyTopics
from lanyinglog.format.batch import (
    BATCH_BYTES_MAX,
    BATCH_HEADER_BYTES,
    MESSAGE_BYTES_MAX,
    RUNS_MAX,
    decode_run,
    encode_batch,
    pack_headers,
    parse_batch,
)
from lanyinglog.format.results import Stored

Sent = tuple[str, bytes, bytes | None, dict[str, str]]


class Box(Accumulator):
    """An outbox with one sender."""

    def __init__(self, options: BatchOptions) -> None:
        super().__init__()
        self.source = Source(options)

    def one(
        self, topic: str, payload: bytes, key: bytes | None = None, headers: dict[str, str] | None = None
    ) -> Pending:
        call = prepare_one(self.source, topic, payload, key, headers)
        self.add(call)
        return call.pending

    def many(self, topic: str, payloads: Sequence[bytes]) -> Pending:
        call = prepare_many(self.source, topic, payloads)
        self.add(call)
        return call.pending

    def whole(self, messages: Sequence[tuple[str, bytes]]) -> Pending:
        call = prepare_batch(self.source, messages)
        self.add(call)
        return call.pending


SOURCE = Source(BatchOptions())


def accumulator(
    batch_bytes: int = 1_000,
    batch_messages: int = 100,
    linger_s: float = 0.0,
    compression: str | None = None,
    plain_bytes_max: int = 1,
) -> Box:
    return Box(
        BatchOptions(
            batch_bytes=batch_bytes,
            batch_messages=batch_messages,
            linger=linger_s,
            compression=compression,
            buffer_bytes=2 * plain_bytes_max,
        )
    )


def messages_of(batch: Batch) -> list[Sent]:
    """The messages that a subscriber would see of ``batch``, which the broker must accept."""
    view = parse_batch(encode_batch(bytes(16), 1, batch.runs))
    assert (view.count, len(view.encoded)) == (batch.count, batch.bytes)
    decoded = [decode_run(b"".join(run), first_seq=1, timestamp=1) for run in batch.runs]
    return [(one.topic, one.payload, one.key, dict(one.headers)) for run in decoded for one in run]


def payloads_of(batch: Batch) -> list[bytes]:
    return [payload for _, payload, *_ in messages_of(batch)]


SINGLE = st.tuples(
    st.sampled_from(["a", "b", "long.topic.name"]),
    st.binary(max_size=300),
    st.one_of(st.none(), st.binary(max_size=20)),
    st.one_of(st.none(), st.dictionaries(st.text(max_size=5), st.text(max_size=5), max_size=2)),
)
MANY = st.tuples(st.sampled_from(["a", "b"]), st.lists(st.binary(max_size=90), max_size=60))


@settings(max_examples=200, deadline=None)
@given(
    calls=st.lists(st.one_of(SINGLE, MANY), max_size=25), compression=st.sampled_from([None, "zstd"]), draw=st.data()
)
def test_batches_hold_what_was_added_in_order_and_within_bounds(calls: Any, compression: Any, draw: Any) -> None:
    box = accumulator(batch_bytes=1_200, batch_messages=30, compression=compression)
    sent: list[Sent] = []
    batches: list[Batch] = []
    for call in calls:
        if len(call) == 2:
            topic, payloads = call
            box.many(topic, payloads)
            sent += [(topic, payload, None, {}) for payload in payloads]
        else:
            topic, payload, key, headers = call
            box.one(topic, payload, key, headers)
            sent.append((topic, payload, key, headers or {}))
        assert (box.messages > 0) == (box.bytes > 0)
        if draw.draw(st.booleans()) and (batch := box.take()) is not None:
            batches.append(batch)
    while (batch := box.take()) is not None:
        batches.append(batch)
    assert [message for batch in batches for message in messages_of(batch)] == sent
    assert (box.messages, box.bytes, box.source.sent) == (0, 0, len(sent))
    for batch in batches:
        assert batch.count <= 30
        assert batch.bytes - BATCH_HEADER_BYTES <= 1_200


@pytest.mark.parametrize("bound", ["bytes", "messages"])
@pytest.mark.parametrize("size", range(1, 25))
def test_lists_of_any_length_fill_batches(bound: str, size: int) -> None:
    """Each batch has as many messages as if they had come one by one."""
    total = 120

    def counts(lists: int) -> list[int]:
        box = accumulator(batch_bytes=1_000) if bound == "bytes" else accumulator(batch_messages=7)
        payloads = [b"%90d" % number for number in range(total)]
        for at in range(0, total, lists):
            box.many("a", payloads[at : at + lists])
        found = []
        sent: list[bytes] = []
        while (batch := box.take()) is not None:
            found.append(batch.count)
            sent += [payload for _, payload, *_ in messages_of(batch)]
        assert sent == payloads
        return found

    one_by_one = counts(1)
    most = max(one_by_one)
    assert one_by_one == [most] * (total // most) + [total % most] * (total % most > 0)
    # A piece of a list becomes a run of its own, which may cost one message a batch.
    assert all(count >= most - 1 for count in counts(size)[:-1])


def test_a_list_does_not_fill_a_batch_that_has_all_its_runs() -> None:
    box = accumulator(batch_bytes=100_000, batch_messages=10_000)
    for number in range(RUNS_MAX):
        box.one(f"t{number}", b"x")
    box.many("another", [b"y"] * 3)
    first, second = box.take(), box.take()
    assert first is not None and second is not None
    assert (first.count, second.count) == (RUNS_MAX, 3)


def test_each_waiter_gets_the_position_of_his_message() -> None:
    box = accumulator()
    waiters = []
    for _ in range(3):
        box.many("t", [b"nobody waits for me"])
        waiters.append(box.one("t", b"x"))
    batch = box.take()
    assert batch is not None
    batch.notify_callers(Stored(11, batch.count, 1_000))
    assert [waiter.result()[0] for waiter in waiters] == [(12, 1_001, False), (14, 1_003, False), (16, 1_005, False)]


def test_one_waiter_of_many_messages_gets_all_their_positions() -> None:
    box = accumulator(batch_messages=10)
    waiter = box.many("t", [b"x"] * 25)
    seq = 1
    while (batch := box.take()) is not None:
        assert not waiter.done
        batch.notify_callers(Stored(seq, batch.count, seq))
        seq += batch.count + 5  # others' messages between
    acks = waiter.result()
    assert [ack.seq for ack in acks] == [*range(1, 11), *range(16, 26), *range(31, 36)]
    assert (len(acks), acks[-1].seq, acks[12].seq, [ack.seq for ack in acks[9:11]]) == (25, 35, 18, [10, 16])
    assert (acks.first_seq, acks.last_seq) == (1, 35)
    with pytest.raises(IndexError):
        acks[25]


PARTS: dict[str, tuple[list[Any], type[Exception]]] = {
    "all failed": ([TooManyTopics("no"), TooManyTopics("no")], TooManyTopics),
    "the second may be stored": ([NotSent("no"), OutcomeUnknown("who knows")], OutcomeUnknown),
    "the second failed": ([Stored(1, 1, 1), TooManyTopics("no")], OutcomeUnknown),
    "the first failed": ([TooManyTopics("no"), Stored(1, 1, 1)], OutcomeUnknown),
}


@pytest.mark.parametrize(("parts", "expected"), PARTS.values(), ids=PARTS)
def test_a_part_that_failed_makes_the_whole_unknown(parts: list[Any], expected: type[Exception]) -> None:
    waiter = Pending(2)
    for part in parts:
        waiter.settle(1, part)
    for _ in range(2):
        with pytest.raises(expected):
            waiter.result()


def test_an_atomic_batch_is_never_cut_and_shares_a_batch_with_others() -> None:
    box = accumulator(batch_messages=4)
    box.many("t", [b"1", b"2"])
    waiter = box.whole([("t", b"3"), ("u", b"4"), ("u", b"5")])
    box.many("u", [b"6", b"7"])
    batches = taken(box)
    assert [payloads_of(batch) for batch in batches] == [[b"1", b"2"], [b"3", b"4", b"5", b"6"], [b"7"]]
    batches[1].notify_callers(Stored(21, 4, 1_000))
    assert waiter.result().batches == (Stored(21, 3, 1_000),)


def test_a_batch_is_divided_between_messages_that_may_be_parted() -> None:
    box = accumulator()
    box.whole([("t", b"1"), ("u", b"2")])
    box.many("u", [b"3", b"4"])
    box.one("t", b"5")
    (batch,) = taken(box)
    assert [payloads_of(half) for half in batch.halves()] == [
        [b"1", b"2"],
        [b"3", b"4", b"5"],
    ]
    assert not batch.halves()[0].halves()


def test_senders_share_batches_within_the_least_of_their_bounds() -> None:
    box = accumulator(batch_messages=8)
    strict = Source(BatchOptions(batch_messages=3))
    for source in (box.source, box.source, strict, box.source, *[box.source] * 8, strict):
        box.add(prepare_one(source, "t", b"x"))
    assert [batch.count for batch in taken(box)] == [3, 8, 2]


def test_a_sender_that_does_not_linger_takes_others_along() -> None:
    box = accumulator(linger_s=60.0)
    box.one("t", b"x")
    assert box.ready_in(flush=False)
    box.add(prepare_one(SOURCE, "t", b"y"))
    assert box.ready_in(flush=False) == 0.0


def test_the_messages_of_one_sender_are_cut_out_of_a_batch() -> None:
    box = accumulator()
    other = Source(box.source.options)
    for index, source in enumerate((box.source, other, other, box.source)):
        box.add(prepare_one(source, "t", b"%d" % index))
    (batch,) = taken(box)
    rest = batch.without(other)
    assert rest is not None and payloads_of(rest) == [b"0", b"3"]
    assert rest.without(box.source) is None and rest.without(other) is rest


def test_a_sender_who_is_refused_gets_his_own_back_and_others_stay() -> None:
    box = accumulator(batch_messages=2)
    leaving = Source(box.source.options)
    for index in range(6):
        box.add(prepare_one((box.source, leaving)[index % 2], "t", b"%d" % index))
    assert sum(segment.count for segment in box.refuse(leaving, TooManyTopics("no"))) == 3
    with pytest.raises(TooManyTopics):
        box.add(prepare_one(leaving, "t", b"x"))
    box.one("t", b"6")
    assert [payload for batch in taken(box) for payload in payloads_of(batch)] == [b"0", b"2", b"4", b"6"]
    assert (box.messages, box.bytes) == (0, 0)


def test_a_shut_accumulator_gives_all_back_to_be_settled_and_takes_in_no_more() -> None:
    box = accumulator(batch_messages=10)
    pendings = [box.one("t", b"x"), box.many("u", [b"x"] * 25), box.whole([("t", b"x"), ("u", b"x")])]
    drained = box.shut(TooManyTopics("no"))
    assert sum(batch.count for batch in drained) == 28
    assert (box.messages, box.bytes, box.take()) == (0, 0, None)
    for batch in drained:
        batch.notify_callers(NotSent("no"))
    assert all(pending.done for pending in pendings)
    calls: list[Callable[[], object]] = [
        lambda: box.one("t", b"x"),
        lambda: box.many("t", [b"x"] * 25),
        lambda: box.whole([("t", b"x")]),
    ]
    for call in calls:
        with pytest.raises(TooManyTopics):
            call()
    assert (box.messages, box.source.sent) == (0, 28)


@pytest.mark.parametrize("taken", [0, 1], ids=["all still here", "some under way"])
def test_withdrawing_drops_what_is_still_here(taken: int) -> None:
    box = accumulator(batch_messages=10)
    mine = box.many("t", [b"x"] * 25)
    box.one("t", b"other")
    for _ in range(taken):
        box.take()
    assert box.withdraw(mine) == 25 - 10 * taken
    batch = box.take()
    assert batch is not None
    assert [message[1] for message in messages_of(batch)] == [b"other"]
    assert (box.take(), box.messages, box.bytes) == (None, 0, 0)


@pytest.mark.parametrize("order", [1, -1], ids=["oldest first", "newest first"])
@pytest.mark.parametrize("kind", ["one open batch", "batches of one", "atomic batches"])
def test_withdrawing_looks_at_nothing_else_however_much_waits(kind: str, order: int) -> None:
    box = accumulator(batch_bytes=1_000_000, batch_messages=1 if kind == "batches of one" else 65_536)
    add = (lambda: box.whole([("t", b"x")])) if kind == "atomic batches" else (lambda: box.one("t", b"x"))
    pendings = [add() for _ in range(2_000)]
    assert steps_made(lambda: [box.withdraw(pending) for pending in pendings[::order]]) < 50 * len(pendings)
    assert (box.messages, box.bytes, box.take()) == (0, 0, None)
    assert box.ready_in(flush=True) is None


def steps_made(function: Callable[[], object]) -> int:
    """How many lines, calls and returns of Python it takes. Unlike time, this does not depend on other programs."""
    events = 0

    def count(*_: Any) -> Any:
        nonlocal events
        events += 1
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        function()
    finally:
        sys.settrace(before)
    return events


@pytest.mark.parametrize("end", ["take", "drain", "withdraw", "refuse"])
def test_what_has_left_is_kept_neither_by_the_accumulator_nor_by_its_sender(end: str) -> None:
    box = accumulator(batch_messages=10)
    payload = bytes(1_000)
    before = sys.getrefcount(payload)
    gc.disable()
    try:
        pending = box.many("t", [payload] * 25)
        assert sys.getrefcount(payload) > before
        ends: dict[str, Callable[[], object]] = {
            "take": lambda: [box.take() for _ in range(25)],
            "drain": box.drain,
            "withdraw": lambda: box.withdraw(pending),
            "refuse": lambda: box.refuse(box.source, NotSent("no")),
        }
        ends[end]()
        assert sys.getrefcount(payload) == before
    finally:
        gc.enable()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The accumulator's time stands still, unless the test sets ``now``."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("lanyinglog.client.producer.accumulator.time", clock)
    return clock


def test_a_batch_that_is_not_full_lingers_unless_someone_hurries(clock: SimpleNamespace) -> None:
    box = accumulator(linger_s=60.0, batch_messages=5)
    assert box.ready_in(flush=False) is None
    add = partial(prepare_many, box.source, "t")
    assert box.add(add([b"x"])) is True
    clock.now = 15.0
    assert box.ready_in(flush=False) == 45.0
    assert box.ready_in(flush=True) == 0.0
    assert box.add(add([b"x"])) is False, "nothing new to take"
    assert box.add(add([b"x"] * 4)) is True, "a batch is full"
    assert box.ready_in(flush=False) == 0.0


def test_what_does_not_shrink_is_sent_as_it_is() -> None:
    noise = bytes(range(256)) * 2
    batch = encode([prepare_one(Source(BatchOptions(compression="zstd")), "t", noise)])
    assert batch.bytes < len(noise) + 200
    assert messages_of(batch)[0][1] == noise


def test_payloads_are_bytes_and_copied_if_they_can_change() -> None:
    buffer = bytearray(b"abc")
    (payload,) = prepare_many(SOURCE, "t", [buffer]).payloads  # type: ignore[list-item]
    buffer[0] = 0
    assert payload == b"abc"
    with pytest.raises(TypeError, match=r"payload must be bytes, .* not int"):
        prepare_many(SOURCE, "t", [b"fine", 5])  # type: ignore[list-item]
    with pytest.raises(BadBatch):
        prepare_many(SOURCE, "t", [b"fine", bytes(1 << 20)])


def test_an_error_is_copied_for_each_caller() -> None:
    waiter = Pending(1)
    waiter.settle(1, NotSent("why", hint="where"))
    raised = []
    for _ in range(2):
        with pytest.raises(NotSent) as caught:
            waiter.result()
        raised.append(caught.value)
    assert raised[0] is not raised[1]
    assert (raised[1].message, raised[1].hint) == ("why", "where")


def test_what_does_not_fill_a_batch_waits_for_company_and_not_for_ever(clock: SimpleNamespace) -> None:
    box = accumulator(batch_bytes=1_000)
    box.one("a", b"x" * 10)
    assert box.ready_in(flush=False) == 0.0, "alone it goes at once"
    assert box.ready_in(flush=False, in_flight=True) == COALESCE_S
    assert box.ready_in(flush=True, in_flight=True) == 0.0, "somebody waits for all of it"
    clock.now = COALESCE_S
    assert box.ready_in(flush=False, in_flight=True) == 0.0, "long enough"


def test_a_full_batch_waits_for_nobody() -> None:
    box = accumulator(batch_messages=2)
    box.many("a", [b"x", b"y", b"z"])
    assert box.ready_in(flush=False, in_flight=True) == 0.0


# ------------------------------------------------------------------------------------------------- the largest message
CAPACITY = MESSAGE_BYTES_MAX - len("t") - len(b"key") - len(pack_headers({"h": "v"}))


@pytest.mark.parametrize("compression", [None, "zstd"])
def test_the_largest_message_is_a_full_batch(compression: str | None) -> None:
    box = accumulator(compression=compression)
    payload = random.Random(1).randbytes(CAPACITY)
    box.one("t", payload, b"key", {"h": "v"})
    (batch,) = taken(box)
    assert messages_of(batch) == [("t", payload, b"key", {"h": "v"})]
    assert batch.bytes == BATCH_BYTES_MAX


def test_a_message_that_is_too_large_is_told_its_size_and_the_limit() -> None:
    with pytest.raises(BadBatch, match=f"has {MESSAGE_BYTES_MAX + 1} bytes.* {MESSAGE_BYTES_MAX} are"):
        prepare_one(SOURCE, "t", bytes(CAPACITY + 1), b"key", {"h": "v"})


def test_of_a_list_the_first_message_that_is_too_large_is_named() -> None:
    capacity = MESSAGE_BYTES_MAX - len("t")
    assert prepare_many(SOURCE, "t", [b"", bytes(capacity), b""]).lengths == [0, capacity, 0]
    with pytest.raises(BadBatch, match=f"message 3 of 4 has {MESSAGE_BYTES_MAX + 1} bytes"):
        prepare_many(SOURCE, "t", [b"", bytes(capacity), bytes(capacity + 1), bytes(capacity + 9)])


# -------------------------------------------------------------------------------------------------------- compression
LIMIT = BATCH_BYTES_MAX
TEXT = [b"%06d " % i + b"all lines are alike " * 40 for i in range(4_000)]  # 3 MB, of which little is left


def noise(count: int) -> list[bytes]:
    source = random.Random(1)
    return [source.randbytes(800) for _ in range(count)]


def taken(box: Accumulator) -> list[Batch]:
    batches = []
    while (batch := box.take()) is not None:
        batches.append(batch)
    return batches


def test_what_shrinks_fills_batches_too():
    box = accumulator(512 << 10, 65_536, compression="zstd", plain_bytes_max=2 << 20)
    box.many("t", TEXT)
    (first, *_) = taken(box)
    box.many("t", TEXT)
    (second, *_) = taken(box)
    assert second.count > 3 * first.count
    assert sum(map(len, TEXT[: second.count])) <= 2 << 20, "never more than a few of them fit the buffer"


def test_what_no_longer_shrinks_is_cut_up_and_nothing_is_lost_or_moved():
    box = accumulator(512 << 10, 65_536, compression="zstd", plain_bytes_max=4 << 20)
    box.many("t", TEXT)
    taken(box)
    payloads = noise(5_000)  # 4 MB
    waiter = box.many("t", payloads)
    box.many("u", [b"behind"])
    batches = taken(box)
    assert [message[1] for batch in batches for message in messages_of(batch)] == [*payloads, b"behind"]
    assert all(batch.bytes <= LIMIT for batch in batches)
    assert (box.messages, box.bytes) == (0, 0)
    waiters = [waiter for batch in batches for segment in batch.segments for waiter in segment.waiters]
    assert sum(count for pending, _, count in waiters if pending is waiter) == len(payloads)


def test_what_was_put_back_can_be_withdrawn():
    box = accumulator(512 << 10, 65_536, compression="zstd", plain_bytes_max=4 << 20)
    box.many("t", TEXT)
    taken(box)
    waiter = box.many("t", noise(5_000))
    first = box.take()
    assert first is not None and first.count < 5_000
    assert box.withdraw(waiter) == 5_000 - first.count
    assert box.take() is None


def test_a_batch_is_no_more_than_the_log_takes_once_decompressed():
    lines = [bytes(1_000_000)] * 40
    box = accumulator(512 << 10, 65_536, compression="zstd", plain_bytes_max=150 << 20)
    box.many("a", lines[:2])
    taken(box)  # it shrinks to next to nothing
    for topic in ("a", "b"):
        box.many(topic, lines)  # 40 MB, of which each run may have 64 MiB
    batches = taken(box)
    assert sum(batch.count for batch in batches) == 80
    for batch in batches:
        encode_batch(bytes(16), 1, batch.runs)
    assert len(batches) == 2, "and not much less"


def test_an_atomic_batch_that_would_be_too_much_once_decompressed_is_refused():
    box = accumulator(compression="zstd")
    with pytest.raises(BadBatch, match="decoded bytes"):
        box.whole([(f"t{index}", bytes(1_000_000)) for index in range(80)])


def test_headers_are_packed_once_when_their_message_is_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    box, headers = accumulator(), {}
    for number, topic in enumerate("aab"):
        headers["n"] = str(number)
        box.one(topic, b"x", None, headers)
    monkeypatch.delattr("lanyinglog.format.codec.pack")
    assert [message[3] for message in messages_of(taken(box)[0])] == [{"n": "0"}, {"n": "1"}, {"n": "2"}]


def test_each_caller_gets_the_outcome_of_its_own_piece() -> None:
    """A batch that is halved or rerouted is stored in such pieces."""
    box = accumulator()
    first, refused = box.one("t", b"1"), box.one("u", b"2")
    many, last = box.many("t", [b"3", b"4"]), box.one("t", b"5")
    whole = box.whole([("t", b"6"), ("u", b"7")])
    (batch,) = taken(box)
    pieces = [Batch([piece]) for piece in batch.pieces()]
    assert [b"".join(payloads_of(piece)) for piece in pieces] == [b"1", b"2", b"345", b"67"]
    results = Stored(10, 1, 0), TooManyTopics("u"), Stored(30, 3, 0), Stored(60, 2, 0)
    for piece, result in zip(pieces, results, strict=True):
        assert not piece.halves()
        piece.notify_callers(result)
    seqs = [[ack.seq for ack in one.result()] for one in (first, many, last, whole)]
    assert seqs == [[10], [30, 31], [32], [60, 61]] and last.first().seq == 32
    with pytest.raises(TooManyTopics):
        refused.result()
