"""Workers of a ``shared`` group, on a backlog with mixed durations. No job fails."""

from __future__ import annotations

import time

from compatibility.behaviour.programs.backlog import Backlog, mixed_duration_s
from compatibility.behaviour.programs.deployment import Deployment
from compatibility.behaviour.programs.workers import drain


async def sole_worker(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [None] * 2_000)
    await drain(deployment, backlog, mode="shared")
    return backlog.counts()


def blocking_worker(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [None] * 1_000)
    with deployment.connect_blocking() as client:
        for batch in backlog.batches():
            client.publish_batch(batch)
        with client.work(deployment.name, backlog.topic) as jobs:
            while not backlog.is_drained():
                with next(jobs) as job:
                    place = backlog.note_start(job.json())
                    time.sleep(mixed_duration_s(place))
    return backlog.counts()


async def four_workers(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [None] * 3_000)
    await drain(deployment, backlog, mode="shared", workers=4)
    counts = backlog.counts()
    del counts["out of order"]  # between workers, the order is a matter of chance
    return counts
