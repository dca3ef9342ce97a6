"""`QuotaHolds`: the categories for which one provider's senders make no request, because a quota is spent.

A sender learns of a quota from an answer, and of those of other pushers and earlier runs from their rows
(`push.quotas`). A held job becomes a timer at once, so a whole broadcast of them occupies no sender.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.push.names import SETUP_TABLE, category_key
from lanyinglog.push.notifications.categories import vendor_settings
from lanyinglog.push.providers.base import PushContent, SendResult, Verdict
from lanyinglog.push.quotas import SpentQuota, quota_prefix, quota_scope, spent_quotas
from lanyinglog.push.rows import clip
from lanyinglog.push.status import STATUS_TABLE
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.early_retries import release_tick

HOLDS_MAX = 100
"""For one provider. Jobs of further categories also wait, but each after a request of its own."""


class QuotaHolds:
    def __init__(self, context: PusherContext, provider: str) -> None:
        self._context, self._provider = context, provider
        self._spent = context.meter("provider", provider).quotas
        self.is_read = trio.Event()
        """Set by the first `refresh`. Until then, a pusher that has restarted would ask again for what is held."""

    def forget(self) -> None:
        self._spent.clear()

    def holding(self, content: PushContent) -> SendResult | None:
        """Returns the refusal that a request for ``content`` would get because its quota is spent, or None if no quota
        holds it.
        """
        quota = self._spent.get(_scope_of(content)) if self._spent else None
        if quota is None or quota.vendor != content.vendor or quota.until <= self._context.now():
            return None
        return SendResult(Verdict.RETRY, quota.reason, quota="app", renews_at=quota.until)

    def note(self, content: PushContent, results: Sequence[SendResult], changes: Changes) -> None:
        """Holds the category of ``content`` if one of ``results`` says so, and tells the others by ``changes``."""
        if not (refusals := [result for result in results if result.quota == "app"]):
            return
        result, scope = refusals[0], _scope_of(content)
        if scope in self._spent or len(self._spent) < HOLDS_MAX:
            quota = SpentQuota(
                self._provider, scope, content.category, content.vendor, result.renews_at, clip(result.reason)
            )
            self._spent[scope] = quota
            changes.put(STATUS_TABLE, quota.key, quota)

    async def refresh(self, kind: str, *, has_new_settings: bool = False) -> None:
        """Reads the provider's spent quotas from the log again. It ends the holds whose category or provider has other
        settings than when it was refused.
        """
        client = self._context.client
        rows = [
            row async for row in paged_scan(client.table(STATUS_TABLE), quota_prefix(self._provider), linearizable=True)
        ]
        quotas = spent_quotas(rows, self._context.now())
        keys = {category_key(quota.category) for quota in quotas if quota.category}
        setup = await paged_get(client.table(SETUP_TABLE), keys, linearizable=True) if keys else {}
        ended = [
            quota
            for quota in quotas
            if has_new_settings or quota.vendor != vendor_settings(setup, quota.category, self._provider, kind)
        ]
        self._spent.clear()
        self._spent.update({quota.scope: quota for quota in quotas if quota not in ended})
        self.is_read.set()
        if ended:
            async with client.batch() as batch:
                for quota in ended:
                    batch.delete(STATUS_TABLE, quota.key)
                    batch.add(*release_tick(self._provider, quota.until)[:2])


def _scope_of(content: PushContent) -> str:
    return quota_scope(content.category, broadcast=not content.urgent)
