"""A snapshot of a log's replication state, as frozen values for the layers above."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from lanyinglog.machine.eras import elections
from lanyinglog.raft.joining import Joining
from lanyinglog.raft.replica import Replica

DAMAGED_LISTED_MAX = 16
"""The most damaged entries that a status names."""
ADVICE_SEPARATOR = ". To go on: "
"""In ``catch_up``, what the operator can do follows this."""
SHRINK_ADVICE = "To remove a member, run lanyinglog cluster remove; if a majority is lost for good, lanyinglog takeover"
LOST_LOG_ADVICE = (
    "mount the log's disk or put its files back, and restart the node. If they are lost, restore a backup, or give the"
    " log up: see docs/operations.md#a-log-that-no-node-has"
)


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The status of another member. Only a leader knows ``match``, its last entry on disk, and ``lag``, the entries it
    lacks.
    """

    match: int | None
    lag: int | None
    snapshot: int | None
    """The percentage of a snapshot that it has got, or None if it needs none."""
    connected: bool = False
    client: str | None = None
    """Its client address. The node fills in this, ``connected`` and the next fields: a replica has no connections."""
    zone: str | None = None
    round_trip_ms: float | None = None


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The replication status of one log on one node. ``role`` is one of `engine.Role`, or learner or stranger;
    ``members`` maps each name to voter or learner.
    """

    node: str
    role: str
    term: int
    leader: str | None
    commit: int
    applied: int
    durable: int
    damaged: tuple[int, ...]
    catch_up: str | None
    """If this node is not up to date, a message that says why."""
    peers: Mapping[str, PeerStatus]
    members: Mapping[str, str]
    write_pending_ms: int = 0
    """The age of the write in progress."""
    disk_stalled: bool = False
    """Whether that write has waited an election timeout for the disk."""

    @classmethod
    def of(cls, replica: Replica) -> ReplicaStatus:
        engine, journal = replica.engine, replica.journal
        members = {
            name: "voter" if member.votes else "learner" for name, member in replica.membership.current.table.items()
        }
        votes = replica.leads or members.get(replica.node) == "voter"
        return cls(
            node=replica.node,
            role=str(engine.role) if votes else members.get(replica.node, "stranger"),
            term=elections(engine.term),
            leader=engine.leader,
            commit=engine.commit,
            applied=engine.applied,
            durable=journal.durable_index,
            damaged=tuple(replica.repair.damaged[:DAMAGED_LISTED_MAX]),
            catch_up=_catch_up(replica),
            peers={name: _peer(replica, name) for name in replica.guard.peers},
            members=members,
            write_pending_ms=round(replica.disk.pending_s * 1000),
            disk_stalled=replica.disk.is_stalled,
        )


def _peer(replica: Replica, name: str) -> PeerStatus:
    match = replica.engine.match_index(name) if replica.leads else None
    return PeerStatus(
        match=match,
        lag=None if match is None else replica.journal.last_index - match,
        snapshot=replica.source.percent(name) if replica.guard.is_behind(name) else None,
    )


def join_wait(replica: Replica) -> tuple[str, str] | None:
    """Why a node takes no part in its log, and what the operator can do. None if it needs no help."""
    if (joining := replica.joining) is not None:
        return _without_leader(replica, joining) if joining.heard_enough else _unanswered(replica, joining)
    if (vote := replica.unlisted_vote) is not None and replica.engine.leader is None:
        why = f"it does not stand for election, because it has voted for {vote}, which its peers leave out"
        return why, f"put all members back into peers, and restart {replica.node}. {SHRINK_ADVICE}"
    return None


def _without_leader(replica: Replica, joining: Joining) -> tuple[str, str] | None:
    why = "its directory is new, and it takes no part because"
    if replica.engine.leader is not None or replica.journal.last_index > 1:
        return None
    if joining.is_log_lost:
        return f"{why} the log has existed before, and no node has it", LOST_LOG_ADVICE
    if joining.is_unknown:
        return f"{why} it is not a member", f"peers adds no member: run lanyinglog cluster add for {replica.node}"
    if joining.disagreeing and not joining.has_seen_log:
        advice = "give all nodes of a new cluster the same names in peers, and restart those that you change"
        return f"{why} its peers differ from those of {', '.join(joining.disagreeing)}", advice
    return None


def _unanswered(replica: Replica, joining: Joining) -> tuple[str, str]:
    missing, unlisted = ", ".join(joining.missing), ", ".join(joining.unlisted)
    why = f"its directory is new, and it takes no part until it has learnt from {missing} which votes it may have cast"
    if unlisted:
        return why, (
            f"no node that answered counts {unlisted} as a voter: if {unlisted} has never been started, take it out of"
            f" peers in the settings of {replica.node}, and restart {replica.node}; otherwise start it"
        )
    start = f"start {missing}, or check the log of {replica.node} for why there is no connection (link_down)"
    if not joining.has_seen_log:
        return why, f"{start}; a new cluster needs each of its members once"
    return why, (
        f"{start}; remove a node that is gone for good with lanyinglog cluster remove, and if no node leads, back up"
        " one that has its data and restore that as a new cluster, which may lack the newest messages"
    )


def _catch_up(replica: Replica) -> str | None:
    if replica.sink.percent is not None:
        return f"it has received {replica.sink.percent} % of a snapshot"
    if waiting := join_wait(replica):
        return ADVICE_SEPARATOR.join(waiting)
    if replica.joining is not None:
        if replica.engine.leader is None and len(replica.joining.peers) == 1:
            (other,) = replica.joining.peers
            why = f"its directory is new, and {other} can't lead without its vote"
            return f"{why}: back up {other}, and restore that as a new cluster"
        return "its directory is new, and it does not vote until it has caught up"
    applied, leader_commit = replica.engine.applied, replica.guard.leader_commit
    if not replica.leads and applied < leader_commit and not replica.guard.rounds.keeps_up:
        return f"it is at entry {applied} of {leader_commit}"
    return None
