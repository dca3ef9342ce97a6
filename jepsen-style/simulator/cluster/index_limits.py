"""Scales the limits and intervals of the topic index down to the size of a run."""

from __future__ import annotations

import random
from typing import Any

from lanyinglog.log import indexer, page, stored_reads, tail, tail_index
from lanyinglog.log.topic_index import hidden_postings, index, merge, search, search_cache, segment
from simulator.plan import Plan

POLL_TIMEOUTS = 1.0
STRESSED_POLL_TIMEOUTS = 0.2
"""The average time between two looks for new entries, in election timeouts."""


def poll_s(plan: Plan) -> float:
    """The average time for which an idle indexer sleeps."""
    return plan.timing.election_timeout_s * (STRESSED_POLL_TIMEOUTS if plan.index_faults else POLL_TIMEOUTS)


def index_limits(plan: Plan) -> list[tuple[Any, str, Any]]:
    """Limits with which a hundred messages fill trees of several levels, and merges and reads take many steps."""
    timers = [(indexer, "POLL_S", poll_s(plan)), (indexer, "RETRY_S", plan.timing.election_timeout_s)]
    if not plan.index_faults:
        return timers
    choose = random.Random(f"{plan.seed} index limits").choice
    return [
        *timers,
        (segment, "PAGE_ITEMS", choose((2, 3, 8))),
        (segment, "BRANCHES_CACHED", choose((1, 32))),
        (segment, "_WRITE_BYTES", 200),
        (merge, "FANOUT", choose((2, 3, 4))),
        (merge, "POSTINGS_MIN", choose((2, 16))),
        (merge, "MERGED_POSTINGS_MAX", choose((20, 1_000))),
        (search, "WINDOW_POSTINGS_MAX", choose((3, 4_096))),
        (search_cache, "SEARCHES_MAX", choose((2, 256))),
        (search, "FREE_LEAVES", 1),
        (search, "PACKED_POSTINGS", 2),
        (stored_reads, "SCAN_WORK", 1),
        (index, "SLICE_POSTINGS", choose((8, 64))),
        (index, "MERGE_SHARE", choose((0, 4))),
        (index, "BUILD_POSTINGS_MAX", choose((7, 1_000))),
        (index, "BUILD_ENTRIES_MAX", choose((9, 1_000))),
        (hidden_postings, "PREFIXES_MAX", choose((1, 64))),
        (stored_reads, "WORK_MAX", choose((1, 100, 4_096))),
        (stored_reads, "_SCAN_ENTRIES", choose((2, 64))),
        (tail, "HOT_ENTRIES_MAX", choose((4, 24, 4_096))),
        (tail, "SCANNED_MESSAGES_MAX", 2),
        (tail, "_WORK_MAX", choose((5, 4_096))),
        (tail_index, "BLOCK_RUNS", choose((3, 16))),
        (tail_index, "BLOCK_ENTRIES", 5),
        (page, "DENSE_RUNS_MIN", 2),
        (page, "SCANNED_BYTES_PER_RUN", 200),
        (stored_reads, "DENSE_RUNS_MIN", 1),
        (stored_reads, "LOCATED_RUNS_MAX", 8),
    ]
