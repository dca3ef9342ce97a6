"""What `why` says of a broadcast that waits for a provider's quota."""

from __future__ import annotations

import time
from collections.abc import Sequence

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.push.notifications.explanations import QUEUED
from lanyinglog.push.notifications.history import Step
from lanyinglog.push.notifications.inbox import InboxEntry
from lanyinglog.push.notifications.profiles import Profile
from lanyinglog.push.quotas import quota_prefix, quota_scope, spent_quotas
from lanyinglog.push.status import STATUS_TABLE


async def steps_for_quotas(client: LogAccess, entry: InboxEntry, profile: Profile, steps: Sequence[Step]) -> list[Step]:
    """Returns a step for each spent quota that holds up the broadcast ``entry`` for a user.

    Senders record nothing for each user of a broadcast, so this looks for the quotas of the user's providers.
    """
    shown, now = entry.notification, time.time()
    if entry.audience is None or all(step.status != QUEUED for step in steps) or now >= entry.created_at + shown.ttl_s:
        return []
    providers = {device.provider for device in profile.devices.values()} - {step.provider for step in steps}
    table, scope = client.table(STATUS_TABLE), quota_scope(shown.category, broadcast=True)
    rows = [
        row
        for provider in sorted(providers)
        async for row in paged_scan(table, quota_prefix(provider), linearizable=False)
    ]
    return [quota.step(now, profile.preferences.zone) for quota in spent_quotas(rows, now) if quota.scope == scope]
