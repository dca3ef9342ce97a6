"""What a client knows of each server of one log: its address, its last failure, and which one leads. No I/O.

A client starts with the servers that the user gave, and learns others from the nodes. Nodes may return with new
addresses, so it keeps learning. At `SERVERS_MAX` it evicts the server that has been failing longest, then untried ones,
then reachable ones. It never evicts those that the user gave.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import count, groupby

from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.client.network.zones import Zones
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address, parse_address
from lanyinglog.wire.replies import Welcome

SERVERS_MAX = 64
"""The most servers in a table, which is far more than any cluster has. It bounds what a faulty node can make the client
remember."""
AVOIDED_S = 60.0
"""For this long, readers try a server that was silent only after the others."""


class FailedServers:
    """The servers that were unreachable or refused service since the last success, oldest failure first.

    All are kept: a client that avoided only the latest would alternate between two bad servers.
    """

    def __init__(self) -> None:
        self._order: dict[Address, None] = {}

    def note(self, address: Address) -> None:
        """Records a failure of ``address``, so that it is tried last."""
        self._order.pop(address, None)
        self._order[address] = None

    def clear(self) -> None:
        self._order.clear()

    def ranks(self, addresses: Collection[Address]) -> dict[Address, int]:
        """Ranks ``addresses``: 0 without a failure, highest for the latest failure. Forgets all other addresses."""
        known = set(addresses)
        self._order = {address: None for address in self._order if address in known}
        return dict.fromkeys(addresses, 0) | {address: rank for rank, address in enumerate(self._order, 1)}


class _Reach(IntEnum):
    """How the last attempt to connect has ended, in the order of eviction."""

    FAILING = 0
    UNTRIED = 1
    REACHED = 2


@dataclass(slots=True)
class _Record:
    reach: _Reach = _Reach.UNTRIED
    reach_number: int = 0  # orders the changes of `reach` among all records
    failed_dials: int = 0  # in a row
    failure: NodeFailure | None = None
    silent_at: float = -math.inf
    peers: frozenset[Address] = frozenset()  # as it has last named them


class NodeTable:
    """The known servers of one log, with their failures and their leader. Readers prefer servers in ``zone``, and then
    the ``given`` ones.
    """

    def __init__(self, given: Sequence[Address], zone: str | None = None) -> None:
        self.given = frozenset(given)
        self._records = {address: _Record() for address in given}
        self.addresses = self._records.keys()
        self.zones: Zones[Address] = Zones(zone)
        self.leader: Address | None = None
        """The last known leader, or None if it may have changed."""
        self.named_leader: Address | None = None
        """The address to which a follower has last redirected."""
        self._advertised: dict[str, Address] = {}  # by the members' names, as of the last status
        self._latest: NodeFailure | None = None  # since a request was last served
        self._has_served = False
        self._reach_numbers = count(1)

    # ------------------------------------------------------------------------------------------------- addresses
    def learn(self, text: object) -> Address | None:
        """Adds a client address that a node has reported. Returns None if it is invalid or the table is full."""
        address = _address_in(text)
        if address is None or address in self._records:
            return address
        if len(self._records) >= SERVERS_MAX and not self._evict_one():
            return None
        self._records[address] = _Record()
        return address

    def _evict_one(self) -> bool:
        ranks = {
            address: (record.reach, record.reach_number)
            for address, record in self._records.items()
            if address not in self.given and address != self.leader
        }
        if not ranks:
            return False
        evicted = min(ranks, key=ranks.__getitem__)
        del self._records[evicted]
        self.zones.forget(evicted)
        return True

    def forget_all(self) -> None:
        self._records.clear()
        self._advertised.clear()
        self.leader = None

    def forget_leader(self, address: Address) -> None:
        if self.leader == address:
            self.leader = None

    def learn_members(self, asked: Address, status: Mapping[str, object]) -> None:
        """Learns addresses and zones from the ``status`` of the server ``asked``."""
        self.learn(status.get("leader_client"))
        self._advertised = {}
        peers = status.get("peers")
        if not isinstance(peers, dict):
            peers = {}
        for name, peer in peers.items():
            if not isinstance(peer, dict):
                continue
            address = self.learn(peer.get("client"))
            if address is not None:
                self.zones.note(address, peer.get("zone"))
                self._advertised[name] = address
        self._record(asked).peers = frozenset(self._advertised.values())
        self.zones.note(asked, status.get("zone"))
        own_address = _address_in(status.get("client"))
        if own_address is not None:
            self._advertised[str(status.get("node"))] = own_address

    def leads_by(self, welcome: Welcome) -> bool | None:
        """Whether the node that sent ``welcome`` leads. None if only its status can tell."""
        own_address = self._advertised.get(welcome.node)
        if welcome.edge or own_address is None or not self.is_of_one_member(own_address):
            return None
        leader = _address_in(welcome.leader_client)
        if leader not in self._advertised.values():
            return None
        return leader == own_address

    def is_of_one_member(self, address: Address) -> bool:
        """Whether every connection to ``address`` leads to the same node."""
        return list(self._advertised.values()).count(address) == 1

    def may_be_balancer(self, address: Address) -> bool:
        """Whether a new connection to ``address`` is the only hope of reaching the other members."""
        peers = self._record(address).peers
        if address not in self.given or not peers:
            return False
        return all(self.failed_dials(peer) and peer not in self.given for peer in peers - {address})

    def candidates(self, failed: FailedServers, favourite: Address | None, now: float) -> list[list[Address]]:
        """The servers for a reader, in groups of equals, best first. The ``favourite`` is the first of its group.

        Servers that have not ``failed`` come first: those in the client's zone, then those that the user gave. The
        others follow, oldest failure first.
        """
        for address, rank in failed.ranks(self.addresses).items():
            if not rank and now - self._record(address).silent_at < AVOIDED_S:
                failed.note(address)  # another part of the client has waited for it already
        ranks = failed.ranks(self.addresses)

        def preference(address: Address) -> tuple[int, bool, bool]:
            return ranks[address], self.zones.is_remote(address), address in self.given

        groups = groupby(self.zones.order(ranks, self.given), preference)
        return [sorted(equals, key=lambda address: address != favourite) for _, equals in groups]

    # -------------------------------------------------------------------------------------------------- failures
    def _record(self, address: Address) -> _Record:
        """Returns the record of ``address``.

        A server that has been evicted meanwhile gets a record that is not kept.
        """
        return self._records.get(address) or _Record()

    def failed_dials(self, address: Address) -> int:
        return self._record(address).failed_dials

    def is_reached(self, address: Address) -> bool:
        return self._record(address).reach is _Reach.REACHED

    def failure_at(self, address: Address) -> NodeFailure | None:
        return self._record(address).failure

    def failing_with(self, *kinds: FailureKind) -> list[NodeFailure]:
        failures = [record.failure for record in self._records.values()]
        return [failure for failure in failures if failure is not None and failure.kind in kinds]

    def without_recent_failure(self, now: float) -> set[Address]:
        """The given servers that are not failing, and have not been silent for `AVOIDED_S`."""
        found = set()
        for address in self.given:
            record = self._record(address)
            is_failing = record.failure is not None and record.failure.kind is not FailureKind.SILENT
            if not is_failing and now - record.silent_at >= AVOIDED_S:
                found.add(address)
        return found

    def record(self, address: Address, failure: NodeFailure, now: float) -> None:
        record = self._record(address)
        self._latest = record.failure = failure
        if failure.kind is FailureKind.SILENT:
            record.silent_at = now

    def note_failed_dial(self, address: Address) -> None:
        record = self._record(address)
        record.failed_dials += 1
        self._set_reach(record, _Reach.FAILING)

    def note_reached(self, address: Address) -> None:
        record = self._record(address)
        record.failed_dials = 0
        record.failure = None
        self._set_reach(record, _Reach.REACHED)

    def _set_reach(self, record: _Record, reach: _Reach) -> None:
        if record.reach is not reach:
            record.reach = reach
            record.reach_number = next(self._reach_numbers)

    def note_leader(self, address: Address) -> None:
        self.leader = self.named_leader = address
        latest = self._latest
        is_about_leader = latest is not None and latest.address == str(address) and latest.kind not in _REDIRECTS
        if not is_about_leader:
            self._latest = NodeFailure(str(address), FailureKind.TIMEOUT, f"the leader, {address}, has not answered")

    def note_served(self) -> None:
        self._latest = None
        self._has_served = True

    @property
    def cause(self) -> NodeFailure | None:
        """The failure that explains a wait best: the leader's, or else the latest one. None after a served request."""
        if self._latest is None:
            return None
        for refusal in self.failing_with(FailureKind.FULL):
            if self.named_leader is None or refusal.address == str(self.named_leader):
                return refusal
        return self._failure_of_named_leader() or self._latest

    def _failure_of_named_leader(self) -> NodeFailure | None:
        """Why the client can't use the node to which others redirect it."""
        if self.named_leader is None or not self.failing_with(FailureKind.NOT_LEADER):
            return None
        failure = self.failure_at(self.named_leader)
        if failure is None or failure.kind in _REDIRECTS:
            return None
        return replace(failure, text=f"{failure.text} (other nodes have named it as the leader)")

    def explain(self) -> str:
        """Returns `cause` as text, for the message of a timeout."""
        cause = self.cause
        if cause is not None:
            return cause.text
        if self._has_served:
            return "a node has answered earlier requests, but not this one"
        return "no server has answered yet"


_REDIRECTS = (FailureKind.NOT_LEADER, FailureKind.NO_LEADER)


def _address_in(text: object) -> Address | None:
    if not text or not isinstance(text, str):
        return None
    try:
        return parse_address("leader_client", text)
    except ConfigError:
        return None
