"""Bounds that follow from docs/failing-jobs.md, P6 and P12. Each yields the violations in a history, in words.

Programs can't see when the leader hears of an outcome. So each bound leaves a margin around every change, and judges
only what is certain. A set of *ticks* stands for the times at which something holds.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise

from support.groups.workloads.history import Call, History

FAILED_JOBS = 10
COOLDOWN_S = 5.0
"""With `FAILED_JOBS`, the documented figures of the circuit breaker. A change of the product's must fail here."""
FRAME_S = 0.05
"""Outcomes that are this close may reach the leader together, and in any order."""
REACTION_S = 0.4
"""The leader's timer of 0.1 s, its 0.15 s between two requests to give back jobs, and a few round trips."""
DUE_S = 0.15
"""The leader's timer and a few round trips, after which a sole worker has prefetched a due job."""
MOVE_S = 1.0
"""Twice the half second in which P12 moves a prefetched job."""
TICK_S = 0.05


def violations(history: History) -> dict[str, str]:
    """The first violation of each bound that has one."""
    found = {bound.__name__: next(bound(history), None) for bound in BOUNDS}
    return {name: violation for name, violation in found.items() if violation}


def every_job_ends_within_its_attempts(history: History) -> Iterator[str]:
    jobs = range(len(history.load.jobs))
    for job in jobs:
        calls = history.calls_of_job[job]
        is_repeated = history.success_of(job) not in (None, *calls[-1:])
        if not history.has_ended(job) or is_repeated or len(calls) > history.load.max_deliver:
            yield f"job {job} has {len(calls)} attempts, and {sum(job in call.failed for call in calls)} have failed"
    dead = sum(history.success_of(job) is None for job in jobs)
    if (history.acked, history.letters) != (len(jobs) - dead, dead):
        yield f"{dead} of {len(jobs)} jobs never succeed; {history.acked} are acked, and {history.letters} dead"


def no_job_starts_in_a_paused_group(history: History) -> Iterator[str]:
    for call in history.calls:
        if history.paused.start + REACTION_S < call.began < history.paused.end:
            yield f"{call}, and the group was paused at {history.paused.start:.2f} s"


# ------------------------------------------------------------------------------------------ the circuit breaker, P12
def failing_worker_starts_one_job_in_five_seconds(history: History) -> Iterator[str]:
    for worker in range(len(history.load.workers)):
        limited = _limited(history, worker, FRAME_S)
        calls = history.calls_of_worker(worker)
        cooling_down = _cooling_down(history, worker, REACTION_S)
        previous_at = -math.inf
        for call in calls:
            if not _ticks(history, call.began - REACTION_S, call.began + TICK_S) <= limited:
                previous_at = -math.inf
                continue
            if _tick(call.began) in cooling_down:
                yield f"{call}, within {COOLDOWN_S} s of a failure"
            is_second = len(call.failures) > 1 or call.began - previous_at < COOLDOWN_S - REACTION_S
            if is_second and not _may_be_lifted(calls, call.began):
                yield f"{call}, which is more than one in {COOLDOWN_S} s"
            previous_at = call.began


def worker_is_served_last_after_a_failure(history: History) -> Iterator[str]:
    """It starts no job that an idle worker could have had. In an ordered group, a job may follow its key instead."""
    if history.load.mode != "shared":
        return
    workers = range(len(history.load.workers))
    preferred = set()
    for worker in workers:
        idle = _free(history, worker) - _cooling_down(history, worker, -REACTION_S)
        for call in history.calls_of_worker(worker):
            idle -= _ticks(history, call.began - REACTION_S, call.ended + REACTION_S)
        preferred |= idle
    for worker in workers:
        avoided = preferred & _cooling_down(history, worker, REACTION_S)
        for call in history.calls_of_worker(worker):
            if _tick(call.began) in avoided:
                yield f"{call}, within {COOLDOWN_S} s of a failure, and beside an idle worker"


def no_due_job_waits_beside_a_free_worker(history: History) -> Iterator[str]:
    for worker in range(len(history.load.workers)):
        free = _free(history, worker)
        for job, due_at, call in history.waits():
            wasted = free & _ticks(history, due_at + MOVE_S, call.began)
            if wasted:
                free_at = min(wasted) * TICK_S
                yield f"job {job}, due at {due_at:.2f} s, still waits at {free_at:.2f} s beside worker {worker}"


def _tick(moment: float) -> int:
    return math.floor(moment / TICK_S)


def _ticks(history: History, start: float, end: float) -> set[int]:
    end = min(end, history.ended_at)
    return set(range(_tick(min(start, end)), _tick(end)))


def _present(history: History, worker: int, margin_s: float) -> set[int]:
    """When ``worker`` is a member: certainly with a positive margin, and possibly with a negative one."""
    plan = history.load.workers[worker]
    leaves_at = plan.stops_at
    if margin_s < 0:
        leaves_at = max([leaves_at, *(call.ended for call in history.calls_of_worker(worker))])
    return _ticks(history, plan.joins_at + margin_s, leaves_at - margin_s)


def _cooling_down(history: History, worker: int, margin_s: float) -> set[int]:
    """The 5 s after each failure, or until a success. ``margin_s`` is as in `_present`."""
    calls = history.calls_of_worker(worker)
    successes = [call.ended for call in calls if call.has_success]
    cooling_down = set()
    for call in calls:
        if call.has_failure:
            ends = [success_at for success_at in successes if success_at > call.ended - margin_s]
            cooling_down |= _ticks(history, call.ended + margin_s, min([call.ended + COOLDOWN_S, *ends]) - margin_s)
    return cooling_down


