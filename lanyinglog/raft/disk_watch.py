"""Compares a node's disk with those of its peers, so that one bad disk does not hold up the cluster (P9).

Commits wait for the leader's own disk (audit 10), and heartbeats don't. So no election timer notices a disk that hangs.
A node is *behind* while a majority without it has synced an entry that it has not. Only that time counts against it:
no other leader would help a single node, or nodes whose disks are equally slow.

| finding | when | consequence |
|---|---|---|
| `is_stalled` | a write has lasted an election timeout | the node is not ready, and starts no election |
| `must_step_down` | a leader has been behind for that long | it steps down, which needs no write |
| `end_write` | a leader's writes have been much slower for `SLOW_TIMEOUTS` | it transfers leadership |
| `behind_since` | a follower is behind | its readers move on, as if it had lost the leader |
| `is_slow` | a follower's writes are much slower than the leader's | it is not chosen as a successor |

Time is added up heartbeat by heartbeat, so that a paused or busy process does not blame its disk.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.engine_guard import Guard

SLOWER_FACTOR = 3
SLOWER_TIMEOUTS_MIN = 0.05
"""A write is *much slower* than another if it takes longer by `SLOWER_FACTOR` times the other's time, and by this."""
SLOW_TIMEOUTS = 10
SLOW_WRITES_MIN = 5
SLOW_SHARE_MIN = 0.75
"""A leader hands over when so many of its writes, and this share of them, were much slower during `SLOW_TIMEOUTS`."""
RECENT_TIMEOUTS = 2
"""How long a follower's last writes count against it. An idle log would otherwise never learn of its recovery."""
BUSY_SHARE = 0.25
"""The share of time that counts although the process is busy, so that load can't hide a hanging disk for ever."""


@dataclass(slots=True)
class OtherDelays:
    """What delays a write or its acknowledgement, apart from a disk. The layers that do I/O fill it in."""

    idle_share: Callable[[], float] = lambda: 1.0
    """The share of time since the last call in which the process used no CPU. Otherwise a write waits for the GIL."""
    has_returned: Callable[[], bool] = lambda: False
    """Whether the write has ended, and only its callback waits for the event loop."""
    round_trip_ms: Callable[[str], float | None] = lambda peer: None


class DiskChange(Enum):
    STALLED = auto()
    RESUMED = auto()
    GAVE_UP = auto()


class DiskEvent(NamedTuple):
    change: DiskChange
    write_s: float
    successor: str | None = None


