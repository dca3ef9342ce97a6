"""What the programs of a workload have observed. Workers and jobs are numbered by their place in the workload."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from support.groups.workloads.generation import NEVER, Period, Workload

DELAY_S = 1.0
"""The argument of ``fail(delay=)``."""
BACKOFF_S_MAX = 300


@dataclass(slots=True, eq=False)
class Call:
    """One run of a handler, for a job or a batch."""

    worker: int
    failures: dict[int, int]
    """Its jobs, and how often each had failed before."""
    began: float
    ended: float
    failed: set[int]
    """The jobs that it has failed, with or without a delay."""
    is_delayed: bool

    @property
    def has_success(self) -> bool:
        return len(self.failed) < len(self.failures)

    @property
    def has_failure(self) -> bool:
        """Whether it counts against its worker."""
        return bool(self.failed) and not self.is_delayed

    def __str__(self) -> str:
        return f"worker {self.worker} starts {len(self.failures)} job(s) at {self.began:.2f} s"


class Wait(NamedTuple):
    """From ``due_at`` until ``call``, neither its key nor its backoff has held up ``job``."""

    job: int
    due_at: float
    call: Call


@dataclass(slots=True)
class History:
    load: Workload
    calls: list[Call] = field(default_factory=list)
    """In the order in which they began."""
    calls_of_job: dict[int, list[Call]] = field(default_factory=lambda: defaultdict(list))
    paused: Period = NEVER
    """From the reply to the pause until the request to resume."""
    ended_at: float = 0.0
    acked: int = 0
    letters: int = 0
    """Like `acked`, from ``group_info`` at the end."""

    def calls_of_worker(self, worker: int) -> list[Call]:
        return [call for call in self.calls if call.worker == worker]

    def success_of(self, job: int) -> Call | None:
        return next((call for call in self.calls_of_job[job] if job not in call.failed), None)

    def has_ended(self, job: int) -> bool:
        return self.success_of(job) is not None or len(self.calls_of_job[job]) >= self.load.max_deliver

    def waits(self) -> Iterator[Wait]:
        key_free_at = {}
        for number, job in enumerate(self.load.jobs):
            due_at = max(job.published_at, key_free_at.get(job.key, 0))
            for call in self.calls_of_job[number]:
                yield Wait(number, due_at, call)
                due_at = call.ended + self._retry_delay_s(call, number)
                if job.key is not None:
                    key_free_at[job.key] = call.ended

    def _retry_delay_s(self, call: Call, job: int) -> float:
        if call.is_delayed:
            return DELAY_S
        backoff = self.load.backoff
        if backoff:
            return backoff[min(call.failures[job], len(backoff) - 1)]
        return min(2 ** call.failures[job], BACKOFF_S_MAX)
