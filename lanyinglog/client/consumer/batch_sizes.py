"""Keeps one bad job from failing the others of its batch until they are all dead letters. No I/O.

1. From its second failure on, each one quarters the batch in which a job comes.
2. An outage fails good jobs too. So a batch may be as large as all such batches since the worker's last failure.
3. A job that has failed comes alone at its last attempt.

Only jobs that have the same size come together, so first deliveries fill their batches.
"""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.client.consumer.job import Job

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

    def note_failure(self) -> None:
        self._retried = 0
