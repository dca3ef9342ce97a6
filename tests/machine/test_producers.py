"""The exact bounds of the producer table. Nodes of all releases must agree on them, or one stores a retry twice."""

import pytest

from lanyinglog.format.conditions import Refusal, RefusalReason
from lanyinglog.format.levels import ALIKE_SINCE, CONDITIONS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import producers
from lanyinglog.machine.refusals import RefusedBatch

FIRST, OTHER = b"1" * 16, b"2" * 16


@pytest.fixture
def table(monkeypatch):
    """`FIRST` has stored a batch at time 1,000, and may be idle for 100."""
    monkeypatch.setattr(producers, "IDLE_NS_MAX", 100)
    found = producers.Producers()
    found.accept(FIRST, 1, Stored(1, 1, 1_000), ALIKE_SINCE)
    return found


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("timestamps", "is_kept"), [([1_100], True), ([1_101], False), ([1_099, 5], True), ([1_100, 5], False)]
)
def test_a_producer_expires_exactly_after_its_idle_time(table, timestamps, is_kept, restarts):
    if restarts:
        table.load(table.take_changes())
    for number, timestamp in enumerate(timestamps, 1):
        table.accept(OTHER, number, Stored(1 + number, 1, timestamp), ALIKE_SINCE)
    assert (table.verdict(FIRST, 1) is not None) == is_kept


def test_a_full_table_evicts_one_producer_for_a_new_one(table, monkeypatch):
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 2)
    for producer in (OTHER, bytes(16)):
        table.accept(producer, 1, Stored(2, 1, 1_001), ALIKE_SINCE)
    assert list(table) == [OTHER, bytes(16)]


@pytest.mark.parametrize(("timestamp", "is_sure"), [(1_001, True), (1_099, False)])
def test_the_batch_of_a_producer_that_is_about_to_expire_is_not_sure_to_be_stored(table, timestamp, is_sure):
    table.accept(OTHER, 1, Stored(2, 1, timestamp), ALIKE_SINCE)
    assert table.surely_accepts(FIRST, "", 2) == is_sure


def test_a_retry_is_told_the_condition_that_refused_its_batch(table):
    refusal = Refusal(RefusalReason.CHANGED, 3, 7)
    table.refuse(RefusedBatch(refusal, FIRST, 2, "", "t", None), 1_001, CONDITIONS_SINCE)
    assert table.verdict(FIRST, 2).refusal == refusal
