"""Follows what is unread in one user's inbox, for a stream or a long poll.

A waiting watch is a cursor in the node's `Notifier`, which looks at each change of the inbox table once and finds its
watchers by key. So a notification wakes only its own user's watches. A broadcast is one row for its whole audience, and
costs every watch a lookup of its user's membership.

Nothing is stored for a removal. An entry is gone if its row is deleted, a newer one has its collapse key, or the user's
index marks it as read. While something is unread, a second cursor waits for a change of that index.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import trio

from lanyinglog.client.push.inbox import broadcasts_for
from lanyinglog.errors import Busy
from lanyinglog.format.tables import PAGE_BYTES, KeySet, table_topic
from lanyinglog.gateway.push.local_log import LocalLog
from lanyinglog.gateway.reads.starts import check_current
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.tables.watch import rows_in
from lanyinglog.log.cursor import LogCursor, check_leader
from lanyinglog.push.names import INBOX_TABLE, USERS_TABLE, index_key
from lanyinglog.push.notifications.inbox import AUDIENCE_PREFIX, INBOX_MAX, InboxEntry, entry_of, inbox_prefix, index_of

CHANGES_PER_READ = 100


class InboxChanges(NamedTuple):
    """New entries, oldest first, and the ids that are no longer unread. An entry may be in both."""

    added: list[InboxEntry]
    removed: list[str]


class InboxWatch:
    """Follows the new and the no longer unread entries of one user's inbox. Create it, read the inbox, and pass that to
    `begin`, so that nothing falls between them. `close` it at last.
    """

    def __init__(self, request: Request, user: str) -> None:
        self._log, self._user = LocalLog(request), user
        self._reader, self._notifier = request.context.reader, request.context.server.notifier
        check_leader(self._reader)  # or the app would keep returning to a node that has nothing new
        check_current(self._reader)
        self._rows = self._cursor(INBOX_TABLE, inbox_prefix(user), AUDIENCE_PREFIX)
        self._index: LogCursor | None = None  # None if the index may have marks that were not looked at
        self._known: Collection[str] = ()
        self._unread: dict[str, str | None] = {}

    def begin(self, unread: Mapping[str, str | None], known: Collection[str]) -> None:
        """Sets the entries that were unread when the inbox was read. ``unread`` has the collapse key of each id. The
        ids ``known`` were in the read, and are not added again.
        """
        self._unread, self._known = dict(unread), known

    def close(self) -> None:
        self._unwatch_index()

    async def next_changes(self, within_s: float) -> InboxChanges:
        """Returns the next changes of the inbox, after waiting for at most ``within_s``. It may return early without a
        change.
        """
        if self._index is None and self._unread and (read := await self._remove_read()):
            return InboxChanges([], read)
        if self._index is not None or not self._unread:
            await self._notifier.wait(self._rows, within_s)
        await trio.lowlevel.checkpoint()  # reads from memory never yield to other tasks
        return await self._read_rows()

    async def _read_rows(self) -> InboxChanges:
        position, page = self._rows.after, await self._rows.read(CHANGES_PER_READ, PAGE_BYTES)
        if not self._rows.follow_eras():
            raise Busy("the log has been restored from a backup, so the inbox must be read again")
        self._rows.after = page.through
        rows = [row for row in rows_in(page) if row.seq > position]
        new = [entry for row in rows if (entry := entry_of(row)) and entry.id not in self._known]
        shared = await broadcasts_for(self._log, self._user, [entry for entry in new if entry.audience is not None])
        added = sorted([*(entry for entry in new if entry.audience is None), *shared], key=lambda entry: entry.id)
        removed = {row.key.partition(".")[2] for row in rows if row.deleted}
        if added:
            self._unwatch_index()  # if the rows are read late, it has marks for these already
            self._unread |= {entry.id: entry.notification.collapse for entry in added}
            newest = {key or id: id for id, key in sorted(self._unread.items()) if id not in removed}
            removed = self._unread.keys() - sorted(newest.values())[-INBOX_MAX:]
        return InboxChanges(added, self._remove(removed))

    async def _remove_read(self) -> list[str]:
        key = index_key(self._user)
        self._index = cursor = self._cursor(USERS_TABLE, f"{key}\0")
        self._notifier.add(cursor, self._on_index_changed)
        index = index_of(await self._log.table(USERS_TABLE).get(key, linearizable=False, min_seq=cursor.after))
        return self._remove(set(filter(index.is_read, self._unread)))

    def _remove(self, ids: set[str]) -> list[str]:
        removed = sorted(ids & self._unread.keys())
        for id in removed:
            del self._unread[id]
        if not self._unread:
            self._unwatch_index()
        return removed

    def _on_index_changed(self) -> None:
        self._index = None
        self._notifier.wake(self._rows)

    def _unwatch_index(self) -> None:
        if self._index is not None:
            self._notifier.discard(self._index)
            self._index = None

    def _cursor(self, table: str, *prefixes: str) -> LogCursor:
        reader, keys = self._reader, KeySet.of(map(str.encode, prefixes))
        return LogCursor(reader, [table_topic(table)], reader.last_seq, reader.announced_eras, keys)
