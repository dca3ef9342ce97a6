"""Lists topics with their totals, from the segments and from the entries that no segment covers.

No table of topics exists, in memory or on disk: a topic is there as long as the log has a message of it that is
not hidden. Branches of a segment carry the totals of pages that hold only one topic, so a busy topic costs a few pages.

Those totals include deleted messages, whose topics the state does not know. So a page whose range of seqs has deleted
ones is read, and what remains of it is remembered until more are deleted there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain

from lanyinglog.format.batch import MESSAGES_MAX
from lanyinglog.format.results import TopicStat
from lanyinglog.format.topics import key_prefixes, matcher
from lanyinglog.log.topic_index.entry_runs import runs_of
from lanyinglog.log.topic_index.index import RecentRuns, entries_of, gaps_between
from lanyinglog.log.topic_index.segment import PAGE_ITEMS, IndexSegment, key_after, numbers_of, split_item, topic_of
from lanyinglog.log.topic_index.time_slices import Steps
from lanyinglog.machine.deleted_seqs import NONE_DELETED, DeletedSeqs
from lanyinglog.machine.purge import Purged
from lanyinglog.store.stored_log import StoredLog

Subtotal = tuple[str, int, int, int, int]
"""Topic, messages, bytes, last seq and last entry index of some runs of one topic."""
Seqs = Callable[[str], range]
"""The seqs that count for a topic. They begin and end where runs do."""


@dataclass(frozen=True, slots=True)
class LogView:
    """The readable messages of a log at one moment. ``recent`` has at least the entries that are not stored yet."""

    store: StoredLog
    segments: Sequence[IndexSegment]
    recent: RecentRuns
    first_index: int
    last_index: int
    first_seq: int
    last_seq: int
    purged: Purged

    def visible(self, topic: str) -> range:
        """The seqs at which messages of ``topic`` are not trimmed, purged or expired."""
        return range(max(self.first_seq, self.purged.seq_of(topic) + 1), self.last_seq + 1)

    def hidden(self, topic: str) -> range:
        """The seqs at which messages of ``topic`` are purged or expired, and not trimmed."""
        return range(self.first_seq, self.purged.seq_of(topic) + 1)

    def segments_from(self, seq: int) -> list[IndexSegment]:
        return [segment for segment in self.segments if segment.head.last_seq >= seq]

    def unindexed(self, seqs: Seqs, *, first_index: int = 0) -> Iterator[tuple[list[Subtotal], int]]:
        """For each entry in a gap, from ``first_index`` on: its runs that count, and the work of finding them."""
        covered = map(entries_of, self.segments)
        for gap in gaps_between(covered, max(first_index, self.first_index), self.last_index):
            first_recent = min(max(gap.start, next(iter(self.recent), gap.stop)), gap.stop)
            in_memory = (
                (index, self.recent[index], len(self.recent[index]) + 1) for index in range(first_recent, gap.stop)
            )
            for index, runs, work in chain(runs_of(self.store, range(gap.start, first_recent)), in_memory):
                found = [
                    (topic, count, stop - start, seq + count - 1, index)
                    for topic, seq, _, count, start, stop in runs
                    if seq in seqs(topic)
                ]
                if self.purged.deleted:
                    found = _without_deleted(found, self.purged.deleted)
                yield found, work


def _without_deleted(runs: Iterable[Subtotal], deleted: DeletedSeqs) -> list[Subtotal]:
    """The subtotals of single ``runs`` without their ``deleted`` messages. Each takes its share of the bytes along."""
    found = []
    for run in runs:
        topic, count, size, last_seq, index = run
        if deleted.first_from(last_seq + 1 - count) > last_seq:
            found.append(run)
            continue
        remaining = deleted.remaining(last_seq + 1 - count, last_seq + 1)
        if remaining:
            left = sum(map(len, remaining))
            found.append((topic, left, size * left // count, remaining[-1][-1], index))
    return found


def _total(subtotals: Sequence[Subtotal]) -> Subtotal | None:
    """The sum of the ``subtotals`` of one topic, which are in order."""
    if not subtotals:
        return None
    topic, _, _, last_seq, index = subtotals[-1]
    return (
        topic,
        sum(subtotal[1] for subtotal in subtotals),
        sum(subtotal[2] for subtotal in subtotals),
        last_seq,
        index,
    )


def indexed(
    segment: IndexSegment, seqs: Seqs, prefix: str = "", after: str = "", deleted: DeletedSeqs = NONE_DELETED
) -> Iterator[tuple[list[Subtotal], str]]:
    """Subtotals of the topics with one of `key_prefixes` that come after the name ``after``, in order, about a page at
    a time. With each page comes the last topic in it. They leave out the messages that are ``deleted``."""
    start = max(prefix.encode(), key_after(after.encode("utf-8", "surrogatepass")))
    stop = (prefix[:-1] + chr(ord(prefix[-1]) + 1)).encode() if prefix else b"\xff"
    return _below(segment, seqs, deleted, start, stop, segment.top, segment.depth)


def _below(
    segment: IndexSegment, seqs: Seqs, deleted: DeletedSeqs, start: bytes, stop: bytes, items: list[bytes], depth: int
) -> Iterator[tuple[list[Subtotal], str]]:
    for item in items[bisect_left(items, start) : bisect_left(items, stop) + 1]:
        posting, child = split_item(item)
        topic = topic_of(posting).decode()
        deleted_count = 0  # it stays 0 unless the page is of one topic, and counts as a whole
        if child.messages:
            last_seq, index, *_ = numbers_of(posting)
            wanted = seqs(topic) if posting < stop else range(0)
            if child.lowest_seq in wanted and last_seq in wanted:
                # The page's first run may begin before its lowest seq, which is the end of that run.
                deleted_count = deleted.count_within(child.lowest_seq - min(child.messages, MESSAGES_MAX), last_seq + 1)
                if not deleted_count:
                    yield [(topic, child.messages, child.bytes, last_seq, index)], topic
                    continue
                known_count, known = segment.remaining_totals.get(child.offset, (0, None))
                if known_count == deleted_count:
                    yield [known] if known else [], topic
                    continue
            elif last_seq < wanted.start or child.lowest_seq >= wanted.stop:
                yield [], topic
                continue
        page = segment.page(child, is_leaf=depth == 1)
        parts: Iterable[tuple[list[Subtotal], str]]
        if depth == 1:
            parts = [(_of_leaf(page[bisect_left(page, start) : bisect_left(page, stop)], seqs, deleted), topic)]
        else:
            parts = _below(segment, seqs, deleted, start, stop, page, depth - 1)
        found: list[Subtotal] = []
        for subtotals, reached in parts:
            if deleted_count:
                found += subtotals
            yield subtotals, reached
        if deleted_count:
            segment.remaining_totals[child.offset] = deleted_count, _total(found)


def _of_leaf(postings: Sequence[bytes], seqs: Seqs, deleted: DeletedSeqs) -> list[Subtotal]:
    found = []
    at = 0
    while at < len(postings):
        name = topic_of(postings[at])
        topic, begin, at = name.decode(), at, bisect_left(postings, key_after(name), at)
        wanted = seqs(topic)
        runs = [
            (topic, count, stop - start, seq, index)
            for seq, index, count, start, stop in map(numbers_of, postings[begin:at])
            if seq in wanted
        ]
        if deleted:
            runs = _without_deleted(runs, deleted)
        total = runs[0] if len(runs) == 1 else _total(runs)
        if total is not None:
            found.append(total)
    return found


class _FirstTopics:
    """Adds up subtotals, and keeps only the ``count`` topics that come first by name."""

    def __init__(self, count: int) -> None:
        self._count = count
        self.totals: dict[str, Subtotal] = {}
        self.last: str | None = None
        """No topic after this one can be among the first."""

    def add(self, subtotals: Sequence[Subtotal]) -> None:
        totals = self.totals
        for subtotal in subtotals:
            topic = subtotal[0]
            if (old := totals.get(topic)) is not None:
                _, messages, size, last_seq, last_index = subtotal
                totals[topic] = topic, old[1] + messages, old[2] + size, max(old[3], last_seq), max(old[4], last_index)
            elif self.last is None or topic < self.last:
                totals[topic] = subtotal
        if len(totals) >= self._count + (0 if self.last is None else self._count // 4 + 1):
            self.totals = dict(sorted(totals.items())[: self._count])
            self.last = next(reversed(self.totals))


def list_topics(view: LogView, *, after: str, filters: Sequence[str] | None, count: int) -> Steps[list[TopicStat]]:
    """The first ``count`` topics after the name ``after`` that match ``filters`` and have messages. Without filters,
    reserved topics are listed too. `KeyError` if the last message of one was trimmed meanwhile."""
    matches = matcher([">"], own=True) if filters is None else matcher(filters)
    nothing = range(0)

    def seqs(topic: str) -> range:
        return view.visible(topic) if topic > after and matches(topic) else nothing

    first = _FirstTopics(count)
    for prefix in key_prefixes([">"] if filters is None else filters):
        for segment in view.segments_from(view.first_seq):
            for subtotals, reached in indexed(segment, seqs, prefix, after, view.purged.deleted):
                first.add(subtotals)
                yield PAGE_ITEMS
                if first.last is not None and reached > first.last:
                    break
    for subtotals, work in view.unindexed(seqs):
        first.add(subtotals)
        yield work
    stats = []
    for topic, messages, size, last_seq, index in sorted(first.totals.values())[:count]:
        stats.append(TopicStat(topic, messages, size, last_seq, _timestamp(view, index, last_seq)))
        yield 8
    return stats


def _timestamp(view: LogView, index: int, seq: int) -> int:
    """The timestamp of message ``seq``. Those of an entry are consecutive."""
    if index in view.recent:
        _, first_seq, timestamp, *_ = view.recent[index][0]
    else:
        first_seq, timestamp = _stored_start(view.store, index, seq)
    return timestamp + seq - first_seq


def _stored_start(store: StoredLog, index: int, seq: int) -> tuple[int, int]:
    """The first seq and timestamp of the entry ``index``, or if that is compacted, of its run with ``seq``."""
    with suppress(KeyError):
        record = store.record(index)
        return record.first_seq, record.timestamp
    with store.blocks() as blocks:
        run = blocks.readable(seq).run_with(seq)
    if run is None:
        raise KeyError(seq)
    return run.first_seq, run.timestamp
