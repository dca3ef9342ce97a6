"""Checks that whatever a node answers through its topic index equals a full scan of the committed log.

The scan uses the simulator's own record of the entries and purges, as far as the node has applied them. Questions are
drawn at random, and each is put to the disk and to memory, wherever the node has the messages.

| rule | meaning |
|---|---|
| index equals scan | forward reads, the last N messages, times, topic listings and counts are those of the scan |
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple, Protocol, TypeVar

from lanyinglog.errors import CorruptEntry
from lanyinglog.format.batch import Message, decode_run, encode_in_parts
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.results import TopicStat
from lanyinglog.format.topics import matcher
from lanyinglog.log.page import BackwardCount, BackwardPage, PageBuilder, is_dense
from lanyinglog.log.reader import LogReader
from lanyinglog.log.stored_reads import History
from lanyinglog.log.topic_catalog import log_view
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.listing import list_topics
from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.log.topic_index.time_slices import Steps, advance
from lanyinglog.log.topic_index.topic_count import LogCounts
from lanyinglog.store.stored_log import StoredLog
from simulator.checkers.committed_log import CommittedLog
from simulator.checkers.node_view import NodeView
from simulator.history import Violation

WILDCARDS = (">", "orders.>", "orders.*", "orders.eu.>", "user.>", "user.1.>", "user.*.inbox", "*.eu", "nobody.>")

T = TypeVar("T")


class IndexedNode(NodeView, Protocol):
    """A node with the store, the index and the counts of its current process."""

    store: StoredLog
    index: TopicIndex
    counts: LogCounts


class Run(NamedTuple):
    """Consecutive messages of one topic."""

    first_seq: int
    timestamp: int
    messages: int
    encoded: bytes

    @property
    def last_seq(self) -> int:
        return self.first_seq + self.messages - 1


def _alone(message: Message) -> Run:
    encoded = encode_in_parts(message.topic, [message.payload], [message.key], [message.headers])
    return Run(message.seq, message.timestamp, 1, b"".join(encoded))


def _have_same_messages(found: Sequence[Run], expected: Sequence[Run], seqs: range) -> bool:
    """Whether both have the same messages among ``seqs``, however a deletion has cut their runs."""

    def messages(runs: Sequence[Run]) -> list[Message]:
        decoded = (decode_run(run.encoded, first_seq=run.first_seq, timestamp=run.timestamp) for run in runs)
        return [message for run in decoded for message in run if message.seq in seqs]

    return found == expected or messages(found) == messages(expected)


class Scan:
    """The runs from ``first_seq`` on of the committed log up to entry ``applied``."""

    def __init__(self, committed_log: CommittedLog, *, first_seq: int, applied: int) -> None:
        self.visible: list[tuple[str, Run]] = []
        self.purged_messages = 0
        self._with_cut_runs: set[str] = set()
        is_retained = first_seq <= len(committed_log.messages)
        first_index = committed_log.index_of(first_seq) if is_retained else applied + 1
        for entry in committed_log.entries[first_index - 1 : applied]:
            for topic, seq, timestamp, count, start, stop in entry.applied.runs:
                if seq < first_seq:  # a trim among blocks may leave the hidden rest of an entry
                    continue
                if committed_log.is_run_hidden(topic, seq, applied=applied):
                    self.purged_messages += count
                    continue
                runs = [Run(seq, timestamp, count, entry.command[start:stop])]
                if any(committed_log.is_deleted(one, applied=applied) for one in range(seq, seq + count)):
                    self._with_cut_runs.add(topic)
                    messages = committed_log.messages[seq - 1 : seq - 1 + count]
                    runs = [_alone(one) for one in messages if not committed_log.is_deleted(one.seq, applied=applied)]
                self.purged_messages += count - sum(run.messages for run in runs)
                self.visible += [(topic, run) for run in runs]
        self.topics = sorted({topic for topic, _ in self.visible})

    def runs(self, filters: Sequence[str], *, after: int, through: int) -> list[Run]:
        """The matching runs that end after seq ``after``, and at ``through`` at the latest."""
        matches = matcher(filters)
        return [run for topic, run in self.visible if matches(topic) and after < run.last_seq <= through]

    def seq_of_last(self, filters: Sequence[str], messages: int, *, through: int) -> int | None:
        """The first of the last ``messages`` that match. None if there are fewer."""
        runs = self.runs(filters, after=0, through=through)
        seqs = [seq for run in runs for seq in range(run.first_seq, run.last_seq + 1)]
        return seqs[-messages] if len(seqs) >= messages else None

    def comparable(self, stats: Sequence[TopicStat]) -> list[TopicStat]:
        """``stats`` without the sizes of the topics that have deleted messages, which are estimates."""
        return [replace(stat, bytes=0) if stat.topic in self._with_cut_runs else stat for stat in stats]

    def listing(self, filters: Sequence[str] | None, *, after: str) -> list[TopicStat]:
        """The matching topics after the name ``after``, with their totals."""
        by_topic: dict[str, list[Run]] = {}
        for topic, run in self.visible:
            if topic > after and (filters is None or matcher(filters)(topic)):
                by_topic.setdefault(topic, []).append(run)
        return [
            TopicStat(
                topic,
                sum(run.messages for run in runs),
                0 if topic in self._with_cut_runs else sum(len(run.encoded) for run in runs),
                runs[-1].last_seq,
                runs[-1].timestamp + runs[-1].messages - 1,
            )
            for topic, runs in sorted(by_topic.items())
        ]


def check_index(node: IndexedNode, committed_log: CommittedLog, rng: random.Random, *, questions: int) -> None:
    """Compares the answers of ``node``, which must be running and not installing a snapshot, with a scan."""
    if node.core.applier.trimmer.awaits_peer_state:  # it serves no reads from its disk
        return
    try:
        _Audit(node, committed_log, rng).run(questions)
    except CorruptEntry:
        if not node.disk.damaged and not node.disk.has_damaged_blocks:
            raise


async def check_reader(node: IndexedNode, reader: LogReader, committed_log: CommittedLog, rng: random.Random) -> bool:
    """Like `check_index`, through the product's ``reader`` and its threads. False if the log has changed meanwhile,
    which leaves the right answers open."""
    applier = node.core.applier
    applied, first_seq = applier.machine.applied, reader.first_seq
    scan = Scan(committed_log, first_seq=first_seq, applied=applied)
    filters, messages = _choose_filters(scan, rng), rng.choice((1, 4, 20))
    start = await reader.seq_of_last(filters, messages)
    found = start, scan.comparable(await reader.catalog.page(filters=filters, count=1_000))
    counts = await reader.catalog.counts()
    if applier is not node.core.applier or (applied, first_seq) != (applier.machine.applied, reader.first_seq):
        return False
    expected = scan.seq_of_last(filters, messages, through=reader.last_seq), scan.listing(filters, after="")
    _compare(node, f"the start of the last {messages} of {filters}, with their listing,", found, expected)
    if counts.is_exact:
        _compare(node, "the count of topics and purged messages", counts[:2], (len(scan.topics), scan.purged_messages))
    return True


def _choose_filters(scan: Scan, rng: random.Random) -> tuple[str, ...]:
    """One to three filters. An exact one is a topic of the log, a busy one more often."""
    runs, count = scan.visible, rng.choice((1, 1, 2, 3))
    return tuple(rng.choice(runs)[0] if runs and rng.random() < 0.6 else rng.choice(WILDCARDS) for _ in range(count))


def _compare(node: IndexedNode, what: str, found: object, expected: object) -> None:
    if found != expected:
        raise _violation(node, f"{what} is {found}, and by a scan {expected}")


def _violation(node: IndexedNode, detail: str) -> Violation:
    return Violation("index equals scan", f"{node.name}: {detail}", ("node", node.name))


class _Audit:
    """One check of one node. It reads as `LogReader` and `TopicCatalog` do, without their threads."""

    def __init__(self, node: IndexedNode, committed_log: CommittedLog, rng: random.Random) -> None:
        self._node = node
        self._rng = rng
        self._applier = applier = node.core.applier
        self._purged = applier.machine.purges.purged
        self._first_seq = applier.trimmer.first_seq
        self._scan = Scan(committed_log, first_seq=self._first_seq, applied=applier.machine.applied)
        self._messages = committed_log.messages
        self._history = History(node.store, node.index)
        stored = committed_log.entries[max(1, node.store.applied()) - 1].applied.record
        self._stored_seq = stored.first_seq + stored.count - 1

    def run(self, questions: int) -> None:
        tail = self._applier.tail
        sources = [(self._history, self._first_seq, self._stored_seq)]
        if tail.first_seq is not None:
            sources.append((tail, max(self._first_seq, tail.first_seq), tail.last_seq))
        for _ in range(questions):
            filters = _choose_filters(self._scan, self._rng)
            for source, first_seq, last_seq in sources:
                if first_seq <= last_seq:
                    self._check_read(source, filters, first_seq, last_seq)
                    self._check_last(source, filters, first_seq, last_seq)
                    self._check_page_back(source, filters, first_seq, last_seq)
        if self._first_seq <= self._stored_seq and self._node.store.has_blocks():
            self._check_time()
        self._check_listing()
        self._check_counts()

    def _check_read(self, source: Any, filters: Sequence[str], first_seq: int, last_seq: int) -> None:
        through = after = self._rng.choice((first_seq, self._rng.randint(first_seq, last_seq))) - 1
        messages_max = self._rng.choice((3, 1_000))
        found: list[Run] = []
        scans = False
        while through < last_seq:
            page = PageBuilder(
                after=through,
                filters=filters,
                purged=self._purged,
                messages_max=messages_max,
                bytes_max=1 << 20,
                scans=scans,
            )
            source.read(page)
            scans = is_dense(page.page(), through)
            if page.through <= through:
                raise _violation(self._node, f"a read of {filters} does not get beyond seq {through}")
            found += [Run(one.first_seq, one.timestamp, one.count, bytes(one.run)) for one in page.page().items]
            through = page.through
        expected = self._scan.runs(filters, after=after, through=through)
        if not _have_same_messages(found, expected, range(after + 1, SEQ_MAX)):
            differing = sorted({run.first_seq for run in set(found) ^ set(expected)}) or "the order"
            what = f"a read of {filters} after seq {after} from {type(source).__name__}"
            raise _violation(self._node, f"{what} differs from a scan in {differing}")

    def _check_last(self, source: Any, filters: Sequence[str], first_seq: int, last_seq: int) -> None:
        messages = self._rng.choice((1, 4, 20))
        count = BackwardCount(end=last_seq, left=messages, filters=filters, purged=self._purged)
        while not count.is_done and count.end >= first_seq:
            end = count.end
            source.count_back(count)
            if count.end >= end:
                raise _violation(self._node, f"a count of {filters} does not get before seq {end}")
        found = None if count.left or count.end + 1 < first_seq else count.end + 1
        expected = self._scan.seq_of_last(filters, messages, through=last_seq)
        what = f"the start of the last {messages} of {filters} in {type(source).__name__}"
        _compare(self._node, what, found, expected if expected and expected >= first_seq else None)

    def _check_page_back(self, source: Any, filters: Sequence[str], first_seq: int, last_seq: int) -> None:
        last, messages = self._rng.randint(first_seq, last_seq), self._rng.choice((1, 4, 20))
        page = BackwardPage(end=last, left=messages, bytes_max=1 << 20, filters=filters, purged=self._purged)
        page.after = first_seq - 1
        while not page.is_done:
            end = page.end
            source.count_back(page)
            if page.end >= end and not page.is_done:
                raise _violation(self._node, f"a page of {filters} does not get before seq {end}")
        runs = [run for run in self._scan.runs(filters, after=page.after, through=last_seq) if run.first_seq <= last]
        found = [Run(one.first_seq, one.timestamp, one.count, bytes(one.run)) for one in reversed(page.items)]
        expected = [run for run in runs if run.last_seq > page.end]
        has_more = any(run.first_seq <= page.end for run in runs)
        what = f"the page of {filters} up to seq {last} in {type(source).__name__}"
        if _have_same_messages(found, expected, range(page.end + 1, last + 1)):
            found = expected
        _compare(self._node, what, (found, page.has_more), (expected, has_more))

    def _check_time(self) -> None:
        """A time may resolve to a lower seq than that of its message, but only across hidden ones."""
        message = self._messages[self._rng.randint(self._first_seq, self._stored_seq) - 1]
        found = self._history.seq_at_time(message.timestamp) or 0
        between = self._scan.runs([">"], after=found - 1, through=message.seq - 1)
        if found > message.seq or (found >= self._first_seq and between):
            raise _violation(self._node, f"the time of seq {message.seq} resolves to {found}")

    def _check_listing(self) -> None:
        rng, node = self._rng, self._node
        filters = rng.choice((None, _choose_filters(self._scan, self._rng)))
        after, count = rng.choice(("", rng.choice(["", *self._scan.topics]))), rng.choice((2, 5, 1_000))
        found = None
        while found is None:
            view = log_view(self._applier, node.store, node.index)
            found = _finish(list_topics(view, after=after, filters=filters, count=count))
        what = f"the listing of {filters} after {after!r}"
        _compare(self._node, what, self._scan.comparable(found[0]), self._scan.listing(filters, after=after)[:count])

    def _check_counts(self) -> None:
        node = self._node
        while _finish(node.counts.update(log_view(self._applier, node.store, node.index))) is None:
            pass
        _compare(self._node, "the count of topics", node.counts.topics.count, len(self._scan.topics))
        _compare(self._node, "the count of purged messages", node.counts.purged_messages, self._scan.purged_messages)


def _finish(steps: Steps[T]) -> tuple[T] | None:
    """The result of ``steps`` in a tuple. None if they met a damaged segment, which the next view leaves out."""
    try:
        return advance(steps, 1 << 62)
    except SegmentDamaged:
        return None
