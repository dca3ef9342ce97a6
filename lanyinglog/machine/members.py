"""Cluster membership as replicated state: the current members, and the nodes that were removed.

A **voter** counts for commits and elections. A **learner** receives the log but does not vote. Once it has caught up, a
second change promotes it to voter. A node that has **departed** never returns under the same name: it may have voted or
acknowledged entries, and would have lost that state with its disk (P1).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.limits import MEMBERS_MAX
from lanyinglog.machine.commands import COMMAND_HEAD_BYTES, HEAD_BYTES, KIND_MEMBERS
from lanyinglog.machine.state_part import ApplyContext, OneRow

DEPARTED_MAX = 1_000
"""The most removed names that are remembered. At this limit, the log accepts no new members."""


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """A voter or learner of a log. ``peer`` is where other members reach it, ``host:port``."""

    peer: str
    votes: bool = True


@dataclass(frozen=True, slots=True)
class Members:
    table: Mapping[str, ClusterMember] = field(default_factory=dict)
    departed: frozenset[str] = frozenset()

    @classmethod
    def of(cls, addresses: Mapping[str, str]) -> Members:
        return cls({name: ClusterMember(peer) for name, peer in sorted(addresses.items())})

    @property
    def voters(self) -> frozenset[str]:
        return frozenset(name for name, member in self.table.items() if member.votes)

    @property
    def learners(self) -> frozenset[str]:
        return frozenset(name for name, member in self.table.items() if not member.votes)

    def with_learner(self, name: str, peer: str) -> Members:
        return Members({**self.table, name: ClusterMember(peer, votes=False)}, self.departed)

    def with_voter(self, name: str) -> Members:
        return Members({**self.table, name: ClusterMember(self.table[name].peer)}, self.departed)

    def without(self, name: str) -> Members:
        table = {other: member for other, member in self.table.items() if other != name}
        return Members(table, self.departed | {name})

    def at(self, addresses: Mapping[str, str]) -> Members:
        """A copy of these members, in which ``addresses`` replace the stored addresses."""
        table = {
            name: ClusterMember(addresses.get(name, member.peer), member.votes) for name, member in self.table.items()
        }
        return Members(table, self.departed)

    def encode(self) -> bytes:
        """Encodes the members, so that equal members give equal bytes."""
        table = {name: [member.peer, member.votes] for name, member in sorted(self.table.items())}
        return codec.pack({"members": table, "departed": sorted(self.departed)})

    @classmethod
    def decode(cls, data: bytes) -> Members:
        """Decodes what `encode` has made; `BadRequest` for any other bytes."""
        try:
            value: Any = codec.unpack(data)
            table = {
                str(name): ClusterMember(str(peer), bool(votes)) for name, (peer, votes) in value["members"].items()
            }
            return cls(table, frozenset(map(str, value["departed"])))
        except (ProtocolError, TypeError, KeyError, AttributeError, ValueError) as error:
            raise BadRequest(f"malformed member list: {error}") from error


class MemberTable(OneRow):
    """The newest committed configuration, as a part of the state; None until a leader has stored one."""

    newest: Members | None = None

    def change(self, body: bytes, at: ApplyContext) -> None:
        self.newest, self.changed = Members.decode(body), True

    def encode(self) -> bytes:
        return b"" if self.newest is None else self.newest.encode()

    def decode(self, row: bytes) -> None:
        self.newest = Members.decode(row)


def members_in(command: bytes) -> Members | None:
    """The members that an entry sets, None if it sets none. A change of members has an entry of its own."""
    if len(command) <= HEAD_BYTES or command[0] != 0 or command[HEAD_BYTES] != KIND_MEMBERS:
        return None
    try:
        return Members.decode(command[HEAD_BYTES + COMMAND_HEAD_BYTES :])
    except BadRequest:
        return None


def added(members: Members, name: str, peer: str) -> Members:
    """``members`` with the learner ``name`` at ``peer``. If it is there already they stay as they are, because a
    request may come twice. `BadRequest` says why it can't join."""
    if name in members.table and members.table[name].peer == peer:
        return members
    if name in members.table:
        raise BadRequest(f"{name} is already a member, at {members.table[name].peer}")
    if name in members.departed:
        raise BadRequest(f"{name} is the name of a former member: give the node a new name")
    if peer in {member.peer for member in members.table.values()}:
        raise BadRequest(f"another member already has the address {peer}")
    if len(members.table) >= MEMBERS_MAX:
        raise BadRequest(f"the cluster has {len(members.table)} members; the maximum is {MEMBERS_MAX}")
    if len(members.departed) >= DEPARTED_MAX:
        raise BadRequest(f"{DEPARTED_MAX} members have already been removed from this cluster, which is the limit")
    return members.with_learner(name, peer)


def removed(members: Members, name: str, *, ready: frozenset[str]) -> Members:
    """``members`` without ``name``; unchanged if it was removed before. ``ready`` are the members that are responsive
    and caught up. `BadRequest` says why ``name`` can't be removed now, and what to do first.
    """
    if name in members.departed:
        return members
    if name not in members.table:
        raise BadRequest(f"{name} is not a member; the members are {', '.join(sorted(members.table))}")
    left = members.without(name)
    if not left.voters:
        raise BadRequest(f"{name} is the only voter: add another member first")
    silent = left.voters - ready
    if 2 * (len(left.voters) - len(silent)) <= len(left.voters):
        raise BadRequest(
            f"removing {name} would leave {', '.join(sorted(left.voters))} without a quorum, because of "
            f"{', '.join(sorted(silent))} (unreachable or catching up); restore or remove those first"
        )
    return left
