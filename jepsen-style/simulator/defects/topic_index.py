"""Planted defects in the topic index and in purges."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from lanyinglog.log import stored_reads
from lanyinglog.log.page import PageBuilder
from lanyinglog.log.tail_index import TailIndex
from lanyinglog.log.topic_index import index
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.listing import LogView
from lanyinglog.log.topic_index.merge import merged
from lanyinglog.log.topic_index.search import Search
from lanyinglog.log.topic_index.segment import IndexSegment, SegmentDamaged
from lanyinglog.log.topic_index.topic_count import LogCounts
from lanyinglog.machine.purge import Purges
from simulator.defects import Change, defect


@defect(
    "a search that meets a damaged page finds nothing in its segment", caught_by=["index equals scan", "P2 one order"]
)
def damage_reads_as_empty() -> Sequence[Change]:
    read_leaf = Search._read_leaf

    def leaf_or_nothing(self: Search, *arguments: Any) -> tuple[list[bytes], bool]:
        try:
            return read_leaf(self, *arguments)
        except SegmentDamaged:
            return [], False

    return [(Search, "_read_leaf", leaf_or_nothing)]


@defect("a merge takes a damaged page for the end of its segment", caught_by=["index equals scan"])
def merge_ignores_damage() -> Sequence[Change]:
    def readable_leaves(segment: IndexSegment) -> Iterator[list[bytes]]:
        try:
            yield from segment.leaves()
        except SegmentDamaged:
            segment.damaged = False

    def merged_anyway(segments: Sequence[IndexSegment]) -> Iterator[list[bytes]]:
        yield sorted(posting for segment in segments for leaf in readable_leaves(segment) for posting in leaf)

    return [(index, "merged", merged_anyway)]


@defect("a damaged segment is avoided, and never built again", caught_by=["P9 liveness"])
def damaged_segments_stay() -> Sequence[Change]:
    exchange = TopicIndex._replace

    def keep_damaged(self: TopicIndex, old: Sequence[IndexSegment], new: IndexSegment | None) -> None:
        exchange(self, [one for one in old if not one.damaged], new)

    return [(TopicIndex, "_replace", keep_damaged)]


@defect(
    "a reader that scans instead of searching misses the first run of each entry",
    caught_by=["index equals scan", "P2 one order"],
)
def scan_skips_a_run() -> Sequence[Change]:
    add = PageBuilder.add
    return [(PageBuilder, "add", lambda self, runs, *more: add(self, runs[1:] if self.scans else runs, *more))]


@defect(
    "the remembered runs of one entry are taken for those of another", caught_by=["index equals scan", "P2 one order"]
)
def located_runs_mixed_up() -> Sequence[Change]:
    return [(stored_reads, "_name", lambda entry, record: record.count)]


@defect("a merge loses the last posting", caught_by=["index equals scan"])
def merge_drops_a_posting() -> Sequence[Change]:
    def short(segments: Sequence[IndexSegment]) -> Iterator[list[bytes]]:
        chunks = list(merged(segments))
        yield from chunks[:-1]
        yield from (chunk[:-1] for chunk in chunks[-1:])

    return [(index, "merged", short)]


@defect("after a crash, the inputs of a merge are kept beside its result", caught_by=["index equals scan"])
def segments_overlap() -> Sequence[Change]:
    def keep_all(self: TopicIndex) -> None:
        found = [one for one in map(self._open_segment, self._files.names()) if one is not None]
        self._segments = tuple(sorted(found, key=lambda one: one.head.first_index))

    return [(TopicIndex, "_open", keep_all)]


@defect("a segment is used without checking that it is of this log", caught_by=["index equals scan"])
def foreign_segments_count() -> Sequence[Change]:
    def open_any(self: TopicIndex, name: str) -> IndexSegment | None:
        try:
            return IndexSegment(self._files.open(name))
        except SegmentDamaged:
            return None

    return [(TopicIndex, "_open_segment", open_any)]


@defect(
    "listings leave out the entries before the last segment that are in no segment", caught_by=["index equals scan"]
)
def listings_skip_gaps() -> Sequence[Change]:
    unindexed = LogView.unindexed

    def after_segments(self: LogView, seqs: Any, *, first_index: int = 0) -> Any:
        indexed = self.segments[-1].head.last_index if self.segments else 0
        return unindexed(self, seqs, first_index=max(first_index, indexed))

    return [(LogView, "unindexed", after_segments)]


@defect("topics are still counted when their messages are trimmed or purged", caught_by=["index equals scan"])
def counts_keep_old_topics() -> Sequence[Change]:
    return [(LogCounts, "_forget_gone", lambda self, view, prefixes: iter(()))]


@defect(
    "the blocks of the tail keep their positions when entries before them are evicted",
    caught_by=["P2 one order", "index equals scan"],
)
def tail_blocks_stay_put() -> Sequence[Change]:
    def drop(self: TailIndex, entries: int) -> None:
        self._blocks = [block for block in self._blocks if block.stop <= len(self._runs)]

    return [(TailIndex, "drop", drop)]


@defect("the purges in the topic table are lost when the feature level rises", caught_by=["index equals scan"])
def upgrade_forgets_purges() -> Sequence[Change]:
    adopt = Purges.adopt
    return [(Purges, "adopt", lambda self, topics: adopt(self, {}))]


@defect("a trim removes all purges, also those that still hide messages", caught_by=["index equals scan"])
def purges_expire_early() -> Sequence[Change]:
    expire = Purges.expire
    return [(Purges, "expire", lambda self, first_seq: expire(self, 1 << 62))]
