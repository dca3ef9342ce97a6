"""The figures by which two versions are compared. As a program, it prints them for the seeds FIRST to LAST."""

from __future__ import annotations

import json
import logging
import sys
from typing import NamedTuple

import structlog

from support.groups.workloads.bounds import violations
from support.groups.workloads.generation import generate
from support.groups.workloads.history import History
from support.groups.workloads.playing import play

SLACK_S, SLACK_SHARE = 6.0, 0.1
"""A time is clearly worse if it is longer by a worker's cooldown of 5 s, one more second, and a tenth."""
SLACK_JOBS, SLACK_JOBS_SHARE = 2, 0.03
"""Lost jobs are clearly worse if there are more by two, and by 3 % of the good jobs."""


class Figures(NamedTuple):
    good: int
    """The jobs whose payload is not bad."""
    lost: int
    """The good jobs that never succeeded."""
    done_s: float
    """When the last good job succeeded."""
    wait_s: float
    """The longest time from the publication of a good job to the start of its successful attempt."""
    violations: dict[str, str]

    def is_worse_than(self, other: Figures) -> bool:
        """A dead letter takes no time, so a run that has saved jobs is not called slower."""
        if self.lost - other.lost > max(SLACK_JOBS, SLACK_JOBS_SHARE * self.good):
            return True
        if self.lost < other.lost:
            return False
        return _is_longer(self.done_s, other.done_s) or _is_longer(self.wait_s, other.wait_s)

    def __str__(self) -> str:
        return f"{self.lost} lost, done after {self.done_s:.1f} s, longest wait {self.wait_s:.1f} s"


def _is_longer(seconds: float, other_seconds: float) -> bool:
    return seconds > other_seconds * (1 + SLACK_SHARE) + SLACK_S


def figures_of(history: History) -> Figures:
    good = lost = 0
    done_s = wait_s = 0.0
    for number, job in enumerate(history.load.jobs):
        if job.is_bad:
            continue
        good += 1
        success = history.success_of(number)
        if success is None:
            lost += 1
        else:
            done_s = max(done_s, success.ended)
            wait_s = max(wait_s, success.began - job.published_at)
    return Figures(good, lost, done_s, wait_s, violations(history))


if __name__ == "__main__":
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    first, last = map(int, sys.argv[1:])
    for seed in range(first, last + 1):
        print(json.dumps(figures_of(play(generate(seed)))), flush=True)
