"""`SpentQuota`: a provider takes no more of one category until a known time.

It is a row of ``push.status``, among the reports about its provider, so whoever reads those has it too. Any sender may
put it, in the transaction that turns a refused job into a timer. Every sender of the provider obeys it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from msgspec import Struct

from lanyinglog.format.tables import Row
from lanyinglog.format.topics import topic_token
from lanyinglog.push.notifications.history import Step
from lanyinglog.push.notifications.quiet_hours import local_time
from lanyinglog.push.notifications.rules import HELD
from lanyinglog.push.rows import NotificationId, Seconds, decode_row

_KEY_PART = ".quota."


def quota_scope(category: str | None, *, broadcast: bool) -> str:
    """Names what a spent quota holds back together: the category, or else all broadcasts or notifications without one.

    These can't be confused, because no category has a name with spaces.
    """
    return category or f"{'broadcasts' if broadcast else 'notifications'} without a category"


def _until(at: float, zone: str | None) -> str:
    return f"until {local_time(at, zone or 'UTC'):%H:%M} {zone or 'UTC'}"


class QuotaWait(Struct, frozen=True):
    """A record that the notification ``id`` waits for a quota before it goes to one device. Senders tell the planner,
    for `why`.
    """

    id: NotificationId
    broadcast: bool
    at: Seconds
    until: Seconds
    reason: str
    provider: str
    device: str

    def step(self, zone: str | None) -> Step:
        reason = f"for {self.provider} {_until(self.until, zone)}: {self.reason}"
        return Step(self.at, HELD, reason, self.provider, self.device)


@dataclass(frozen=True, slots=True)
class SpentQuota:
    """A provider's quota for one ``scope``, which is spent until the time ``until``.

    ``vendor`` has the category's vendor settings with which it was refused. With others, it may pass.
    """

    provider: str
    scope: str
    category: str | None
    vendor: Mapping[str, str]
    until: Seconds
    reason: str

    @property
    def key(self) -> str:
        return quota_prefix(self.provider) + topic_token(self.scope)

    def __str__(self) -> str:
        return f"{self.provider} holds {self.scope} {_until(self.until, None)}: {self.reason}"

    def step(self, now: float, zone: str | None) -> Step:
        """The step that tells `why` that this quota holds a broadcast, unless it was sent before.

        No row says whom the broadcast had reached before the quota was spent.
        """
        reason = f"for {self.provider} {_until(self.until, zone)}, unless it was sent before: {self.reason}"
        return Step(now, HELD, reason, self.provider)


def quota_prefix(provider: str) -> str:
    return f"provider.{topic_token(provider)}{_KEY_PART}"


def spent_quotas(rows: Iterable[Row], now: float) -> list[SpentQuota]:
    """The spent quotas among ``rows`` of ``push.status`` that have not been renewed yet."""
    found = (decode_row(row, SpentQuota) for row in rows if _KEY_PART in row.key)
    return [quota for quota in found if quota is not None and quota.until > now]
