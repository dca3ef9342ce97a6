"""The index gives what a scan gives, whatever was built, merged, trimmed, purged, deleted, lost or damaged."""

from __future__ import annotations

import random

import pytest
from log.topic_index.indexed_log import TOPICS, IndexedLog, expected_topics, finish, shrink

from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.log.topic_index.topic_count import LogCounts

FILTERS = ([">"], ["a"], ["a.*"], ["a.>"], ["*.c"], ["busy"], ["b", "a.b", "a.>"], ["é.>"], ["$dead.>"], ["none"])


def despite_damage(query):
    while True:
        try:
            return query()
        except SegmentDamaged:
            continue


def check(log, counts, source):
    filters = source.choice(FILTERS)
    after = source.randrange(log.machine.last_seq + 1)
    is_late = source.choice((False, True))
    assert log.read(filters, after, source.choice((1, 4, 1_000)), is_late) == log.expected(filters, after)
    last = source.randrange(1, 12)
    seqs = [seq for seq, _, _ in log.expected(filters)]
    assert log.seq_of_last(filters, last) == (seqs[-last] if len(seqs) >= last else log.first_seq)
    end = source.randrange(log.stored_seq + 1)
    older = [one for one in log.expected(filters) if one[0] <= end]
    assert log.page_back(filters, end, last, is_late) == (older[-last:], len(older) > last)
    assert log.count(filters, after, end, last, is_late) == min(last, sum(one[0] > after for one in older))
    listed, start, count = source.choice((filters, None)), source.choice(("", *TOPICS)), source.randrange(1, 9)
    wanted = [stat for stat in expected_topics(log, listed) if stat.topic > start][:count]
    assert despite_damage(lambda: log.topics(listed, start, count)) == wanted
    despite_damage(lambda: finish(counts.update(log.view())))
    assert counts.topics.count == len(expected_topics(log, None))
    assert counts.purged_messages == sum(one.is_purged for one in log.sent)


def damage(log, source):
    files = log.store.index_files.files
    if files:
        name = source.choice(sorted(files))
        kind = source.choice(("flip", "flip", "cut", "lose"))
        if kind == "lose":
            del files[name]
        elif files[name] and kind == "cut":
            del files[name][source.randrange(len(files[name])) :]
        elif files[name]:
            files[name][source.randrange(len(files[name]))] ^= 1 << source.randrange(8)


def fill_disk(log):
    log.store.index_files.is_full = True
    try:
        log.step()
    except OSError:
        pass
    log.store.index_files.is_full = False


@pytest.mark.parametrize("seed", range(25))
def test_index_equals_full_scan(seed, monkeypatch):
    shrink(monkeypatch)
    source, log, counts = random.Random(seed), IndexedLog(), LogCounts()
    log.checkpoint()

    def publish():
        log.publish(*[(source.choice(TOPICS), source.randrange(1, 4)) for _ in range(source.randrange(1, 6))])

    def delete():
        messages = [one for one in log.sent if one.topic in TOPICS]
        if messages and seed % 2:
            log.delete(source.choice(messages))

    actions = {
        delete: 15,
        publish: 30,
        log.checkpoint: 15,
        log.step: 40,
        log.reopen: 2,
        (lambda: log.trim(source.randrange(1, 6))): 2,
        (lambda: log.purge(source.choice(("a", "a.*", "*.c", "busy", "b.>", "$dead.g")))): 1.5,
        (lambda: damage(log, source)): 2,
        (lambda: fill_disk(log)): 3,
        (lambda: check(log, counts, source)): 12,
    }
    for action in source.choices(list(actions), list(actions.values()), k=300):
        action()
    log.reopen()
    log.settle()
    assert not log.index.gaps()
    assert log.store.index_files.names() == [one.head.name for one in log.index.segments]
    check(log, counts, source)
