"""A ring gives back the runs that it got, whichever frames they came in."""

from __future__ import annotations

import os
import tracemalloc

from hypothesis import given
from hypothesis import strategies as st
from support.cycles import without_collector
from support.encoded_runs import encode_columns

from lanyinglog.format.results import Item
from lanyinglog.log.page import BoundedPage, PageBuilder
from lanyinglog.machine.purge import Purged
from lanyinglog.remote.ring import Ring
from lanyinglog.remote.run_columns import in_columns
from lanyinglog.wire.replies import Push

RUNS = st.lists(st.tuples(st.sampled_from(["a", "b.c", "房间", "$push.x"]), st.integers(1, 3)), min_size=1, max_size=5)


@given(frames=st.lists(st.tuples(RUNS, st.booleans()), min_size=1, max_size=4))
def test_runs_are_found_in_order_and_by_topic(frames):
    ring, last, expected, ends = Ring(7, 1 << 20), 7, [], []
    for runs, is_push in frames:
        prev, items = last, []
        for topic, count in runs:
            items.append(Item(last + 1, 1_000 * last, count, memoryview(encode_columns(topic, [b"\n"] * count))))
            expected.append((topic, items[-1]))
            last += count
        ring.append(Push(prev, last, last - prev, tuple(items), 0) if is_push else in_columns(prev, items))
        assert ring.frame_after(prev) == in_columns(prev, items) and ring.frame_after(prev + 1) is None
        ends.append(prev)
    for after in ends:
        newer = [(topic, item) for topic, item in expected if item.first_seq > after]
        by_topic = {topic: [item for other, item in newer if other == topic] for topic, _ in newer}
        assert dict(ring.runs_by_topic(after=after)) == by_topic
        ring.tail.read(page := BoundedPage.of_all(after=after, last=last, bytes_max=1 << 20))
        assert page.page().items == [item for _, item in newer]


def test_a_ring_of_large_messages_keeps_no_more_memory_than_its_limit():
    ring, run = Ring(0, 1 << 20), memoryview(encode_columns("a", [os.urandom(200_000)]))
    tracemalloc.start()
    try:
        for prev in range(50):
            ring.append(in_columns(prev, [Item(prev + 1, prev, 1, run)]))
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert ring.bytes <= 1 << 20 and kept < 1.1 * ring.bytes
    page = PageBuilder(after=47, filters=["a"], purged=Purged(), messages_max=9, bytes_max=1 << 20)
    ring.tail.read(page)
    assert [item.first_seq for item in page.page().items] == [48, 49, 50]


def test_a_ring_of_small_messages_that_are_read_by_topic_stays_near_its_limit():
    ring, run = Ring(0, 256 << 10), memoryview(encode_columns("user.anna", [b"x"]))
    tracemalloc.start()
    try:
        for prev in range(0, 8_000, 20):
            ring.append(in_columns(prev, [Item(seq, seq, 1, run) for seq in range(prev + 1, prev + 21)]))
            list(ring.tail._index.find(["user.bert"], ring.tail._start, len(ring.tail._seqs)))
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < 3 * (256 << 10)


def test_a_ring_is_freed_without_the_collector():
    with without_collector(Ring) as rings:
        Ring(0, 1 << 20)
        assert rings() == 0
