"""Segments are built, merged and dropped, and no damage to one changes what a reader gets."""

from __future__ import annotations

import pytest
from log.topic_index.indexed_log import IndexedLog, finish, shrink

from lanyinglog.errors import CorruptEntry
from lanyinglog.log.topic_index import topic_count
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.topic_count import LogCounts, TopicSample
from lanyinglog.store import layout
from lanyinglog.store.lmdb_store import LmdbStore


def small_log(entries=4, store=None):
    log = IndexedLog(store)
    for _ in range(entries):
        log.publish("a", "b", "c")
    log.settle()
    return log


def test_any_flipped_byte_of_a_segment_is_survived_and_the_segment_is_rebuilt(monkeypatch):
    shrink(monkeypatch)
    log = small_log(2)
    files = log.store.index_files.files
    [(name, whole)] = [(name, bytes(content)) for name, content in files.items()]
    for at in range(len(whole)):
        files.clear()
        files[name] = bytearray(whole)
        files[name][at] ^= 0x10
        log.reopen()
        assert [log.read([topic]) for topic in "abc"] == [log.expected([topic]) for topic in "abc"]
        assert not log.index.segments, f"byte {at} is not checked"
    log.settle()
    assert log.index.segments and not log.index.gaps()


def test_segments_of_another_log_are_not_used():
    log, other = small_log(), IndexedLog()
    for _ in range(4):
        other.publish("b", "c", ("a", 2))
    other.checkpoint()
    other.store.index_files.files.update(log.store.index_files.files)
    other.reopen()
    assert other.store.index_files.names() == []
    assert other.read(["a"]) == other.expected(["a"])


def test_a_damaged_entry_is_named_and_does_not_discredit_the_index():
    log = small_log()
    log.store.disk.flip(3, -1)
    assert len(log.read(["a"])) == 4, "its other runs have their own checksums"
    with pytest.raises(CorruptEntry, match="entry 3"):
        log.read(["c"])
    assert log.index.segments


def test_entries_around_a_damaged_one_are_indexed_and_it_follows_after_its_repair():
    log = small_log()
    good = log.store.disk.tables[layout.ENTRIES].copy()
    log.store.index_files.files.clear()
    log.store.disk.flip(3, -1)
    log.reopen()
    log.settle()
    assert (log.index.gaps(), list(log.index.unreadable)) == ([range(3, 4)], [3])
    log.store.disk.tables[layout.ENTRIES] = good
    log.index.unreadable.clear()
    log.settle()
    assert not log.index.gaps()


def test_segments_stay_few_and_go_with_their_entries(monkeypatch):
    shrink(monkeypatch)
    log = IndexedLog()
    for number in range(200):
        log.publish(*["a", "b"] * (1 if number % 3 else 9))
        log.settle()
    assert len(log.index.segments) <= 12
    log.trim(199)
    log.settle()
    assert len(log.store.index_files.names()) <= 2


def test_the_names_of_trimmed_topics_leave_a_segment_that_retention_has_passed_in_part(tmp_path):
    store = LmdbStore.open(tmp_path, node="n1", map_bytes=1 << 26)
    log = IndexedLog(store)
    for topic in ("user.lihua", "user.lihua", "orders", "orders", "orders"):
        log.publish(topic)
    log.settle()
    log.trim(3)
    log.settle()
    assert b"lihua" in b"".join(file.read_bytes() for file in (tmp_path / "index").iterdir())
    log.index.wants_cut = True
    log.settle()
    (file,) = (tmp_path / "index").iterdir()
    assert b"lihua" not in file.read_bytes()
    assert ([one.postings for one in TopicIndex(store).segments], log.index.gaps()) == ([3], [])
    store.close()


def test_a_restart_reads_no_entry_that_is_indexed(tmp_path, monkeypatch):
    store = LmdbStore.open(tmp_path, node="n1")
    try:
        names = [one.head.name for one in small_log(store=store).index.segments]
        monkeypatch.setattr(store, "entry", None)
        index = TopicIndex(store)
        assert not index.step({})
        assert (
            [one.head.name for one in index.segments] == names == [one.name for one in (tmp_path / "index").iterdir()]
        )
    finally:
        store.close()


def test_many_topics_are_estimated_in_bounded_memory():
    sample = TopicSample()
    for start in range(0, 400_000, 10_000):
        sample.add((f"user.{number}", 1) for number in range(start, start + 10_000))
        assert len(sample.last_seqs) <= topic_count.EXACT_MAX
        assert sample.is_exact == (start + 10_000 <= topic_count.EXACT_MAX)
    assert sample.count == pytest.approx(400_000, rel=0.03)


def test_the_count_is_exact_again_after_the_log_has_shrunk(monkeypatch):
    monkeypatch.setattr(topic_count, "EXACT_MAX", 100)
    log, counted = IndexedLog(), LogCounts()
    log.publish(*[f"user.{number}" for number in range(300)])
    log.publish("a", "b")
    finish(counted.update(log.view()))
    assert not counted.topics.is_exact
    log.purge("user.*")
    finish(counted.update(log.view()))
    assert (counted.topics.is_exact, counted.topics.count, counted.purged_messages) == (True, 2, 300)
