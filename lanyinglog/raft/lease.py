"""Leader leases: how long a leader may act without a commit, and when its successor may start to.

Most of what a leader does is committed first, so a stale leader can do no harm. Deliveries to consumer groups are not,
because each would cost an entry. A leader that was replaced, and does not know it yet, could deliver a message that a
worker of the new leader has acknowledged. Two rules prevent that:

1. A leader's lease is valid (`is_sure`) for 0.25 election timeouts from the moment at which it sent something that a
   majority has responded to.
2. A new leader starts delivering (`is_open`) 0.5 election timeouts after its election.

The majority that elected the new leader shares a node with the one that last responded to the old leader, and that node
responded before it voted. So the old lease expires at most 0.25 timeouts after the election. Deliveries in flight have
another 0.25 until the new leader starts (`BEGIN_SHARE`). Clocks need not be synchronised, but none may run twice as
fast as another.
"""

from __future__ import annotations

from lanyinglog.raft.read_index import ReadIndex
from lanyinglog.raft.replica import Replica

SURE_SHARE = 0.25
OPEN_SHARE = 0.5
BEGIN_SHARE = 0.125
"""The age up to which a worker may start a delivered message without checking that it still owns it. All three shares
are fractions of an election timeout.
"""


class LeaderLease:
    """The lease of one term of leadership, from this object's creation. ``now`` is monotonic seconds."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._term = replica.engine.term
        self._timeout_s = replica.timing.election_timeout_s
        self._start = ReadIndex(replica)
        self._is_open = False

    @property
    def lasts(self) -> bool:
        """Whether this node has led ever since the lease was created, as far as it knows."""
        return self._replica.leads and self._replica.engine.term == self._term

    def is_open(self, now: float) -> bool:
        """Whether all older leases have expired, and everything committed under earlier leaders is applied here."""
        if not self._is_open:
            waited = now >= self._replica.led_since + OPEN_SHARE * self._timeout_s
            self._is_open = waited and self._start.is_known
        return self._is_open and self.lasts

    def is_sure(self, now: float) -> bool:
        """Whether the lease is valid: no other leader can have started delivering."""
        return self.is_open(now) and now - self._replica.guard.followed_at() <= SURE_SHARE * self._timeout_s

    @property
    def begin_s(self) -> float:
        """The age in seconds up to which a worker may start a delivered message without checking its ownership."""
        return BEGIN_SHARE * self._timeout_s