class DiskWatch:
    """Times the writes of one replica. The present is ``guard.now``."""

    def __init__(self, guard: Guard, timing: ElectionTiming, delays: OtherDelays) -> None:
        self._guard, self._journal = guard, guard.journal
        self._heartbeat_s, self._timeout_s = timing.heartbeat_s, timing.election_timeout_s
        self.delays = delays
        self.is_stalled = False
        self.is_refused = False
        """Whether the write waits for space. A full disk has its own reports, and its node goes on serving reads."""
        self._events: list[DiskEvent] = []
        self._sampled_at, self._idle_share = guard.now, 1.0
        self._began_at, self._waited_s, self._behind_s = guard.now, 0.0, 0.0  # of the write in progress
        # On a leader: when the oldest unwritten entry was sent, and when a majority of the others had it.
        self._sent_at, self._acked_at = guard.now, math.inf
        self._own_s = 0.0  # how long its last entries took
        self._slow_since, self._slow_writes, self._writes = guard.now, 0, 0

    # --------------------------------------------------------------------------------------------------- inputs
    def begin_term(self) -> None:
        """Resets the measurements, when this node has become the leader and sent its first entry."""
        self._sent_at, self._acked_at = self._guard.now, math.inf
        self._slow_writes, self._behind_s = 0, 0.0

    def before_proposal(self) -> None:
        if self._journal.last_index == self._journal.durable_index:
            self._sent_at, self._acked_at = self._guard.now, math.inf

    def note_ack(self) -> None:
        """Notes the time at which a majority of the others first has an entry that is not on this node's disk. Call it
        when a follower acknowledges such an entry.
        """
        if self._acked_at == math.inf and self._is_behind():
            self._acked_at = self._guard.now

    def begin_write(self) -> None:
        self._began_at = self._guard.now

    def sample(self) -> None:
        """Adds the time since the last call to the write in progress. Call it at every heartbeat."""
        now = self._guard.now
        if now - self._sampled_at < self._heartbeat_s / 2:
            return  # reads ask for further heartbeats, too close together to measure CPU time
        passed_s = min(now - max(self._sampled_at, self._began_at), 2 * self._heartbeat_s)
        self._sampled_at, self._idle_share = now, self.delays.idle_share()
        if not self._journal.writing or self.delays.has_returned():
            return
        passed_s *= max(self._idle_share, BUSY_SHARE)
        if self._is_behind():
            self._behind_s += passed_s
        if not self.is_refused:
            self._waited_s += passed_s
        if self._waited_s >= self._timeout_s and not self.is_stalled:
            self.is_stalled = True
            self._report(DiskChange.STALLED)

    def end_write(self) -> bool:
        """Notes that a write has ended, and returns whether this node leads, and is so slow that it should hand over.
        Call it before the journal's `end_write`.
        """
        if self.is_stalled:
            self._report(DiskChange.RESUMED)
        self.is_stalled = self.is_refused = False
        self._waited_s = self._behind_s = 0.0
        if not self._guard.engine.leads or self._journal.last_index == self._journal.durable_index:
            return False
        now = self._guard.now
        self._own_s = now - self._sent_at
        is_slower = self._acked_at < now and self._is_much_slower(
            by_s=(now - self._acked_at) * self._idle_share, than_s=self._acked_at - self._sent_at
        )
        if not self._slow_writes:
            self._slow_since, self._writes = now, 0
        self._writes += 1
        self._slow_writes += is_slower
        if self._slow_writes < SLOW_SHARE_MIN * self._writes:
            self._slow_writes = 0
        has_lasted = now - self._slow_since >= SLOW_TIMEOUTS * self._timeout_s
        return is_slower and has_lasted and self._slow_writes >= SLOW_WRITES_MIN and self._is_behind()

    def give_up(self) -> str:
        """Notes that this leader gives up, and returns its successor: the voter with the longest log."""
        successor = max(self._ahead(), key=lambda name: self._guard.flow_control.of(name).acked)
        self._slow_writes = 0
        self._report(DiskChange.GAVE_UP, successor)
        return successor

    # ------------------------------------------------------------------------------------------------- findings
    @property
    def pending_s(self) -> float:
        """The age of the write in progress, or 0."""
        return self._guard.now - self._began_at if self._journal.writing and not self.is_refused else 0.0

    @property
    def is_overdue(self) -> bool:
        """Whether the write in progress is halfway to `is_stalled`."""
        return self._waited_s >= self._timeout_s / 2

    @property
    def wants_entry(self) -> bool:
        """Whether to propose an entry during the write in progress, because that is overdue and has none. A write
        without entries, such as a checkpoint, allows no comparison with the followers.
        """
        return self.is_overdue and self._journal.last_index == self._journal.durable_index

    @property
    def must_step_down(self) -> bool:
        """Whether this leader's disk has lagged behind a majority of the others for so long that it must step down.
        That takes an election timeout, or longer if the followers were slow too.
        """
        patience_s = min(SLOWER_FACTOR * (self._acked_at - self._sent_at), SLOW_TIMEOUTS * self._timeout_s)
        return self._behind_s >= max(self._timeout_s, patience_s) and self._is_behind()

    @property
    def behind_since(self) -> float:
        """Since when one write has kept commits from this follower's readers, or infinity."""
        is_behind = self._behind_s and not self.is_refused and not self._guard.engine.leads
        return self._sampled_at - self._behind_s if is_behind else math.inf

    def unacknowledged_s(self, name: str) -> float:
        """On a leader: how long the follower ``name`` has owed the acknowledgement of an entry, or 0."""
        follower = self._guard.flow_control.of(name)
        return self._guard.now - follower.timed_at if follower.timed_index else 0.0

    def is_slow(self, name: str) -> bool:
        """On a leader: whether the disk of the follower ``name`` hangs, or is much slower than this node's."""
        follower, write_s = self._guard.flow_control.of(name), self.unacknowledged_s(name)
        if write_s < self._timeout_s:
            is_recent = self._guard.now - follower.timed_at < RECENT_TIMEOUTS * self._timeout_s
            write_s = min(follower.acks_s) if is_recent else 0.0
        usual_s = self._own_s + (self.delays.round_trip_ms(name) or 0.0) / 1000
        return self._is_much_slower(by_s=write_s - usual_s, than_s=self._own_s)

    def take_events(self) -> Sequence[DiskEvent]:
        events, self._events = self._events, []
        return events

    def _report(self, change: DiskChange, successor: str | None = None) -> None:
        self._events.append(DiskEvent(change, self._guard.now - self._began_at, successor))

    def _is_much_slower(self, *, by_s: float, than_s: float) -> bool:
        return by_s >= max(SLOWER_FACTOR * than_s, SLOWER_TIMEOUTS_MIN * self._timeout_s)

    def _is_behind(self) -> bool:
        if self._guard.engine.leads:
            return 2 * len(self._ahead()) > len(self._guard.voters)
        return self._guard.leader_commit > self._journal.durable_index

    def _ahead(self) -> list[str]:
        """The voters that still answer this leader, and have more on their disks."""
        guard, durable = self._guard, self._journal.durable_index
        since = guard.now - self._timeout_s / 2
        return [
            name
            for name, follower in guard.flow_control.present().items()
            if follower.acked > durable and name in guard.voters and guard.engine.heard_at(name) > since
        ]
