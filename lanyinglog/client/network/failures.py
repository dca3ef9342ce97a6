"""Why a client could not use a node. The kind is decided once, where the failure arrives."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from lanyinglog.errors import BadToken, Forbidden, LanyingError, NoLeader, NotLeader, Unauthorized, UnsupportedVersion
from lanyinglog.limits import says_full
from lanyinglog.net.address import Address


class FailureKind(StrEnum):
    """The kind of a `NodeFailure`. Later releases may add kinds."""

    UNREACHABLE = "unreachable"
    """The name is unknown, or nothing accepts connections at the address."""
    TIMEOUT = "timeout"
    """The node did not accept a connection, or did not answer, in time."""
    SILENT = "silent"
    """The node has stopped answering pings."""
    CLOSED = "closed"
    """The connection was closed, or it broke."""
    NO_WELCOME = "no_welcome"
    """The other end closed without a word, as another kind of port does, or a node that refuses the certificate."""
    NO_TLS = "no_tls"
    """The client uses TLS, and the other end does not."""
    UNTRUSTED_CERTIFICATE = "untrusted_certificate"
    """The client could not verify the node's certificate."""
    EXPIRED_CERTIFICATE = "expired_certificate"
    """The node's certificate, or one in its chain, has expired."""
    UNAUTHORIZED = "unauthorized"
    """The node has refused the client's credentials, or they lack a permission."""
    FULL = "full"
    """The node has reached its limit of connections, ``connections_max``."""
    INCOMPATIBLE = "incompatible"
    """The node is too old for the client, or does not support its protocol version."""
    OTHER_CLUSTER = "other_cluster"
    """The node belongs to another cluster than the one that the client has used."""
    DIVERGED = "diverged"
    """The node has a history of this cluster that a takeover or a restore has replaced."""
    NOT_LEADER = "not_leader"
    """The request needs the leader, and the node is not the leader."""
    NO_LEADER = "no_leader"
    """The node knows no leader, or has not heard from one for a while."""
    REFUSED = "refused"
    """The node has declined a request for another reason."""


@dataclass(frozen=True, slots=True)
class NodeFailure:
    """Why a node could not be used. It is the ``cause`` of a `ClientState`."""

    address: str
    """The node's address, as ``host:port``."""
    kind: FailureKind
    """The kind of failure, for a program to test."""
    text: str
    """A description of the failure, for people."""

    def __str__(self) -> str:
        return self.text


class ConnectionLost(Exception):
    """The connection has ended or must be abandoned. Internal: users never see this exception."""

    def __init__(self, text: str, kind: FailureKind = FailureKind.CLOSED) -> None:
        super().__init__(text)
        self.kind = kind


def kind_of(error: ConnectionLost | LanyingError) -> FailureKind:
    if isinstance(error, ConnectionLost):
        return error.kind
    if isinstance(error, NotLeader):
        return FailureKind.NOT_LEADER
    if isinstance(error, NoLeader):
        return FailureKind.NO_LEADER
    if isinstance(error, Unauthorized | BadToken | Forbidden):
        return FailureKind.UNAUTHORIZED
    if isinstance(error, UnsupportedVersion):
        return FailureKind.INCOMPATIBLE
    if says_full(error.message):
        return FailureKind.FULL
    return FailureKind.REFUSED


def failure_of(address: Address, error: ConnectionLost | LanyingError) -> NodeFailure:
    return NodeFailure(str(address), kind_of(error), str(error))


def refusal_by(address: Address, error: LanyingError) -> ConnectionLost:
    """Wraps a node's ``error`` in a `ConnectionLost`, for an error that another node may not have."""
    return ConnectionLost(f"{address}: {error.message}", kind_of(error))
