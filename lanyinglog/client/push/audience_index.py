"""Finds the audiences of users, in the index that `pusher.broadcasts.audience_index` keeps."""

from __future__ import annotations

from collections.abc import Iterable

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import LanyingError
from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import table_topic
from lanyinglog.push.names import AUDIENCE_INDEX_TABLE, MEMBERS_TABLE
from lanyinglog.push.rows import parse_row

FEW_AUDIENCES = 20
"""Up to this many audiences, looking at each is cheap, and a cluster has no index."""
POSITION_KEY = "@position"
"""This row has the ``seq`` of the last change that is indexed, or the key ``after`` which building continues."""
_UNINDEXED_MAX = 900
_RACING_MAX = 100  # changes between the count and the page
_TIMEOUT_S = 1.0


async def audiences_of(client: LogAccess, user: str, *, linearizable: bool = False) -> set[str] | None:
    """All audiences of ``user``, and perhaps some that the user has just left. None if the index can't tell."""
    found = await audiences_by_user(client, [user], linearizable=linearizable)
    return None if found is None else found[user]


async def audiences_by_user(
    client: LogAccess, users: Iterable[str], *, linearizable: bool = False
) -> dict[str, set[str]] | None:
    """Returns the audiences of each of ``users``, as `audiences_of` does. Each further user costs one read."""
    index, keys = client.table(AUDIENCE_INDEX_TABLE), {user_key(user): user for user in users}
    found: dict[str, set[str]] = {}
    try:
        seq = parse_row(await index.get(POSITION_KEY, linearizable=linearizable), lambda value: int(value["seq"]))
        if seq is None:
            return None
        for key, user in keys.items():
            found[user] = {row.key.partition(".")[2] async for row in paged_scan(index, f"{key}.", linearizable=False)}
        if (changed := await _changed_after(client, seq)) is None:
            return None
    except LanyingError:  # the node has no leader, or the key lacks a right
        return None
    for audience, _, member in (changed_key.partition(".") for changed_key in changed):
        if member in keys:
            found[keys[member]].add(audience)
    return found


async def _changed_after(client: LogAccess, seq: int) -> list[str] | None:
    """At least the keys of the members table that changed after ``seq``. The indexer's group holds their retention."""
    topic = table_topic(MEMBERS_TABLE)
    count = await client.count(topic, after=seq, limit=_UNINDEXED_MAX, timeout=_TIMEOUT_S)
    if count in (0, _UNINDEXED_MAX):
        return None if count else []
    page = await client.history(topic, limit=count + _RACING_MAX, timeout=_TIMEOUT_S)
    if page.more and not (page.messages and page.messages[0].seq <= seq):
        return None
    return [(message.key or b"").decode(errors="replace") for message in page.messages]
