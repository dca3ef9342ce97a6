"""No reader throws its work away: a message takes about the same work in every shape, even if each step is late."""

from __future__ import annotations

import gc
import weakref
from functools import cache

import pytest
from log.topic_index.indexed_log import IndexedLog
from support.work_count import lines_run

from lanyinglog.log import stored_reads
from lanyinglog.log.page import BackwardCount, BackwardPage, PageBuilder, is_dense
from lanyinglog.log.topic_index import search_cache
from lanyinglog.machine.purge import Purged

MATCHING = 1_000
LINES_PER_MESSAGE_MAX = 500
"""A late step reads one run in about 300 lines. A search that is repeated for each takes thousands with 100 topics."""


@cache
def log_with(topics, others):
    """`MATCHING` quotes of as many ``topics``, each followed by ``others`` other messages."""
    log = IndexedLog()
    runs = [run for number in range(MATCHING) for run in (f"quotes.s{number % topics}", *["other"] * others)]
    for at in range(0, len(runs), 200):
        log.publish(*runs[at : at + 200])
    log.settle()
    return log


def restarted(log):
    log.reopen()
    return log


def forward(log, filters, after=0, messages_max=1_000, is_late=True):
    """The steps of a reader. Each yields the number of its messages."""
    while after < log.stored_seq:
        page = PageBuilder(after=after, filters=filters, purged=Purged(), messages_max=messages_max, bytes_max=1 << 20)
        log.history.read(page, lambda: is_late)
        assert page.through > after
        after = page.through
        yield page.page().messages


def in_small_pages(log, filters):
    return forward(log, filters, messages_max=10, is_late=False)


def backward(log, filters):
    end = log.stored_seq
    while end:  # each page is a request of its own
        page = BackwardPage(end=end, left=100, bytes_max=1 << 20, filters=filters, purged=Purged())
        end = log.go_back(page, is_late=True).end
        yield len(page.items)


def counting(log, filters):
    count = BackwardCount(end=log.stored_seq, left=MATCHING + 1, filters=filters, purged=Purged())
    yield MATCHING + 1 - log.go_back(count, is_late=True).left


def in_turns(readers):
    """The messages that each of ``readers`` gets, if they take one step after the other."""
    totals, running = [0] * len(readers), dict(enumerate(readers))
    while running:
        for number, reader in list(running.items()):
            if (messages := next(reader, None)) is None:
                del running[number]
            else:
                totals[number] += messages
    return totals


@pytest.mark.parametrize("read", [forward, in_small_pages, backward, counting])
@pytest.mark.parametrize("filters", [["quotes.*"], ["quotes.>", "none", "nothing.*"]], ids=["one", "three"])
@pytest.mark.parametrize("others", [0, 9])
@pytest.mark.parametrize("topics", [1, 10, 100, MATCHING])
def test_a_message_takes_bounded_work(topics, others, filters, read):
    log, found = restarted(log_with(topics, others)), []
    lines = lines_run(lambda: found.extend(read(log, filters)))
    assert sum(found) == MATCHING
    assert lines / MATCHING < LINES_PER_MESSAGE_MAX


@pytest.mark.parametrize("searches_max", [search_cache.SEARCHES_MAX, 0], ids=["kept", "all evicted"])
def test_readers_that_take_turns_all_advance(searches_max, monkeypatch):
    monkeypatch.setattr(search_cache, "SEARCHES_MAX", searches_max)
    log, totals = restarted(log_with(500, 0)), []
    starts = range(MATCHING - 200, MATCHING - 100)
    readers = [forward(log, ["quotes.*", f"own.{start}"], after=start) for start in starts]
    lines = lines_run(lambda: totals.extend(in_turns(readers)))
    assert totals == [MATCHING - start for start in starts]
    assert lines / sum(totals) < LINES_PER_MESSAGE_MAX


def test_a_search_spares_the_scan_of_other_topics():
    log = restarted(log_with(500, 29))
    searched = lines_run(lambda: sum(forward(log, ["quotes.*"], is_late=False)))
    assert searched < lines_run(lambda: sum(forward(log, [">"], is_late=False))) / 5


def test_kept_searches_stay_within_their_limit(monkeypatch):
    monkeypatch.setattr(search_cache, "BYTES_MAX", 100_000)
    log = restarted(log_with(500, 9))
    for number in range(20):
        next(forward(log, ["quotes.*", f"own.{number}"], is_late=False))
        assert 0 < log.index.searches.bytes <= 100_000


@pytest.mark.parametrize("is_late", [True, False], ids=["unfinished", "done"])
def test_a_kept_search_does_not_hold_a_removed_segment(is_late):
    log = IndexedLog()
    log.publish(*[f"quotes.s{number}" for number in range(1_000)])
    log.settle()
    next(forward(log, ["quotes.*"], messages_max=1, is_late=is_late))
    segment = weakref.ref(log.index.segments[0])
    for _ in range(3):
        log.publish("later")
    log.checkpoint()
    log.trim(3)
    log.settle()
    gc.collect()
    assert log.index.searches.bytes and segment() is None


@pytest.mark.parametrize(("others", "should_scan"), [(0, True), (1, True), (20, False)])
def test_a_reader_scans_if_much_has_matched(others, should_scan):
    page = PageBuilder(after=0, filters=["quotes.*"], purged=Purged(), messages_max=100, bytes_max=1 << 20)
    while not page.full:
        log_with(100, others).history.read(page)
    assert is_dense(page.page(), 0) == should_scan


def test_a_scan_parses_an_entry_once_for_all_its_pages(monkeypatch):
    log, parsed, locate_runs = restarted(log_with(100, 0)), [], stored_reads.locate_runs
    monkeypatch.setattr(
        stored_reads, "locate_runs", lambda command, record: parsed.append(record.index) or locate_runs(command, record)
    )
    assert sum(in_small_pages(log, [">"])) == MATCHING
    assert len(parsed) == len(set(parsed))


def test_a_scan_returns_to_the_index_among_large_entries_of_other_topics(monkeypatch):
    log, parsed, locate_runs = IndexedLog(), [], stored_reads.locate_runs
    for _ in range(20):
        log.publish("quotes.a")
        log.publish(("x" * 200, 1_000))
    log.settle()
    monkeypatch.setattr(
        stored_reads, "locate_runs", lambda command, record: parsed.append(record.index) or locate_runs(command, record)
    )
    page = PageBuilder(after=0, filters=["quotes.*"], purged=Purged(), messages_max=20, bytes_max=1 << 20, scans=True)
    while not page.full:
        log.history.read(page)
    assert [item.first_seq for item in page.page().items] == list(range(1, 20_020, 1_001))
    assert 0 < len(parsed) < 10
