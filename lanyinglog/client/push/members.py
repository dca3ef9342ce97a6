"""Reads members, and what a broadcast needs to know to assign them. The pusher and ``why`` both do."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import PAGE_ROWS_MAX
from lanyinglog.push.audiences import ALL, is_known, known_users, member_key, member_of, member_prefix
from lanyinglog.push.broadcasts.assignment import AudienceMember
from lanyinglog.push.broadcasts.broadcast import Broadcast
from lanyinglog.push.broadcasts.visits import VISITS_TABLE, visits_of
from lanyinglog.push.names import MEMBERS_TABLE, SETUP_TABLE, USERS_TABLE, category_keys, index_key, profile_key
from lanyinglog.push.notifications.categories import Category, category_in
from lanyinglog.push.notifications.profiles import NO_PREFERENCES, Preferences
from lanyinglog.push.rows import parse_row

Listed = tuple[str, float | None]
"""A user, and a score."""


async def read_page(
    client: LogAccess, audience: str, after: str | None, *, rows: int = PAGE_ROWS_MAX, linearizable: bool = False
) -> tuple[list[Listed], str | None]:
    """Some members of ``audience``, which may be `ALL`, and the key to continue after. That is None at the end."""
    table, prefix = (USERS_TABLE, "") if audience == ALL else (MEMBERS_TABLE, member_prefix(audience))
    page = await client.table(table).page(prefix, after=after, limit=rows, linearizable=linearizable)
    if audience != ALL:
        return list(filter(None, map(member_of, page.rows))), page.after
    users, after = known_users(page)
    return [(user, None) for user in users], after


async def read_pages(client: LogAccess, audience: str) -> AsyncIterator[list[Listed]]:
    after = None
    while True:
        listed, after = await read_page(client, audience, after)
        yield listed
        if after is None:
            return


async def find_member(client: LogAccess, audience: str, user: str) -> Listed | None:
    if audience == ALL:
        rows = await paged_get(client.table(USERS_TABLE), [profile_key(user), index_key(user)], linearizable=False)
        return (user, None) if is_known(user, rows) else None
    row = await client.table(MEMBERS_TABLE).get(member_key(audience, user), linearizable=False)
    return None if row is None else member_of(row)


async def read_members(client: LogAccess, broadcast: Broadcast, listed: Sequence[Listed]) -> list[AudienceMember]:
    """Returns the ``listed`` users as members, with their preferences and visits if ``broadcast`` needs them. A
    broadcast that learns nothing needs only users and scores.
    """
    users = [user for user, _ in listed]
    preferences = await read_preferences(client, users if broadcast.needs_survey or broadcast.has_trial else ())
    visits = await paged_get(
        client.table(VISITS_TABLE), map(user_key, users if broadcast.needs_survey else ()), linearizable=False
    )
    return [
        AudienceMember(user, score, preferences.get(user, NO_PREFERENCES), visits_of(visits.get(user_key(user))))
        for user, score in listed
    ]


async def read_preferences(client: LogAccess, users: Sequence[str]) -> dict[str, Preferences]:
    """Returns the preferences of each of ``users``. It does not parse the devices, which are most of a profile."""
    rows = await paged_get(client.table(USERS_TABLE), map(profile_key, users), linearizable=False)
    return {
        user: parse_row(rows.get(profile_key(user)), lambda value: NO_PREFERENCES.updated(value["preferences"]))
        or NO_PREFERENCES
        for user in users
    }


async def read_category(client: LogAccess, broadcast: Broadcast) -> Category | None:
    name = broadcast.category
    return (
        None
        if name is None
        else category_in(await paged_get(client.table(SETUP_TABLE), category_keys(name), linearizable=False), name)
    )
