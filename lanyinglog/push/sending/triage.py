"""Decides which jobs a sender moves to another queue, so that it gets to the jobs behind them.

A consumer group delivers in the order of the log. Moving a job takes no request and none of the provider's rate, so a
sender gets through a flood as fast as it can read it. ``now`` is a monotonic time in seconds.

| a job of a single notification moves | to | if |
|---|---|---|
| from the urgent or the delayed queue | the excess queue | its user already has `USER_DEVICES_MAX` sends under way |
| from the urgent queue | the delayed queue | it is late, and was taken with many of its kind |
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from lanyinglog.push.mailings import NotificationKind, kind_of
from lanyinglog.push.names import ProviderQueue
from lanyinglog.push.notifications.profiles import DEVICES_MAX
from lanyinglog.push.notifications.send_jobs import SendJob

USER_DEVICES_MAX = DEVICES_MAX
"""One notification for all of a user's devices. So a user whose devices hang holds a tenth of a lane's requests."""
FLOOD_S = 2.0
"""A user's jobs keep moving until none has come for this long. Otherwise a lasting flood would take the urgent rate."""
FLOODERS_MAX = 4_096
LATE_S = 2.0
BURST_JOBS_MIN = 20


class SendTriage:
    """Decides which jobs one sender of ``queue`` moves to another queue. Call `taken` for each batch, then `queue_for`
    and later `ended` for each job.
    """

    def __init__(self, queue: ProviderQueue) -> None:
        self._queue = queue
        self._under_way: Counter[str] = Counter()  # devices, by user
        self._flooders: dict[str, float] = {}  # when each user's last job moved, the oldest first
        self._kinds: Counter[NotificationKind] = Counter()

    def taken(self, batch: Iterable[SendJob]) -> None:
        self._kinds = Counter(kind_of(job.notification) for job in batch)

    def queue_for(self, job: SendJob, *, waited_s: float, now: float) -> ProviderQueue:
        """Where ``job`` is to be sent. If that is this sender's queue, the job is under way until `ended` is called."""
        if not self._moves_jobs or not job.targets:
            return self._queue
        user, devices = job.targets[0].user, len(job.targets)
        is_flooding = user in self._flooders and now - self._flooders.pop(user) < FLOOD_S
        if is_flooding or (self._under_way[user] and self._under_way[user] + devices > USER_DEVICES_MAX):
            if len(self._flooders) == FLOODERS_MAX:
                del self._flooders[next(iter(self._flooders))]
            self._flooders[user] = now
            return ProviderQueue.EXCESS
        is_late = self._queue is ProviderQueue.URGENT and waited_s >= LATE_S
        if is_late and self._kinds[kind_of(job.notification)] >= BURST_JOBS_MIN:
            return ProviderQueue.DELAYED
        self._under_way[user] += devices
        return self._queue

    def ended(self, job: SendJob) -> None:
        """Stops counting the devices of ``job`` as under way. ``job`` must be as it was given to `queue_for`."""
        if self._moves_jobs and job.targets:
            user = job.targets[0].user
            self._under_way[user] -= len(job.targets)
            if not self._under_way[user]:
                del self._under_way[user]

    @property
    def _moves_jobs(self) -> bool:
        return self._queue in (ProviderQueue.URGENT, ProviderQueue.DELAYED)
