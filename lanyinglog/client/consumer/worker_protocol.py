"""A worker's side of one membership in a group: the leader's frames in, and its own frames out. No I/O.

Frames leave in this order:

1. `Want`, or the leader would answer a release with the same messages;
2. a `Begin` that withdraws the reservation of released jobs, or they would count as delivered;
3. `Settle`;
4. any other `Begin`, because failures are resent before the first one (`groups.delivery.fence`);
5. `Unsubscribe`, once the outcomes of a worker that is leaving are committed.
"""

from __future__ import annotations

from lanyinglog.client.consumer.demand import Demand
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.groups import Deliver, Reclaim, Settled, Working
from lanyinglog.wire.requests import Unsubscribe

LeaderFrame = Deliver | Settled | Reclaim


class WorkerProtocol:
    """Applies the leader's frames to a worker's jobs, and chooses the frames that the worker sends.

    ``free_slots`` is the number of tasks that wait for a job, and ``now`` is monotonic seconds.
    """

    def __init__(self, inflight: InflightJobs, demand: Demand) -> None:
        self._inflight = inflight
        self._demand = demand
        self.is_leaving = False
        """Whether to leave the group. The worker sets it."""
        self.has_unsubscribed = False
        """Whether the last frame of this connection has been taken."""
        self.deadline = 0.0
        """When `take_frames` has to be called again, even if nothing happens."""

    def joined(self, working: Working, asked_at: float, now: float) -> None:
        """Handles the reply to a join request that was sent at ``asked_at``."""
        self._inflight.joined(working, asked_at, now)
        self._demand.joined(now)
        self.has_unsubscribed = False

    def receive(self, frame: LeaderFrame, free_slots: int, now: float) -> None:
        if isinstance(frame, Deliver):
            self._demand.delivered(sum([run.messages for run in frame.runs]), now)
            self._inflight.delivered(frame, now)
        elif isinstance(frame, Settled):
            self._inflight.settled(frame, now)
        else:
            released = self._inflight.reclaimed(frame, free_slots)
            if released:
                self._demand.gave_back(released)

    def take_frames(self, free_slots: int, now: float) -> list[WireMessage]:
        """The frames to send. No job that they announce starts until `written` is called."""
        inflight = self._inflight
        frames: list[WireMessage | None] = [self._demand.update(inflight, free_slots, now)]
        self.deadline = self._demand.due_at
        if inflight.must_report_first:
            frames.append(inflight.take_begin(now))
        if inflight.holds_acks(now):
            self.deadline = now  # the acks go as soon as the program waits for anything but a report
        else:
            frames += inflight.take_settles(now)
        if inflight.acks_due_at > now:
            self.deadline = min(self.deadline, inflight.acks_due_at)
        self.has_unsubscribed = self.is_leaving and inflight.may_leave
        frames.append(inflight.take_begin(now, is_last=self.has_unsubscribed))
        if self.has_unsubscribed:
            frames.append(Unsubscribe())
        return [frame for frame in frames if frame is not None]

    def written(self) -> None:
        """Records that the socket has taken the last frames."""
        self._inflight.reported()
