"""Ends the suspensions that a provider's earlier settings have caused.

A wrong environment or app makes a provider refuse good tokens. So a suspension holds only while the provider is
announced with the settings that led to it. Readers apply that rule, so a correction takes effect at once, for any
number of devices. The planner stores the result with the user's next change.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import Row
from lanyinglog.push.names import SETUP_TABLE, USERS_TABLE, profile_key
from lanyinglog.push.notifications.profiles import Profile, profile_of
from lanyinglog.push.providers.rows import FINGERPRINT, announcements, provider_key


async def read_profile(client: LogAccess, user: str) -> Profile:
    rows = await paged_get(client.table(USERS_TABLE), [key := profile_key(user)], linearizable=False)
    return profile_of((await with_devices_resumed(client, rows)).get(key))


async def with_devices_resumed(client: LogAccess, rows: Mapping[str, Row], *, min_seq: int = 0) -> dict[str, Row]:
    """``rows`` of the users table, without the suspensions that have ended. It reads only if there are suspensions."""
    result = dict(rows)
    profiles = {
        key: profile_of(row) for key, row in rows.items() if key.endswith(".profile") and b'"suspended"' in row.value
    }
    if not profiles:
        return result
    keys = {provider_key(device.provider) for profile in profiles.values() for device in profile.devices.values()}
    announced = announcements(
        (await paged_get(client.table(SETUP_TABLE), keys, linearizable=False, min_seq=min_seq)).values()
    )
    for key, profile in profiles.items():
        for device in list(profile.devices.values()):
            if announced.get(device.provider, {}).get(FINGERPRINT) not in (None, device.suspended_with):
                profile.devices[device.id] = replace(device, suspended=None, suspended_with=None)
        result[key] = rows[key]._replace(value=compact_json(profile.to_json()))
    return result
