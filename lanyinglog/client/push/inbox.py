"""Reads one user's inbox: the user's own rows, and the broadcasts to each audience since the user joined it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from lanyinglog.client.push.audience_index import FEW_AUDIENCES, audiences_by_user
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.format.notifications import notification_id, user_key
from lanyinglog.format.tables import Row
from lanyinglog.push import names
from lanyinglog.push.audiences import ALL, is_known, joined_at
from lanyinglog.push.notifications.categories import category_in
from lanyinglog.push.notifications.inbox import (
    AUDIENCE_PREFIX,
    INBOX_AGE_S_MAX,
    INBOX_MAX,
    InboxEntry,
    audience_inbox_key,
    entry_of,
    inbox_prefix,
    index_of,
)
from lanyinglog.push.notifications.profiles import profile_of
from lanyinglog.push.notifications.rules import lacks_consent

_PAGE_ROWS = 100


async def read_inbox(client: LogAccess, user: str, now: float, *, min_seq: int = 0) -> list[InboxEntry]:
    """Returns the newest 100 entries in the inbox of ``user``, including broadcasts, oldest first."""
    inbox = client.table(names.INBOX_TABLE)
    own = [
        entry
        async for row in paged_scan(inbox, inbox_prefix(user), linearizable=False, min_seq=min_seq)
        if (entry := entry_of(row))
    ]
    shared = (await _read_broadcasts(client, [user]))[user]
    entries = sorted([*own, *shared], key=lambda entry: entry.id)
    newest = {entry.notification.collapse or entry.id: entry.id for entry in entries}
    index = index_of(await client.table(names.USERS_TABLE).get(names.index_key(user), linearizable=False))
    return [
        replace(entry, read=index.is_read(entry.id))
        for entry in entries
        if entry.created_at > now - INBOX_AGE_S_MAX and newest[entry.notification.collapse or entry.id] == entry.id
    ][-INBOX_MAX:]


async def count_unread(client: LogAccess, users: Collection[str], now: float, *, min_seq: int = 0) -> dict[str, int]:
    """For each of ``users``, how many entries of `read_inbox` are unread."""
    return {user: len(ids) for user, ids in (await unread_ids(client, users, now, min_seq=min_seq)).items()}


async def unread_ids(client: LogAccess, users: Collection[str], now: float, *, min_seq: int) -> dict[str, list[str]]:
    """For each of ``users``, the ids of the unread entries of `read_inbox`.

    The number of requests is that for one user. Among many audiences, each user also costs a read of their index.
    """
    rows = await paged_get(
        client.table(names.USERS_TABLE), map(names.index_key, users), linearizable=False, min_seq=min_seq
    )
    found = await _read_broadcasts(client, users)
    return {user: index_of(rows.get(names.index_key(user))).unread_ids(found[user], now) for user in users}


async def _read_broadcasts(client: LogAccess, users: Collection[str]) -> dict[str, list[InboxEntry]]:
    """The broadcasts of each of ``users``. Once it has met many audiences, it skips those of other people."""
    inbox, after = client.table(names.INBOX_TABLE), None
    rows: list[Row] = []
    prefixes: list[str] | None = None
    indexed: dict[str, set[str]] | None = None
    may_ask_index = True
    while True:
        page = await inbox.page(AUDIENCE_PREFIX, after=after, limit=_PAGE_ROWS, linearizable=False)
        rows += page.rows
        if (after := page.after) is None:
            break
        if may_ask_index and len(set(map(_prefix_of, rows))) > FEW_AUDIENCES:
            indexed, may_ask_index = await audiences_by_user(client, users), False
            if indexed is not None:
                prefixes = sorted(
                    audience_inbox_key(audience, "") for audience in {ALL}.union(*indexed.values()) if audience
                )
        if prefixes is not None:
            following = next((prefix for prefix in prefixes if prefix > after or after.startswith(prefix)), None)
            if following is None:
                break
            after = max(after, following)
    wanted = None if prefixes is None else set(prefixes)
    entries = [entry for row in rows if (wanted is None or _prefix_of(row) in wanted) and (entry := entry_of(row))]
    return await _broadcasts_by_user(client, users, entries, indexed)


def _prefix_of(row: Row) -> str:
    return row.key.partition(".")[0] + "."


async def broadcasts_for(client: LogAccess, user: str, entries: Sequence[InboxEntry]) -> list[InboxEntry]:
    """Those of the broadcasts ``entries`` that ``user`` gets, as a member and with consent, in the user's language."""
    return (await _broadcasts_by_user(client, [user], entries))[user]


async def _broadcasts_by_user(
    client: LogAccess,
    users: Collection[str],
    entries: Sequence[InboxEntry],
    indexed: Mapping[str, set[str]] | None = None,
) -> dict[str, list[InboxEntry]]:
    """Returns, for each of ``users``, those of the broadcasts ``entries`` that the user gets. With ``indexed``, each
    user is looked for only in their own audiences, and not in those of all ``users``.
    """
    if not entries:
        return {user: [] for user in users}
    audiences: dict[str | None, list[InboxEntry]] = defaultdict(list)
    for entry in entries:
        audiences[entry.audience].append(entry)
    suffixes = {user: f".{user_key(user)}" for user in users}
    possible = {
        user: audiences.keys() if indexed is None else audiences.keys() & {ALL, *indexed[user]} for user in users
    }
    keys = {f"{audience}{suffixes[user]}" for user in users for audience in possible[user]}
    members = await paged_get(client.table(names.MEMBERS_TABLE), keys, linearizable=False)
    # A broadcast's id is the time at which it began, even for a scheduled one.
    first_ids = {key: notification_id(joined_at(row)) for key, row in members.items()}
    if ALL in audiences:
        rows = await paged_get(
            client.table(names.USERS_TABLE),
            [*map(names.profile_key, users), *map(names.index_key, users)],
            linearizable=False,
        )
        first_ids.update((ALL + suffixes[user], "") for user in users if is_known(user, rows))
    found: dict[str, list[InboxEntry]] = {user: [] for user in users}
    for user, own in found.items():
        for name in possible[user]:
            first_id = first_ids.get(f"{name}{suffixes[user]}")
            if first_id is not None:
                own += [entry for entry in audiences[name] if entry.id >= first_id]
    personal = [entry for own in found.values() for entry in own if entry.notification.category or entry.languages]
    if not personal:
        return found
    categories = {name for entry in personal if (name := entry.notification.category)}
    setup = await paged_get(client.table(names.SETUP_TABLE), names.category_keys(*categories), linearizable=False)
    profiles = await paged_get(client.table(names.USERS_TABLE), map(names.profile_key, users), linearizable=False)
    for user, own in found.items():
        profile = profile_of(profiles.get(names.profile_key(user)))
        found[user] = [
            entry.in_language(profile.languages())
            for entry in own
            if not lacks_consent(profile.preferences, category_in(setup, entry.notification.category))
        ]
    return found
