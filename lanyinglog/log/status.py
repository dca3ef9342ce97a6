"""A node's status: one frozen value, and the JSON object that docs/protocol.md promises."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from lanyinglog.format.routes import NO_ROUTES, Routes
from lanyinglog.log.disk_reads import ThreadUsage, thread_usage
from lanyinglog.log.histogram import Histogram
from lanyinglog.net.address import Address
from lanyinglog.raft.status import PeerStatus, ReplicaStatus
from lanyinglog.store.table_rows import TableSize


@dataclass(frozen=True, slots=True)
class NodeEnvironment:
    """What the process knows and the log does not: this node's addresses and health, and look-ups by node name."""

    own_client: str
    own_peer: str
    client_of: Callable[[str], str | None] = lambda node: None
    connected: Callable[[str], bool] = lambda node: False
    zone_of: Callable[[str], str | None] = lambda node: None
    round_trip_ms: Callable[[str], float | None] = lambda node: None
    health: Callable[[], Mapping[str, Any]] = dict
    listens: Sequence[Address] = ()
    """Where this node's client and peer ports are bound."""
    peer_of: Callable[[str], Address | None] = lambda node: None
    """A node's peer address as it gives it. This node may reach it by another, such as that of a proxy."""
    may_listen: Callable[[Address], bool] = lambda address: True
    first_routes: Routes = NO_ROUTES
    """Those of a log other than ``main``, until its first command is applied."""
    thread_usage: Callable[[], ThreadUsage] = thread_usage


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The status of a node. Its JSON object has the fields of ``replica`` at the top level."""

    replica: ReplicaStatus
    log: str
    pid: int
    client: str
    peer: str
    leader_client: str | None
    first_seq: int
    last_seq: int
    storage_full: bool
    file_bytes: int
    health: Mapping[str, Any]
    """Values for `lanyinglog doctor` (`node.health`)."""
    zone: str | None = None
    last_timestamp: int = 0
    """The timestamp of the newest message (ns). No later message gets an earlier one."""

    def as_dict(self) -> dict[str, Any]:
        """The flat object that nodes send and the command line prints. It shares nested values with this status."""
        fields = _fields_of(self)
        replica = _fields_of(fields.pop("replica"))
        replica["peers"] = {name: _fields_of(peer) for name, peer in self.replica.peers.items()}
        return replica | fields


def _fields_of(status: NodeStatus | ReplicaStatus | PeerStatus) -> dict[str, Any]:
    """The fields of ``status`` by name. Unlike `dataclasses.asdict` it makes no deep copy, which costs more than all
    the rest of a status request.
    """
    return {name: getattr(status, name) for name in status.__slots__}


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What ``node`` tells the followers of its feed about the cluster. The fields are keys on the wire.

    ``members`` maps each name to voter or learner, and ``clients`` to its client address as far as that is known.
    """

    node: str = ""
    client: str = ""
    term: int = 0
    leader: str | None = None
    leader_client: str | None = None
    members: Mapping[str, str] = field(default_factory=dict)
    clients: Mapping[str, str] = field(default_factory=dict)
    connected: Sequence[str] = ()
    hosts: Sequence[str] = ()
    election_timeout_s: float = 1.0

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> ClusterView:
        """The view with these ``values``, as `asdict` gives them. Other keys are ignored. Raises `KeyError`,
        `TypeError` or `ValueError`.
        """
        view = cls(**{name: values[name] for name in cls.__slots__})
        if not 0 < view.election_timeout_s < 86_400:
            raise ValueError(f"an election timeout of {view.election_timeout_s} s")
        return view


@dataclass(frozen=True, slots=True)
class Figures:
    """A snapshot of a node's metrics. ``appended_bytes`` covers all entries since the log began, ``kept_bytes`` the
    retained ones (see `disk_bytes`).
    """

    status: NodeStatus
    connections: int
    waiting_batches: int
    waiting_bytes: int
    appended_bytes: int
    kept_bytes: int
    writes: Histogram
    loop_lag: Histogram
    loop_lag_cpu: Histogram
    """The part of the event loop's lag that was the node's own work."""
    stages: Mapping[str, Histogram]
    rejections: Mapping[str, int]
    """Reason -> the number of rejections."""
    certificate_ends: float | None = None
    """When the node's certificate expires, in seconds since the epoch; None without TLS."""
    tables: Sequence[TableSize] = ()
    """As of the last checkpoint."""
    edges: Sequence[Mapping[str, Any]] = ()
    """The rows of the operation ``edges``."""
    held_bytes: Mapping[str, int] = field(default_factory=dict)
    """`Driver.held_bytes`."""
    held_rules: Mapping[str, int] = field(default_factory=dict)
    """How many of `Driver.held_rules` each holder has."""
