"""Planted defects in membership changes, which must keep majorities overlapping."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.log.core import LogCore
from lanyinglog.log.identity import LogIdentity
from lanyinglog.machine.members import Members
from lanyinglog.raft.membership import Membership
from lanyinglog.raft.replica import Replica
from simulator.defects import Change, defect


@defect("members change again before the last change is committed", audit="5", caught_by=["one change at a time"])
def two_changes_at_once() -> Sequence[Change]:
    def why(self: Replica, now: float) -> str | None:
        return None if self.leads else "this node does not lead"

    return [(Replica, "why_no_change", why), (LogCore, "_waits", lambda self, kind: False)]


@defect("a change of members counts only once it is committed", caught_by=["P1 durable"])
def members_once_committed() -> Sequence[Change]:
    return [(Membership, "current", property(lambda self: self.settled))]


@defect(
    "a restarted node forgets changes of members that were not committed",
    audit="6",
    caught_by=["one change at a time", "members match the log"],
)
def members_forgotten_at_start() -> Sequence[Change]:
    init = Replica.__init__

    def start_without(self: Replica, **named: Any) -> None:
        added = Membership.added
        Membership.added = lambda self, index, command: None  # type: ignore[method-assign]
        try:
            init(self, **named)
        finally:
            Membership.added = added  # type: ignore[method-assign]

    return [(Replica, "__init__", start_without)]


@defect("a change of members still counts after its entry was removed", caught_by=["members match the log"])
def members_outlive_their_entry() -> Sequence[Change]:
    return [(Membership, "cut", lambda self, index: None)]


@defect("a new member votes before it has caught up", caught_by=["P9 liveness"])
def learners_vote() -> Sequence[Change]:
    return [(Members, "voters", property(lambda self: frozenset(self.table)))]


@defect("a node that is about to leave is ignored", audit="20", caught_by=["P1 durable"])
def leaving_is_left() -> Sequence[Change]:
    return [(Membership, "settled", property(lambda self: self.current))]


@defect(
    "the voters come from the settings, until a member is added or removed",
    caught_by=["state-machine safety", "P1 durable"],
)
def operator_sets_the_voters() -> Sequence[Change]:
    return [(LogCore, "_store_members", lambda self, now: None)]


@defect("nodes accept each other, whatever the ids of their logs", caught_by=["P1 durable", "state-machine safety"])
def operator_mixes_logs() -> Sequence[Change]:
    return [(LogIdentity, "is_foreign", lambda self, other: False)]


@defect(
    "a joining node asks only the members in the part of the log that it has",
    caught_by=["P1 durable", "state-machine safety", "P9 liveness"],
)
def operator_splits_grown_log() -> Sequence[Change]:
    """The two parts of the cluster never have the same log again."""
    begin = Replica._begin_joining
    return [(Replica, "_begin_joining", lambda self, others, **named: begin(self, set(), **named))]


@defect("empty nodes begin a log again that is known to have existed", caught_by=["P1 durable", "state-machine safety"])
def operator_begins_log_again() -> Sequence[Change]:
    begin = Replica._begin_joining

    def without_evidence(self: Replica, others: set[str], *, fresh: bool, has_existed: bool) -> None:
        begin(self, others, fresh=fresh, has_existed=False)

    return [(Replica, "_begin_joining", without_evidence)]


@defect("a follower that lacks what it has acknowledged goes on as a voter", caught_by=["P9 liveness"])
def operator_reverts_unnoticed() -> Sequence[Change]:
    return [(Replica, "_check_remembered", lambda self, leader, acked, now: None)]
