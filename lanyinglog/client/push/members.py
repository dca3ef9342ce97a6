"""Reads what a broadcast needs to know of members, to assign them. The pusher and ``why`` both do."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.format.notifications import user_key
from lanyinglog.push.broadcasts.assignment import AudienceMember
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.broadcasts.visits import VISITS_TABLE, visits_of
from lanyinglog.push.names import SETUP_TABLE, USERS_TABLE, category_key, profile_key
from lanyinglog.push.notifications.categories import Category, category_in
from lanyinglog.push.notifications.profiles import NO_PREFERENCES, Preferences
from lanyinglog.push.rows import parse_row


async def read_members(
    client: LogAccess, broadcast: Broadcast, listed: Sequence[tuple[str, float | None]]
) -> list[AudienceMember]:
    """Completes users and their scores. A broadcast that learns nothing needs no more than those."""
    users = [user for user, _ in listed]
    preferences = await read_preferences(client, users if broadcast.needs_survey or broadcast.has_trial else ())
    visits = await client.table(VISITS_TABLE).get_many(map(user_key, users if broadcast.needs_survey else ()))
    return [
        AudienceMember(user, score, preferences.get(user, NO_PREFERENCES), visits_of(visits.get(user_key(user))))
        for user, score in listed
    ]


async def read_preferences(client: LogAccess, users: Sequence[str]) -> dict[str, Preferences]:
    """It does not parse the devices, which are most of a profile."""
    rows = await client.table(USERS_TABLE).get_many(map(profile_key, users))
    return {
        user: parse_row(rows.get(profile_key(user)), lambda value: NO_PREFERENCES.updated(value["preferences"]))
        or NO_PREFERENCES
        for user in users
    }


async def read_category(client: LogAccess, broadcast: Broadcast) -> Category | None:
    name = broadcast.category
    return None if name is None else category_in(await client.table(SETUP_TABLE).get_many([category_key(name)]), name)
