"""Reads what the pushers report about webhooks, providers and their own components."""

from __future__ import annotations

import time
from contextlib import suppress

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import Forbidden
from lanyinglog.push.notifications.explanations import Explanation
from lanyinglog.push.notifications.history import DEVICE_DIGITS
from lanyinglog.push.notifications.inbox import InboxEntry
from lanyinglog.push.notifications.profiles import Profile
from lanyinglog.push.notifications.send_jobs import Target
from lanyinglog.push.status import STATUS_TABLE, DeliveryStatus, merge, report_prefix


async def read_status(client: LogAccess, kind: str | None = None, name: str | None = None) -> list[DeliveryStatus]:
    """The status of all that pushers have worked for lately, or only of one ``kind``, or of one ``name`` of that kind.

    The kinds are ``webhook``, ``provider`` and ``component``. Reports are a few seconds old.
    """
    rows = [row async for row in paged_scan(client.table(STATUS_TABLE), report_prefix(kind, name), linearizable=False)]
    return merge(rows, time.time())


async def provider_troubles(client: LogAccess, entry: InboxEntry, profile: Profile, known: Explanation) -> list[str]:
    """Returns, for ``why``, what is wrong with the providers that a queued notification waits for.

    Senders record no retry for a user, so this reads the reports of the user's providers. A broadcast may stay queued
    after it was sent, so only a problem that concerns the user's devices is named for it.
    """
    if not known.is_queued or time.time() >= entry.created_at + entry.notification.ttl_s:
        return []
    answered = {step.device for step in known.steps}
    providers = {device.provider for id, device in profile.devices.items() if id[:DEVICE_DIGITS] not in answered}
    services = {Target.of(known.user, device).service for device in profile.devices.values()} - {""}
    troubles = []
    with suppress(Forbidden):  # the right to read a user does not include the reports
        for provider in sorted(providers):
            for status in await read_status(client, "provider", provider):
                detail = status.detail or ""
                if detail.startswith("at ") and not any(service in detail for service in services):
                    continue  # only other push services fail
                if status.problem is not None:
                    troubles.append(f"{provider} is {status.problem}: {status.detail}")
                elif (
                    entry.audience is None
                    and status.counts.get("retried")
                    and (error := status.last_error(entry.created_at))
                ):
                    troubles.append(f"{provider} has had to retry, and its last error for any device is: {error}")
    return troubles
