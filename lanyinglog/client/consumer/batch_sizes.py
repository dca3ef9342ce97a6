"""Keeps one bad job from failing the others of its batch until they are all dead letters. No I/O.

1. From its second failure on, each one quarters the batch in which a job comes.
2. An outage fails good jobs too. So a batch may be as large as all such batches since the worker's last failure.
3. A job that has failed comes alone at its last attempt.

Only jobs that have the same size come together, so first deliveries fill their batches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.ownership import Transit
from lanyinglog.wire.groups import AckKind

REPEATED_FAILURES = 2


class BatchSizes:
    def __init__(self) -> None:
        self._retried = 0  # jobs with repeated failures that were handed out since the last failure

    def size_for(self, job: Job, limit: int) -> int:
        """The most jobs in a batch with ``job``, if the program asks for ``limit``."""
        failures = job._failures
        if not failures:
            return limit
        if 0 < job._max_deliver <= failures + 1:
            return 1
        quartered = limit >> 2 * (failures - 1)
        return min(limit, max(1, quartered, self._retried))

    def note_batch(self, batch: Sequence[Job]) -> None:
        self._retried += sum([job._failures >= REPEATED_FAILURES for job in batch])

    def note_outcome(self, kind: AckKind, delay_ms: int | None) -> None:
        if kind is AckKind.FAIL and delay_ms is None:
            self._retried = 0


class FittingJobs:
    """A view of those of the prefetched ``jobs`` that may join a batch. None overtakes one of its lane that may not."""

    def __init__(self, jobs: Iterable[tuple[Transit, Job]], fits: Callable[[Job], bool]) -> None:
        self._jobs = jobs
        self._fits = fits

    def __iter__(self) -> Iterator[tuple[Transit, Job]]:
        skipped_lanes: set[int] = set()
        for found in self._jobs:
            _, job = found
            if job.lane in skipped_lanes:
                continue
            if self._fits(job):
                yield found
            elif job.lane is not None:
                skipped_lanes.add(job.lane)
