"""The client's timeouts and retry backoff, in seconds. They form one value, so that tests can shorten them."""

from __future__ import annotations

from dataclasses import dataclass, fields

from lanyinglog.tasks.backoff import Backoff
from lanyinglog.text.values import seconds


@dataclass(frozen=True, slots=True)
class Timing:
    """Client timeouts. With the defaults, writes resume within 2 s after the leader is killed (P9).

    The round trip that a client measures is added where it matters (`network.liveness`).
    """

    connect_s: float = 0.8
    """How long each round trip of connecting (TCP, TLS, the welcome) may take before the server counts as failed, and
    others are tried. A server that has failed gets longer.
    """
    lookup_s: float = 15.0
    """The DNS timeout for a server that has failed; a dead first name server costs 5 s. The first attempt gets only
    `connect_s`, because other servers may resolve sooner.
    """
    head_start_s: float = 0.1
    """How long only the preferred server is tried, such as the last known leader."""
    silence_s: float = 1.2
    """How long a server may be silent while a reply is due, if another answers. The client pings halfway."""
    stall_s: float = 20.0
    """How long a server may answer pings without acknowledging a batch, opening a subscription or sending a page of
    a result. A full batch takes this long at 0.5 Mbit/s.
    """
    backoff_first_s: float = 0.01
    backoff_max_s: float = 0.2
    """The longest delay between retries to one server. Delays double, and jitter shortens each by up to 50 %."""
    refused_max_s: float = 1.0
    """The longest delay between retries to an unreachable server, and for a subscription that no node serves. Without a
    leader all subscribers keep reconnecting, and the nodes need time for the election."""
    idle_s: float = 30.0
    """The longest time between two pings on the connection of an idle subscription. A client's subscriptions at one
    node take turns, so the node itself is still checked within `silence_s`.
    """

    def __post_init__(self) -> None:
        for field in fields(self):
            object.__setattr__(self, field.name, seconds(getattr(self, field.name)))

    def backoff(self) -> Backoff:
        """A new backoff for the retries to one server."""
        return Backoff(self.backoff_first_s, self.backoff_max_s, jitter=True)

    def refused_backoff(self) -> Backoff:
        """A new backoff for an unreachable server, or for a subscription that no node serves."""
        return Backoff(self.backoff_first_s, self.refused_max_s, jitter=True)
