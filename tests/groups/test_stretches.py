"""Whatever the runs of a log look like, a group delivers exactly its messages, as they were published."""

from __future__ import annotations

import random

import pytest
from session.harness import FIRST, fill, open_sessions
from support.encoded_runs import OutgoingMessage, encode_run, forged_run
from support.memory_service import MemoryLease, MemoryLogService
from support.mixed_runs import messages_of_delivery, packed, subscribed

from lanyinglog.format.batch import encode_batch, encode_body
from lanyinglog.format.compression import CODEC_NONE, CODEC_ZSTD
from lanyinglog.format.mixed_run import is_mixed
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Item
from lanyinglog.groups.delivery.member import Delivery, Member
from lanyinglog.groups.delivery.pending_acks import PendingAcks
from lanyinglog.groups.delivery.stretch import Stretch
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.fetch import MARK_MIN, Fetch
from lanyinglog.wire.groups import SEQ_OFFSET_MAX, Deliver, Work, Working

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]
SHAPES = {  # the messages of a run, their sizes, and its codec
    "single": ([1], [0, 100], [CODEC_NONE]),
    "short": ([1, 2, 4], [100], [CODEC_NONE]),
    "varied": ([1, 1, 1, 3, 9], [0, 100, 100, 5_000], [CODEC_NONE, CODEC_ZSTD]),
}


def log_of(runs):
    service = MemoryLogService()
    fill(service, [encode_batch(bytes(16), 1 + at // 50, runs[at : at + 50]) for at in range(0, len(runs), 50)])
    return service


def random_runs(shape, other_share):
    rng, (counts, sizes, codecs) = random.Random(1), SHAPES[shape]
    for number in range(300):
        topic = f"{'others' if rng.random() < other_share else 'orders'}.{number % 7}"
        messages = [
            OutgoingMessage(
                rng.randbytes(rng.choice(sizes)), rng.choice([None, b"", b"k"]), rng.choice([{}, {"名": "1"}])
            )
            for _ in range(rng.choice(counts))
        ]
        yield encode_run(topic, messages, compression=rng.choice(codecs))


@pytest.mark.parametrize("mixed", [None, True])
@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
@pytest.mark.parametrize("other_share", [0, 0.5])
@pytest.mark.parametrize("shape", SHAPES)
async def test_a_member_gets_what_a_subscriber_reads(shape, other_share, mode, mixed):
    service = log_of(list(random_runs(shape, other_share)))
    page = await service.read(after=0, filters=["orders.*"], messages_max=9_999, bytes_max=1 << 30)
    read = subscribed(page.items)
    service.led, delivered, has_mixed = MemoryLease(), [], False
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        client = await at.client()
        options = {"filters": ["orders.*"], "mode": mode}
        await client.ask(Work("g", "w", options, FIRST, 4_000, 4 << 20, mixed=mixed), 3, Working)
        while len(delivered) < len(read):
            for run in (await client.expect(Deliver, 3)).runs:
                delivered += messages_of_delivery(run)
                has_mixed |= is_mixed(run.run)
    assert has_mixed == bool(mixed)
    assert (sorted(delivered) if mode == "key_shared" else delivered) == read
    assert [one for one in delivered if one.key == b"k"] == [one for one in read if one.key == b"k"]


async def test_neither_another_topic_nor_an_unreadable_run_ends_a_stretch():
    mine, other = (encode_run(topic, [OutgoingMessage(b"x")]) for topic in "ab")
    unreadable = forged_run("a", 1, encode_body([b"x"], None, None, [2]))
    page = await GroupReader(log_of([mine, other, mine, unreadable, mine]), WorkBudget()).page("g", 0, ("a",), 9)
    assert [one.seqs for one in page.found] == [[1, 3, 5]]


async def test_small_compressed_runs_do_not_end_a_stretch():
    runs = [encode_run("a", [OutgoingMessage(b"x")] * count, compression=CODEC_ZSTD) for count in (1, 3, 1)]
    page = await GroupReader(log_of(runs), WorkBudget()).page("g", 0, ("a",), 9)
    assert [one.seqs for one in page.found] == [[1, 2, 3, 4, 5]]


async def test_a_fetch_and_a_worker_that_rejoins_without_its_offer_get_no_mixed_run():
    service = log_of([encode_run(topic, [OutgoingMessage(b"x")]) for topic in "ab" * 4])
    service.led = MemoryLease()
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        first, second, gateway = await at.client(), await at.client(), await at.client()
        fetched = await gateway.ask(Fetch("g", {"filters": ["*"]}, FIRST, 4, 1_000, MARK_MIN), 3, Deliver)
        assert [is_mixed(run.run) for run in fetched.runs] == [False] * 4
        await first.ask(Work("g", "w", {}, FIRST, 2, 1 << 20, mixed=True), 3, Working)
        [run] = (await first.expect(Deliver, 3)).runs
        assert is_mixed(run.run)
        await second.ask(Work("g", "w", {}, FIRST, 4, 1 << 20, held=RangeSet(run.ranges)), 3, Working)
        assert [is_mixed(run.run) for run in (await second.expect(Deliver, 3)).runs] == [False] * 2


@pytest.mark.parametrize(("distance", "run_count"), [(SEQ_OFFSET_MAX, 1), (SEQ_OFFSET_MAX + 1, 2)])
async def test_seqs_that_are_too_far_apart_for_a_frame_share_no_run(distance, run_count):
    run = memoryview(encode_run("a", [OutgoingMessage(b"x")]))
    stretch = Stretch(packed([Item(seq, seq, 1, run) for seq in (1, 1 + distance)]))
    runs = stretch.delivered([0, 1], 1, Member("w", 2, 1 << 20, reads_mixed=True))
    assert len(runs) == run_count
    assert to_frame(Deliver(0, tuple(runs)), 3)


async def test_the_gaps_of_a_stretch_are_committed_together_with_the_acks_between_them():
    acks, member = PendingAcks(), Member("w", 1_000, 1 << 20)
    acks.open.passed = RangeSet.of_numbers(range(2, 401, 2))
    for start, stop in ((1, 201), (201, 401)):
        member.give(RangeSet.of_numbers(seqs := range(start, stop, 2)), Delivery(0, 1))
        acks.acknowledge(member, seqs)
        assert list(acks.propose("g", 1, 0).done) == [(start, stop)]
        acks.applied()
    assert not acks.open.passed
