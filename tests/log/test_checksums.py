"""Copies of a log are compared by samples, whose cost hardly depends on the log's length."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from lanyinglog.diagnostics.history_checks import compare_copies
from lanyinglog.errors import Busy
from lanyinglog.format.comparison import RangeChecksum, first_difference
from lanyinglog.log.checksums import range_checksum
from lanyinglog.node.divergence import CHECK_S, DivergenceCheck


class Copy:
    """A log whose terms have ``term_entries`` entries each. A seq is ten times its entry's index."""

    def __init__(self, last, *, first=1, term_entries=1_000_003, other=()):
        self.first, self.last, self.term_entries, self.other = first, last, term_entries, other
        self.reads = 0

    def term(self, index):
        assert self.first <= index <= self.last
        self.reads += 1
        return index // self.term_entries

    def crc(self, index):
        return 2 * (index + self.term(index)) + (index in self.other)

    async def __call__(self, first, last):
        checksum = range_checksum(self, first, last) if self.first <= first else 0
        return RangeChecksum(self.first, self.last, checksum, 10 * first)


@pytest.mark.parametrize(
    ("changed", "index"),
    [
        ({}, None),
        ({"first": 777, "other": [776]}, None),
        ({"first": 777, "other": [776, 777]}, 777),
        ({"other": [3_000_010]}, 3_000_010),
        ({"other": range(3_000_001, 3_000_009)}, 3_000_001),
        ({"other": range(4_500_001, 4_520_000)}, 4_500_001),
        ({"other": [10_000_000]}, 10_000_000),
        ({"term_entries": 1_000_004}, 1_000_003),
    ],
    ids=["equal", "trimmed", "oldest", "a term's second", "a term's end", "within a term", "newest", "other terms"],
)
def test_the_first_difference_among_ten_million_entries_is_found_with_few_reads(changed, index):
    one = Copy(10_000_005)
    assert trio.run(first_difference, one, Copy(10_000_000, **changed)) == (index and 10 * index)
    assert one.reads < (20_000 if index else 2_000)


def test_a_short_log_is_compared_in_full():
    for index in range(1, 1_025, 31):
        assert trio.run(first_difference, Copy(1_024), Copy(1_024, other=[index])) == 10 * index


def test_a_log_that_is_being_trimmed_is_compared_and_an_unreadable_one_is_no_difference():
    trimmed = Copy(100_000, other=[100_000])

    async def trimming(first, last):
        trimmed.first += 10
        return await trimmed(first, last)

    async def damaged(first, last):
        return RangeChecksum(1, 100)

    assert trio.run(first_difference, Copy(100_000), trimming) == 1_000_000
    with pytest.raises(Busy):
        trio.run(first_difference, Copy(100), damaged)


@pytest.mark.parametrize(
    ("copies", "failing"),
    [
        ((Copy(90), Copy(99), Copy(5)), []),
        ((Copy(99, other=[50]), Copy(90), Copy(90)), ["n1"]),
        ((Copy(9), Copy(99), Copy(90, other=[50])), ["n3"]),
    ],
    ids=["equal", "the longest differs", "one lags behind the difference"],
)
def test_doctor_names_the_minority_and_the_first_seq(copies, failing):
    found = trio.run(compare_copies, dict(zip(("n1", "n2", "n3"), copies, strict=True)))
    assert [one.node for one in found if not one.ok] == failing
    assert all(one.ok or "from seq 500 on" in one.found for one in found)


@pytest.mark.trio
async def test_a_follower_reports_a_difference_until_it_agrees_with_its_leader(autojump_clock):
    engine = SimpleNamespace(term=1, leader="n1", leads=False)
    driver, networks = SimpleNamespace(core=SimpleNamespace(replica=SimpleNamespace(engine=engine))), {}

    def node(name, copy):
        networks[name] = SimpleNamespace(
            handlers={}, send=lambda to, sent: networks[to].handlers[type(sent)](name, sent)
        )
        return DivergenceCheck(driver, networks[name], copy)

    follower = node("n3", Copy(99))
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            for task in (follower.run, node("n1", Copy(99, other=[50])).answer, node("n2", Copy(99)).answer):
                nursery.start_soon(task)
            await trio.sleep(10 * CHECK_S)
            assert follower.diverged_seq == 500
            engine.term, engine.leader = 2, "n2"
            await trio.sleep(3 * CHECK_S)
            assert follower.diverged_seq is None
            nursery.cancel_scope.cancel()
    assert [(line["event"], line["peer"], line["seq"]) for line in lines] == [("log_diverged", "n1", 500)]
