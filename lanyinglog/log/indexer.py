"""The task that keeps a log's topic index up to date, a step at a time in a worker thread."""

from __future__ import annotations

from functools import partial

import structlog
import trio

from lanyinglog.errors import StoreError
from lanyinglog.log.applier import Applier
from lanyinglog.log.driver import Driver
from lanyinglog.log.topic_index.hidden_postings import CleaningGoal
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.store.stored_log import StoredLog

PAUSE_S = 0.002
"""The pause between two steps, which is about as long as a step, so that publishes are not starved."""
POLL_S = 0.1
"""How often the task looks for a new checkpoint. Until then, its entries are still in memory."""
RETRY_S = 5.0
"""How long it waits after a failed write, and before it tries damaged entries again."""
CUT_S = 300.0
"""How often the oldest segment is rewritten without the entries that retention has removed."""
CLEAN_S = 3_600.0
"""How often segments are rewritten without the runs that were erased, unless a compaction was requested."""

log = structlog.get_logger()


def cleaning_goal(applier: Applier, store: StoredLog) -> CleaningGoal | None:
    """What the index can lose now, or None if it has to wait for the cleaner."""
    retained, base_seq = applier.trimmer.retained, store.base().last_seq
    # A trim makes the state forget its purges. Their postings can then be found only by where the blocks begin.
    if store.start().seq < min(retained.first_seq - 1, base_seq):
        return None
    return CleaningGoal(retained.purged, applier.cleaner.cleaned, base_seq)


async def keep_indexed(index: TopicIndex, driver: Driver, store: StoredLog) -> None:
    """Adds each new checkpoint's entries to the topic index, until cancelled. No failure ends the node, because reads
    are correct without the index.
    """
    limiter = trio.CapacityLimiter(1)
    has_work, has_failed, seen, rebuilt = True, False, None, 0
    retry_at = cut_at = trio.current_time()
    clean_at = trio.current_time() + CUT_S
    while True:
        await trio.sleep(PAUSE_S if has_work else POLL_S)
        if index.unreadable and trio.current_time() >= retry_at:
            index.unreadable.clear()
        if index.damaged_block is not None and trio.current_time() >= retry_at:
            index.damaged_block, has_work = None, True
        if trio.current_time() >= cut_at and index.has_trimmed(index.first_index):
            index.wants_cut, has_work, cut_at = True, True, trio.current_time() + CUT_S
        applier = driver.core.applier
        is_requested = applier.cleaner.cleaned.requested_at > index.cleaning.requested_at
        is_due = store.has_blocks() and trio.current_time() >= clean_at
        if index.cleaning.goal is None and (is_requested or is_due):
            index.cleaning.goal = cleaning_goal(applier, store)
            if index.cleaning.goal is not None:
                index.wants_cut, has_work, clean_at = True, True, trio.current_time() + CLEAN_S
        state = index.first_index, store.applied(), len(index.unreadable)
        has_work = has_work or state != seen or index.has_damage or index.cleaning.goal is not None
        has_work = has_work and not driver.loop.installing and not driver.core.storage_full
        if not has_work:
            continue
        seen = state
        try:
            recent = driver.core.applier.tail.runs_after(index.last_index)
            has_work, has_failed = await trio.to_thread.run_sync(partial(index.step, recent), limiter=limiter), False
        except (OSError, StoreError) as error:
            if not has_failed:
                log.warning("index_not_written", why=str(error))
            has_failed = True
            await trio.sleep(RETRY_S)
        if index.rebuilt > rebuilt:
            log.warning("index_damaged", segments=index.rebuilt - rebuilt)
            rebuilt = index.rebuilt
        if index.damaged_block is not None and trio.current_time() >= retry_at and not driver.loop.installing:
            retry_at = trio.current_time() + RETRY_S
            driver.core.want_repair(index.damaged_block)
        if len(index.unreadable) > state[-1] and not driver.loop.installing:
            retry_at = trio.current_time() + RETRY_S
            for damage in index.unreadable.values():
                driver.core.want_repair(damage)
            driver.wake()
