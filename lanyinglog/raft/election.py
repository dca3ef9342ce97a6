"""Election timers and pre-vote: when a node starts a leader election, and when it supports another node's.

The engine has no pre-vote, and its own timer is disabled (audit 15). A node that hears from no leader for a random time
between half and all of the election timeout asks the others whether they would vote for it. It increments its term only
if a majority would. So a node that returns from a pause or a partition does not disrupt the leader (Raft dissertation,
9.6).

When a leader's process dies, its connections break at once, so there is no need to wait for the timeout. A node that
loses its connection to the leader starts a pre-vote soon, and grants those of others. If only one connection broke, a
majority still hears the leader and refuses.

Pure: time and random numbers come in as arguments.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from lanyinglog.raft.journal import Journal
from lanyinglog.raft.membership import Membership
from lanyinglog.raft.messages import PreVote, PreVoteRequest


@dataclass(frozen=True, slots=True)
class ElectionTiming:
    """Raft's two intervals, in seconds. ``election_timeout_s`` is the longest silence before a pre-vote starts."""

    heartbeat_s: float = 0.1
    election_timeout_s: float = 1.0


QUICK = 0.1
"""After losing the leader's connection, a node starts a pre-vote within this fraction of the election timeout."""


class Election:
    """The timers of one node. ``uniform(a, b)`` is its source of randomness, in seconds."""

    def __init__(
        self,
        node: str,
        journal: Journal,
        membership: Membership,
        *,
        timeout_s: float,
        uniform: Callable[[float, float], float],
        now: float,
    ) -> None:
        self._node, self._journal, self._membership = node, journal, membership
        self._timeout_s, self._timeout_s_min = timeout_s, timeout_s / 2
        self._uniform = uniform
        self.contact_at = now - timeout_s  # as if it were long ago, so that a new cluster elects at once
        """When this node last heard from a leader, granted a vote, or led."""
        self._quick_s, self._quick_until = QUICK * timeout_s, 0.0
        self._asked_term, self._asked_at = 0, 0.0
        self._granted: set[str] = set()
        self.begin(now)

    def begin(self, now: float) -> None:
        """Starts the election timer, with a short first timeout."""
        self.deadline = now + self._uniform(0, self._timeout_s / 2)

    def postpone(self, now: float) -> None:
        """Resets the timer, because this node has heard from a leader, granted a vote, or leads."""
        self.contact_at = now
        self._asked_term, self._quick_until = 0, now
        self.rearm(now)

    def leader_gone(self, now: float) -> None:
        """Shortens the timer after losing the leader's connection. If others lost it too, failover is immediate."""
        self._quick_until = now + self._timeout_s_min  # others may notice a little later, and are asked again
        self.deadline = min(self.deadline, now + self._uniform(0, self._quick_s))

    def rearm(self, now: float) -> None:
        """Resets the timer, without counting that as contact with a leader."""
        shortest, longest = self._timeout_s_min, self._timeout_s
        if now < self._quick_until:
            shortest, longest = self._quick_s / 2, self._quick_s
        self.deadline = now + self._uniform(shortest, longest)

    def ask(self, now: float) -> PreVoteRequest:
        """Starts a pre-vote after an election timeout, and returns the request for all other voters."""
        self.rearm(now)
        journal, term = self._journal, self._journal.hard_state.term
        self._asked_term, self._asked_at = term + 1, now
        self._granted = {self._node}
        return PreVoteRequest(term, term + 1, journal.last_index, journal.last_term)

    def answer(self, sender: str, request: PreVoteRequest, now: float, *, leads: bool) -> PreVote:
        """Grants or refuses a pre-vote. A grant is not binding, so nothing is written."""
        journal, term = self._journal, self._journal.hard_state.term
        refusal = PreVote(term, request.next_term, granted=False)
        has_lost_leader = now < self._quick_until or now - self.contact_at >= self._timeout_s_min
        if leads or not has_lost_leader:
            # The leader works, so the sender is cut off or was paused. An election would only interrupt the others.
            return refusal
        theirs, ours = (request.last_term, request.last_index), (journal.last_term, journal.last_index)
        if theirs < ours:
            # The sender may lack committed entries. This node asks at once instead, so that a follower which was
            # resting (`flow_control`) does not delay the election by asking first.
            self.deadline = now
            return refusal
        if request.next_term <= term:
            return refusal  # this node may have voted in that term
        asks_too = request.next_term == self._asked_term and now - self._asked_at < self._quick_s
        if asks_too and (theirs, sender) <= (ours, self._node):
            # All nodes ask at once when a leader dies. If two granted each other's requests, both would give up.
            return refusal
        # This node abandons its own pre-vote, and leaves the sender time to win, or the two would split the vote.
        self._asked_term = 0
        self.deadline = max(self.deadline, now + self._quick_s)
        return PreVote(term, request.next_term, granted=True)

    def count(self, sender: str, answer: PreVote) -> None:
        """Counts a response, if it belongs to this node's current pre-vote."""
        if answer.granted and answer.next_term == self._asked_term == self._journal.hard_state.term + 1:
            self._granted.add(sender)

    def wins(self) -> bool:
        """Whether a majority granted the pre-vote, so that the election may start. True once per pre-vote."""
        if self._asked_term != self._journal.hard_state.term + 1:
            # The pre-vote was abandoned, or a newer term has made its grants void.
            return False
        voters = self._membership.current.voters
        if 2 * len(self._granted & voters) <= len(voters):
            return False
        self._asked_term = 0
        return True
