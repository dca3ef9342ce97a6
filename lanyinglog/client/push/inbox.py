"""Reads one user's inbox: the user's own rows, and the broadcasts to the user's audiences."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.format.notifications import user_key
from lanyinglog.push import names
from lanyinglog.push.notifications.categories import category_in
from lanyinglog.push.notifications.inbox import (
    AUDIENCE_PREFIX,
    INBOX_AGE_S_MAX,
    INBOX_MAX,
    InboxEntry,
    entry_of,
    inbox_prefix,
    index_of,
)
from lanyinglog.push.notifications.profiles import profile_of
from lanyinglog.push.notifications.rules import lacks_consent


async def read_inbox(client: LogAccess, user: str, now: float, *, min_seq: int = 0) -> list[InboxEntry]:
    """The newest 100 entries, oldest first."""
    inbox = client.table(names.INBOX_TABLE)
    own = [entry async for row in inbox.scan(inbox_prefix(user), min_seq=min_seq) if (entry := entry_of(row))]
    shared = [entry async for row in inbox.scan(AUDIENCE_PREFIX) if (entry := entry_of(row))]
    entries = sorted([*own, *await broadcasts_for(client, user, shared)], key=lambda entry: entry.id)
    newest = {entry.notification.collapse or entry.id: entry.id for entry in entries}
    index = index_of(await client.table(names.USERS_TABLE).get(names.index_key(user)))
    return [
        replace(entry, read=index.is_read(entry.id))
        for entry in entries
        if entry.created_at > now - INBOX_AGE_S_MAX and newest[entry.notification.collapse or entry.id] == entry.id
    ][-INBOX_MAX:]


async def broadcasts_for(client: LogAccess, user: str, entries: Sequence[InboxEntry]) -> list[InboxEntry]:
    """Those of the broadcasts ``entries`` whose audience has ``user`` as a member, and for which there is consent."""
    if not entries:
        return []
    suffix = f".{user_key(user)}"
    members = await client.table(names.MEMBERS_TABLE).get_many({f"{entry.audience}{suffix}" for entry in entries})
    entries = [entry for entry in entries if f"{entry.audience}{suffix}" in members]
    categories = {names.category_key(name) for entry in entries if (name := entry.notification.category)}
    if not categories:
        return entries
    setup = await client.table(names.SETUP_TABLE).get_many(categories)
    preferences = profile_of(await client.table(names.USERS_TABLE).get(names.profile_key(user))).preferences
    return [one for one in entries if not lacks_consent(preferences, category_in(setup, one.notification.category))]
