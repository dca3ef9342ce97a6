"""Per-user rate limits on publishing, over all of a user's connections. Each node counts separately.

A quota is a leaky bucket measured in time: at 100 messages a second, each message adds 10 ms. Once it holds more than
`BURST_S`, the node rejects that user's publishes as busy, and no one else's. Clients then back off and retry.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil

from lanyinglog.errors import Busy

BURST_S = 1.0


class OverQuota(Busy):
    """A user has exceeded the publish rate of its key. ``hint`` is the number of seconds to wait."""


@dataclass(slots=True)
class Quota:
    """One user's rate limit: ``messages_s`` messages and ``bytes_s`` bytes per second. 0 means unlimited."""

    messages_s: int
    bytes_s: int
    free_at: float = 0.0
    """When the bucket is empty again."""

    def wait_s(self, now: float) -> float:
        return max(0.0, self.free_at - BURST_S - now)

    def charge(self, messages: int, size: int, now: float) -> None:
        """Counts a write of ``messages`` with ``size`` bytes. Raises `OverQuota` instead if the bucket is full."""
        self.check(now)
        self.spend(messages, size, now)

    def check(self, now: float) -> None:
        """Raises `OverQuota` if the bucket is full."""
        wait_s = self.wait_s(now)
        if wait_s:
            limits = ((self.messages_s, "messages"), (self.bytes_s, "bytes"))
            allowed = " and ".join(f"{limit} {what}" for limit, what in limits if limit)
            shown_s = ceil(wait_s * 10) / 10  # rounded down, it would advise a retry that fails
            raise OverQuota(f"over the limit of {allowed} a second: retry in {shown_s:.1f} s", hint=str(ceil(wait_s)))

    def spend(self, messages: int, size: int, now: float) -> None:
        """Counts a write even if the bucket is full, for a caller that pauses instead of refusing."""
        cost_s = 0.0
        if self.messages_s:
            cost_s = messages / self.messages_s
        if self.bytes_s:
            cost_s = max(cost_s, size / self.bytes_s)
        self.free_at = max(self.free_at, now) + cost_s
