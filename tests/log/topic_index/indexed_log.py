"""A stored log with its topic index and no Raft, and a list of its messages to compare with."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import groupby

from simulator.memory_store import MemoryStore
from support.encoded_runs import encode_columns

from lanyinglog.format.batch import decode_run, encode_batch
from lanyinglog.format.results import TopicStat
from lanyinglog.format.topics import DELETED_PREFIX, matcher, subject_of
from lanyinglog.log import stored_reads
from lanyinglog.log.page import BackwardCount, BackwardPage, PageBuilder
from lanyinglog.log.stored_reads import History
from lanyinglog.log.topic_index import index, merge, search, segment
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.listing import LogView, list_topics
from lanyinglog.log.topic_index.time_slices import advance
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_PURGE, KIND_RULE, KIND_WATERMARK, encode_entry
from lanyinglog.machine.feature_level import FeatureLevel, encode_level
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.rules import RuleChange, Watermark
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.store.types import Entry, HardState, Trim, Writes, entry_crc

TOPICS = ("a", "a.b", "a.b.c", "a.c", "a-b", "ab", "b", "b.c", "busy", "busy", "busy", "é.x", "$dead.g", "$x")


def expected_topics(log, filters):
    matches = matcher([">"], own=True) if filters is None else matcher(filters)
    stats = {}
    remaining = [one for one in log.sent if matches(one.topic) and not one.is_purged]
    for (_, count, size), of_run in groupby(remaining, lambda one: one.run):
        left = list(of_run)
        last = left[-1]
        old = stats.get(last.topic, TopicStat(last.topic, 0, 0, 0, 0))
        size = old.bytes + size * len(left) // count
        stats[last.topic] = TopicStat(last.topic, old.messages + len(left), size, last.seq, last.timestamp)
    return [stats[topic] for topic in sorted(stats)]


def shrink(monkeypatch):
    """Makes pages, tiers and slices so small that a hundred messages use all of them."""
    monkeypatch.setattr(segment, "PAGE_ITEMS", 3)
    monkeypatch.setattr(segment, "_WRITE_BYTES", 200)
    monkeypatch.setattr(merge, "FANOUT", 3)
    monkeypatch.setattr(merge, "POSTINGS_MIN", 2)
    monkeypatch.setattr(search, "WINDOW_POSTINGS_MAX", 3)
    monkeypatch.setattr(search, "PACKED_POSTINGS", 2)
    monkeypatch.setattr(search, "FREE_LEAVES", 1)
    monkeypatch.setattr(stored_reads, "SCAN_WORK", 1)
    monkeypatch.setattr(stored_reads, "_SCAN_ENTRIES", 1)
    monkeypatch.setattr(index, "SLICE_POSTINGS", 5)
    monkeypatch.setattr(index, "MERGE_SHARE", 0)
    monkeypatch.setattr(index, "BUILD_POSTINGS_MAX", 7)


def finish(steps):
    while (result := advance(steps)) is None:
        pass
    return result[0]


@dataclass
class Sent:
    seq: int
    timestamp: int
    topic: str
    is_purged: bool = False
    run: tuple[int, int, int] = (0, 0, 0)
    """The first seq, the number of messages and the size of its run."""


class IndexedLog:
    def __init__(self, store=None):
        self.store = MemoryStore() if store is None else store
        self.machine = StateMachine()
        self.sent = []
        self.recent = {}
        self._unstored = []
        self.reopen()
        self._append(KIND_LEVEL, encode_level(FeatureLevel.KNOWN, "test"))

    def reopen(self):
        """A restart: unfinished merges are lost, and nothing is in memory."""
        self.index = TopicIndex(self.store)
        self.history = History(self.store, self.index)
        self.recent = {at: runs for at, runs in self.recent.items() if at > self.store.applied()}

    def _append(self, kind, body):
        at = self.machine.applied + 1
        command = encode_entry(1_000 * at, [(kind, body)])
        self._unstored.append(Entry(at, 1, command, entry_crc(at, 1, command)))
        self.recent[at] = self.machine.apply(at, command).runs
        return self.recent[at]

    def publish(self, *runs):
        """One entry. Each run is a topic, or a topic and its number of messages."""
        counted = [(run, 1) if isinstance(run, str) else run for run in runs]
        encoded = [encode_columns(topic, [topic.encode()] * count) for topic, count in counted]
        batch = encode_batch((self.machine.applied + 1).to_bytes(16, "big"), 1, encoded)
        for topic, seq, timestamp, count, start, stop in self._append(KIND_BATCH, batch):
            self.sent += [Sent(seq + at, timestamp + at, topic, run=(seq, count, stop - start)) for at in range(count)]

    def purge(self, pattern):
        self._append(KIND_PURGE, Purge(pattern, self.machine.applied).encode())
        for message in self.sent:
            message.is_purged |= matcher([pattern], own=True)(subject_of(message.topic))

    def delete(self, message):
        deleted = encode_columns(DELETED_PREFIX + message.topic, [b"%d" % message.seq])
        batch = encode_batch((self.machine.applied + 1).to_bytes(16, "big"), 1, [deleted])
        [(topic, seq, timestamp, _, start, stop)] = self._append(KIND_BATCH, batch)
        self.sent.append(Sent(seq, timestamp, topic, run=(seq, 1, stop - start)))
        message.is_purged = True

    def expire(self, topics, seq):
        """Gives ``topics`` a rule, and moves its watermark to ``seq`` unless it is further. The seq must end a run."""
        self._append(KIND_RULE, RuleChange(topics, 60).encode())
        rule = self.machine.rules.rules.get(topics)
        if seq > rule.watermark:
            self._append(KIND_WATERMARK, Watermark(topics, rule.revision, seq).encode())
        for message in self.sent:
            message.is_purged |= message.seq <= self.machine.rules.rules.watermark_of(message.topic)

    def checkpoint(self):
        entries, self._unstored = self._unstored, []
        hard = HardState(1, None, self.machine.applied)
        self.store.write(Writes(entries=entries, hard_state=hard, checkpoint=self.machine.take_checkpoint()))

    def trim(self, entries):
        first = min(self.store.bounds()[0] + entries, self.store.applied() - 1)
        if first > self.store.bounds()[0]:
            last_seq = self.store.record(first).first_seq - 1
            self.store.write(Writes(trim=Trim(first, last_seq, 0)))
            self.sent = [one for one in self.sent if one.seq > last_seq]

    def step(self):
        return self.index.step(self.recent)

    def settle(self):
        """Stores and indexes everything."""
        self.checkpoint()
        while self.step():
            pass

    # ------------------------------------------------------------------------------------------------------- reading
    @property
    def first_seq(self):
        return self.store.base().last_seq + 1

    @property
    def stored_seq(self):
        record = self.store.record(self.store.applied())
        return record.first_seq + record.count - 1

    def view(self):
        machine = self.machine
        recent = {at: runs for at, runs in self.recent.items() if at > self.store.applied()}
        bounds = self.store.bounds()[0], machine.applied, self.first_seq, machine.last_seq
        return LogView(self.store, self.index.segments, recent, *bounds, machine.purges.purged)

    def read(self, filters, after=0, messages_max=1_000, is_late=False):
        """Seq, timestamp and topic of all stored messages that match."""
        after, found, purged = max(after, self.first_seq - 1), [], self.machine.purges.purged
        while after < self.stored_seq:
            page = PageBuilder(
                after=after, filters=filters, purged=purged, messages_max=messages_max, bytes_max=1 << 20
            )
            self.history.read(page, lambda: is_late)
            assert page.through > after, "a page that leads nowhere"
            for item in page.page().items:
                messages = decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)
                assert all(one.payload == one.topic.encode() for one in messages)
                found += [(one.seq, one.timestamp, one.topic) for one in messages if one.seq > after]
            after = page.through
        return found

    def seq_of_last(self, filters, messages):
        count = BackwardCount(end=self.stored_seq, left=messages, filters=filters, purged=self.machine.purges.purged)
        while count.left and count.end >= self.first_seq:
            self.history.count_back(count)
        return max(count.end + 1, self.first_seq)

    def go_back(self, count, is_late):
        count.after = max(count.after, self.first_seq - 1)
        while not count.is_done:
            self.history.count_back(count, lambda: is_late)
        return count

    def count(self, filters, after, end, limit, is_late):
        count = BackwardCount(end=end, left=limit, after=after, filters=filters, purged=self.machine.purges.purged)
        return limit - self.go_back(count, is_late).left

    def page_back(self, filters, end, limit, is_late):
        """The messages as `read` gives them, and whether there are older ones."""
        page = BackwardPage(end=end, left=limit, bytes_max=1 << 20, filters=filters, purged=self.machine.purges.purged)
        self.go_back(page, is_late)
        runs = [decode_run(one.run, first_seq=one.first_seq, timestamp=one.timestamp) for one in page.items[::-1]]
        found = [(one.seq, one.timestamp, one.topic) for run in runs for one in run if page.end < one.seq <= end]
        return found, page.has_more

    def topics(self, filters=None, after="", count=1_000):
        return finish(list_topics(self.view(), after=after, filters=filters, count=count))

    def expected(self, filters, after=0):
        matches = matcher(filters)
        stored = (one for one in self.sent if after < one.seq <= self.stored_seq and not one.is_purged)
        return [(one.seq, one.timestamp, one.topic) for one in stored if matches(one.topic)]
