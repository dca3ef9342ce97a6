"""Makes a workload from a seed: the group's options, its workers and jobs, and what goes wrong.

Times are seconds since the first publication. Consecutive seeds take turns through `KINDS`, so a few dozen have all.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass, field
from typing import NamedTuple

KINDS = (
    *("scattered", "consecutive", "flaky", "outage", "broken", "broken+scattered", "broken+flaky", "limit", "delay"),
    *("batch+scattered", "batch+consecutive", "batch+outage", "batch+broken", "batch+rows", "batch+rows+outage"),
    *("batch+limit", "batch+delay", "batch+delay+scattered", "pause"),
)
"""Jobs are bad (scattered, consecutive), or fail by themselves in a batch that succeeds (rows). A rate limit makes the
handler raise (limit), or fail its jobs with a delay (delay). Any kind may also have a pause and a change of workers."""


class Period(NamedTuple):
    start: float
    end: float

    def has(self, moment: float) -> bool:
        return self.start <= moment < self.end


NEVER = Period(math.inf, math.inf)


@dataclass(slots=True)
class Worker:
    slots: int
    joins_at: float = -1.0
    stops_at: float = math.inf
    broken: Period = NEVER


@dataclass(slots=True)
class Job:
    published_at: float
    seconds: float
    key: bytes | None
    is_bad: bool = False


@dataclass(slots=True)
class Workload:
    seed: int
    traits: list[str]
    mode: str
    max_deliver: int
    backoff: list[float] | None
    failure_s: float | None
    """How long a call takes that fails as a whole. None is as long as one that succeeds."""
    workers: list[Worker] = field(default_factory=list)
    jobs: list[Job] = field(default_factory=list)
    batch_limit: int | None = None
    """The argument of `next_batch`. With None, the workers call `run`."""
    split_after: int | None = None
    flaky_share: float = 0.0
    calls_per_s: float = math.inf
    outage: Period = NEVER
    pause: Period = NEVER

    def __str__(self) -> str:
        slots = "+".join(str(worker.slots) for worker in self.workers)
        text = f"seed {self.seed}, {'+'.join(self.traits)}: {self.mode}, slots {slots}, {len(self.jobs)} jobs"
        text += f" of about {self.jobs[0].seconds:.2g} s, max_deliver {self.max_deliver}, backoff {self.backoff}"
        if self.batch_limit:
            text += f", next_batch({self.batch_limit}, split_after={self.split_after})"
        return text


def generate(seed: int) -> Workload:
    rng = random.Random(seed)
    load = Workload(
        seed,
        traits=KINDS[seed % len(KINDS)].split("+"),
        mode=rng.choice(["shared", "shared", "key_shared"]),
        max_deliver=rng.choice([1, 2, 3, 3, 5, 10, 10]),
        backoff=rng.choice([None, None, [1], [0.2], [1, 10]]),
        failure_s=rng.choice([0.005, 0.005, 0.005, 0.1, None]),
    )
    if "batch" in load.traits:
        span_s = _add_batch_workers(load, rng)
    else:
        span_s = _add_workers(load, rng)
    _add_bad_jobs(load, rng)
    _add_faults(load, rng, span_s)
    _add_operations(load, rng, span_s)
    return load


def _worker_count(load: Workload, rng: random.Random, choices: list[int]) -> int:
    count = rng.choice(choices)
    if "broken" in load.traits:
        return max(2, count)
    if "pause" in load.traits:
        return 1  # no other worker makes it give back what it has prefetched
    return count


def _add_workers(load: Workload, rng: random.Random) -> float:
    """Adds workers that call `run`, and their jobs. Returns about how long they would take without failures."""
    slots = [rng.choice([1, 1, 2, 4, 4, 8, 16]) for _ in range(_worker_count(load, rng, [1, 2, 2, 2, 3, 3, 4]))]
    if rng.random() < 0.7:
        slots = [slots[0]] * len(slots)
    load.workers = [Worker(count) for count in slots]
    job_s = rng.choice([0.005, 0.05, 0.2, 0.5, 1, 3, 10, 30])
    spread = rng.choice([0.05, 0.7])
    long_share = rng.choice([0, 0, 0, 0.05])
    long_s = min(60, 100 * job_s)
    jobs_per_s = sum(slots) / (job_s + long_share * long_s)
    is_steady = rng.random() < 0.5
    if is_steady:
        jobs_per_s = min(20, jobs_per_s * rng.choice([0.1, 0.4, 0.7]))
    count = max(12, min(rng.choice([60, 120, 200]), int(jobs_per_s * 150)))
    published_at = 0.0
    for key in _keys(load, rng, count):
        seconds = job_s * rng.uniform(1 - spread, 1 + spread)
        if rng.random() < long_share:
            seconds = long_s
        load.jobs.append(Job(published_at, seconds, key))
        if is_steady:
            published_at += rng.expovariate(jobs_per_s)
    return count / jobs_per_s


def _add_batch_workers(load: Workload, rng: random.Random) -> float:
    """Like `_add_workers`, for workers that call `next_batch`. A batch takes as long as one job."""
    load.workers = [Worker(1) for _ in range(_worker_count(load, rng, [1, 1, 1, 2, 3]))]
    load.batch_limit = rng.choice([10, 20, 50])
    load.split_after = rng.choice([1, 2, 2, 5, 5, 5, None])
    load.max_deliver = rng.choice([2, 3, 5, 10, 10])
    load.failure_s = rng.choice([0.005, 0.2, None, None])
    call_s = rng.choice([0.02, 0.2, 0.5, 1])
    batches = rng.choice([3, 6, 10])
    interval_s = rng.choice([0, 0, 0.5, 2])
    for number, key in enumerate(_keys(load, rng, batches * load.batch_limit)):
        load.jobs.append(Job(number // load.batch_limit * interval_s, call_s, key))
    return batches * max(interval_s, call_s / len(load.workers))


def _keys(load: Workload, rng: random.Random, count: int) -> list[bytes | None]:
    if load.mode == "shared":
        return [None] * count
    distinct = rng.choice([10, 50, 10**6])
    return [b"%d" % rng.randrange(distinct) for _ in range(count)]


def _add_bad_jobs(load: Workload, rng: random.Random) -> None:
    count = len(load.jobs)
    bad = []
    if "scattered" in load.traits or "rows" in load.traits:
        bad = rng.sample(load.jobs, math.ceil(count * rng.choice([0.01, 0.03, 0.1, 0.3])))
    if "consecutive" in load.traits:
        length = min(rng.choice([5, 15, 40, 80]), count // 2)
        first = rng.randrange(count - length)
        bad = load.jobs[first : first + length]
    for job in bad:
        job.is_bad = True


def _add_faults(load: Workload, rng: random.Random, span_s: float) -> None:
    if "flaky" in load.traits:
        load.flaky_share = rng.choice([0.05, 0.2, 0.5])
    if "limit" in load.traits or "delay" in load.traits:
        calls = len(load.jobs) / (load.batch_limit or 1)
        load.calls_per_s = max(1, min(10, int(calls / span_s * rng.choice([0.3, 0.7]))))
    if "outage" in load.traits:
        start = rng.uniform(0, 0.6 * span_s)
        load.outage = Period(start, start + rng.choice([2, 5, 20, 45]))
    if "broken" in load.traits:
        start = rng.choice([0, rng.uniform(0, 0.6 * span_s)])
        load.workers[-1].broken = Period(start, start + rng.choice([math.inf, math.inf, 5, 30]))
    if load.mode == "key_shared" and load.max_deliver == 10:
        load.backoff = rng.choice([[1], [0.2]])  # with the default, each bad job would hold its key for 511 s


def _add_operations(load: Workload, rng: random.Random, span_s: float) -> None:
    """Adds what an operator does. One worker that is not broken always stays."""
    if "pause" not in load.traits and rng.random() < 0.25:
        load.traits.append("pause")
    if "pause" in load.traits:
        start = rng.uniform(0, 0.5 * span_s)
        load.pause = Period(start, start + rng.choice([2, 10, 90]))
    change = rng.choice([None, None, None, None, "join", "stop", "deploy"])
    changes_at = rng.uniform(0, 0.8 * span_s)
    if "outage" in load.traits and rng.random() < 0.5:
        changes_at = load.outage.end
    working = [worker for worker in load.workers if worker.broken is NEVER]
    if change is None or (change == "stop" and len(working) == 1):
        return
    load.traits.append(change)
    if change in ("stop", "deploy"):
        working[0].stops_at = changes_at + 0.5
    if change in ("join", "deploy"):
        load.workers.append(Worker(working[0].slots, joins_at=changes_at))
