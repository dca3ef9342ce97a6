"""The client's timeouts and retry backoff, in seconds. They form one value, so that tests can shorten them."""

from __future__ import annotations

import random
from dataclasses import dataclass, fields

from lanyinglog.text.values import seconds


@dataclass(frozen=True, slots=True)
class Timing:
    """Client timeouts. With the defaults, writes resume within 2 s after the leader is killed (P9).

    Round trips may take up to 0.5 s, because `silence_s` allows for two.
    """

    connect_s: float = 0.8
    """The timeout for each round trip of connecting: TCP, TLS and the welcome. A server that has failed gets longer."""
    lookup_s: float = 15.0
    """The DNS timeout for a server that has failed; a dead first name server costs 5 s. The first attempt gets only
    `connect_s`, because other servers may resolve sooner.
    """
    head_start_s: float = 0.1
    """How long only the preferred server is tried, such as the last known leader."""
    silence_s: float = 1.2
    """How long a server may be silent while a reply is due. The client pings after half of this."""
    stall_s: float = 20.0
    """How long a server may answer pings without acknowledging a batch, opening a subscription or sending a page of
    a result. A full batch takes this long at 0.5 Mbit/s.
    """
    backoff_first_s: float = 0.01
    backoff_max_s: float = 0.2
    """The longest delay between retries to one server. Delays double, and jitter shortens each by up to 50 %."""
    refused_max_s: float = 1.0
    """The same for an unreachable server, and for a subscription that no node serves. Without a leader all subscribers
    keep reconnecting, and the nodes need time for the election.
    """
    idle_s: float = 30.0
    """The longest time between two pings on the connection of an idle subscription. A client's subscriptions at one
    node take turns, so the node itself is still checked within `silence_s`.
    """

    def __post_init__(self) -> None:
        for one in fields(self):
            object.__setattr__(self, one.name, seconds(getattr(self, one.name)))


class Backoff:
    """Exponential backoff with jitter, so that clients do not retry in step."""

    def __init__(self, timing: Timing, *, max_s: float | None = None) -> None:
        self._timing = timing
        self._max_s = timing.backoff_max_s if max_s is None else max_s
        self._next_s = timing.backoff_first_s

    def next_s(self) -> float:
        pause_s = self._next_s
        self._next_s = min(2 * pause_s, self._max_s)
        return pause_s * random.uniform(0.5, 1.0)

    def reset(self) -> None:
        self._next_s = self._timing.backoff_first_s
