"""Tunes Python's garbage collector so that its pauses don't stall a node.

The collector stops the process while it searches for reference cycles. A node creates hardly any, but holds millions of
objects for producers and groups. With 100,000 groups a full collection takes 0.5 s, and a leader that pauses
for that long may be replaced.

So what survives a slow collection is frozen, and never collected. That includes the connections of that moment, which
therefore break their own cycles when they end.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Mapping

from lanyinglog.client.producer.malloc_tuning import keep_freed_memory

THRESHOLD = 10_000
"""New objects before a young collection; Python's default is 700. A publish's objects live until it is acknowledged,
and are then freed by reference counting. Scanning them repeatedly takes 10 % of the leader's time with 500 producers.
"""
OLDER = 2, 40
"""The thresholds of generations 1 and 2. With Python's defaults, 10 and 10, a generation 1 collection takes 0.1 s while
thousands of clients connect.
"""
COLLECTION_S_MAX = 0.03
GROWTH_MIN = 0.25
"""Frozen objects leak if they later become cyclic garbage. So each freeze requires this fraction more objects (measured
by collection time) than are frozen already, which bounds the leak however long a node runs.
"""


def settle() -> None:
    """Freezes all existing objects, sets the thresholds, and arranges to freeze again after slow collections."""
    keep_freed_memory()  # or page faults cost more than decompressing a batch to check it
    gc.collect()
    gc.freeze()
    gc.set_threshold(THRESHOLD, *OLDER)
    gc.callbacks.append(_Freezer())


class _Freezer:
    """A `gc.callbacks` hook that freezes the survivors of a slow full collection."""

    def __init__(self) -> None:
        self._began = self._skipped_s = 0.0  # CPU time, which other processes don't affect

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if phase == "start":
            self._began = time.thread_time()
            return
        took_s = time.thread_time() - self._began
        if info["generation"] == 2 and took_s > max(COLLECTION_S_MAX, GROWTH_MIN * self._skipped_s):
            self._skipped_s += took_s
            gc.freeze()
