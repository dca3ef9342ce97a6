"""Lists and counts the topics of a log, from its topic index."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import trio

from lanyinglog.errors import CorruptEntry
from lanyinglog.format.results import TopicStat
from lanyinglog.log.applier import Applier
from lanyinglog.log.disk_reads import DiskReads
from lanyinglog.log.driver import Driver
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.listing import LogView, list_topics
from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.log.topic_index.time_slices import Steps, advance
from lanyinglog.log.topic_index.topic_count import LogCounts
from lanyinglog.store.stored_log import StoredLog

COUNT_WAIT_S = 1.0
"""How long a caller waits for a count. One that takes longer continues in the background."""
COUNT_PAUSES = 4
"""After such a count, the next one waits this many times as long as it took."""


class TopicCounts(NamedTuple):
    """The numbers of a log's topics, and of its messages that are hidden. ``is_exact`` is False if
    ``topics`` is an estimate, or if the counts are not up to date.
    """

    topics: int
    purged_messages: int
    is_exact: bool


def log_view(applier: Applier, store: StoredLog, index: TopicIndex) -> LogView:
    """The log as it is now. A thread may read the result."""
    machine, segments = applier.machine, index.segments
    recent = applier.tail.runs_after(segments[-1].head.last_index if segments else 0)
    entries = max(machine.log_start.first_index, store.start().entry + 1), machine.applied
    seqs = applier.trimmer.first_seq, machine.last_seq
    return LogView(store, segments, recent, *entries, *seqs, machine.purges.purged)


class TopicCatalog:
    """Lists and counts one log's topics. Counting begins with the first call of `counts`, so it costs nothing on a node
    that nobody asks.
    """

    def __init__(self, driver: Driver, store: StoredLog, index: TopicIndex, reads: DiskReads) -> None:
        self._driver = driver
        self._store = store
        self._index = index
        self._reads = reads
        self._counts = LogCounts()
        self._counting: Steps[None] | None = None
        self._lock = trio.Lock()
        self._unfinished = trio.Event()
        self._count_again_at = 0.0

    def _view(self) -> LogView:
        return log_view(self._driver.core.applier, self._store, self._index)

    async def page(self, *, after: str = "", filters: Sequence[str] | None = None, count: int) -> list[TopicStat]:
        """The totals of the first ``count`` topics after the name ``after`` that match ``filters`` (`list_topics`).
        Raises `Busy` and `CorruptEntry`.
        """
        return await self._reads.run_steps(lambda: list_topics(self._view(), after=after, filters=filters, count=count))

    async def counts(self) -> TopicCounts:
        """The counts of the log as it is now, if they can be had within `COUNT_WAIT_S`, and otherwise earlier ones."""
        is_current = False
        if not self._unfinished.is_set() and trio.current_time() >= self._count_again_at:
            with trio.move_on_after(COUNT_WAIT_S):
                async with self._lock:
                    await self._finish_count()
                    is_current = await self._count()
            if self._counting is not None:
                self._unfinished.set()
        return self.last_counts._replace(is_exact=is_current and self._counts.topics.is_exact)

    @property
    def last_counts(self) -> TopicCounts:
        """The result of the last count, which may be long ago."""
        return TopicCounts(self._counts.topics.count, self._counts.purged_messages, is_exact=False)

    async def run(self) -> None:
        """Finishes the counts that callers did not wait for, until cancelled."""
        while True:
            await self._unfinished.wait()
            began = trio.current_time()
            async with self._lock:
                await self._finish_count()
            self._count_again_at = trio.current_time() + COUNT_PAUSES * (trio.current_time() - began)
            self._unfinished = trio.Event()

    async def _count(self) -> bool:
        if self._driver.loop.installing:
            return False
        self._counting = self._counts.update(self._view())
        return await self._finish_count()

    async def _finish_count(self) -> bool:
        """Runs the count in progress to its end, and returns False if damage ended it. The indexer has that repaired,
        and ``log_info`` must work meanwhile.
        """
        try:
            while self._counting is not None:
                if await self._reads.in_thread(partial(advance, self._counting)) is not None:
                    self._counting = None
        except (CorruptEntry, SegmentDamaged):
            self._counting = None
            return False
        return True
