"""Measures the latency of each stage between a producer and the subscribers (docs/monitoring.md).

| stage | from | to |
|---|---|---|
| `queue` | a batch is received from its producer | it is part of an entry |
| `sync` | then | the leader has the entry on disk |
| `raft` | then | a majority has it on disk, and the leader has applied it and acknowledges it |
| `deliver` | the messages are readable on a node | they are sent to all subscribers waiting there |

The leader measures the first three once per entry, for the batch that waited longest, so they add up to that batch's
server-side latency. That costs about 1.5 us per entry, and nothing per message. Each node measures `deliver` once for
all its subscribers that waited for the same messages.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

from lanyinglog.log.batcher import Batcher, BatcherLimits, Proposal, Result
from lanyinglog.log.histogram import Histogram

STAGES = ("queue", "sync", "raft", "deliver")
BOUNDS_S = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
RECENT_S = 30.0
"""`Stages.recent` covers this time, and at most twice as much."""


class Stages:
    """One latency histogram per stage. Times are seconds on the monotonic clock that batches are stamped with."""

    def __init__(self, now: float) -> None:
        self.now = now
        """When the current step of the log began. The driver updates it."""
        self._queue, self._sync, self._raft, self._deliver = (Histogram(BOUNDS_S) for _ in STAGES)
        self.times = dict(zip(STAGES, (self._queue, self._sync, self._raft, self._deliver), strict=True))
        """Stage -> its histogram since the node's start."""
        self.under_way: dict[int, list[float]] = {}
        """Entry -> when it was received, proposed, and written to this node's disk. Empty except on the leader."""
        self._marked_at = now
        self._marks = [self._totals()] * 2  # the last two snapshots of the totals, newest first

    def proposed(self, index: int, came_at: float) -> None:
        """Records that entry ``index`` is proposed. Its oldest batch was received at ``came_at``."""
        self.under_way[index] = [came_at, self.now, math.inf]

    def written(self, now: float) -> None:
        """Records that all entries which were proposed until now are on this node's disk."""
        for moments in self.under_way.values():
            if moments[2] == math.inf:
                moments[2] = now

    def committed(self, index: int) -> None:
        now = self.now
        came_at, proposed_at, written_at = self.under_way.pop(index)
        if written_at > now:  # it is committed without this disk, which does not happen today
            written_at = now
        if now >= self._marked_at + RECENT_S:
            self._mark(now)
        self._queue.add(proposed_at - came_at)
        self._sync.add(written_at - proposed_at)
        self._raft.add(now - written_at)

    def delivered(self, shown_at: float, now: float) -> None:
        """Records that all waiting subscribers were sent the messages that became readable at ``shown_at``."""
        self._mark(now)
        self._deliver.add(now - shown_at)

    def recent(self, now: float) -> dict[str, dict[str, Any]]:
        """Stage -> ``count``, the mean as ``ms``, and p99 as ``ms_99``. Stages without a recent sample are left out."""
        self._mark(now)
        found = {}
        for stage, (seconds, counts), (seconds_before, before) in zip(
            STAGES, self._totals(), self._marks[1], strict=True
        ):
            new = [count - old for count, old in zip(counts, before, strict=True)]
            if total := sum(new):
                found[stage] = {
                    "count": total,
                    "ms": round((seconds - seconds_before) / total * 1000, 3),
                    "ms_99": round(_most(new, 0.99 * total) * 1000, 3),
                }
        return found

    def _mark(self, now: float) -> None:
        """Takes a snapshot of the totals every `RECENT_S`, so that older samples can be subtracted."""
        if now - self._marked_at < RECENT_S:
            return
        totals = self._totals()
        is_old = now - self._marked_at >= 2 * RECENT_S  # nothing came meanwhile
        self._marks = [totals, totals if is_old else self._marks[0]]
        self._marked_at = now

    def _totals(self) -> list[tuple[float, list[int]]]:
        return [(times.seconds, times.counts.copy()) for times in self.times.values()]


def _most(counts: Sequence[int], wanted: float) -> float:
    """The upper bound of the bucket in which the cumulative count reaches ``wanted``."""
    return BOUNDS_S[min(bisect_left(list(accumulate(counts)), wanted), len(BOUNDS_S) - 1)]


class TimedBatcher(Batcher):
    def __init__(self, limits: BatcherLimits, stages: Stages) -> None:
        super().__init__(limits)
        self._patience_s = limits.deadline_s
        self._stages = stages

    def proposed(self, index: int, term: int, proposal: Proposal) -> None:
        super().proposed(index, term, proposal)
        if proposal.messages:
            self._stages.proposed(index, proposal.tickets[0].expires_at - self._patience_s)

    def applied(self, index: int, term: int, results: Sequence[Result]) -> None:
        super().applied(index, term, results)
        if index in self._stages.under_way:
            self._stages.committed(index)

    def lose_leadership(self, *, hint: str | None) -> None:
        super().lose_leadership(hint=hint)
        self._stages.under_way.clear()