def _failing(history: History, worker: int, margin_s: float) -> set[int]:
    """When its last ten jobs have all failed, in more than one call. ``margin_s`` is as in `_present`."""
    calls = sorted(history.calls_of_worker(worker), key=lambda call: call.ended)
    successes = [call.ended for call in calls if call.has_success]
    failures = [call for call in calls if call.has_failure]
    failing = set()
    for success_at, next_success_at in pairwise([-math.inf, *successes, math.inf]):
        in_a_row = [call for call in failures if success_at + margin_s < call.ended <= next_success_at]
        jobs = set()
        for call in in_a_row:
            has_new_job = not call.failed <= jobs
            jobs |= call.failed
            is_apart = call is not in_a_row[0] and call.ended > in_a_row[0].ended + margin_s
            if len(jobs) >= FAILED_JOBS and has_new_job and is_apart:
                failing |= _ticks(history, call.ended + margin_s, next_success_at - margin_s)
                break
    return failing


def _limited(history: History, worker: int, margin_s: float) -> set[int]:
    """When ``worker`` is failing, and another is not. ``margin_s`` is as in `_present`."""
    has_healthy = set()
    for other in range(len(history.load.workers)):
        if other != worker:
            has_healthy |= _present(history, other, margin_s) - _failing(history, other, -margin_s)
    return has_healthy & _failing(history, worker, margin_s)


def _may_be_lifted(calls: list[Call], moment: float) -> bool:
    """Whether a job that has outlasted the worker's last failure has run for 5 s by ``moment``."""
    failures = [call.ended for call in calls if call.has_failure and call.ended < moment - REACTION_S]
    failed_at = max(failures, default=-math.inf)
    run_times_s = [min(call.ended, moment) - call.began for call in calls if call.ended > failed_at]
    return max(run_times_s, default=0) > COOLDOWN_S - REACTION_S


def _free(history: History, worker: int) -> set[int]:
    """When ``worker`` has had a free slot for `MOVE_S`, and neither a pause nor its breaker has kept it from a job."""
    plan = history.load.workers[worker]
    free = _ticks(history, plan.joins_at + MOVE_S, plan.stops_at)
    free -= _ticks(history, history.paused.start - FRAME_S, history.paused.end + MOVE_S)
    limited = _limited(history, worker, -FRAME_S)
    free -= limited
    for tick in limited:
        if tick + 1 not in limited:
            free -= _ticks(history, tick * TICK_S, tick * TICK_S + MOVE_S)
    running = []
    for call in history.calls_of_worker(worker):
        running = [other for other in running if other.ended > call.began] + [call]
        if len(running) >= plan.slots:
            free -= _ticks(history, call.began, min(other.ended for other in running) + MOVE_S)
    return free


# ----------------------------------------------------------------------------------------------------------- batches
def failed_jobs_come_in_smaller_batches(history: History) -> Iterator[str]:
    """A last attempt comes alone. After a batch that has raised, each failure from ``split_after`` on quarters one."""
    load = history.load
    if load.split_after is None:
        return
    for worker in range(len(load.workers)):
        exempt = set()
        has_raised = False
        for call in history.calls_of_worker(worker):
            for job, failures in call.failures.items():
                size_max = load.batch_limit
                if _is_last_attempt(history, failures):
                    size_max = 1
                elif has_raised and failures >= load.split_after:
                    size_max = max(1, load.batch_limit // 4 ** (failures - load.split_after + 1))
                if len(call.failures) > size_max and job not in exempt:
                    yield f"{call}, although job {job} has failed {failures} times"
            has_raised = not _exempts(call)
            if _exempts(call):
                exempt |= call.failed


def other_jobs_come_in_full_batches(history: History) -> Iterator[str]:
    """A batch has room only if no further job is due. With several workers, another might have prefetched that job."""
    load = history.load
    if not load.batch_limit or len(load.workers) > 1:
        return
    waits = [wait for wait in history.waits() if not _may_be_split(history, wait.job, wait.call)]
    for call in history.calls:
        is_resuming = history.paused.start <= call.began < history.paused.end + REACTION_S
        if len(call.failures) == load.batch_limit or is_resuming:
            continue
        if any(_may_be_split(history, job, call) for job in call.failures):
            continue
        for job, due_at, later in waits:
            if due_at + DUE_S < call.began < later.began:
                yield f"{call}, without job {job}, which is due since {due_at:.2f} s"


def _exempts(call: Call) -> bool:
    return call.is_delayed or call.has_success


def _is_last_attempt(history: History, failures: int) -> bool:
    return 0 < failures == history.load.max_deliver - 1


def _may_be_split(history: History, job: int, call: Call) -> bool:
    """Whether the only worker may get ``job`` in a smaller batch at the attempt ``call``."""
    split_after = history.load.split_after
    failures = call.failures[job]
    if split_after is None or not failures or _exempts(history.calls_of_job[job][failures - 1]):
        return False
    return failures >= split_after or _is_last_attempt(history, failures)


BOUNDS = (
    every_job_ends_within_its_attempts,
    no_job_starts_in_a_paused_group,
    failing_worker_starts_one_job_in_five_seconds,
    worker_is_served_last_after_a_failure,
    no_due_job_waits_beside_a_free_worker,
    failed_jobs_come_in_smaller_batches,
    other_jobs_come_in_full_batches,
)
