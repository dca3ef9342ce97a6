"""Copies of a log are compared by samples, whose cost hardly depends on the log's length."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from lanyinglog.diagnostics.history_checks import compare_copies
from lanyinglog.errors import Busy
from lanyinglog.format.comparison import RangeChecksum, first_difference
from lanyinglog.log.checksums import range_checksum
from lanyinglog.node.divergence import CHECK_S, DivergenceCheck


class Copy:
    """A log whose terms have ``term_entries`` entries each. A seq is ten times its entry's index."""

    def __init__(self, last, *, first=1, term_entries=1_000_003, other=(), extra_seqs=0):
        self.first, self.last, self.term_entries, self.other = first, last, term_entries, other
        self.extra_seqs = extra_seqs
        self.reads = 0

    def term(self, index):
        assert self.first <= index <= self.last
        self.reads += 1
        return index // self.term_entries

    def crc(self, index):
        return 2 * (index + self.term(index)) + (index in self.other)

    async def __call__(self, first, last):
        checksum = range_checksum(self, first, last) if self.first <= first <= self.last else 0
        return RangeChecksum(self.first, self.last, checksum, 10 * first + self.extra_seqs)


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
    assert trio.run(first_difference, one, Copy(10_000_000, **changed)) == (index and (index, 10 * index))
    assert one.reads < (20_000 if index else 2_000)


def test_equal_entries_with_other_seqs_are_a_difference():
    assert trio.run(first_difference, Copy(99), Copy(99, first=60, extra_seqs=2)) == (60, 600)


def test_a_short_log_is_compared_in_full():
    for index in range(1, 1_025, 31):
        assert trio.run(first_difference, Copy(1_024), Copy(1_024, other=[index])).seq == 10 * index


def test_a_log_that_is_being_trimmed_is_compared_and_an_unreadable_one_is_no_difference():
    trimmed = Copy(100_000, other=[100_000])

    async def trimming(first, last):
        trimmed.first += 10
        return await trimmed(first, last)

    async def damaged(first, last):
        return RangeChecksum(1, 100)

    assert trio.run(first_difference, Copy(100_000), trimming).seq == 1_000_000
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


class Voters:
    """n1 leads. Those of the three voters that have one of the ``copies`` are connected."""

    def __init__(self, directory, **copies):
        self.directory, self.copies = directory, copies
        self.drivers, self.networks, self.checks = {}, {}, {}
        for name in copies:
            self.start(name)

    def start(self, name):
        engine, guard = SimpleNamespace(term=1, leader="n1"), SimpleNamespace(voters={"n1", "n2", "n3"})
        replica = SimpleNamespace(node=name, engine=engine, guard=guard, diverged=frozenset())
        self.drivers[name] = SimpleNamespace(replica=replica)
        network = SimpleNamespace(handlers={}, send=partial(self.send, name), is_connected=self.copies.__contains__)
        self.networks[name] = network
        (self.directory / name).mkdir(exist_ok=True)
        self.checks[name] = DivergenceCheck(self.drivers[name], network, self.copies[name], self.directory / name)

    def send(self, sender, to, message):
        self.networks[to].handlers[type(message)](sender, message)

    def alarms(self):
        """Lets the nodes compare, and returns the seqs that they report."""

        async def compare():
            with trio.move_on_after(3.5 * CHECK_S):
                async with trio.open_nursery() as nursery:
                    for check in self.checks.values():
                        nursery.start_soon(check.run)
                        nursery.start_soon(check.answer)

        async def without_thread(call, *arguments):  # virtual time would run on while a thread works
            return call(*arguments)

        with mock.patch.object(trio.to_thread, "run_sync", without_thread):
            trio.run(compare, clock=trio.testing.MockClock(autojump_threshold=0))
        return {name: check.diverged_seq for name, check in self.checks.items() if check.diverged_seq}

    def avoided(self):
        return [driver.replica.diverged for driver in self.drivers.values()]


@pytest.mark.parametrize("odd", ["n1", "n3"], ids=["the leader", "a follower"])
def test_only_the_node_that_differs_from_the_majority_has_the_alarm_and_is_avoided(tmp_path, odd):
    copies = {"n1": Copy(99), "n2": Copy(99), "n3": Copy(99)} | {odd: Copy(99, other=[50])}
    voters = Voters(tmp_path, **copies)
    with capture_logs() as lines:
        assert voters.alarms() == {odd: 500}
    assert voters.avoided() == [{odd}] * 3
    assert {(line["event"], line["peer"] == odd) for line in lines} == {
        ("log_diverged", False),
        ("peer_diverged", True),
    }


@pytest.mark.parametrize("third", [{}, {"n3": Copy(9)}], ids=["is down", "lags behind the difference"])
def test_without_a_majority_a_follower_reports_a_difference_until_it_agrees_with_its_leader(tmp_path, third):
    voters = Voters(tmp_path, n1=Copy(99, other=[50]), n2=Copy(99), **third)
    assert voters.alarms() == {"n2": 500}
    assert not any(voters.avoided())
    voters.copies["n1"].other = ()
    assert voters.alarms() == {}


@pytest.fixture
def diverged(tmp_path):
    voters = Voters(tmp_path, n1=Copy(99, other=[50]), n2=Copy(99), n3=Copy(99))
    assert voters.alarms() == {"n1": 500}
    return voters


def test_a_finding_outlasts_retention_and_restarts_until_a_snapshot_replaces_the_state(diverged):
    for name, copy in diverged.copies.items():
        copy.first = 60
        diverged.start(name)
    assert diverged.avoided()[0] == {"n1"}
    assert diverged.alarms() == {"n1": 500}
    assert diverged.avoided() == [{"n1"}] * 3
    diverged.drivers["n1"].replica = SimpleNamespace(**vars(diverged.drivers["n1"].replica))
    assert diverged.alarms() == {}
    assert not any(diverged.avoided())


def test_a_finding_ends_when_the_majority_has_the_same_entry(diverged):
    diverged.copies["n2"].other = [50]
    assert diverged.alarms() == {"n3": 500}
    assert list((diverged.directory / "n1").iterdir()) == []
