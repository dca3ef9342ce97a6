"""Reads one log for one MQTT connection: history and retained rows in its task, new messages from `log.notifier`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import trio

from lanyinglog.access.memberships import UserRooms
from lanyinglog.access.room_guard import RoomGuard
from lanyinglog.errors import NoLeader, Trimmed
from lanyinglog.format.batch import topic_in
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.format.results import Page
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.format.tables import RowPage
from lanyinglog.log.cursor import Interest, LogCursor
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.log.notifier import NewMessages
from lanyinglog.mqtt.protocol.log_scan import LogRead, LogScan
from lanyinglog.mqtt.protocol.outbound import SENT_AT_ONCE
from lanyinglog.mqtt.protocol.retained import RetainedRead
from lanyinglog.net.loop_budget import is_spent
from lanyinglog.session.context import ServerContext
from lanyinglog.session.subscription import ANOTHER_ERA, LATE_S

PAGE_MESSAGES_MAX, PAGE_BYTES_MAX = 256, 256 << 10
"""What a connection holds of the log while its client is slow. A single run may exceed it."""
DELIVERED_MAX = 2_048
"""Each message is a packet for each client. Beyond so many in one call of the notifier, their tasks take over."""


class SessionCursor(LogCursor):
    """Reads the log for one connection's ``scan``, and passes the pages to ``offer``. It calls ``wake`` when `step` has
    work again. Neither may raise.

    It offers a page only when the user's ``rooms`` are as new as that. ``scan`` then decides what they allow.
    """

    accepted = ANY_EXPIRY  # MQTT has no way to tell a client, so a gap is only counted

    def __init__(
        self,
        server: ServerContext,
        scan: LogScan,
        offer: Callable[[Any], None],
        wake: Callable[[], None],
        rooms: UserRooms | None,
    ) -> None:
        super().__init__(server.reader, (), scan.scanned, server.reader.lineage)
        if rooms is not None:
            self.guard = RoomGuard(rooms, server.reader, check=lambda: None)
        self._notifier = server.notifier
        self._scan, self._offer, self._wake = scan, offer, wake
        self._offered_at = 0.0  # when it last left messages in the backlog
        self.is_waiting = False
        """Whether it is in the notifier."""

    async def step(self) -> bool:
        """Reads one page. Returns False if there is nothing to read now. Raises `LanyingError`."""
        wanted = None if self.is_waiting else self._scan.next_read()
        if wanted is None:
            return False
        filters = self._scan.filters
        if isinstance(wanted, LogRead):
            self.after, self.filters = wanted
            self.interest = filters if filters.is_wide else self.filters
            if not self.follow_eras():
                raise NoLeader(ANOTHER_ERA)
            if self.at_end and self._scan.is_following:
                self.is_waiting, self._scan.is_outdated = True, None
                self._notifier.add(self, self._on_woken, _deliver)
                return False
        is_outdated = self._watch_removals()  # a message may be deleted during the read
        try:
            page = await self._read(wanted)
        except Trimmed:
            self._scan.note_gap(self.reader.first_seq, self.reader.purged.rules)
            return True
        if self._scan.next_read() == wanted:
            rules = self.reader.purged.rules
            if isinstance(wanted, LogRead) and wanted.after < rules.highest:
                self._scan.note_gap(wanted.after + 1, rules)  # the page has what the log's start may have passed since
            self._scan.is_outdated = None
            self._offer(self._selected(page) if isinstance(page, Page) and filters.is_wide else page)
            self._offered_at, self._scan.is_outdated = trio.current_time(), is_outdated
        return True

    def _watch_removals(self) -> Callable[[], bool]:
        """Returns a function that tells whether messages have been deleted or purged since this call."""
        reader = self.reader
        deleted, purges = reader.last_deletion_seq, reader.purged.filters
        return lambda: reader.last_deletion_seq != deleted or reader.purged.filters is not purges

    def _selected(self, page: Page) -> Page:
        """``page`` without the runs that only `FilterSet.for_reads` matches, which then need not be decoded. Those for
        which this step has no time left stay, and are passed over when it is their turn."""
        has_filter_for = self._scan.has_filter_for
        return page._replace(items=[item for item in page.items if is_spent() or has_filter_for(topic_in(item.run))])

    async def _read(self, wanted: LogRead | RetainedRead) -> Page | RowPage:
        if isinstance(wanted, LogRead):
            return await self.read(PAGE_MESSAGES_MAX, PAGE_BYTES_MAX)
        page = await self._read_retained(wanted)
        if self.guard is not None:
            await self.guard.confirm(wanted.seq)
        return page

    async def _read_retained(self, wanted: RetainedRead) -> RowPage:
        tables, after = self.reader.tables, wanted.after.encode()
        if all(prefix.endswith(b"\0") for prefix in wanted.keys.prefixes):  # a few whole keys need no thread
            return await tables.get(
                RETAINED_TABLE, [key for prefix in wanted.keys.prefixes if (key := prefix[:-1]) > after]
            )
        return await tables.scan(RETAINED_TABLE, wanted.keys, after=after, limit=PAGE_MESSAGES_MAX)

    def take_new(self, page: Page) -> None:
        self._offer(page)
        if not self.is_waiting:
            return
        if self._scan.scanned == page.through and self._scan.is_following:
            self.after = page.through
        else:
            self._notifier.discard(self)
            self.is_waiting = False
            self._offered_at, self._scan.is_outdated = trio.current_time(), self._watch_removals()
            self._wake()

    def _on_woken(self) -> None:
        self.leave()
        self._wake()

    def leave(self) -> None:
        """Stops waiting in the notifier, and moves the scan to the last seq that was scanned there
        (`ConnectionHost.leave_log`).
        """
        if self.is_waiting:
            self.is_waiting = False
            self._notifier.discard(self)
            self._scan.pass_to(self.after)

    def close(self) -> None:
        """Leaves the notifier for good."""
        self.leave()
        self._scan.filters.list_in(None)

    def note_position(self) -> None:
        """Has the position stored, including the messages of other topics that it has passed."""
        if self.is_waiting:
            self._scan.pass_to(self._notifier.position_of(self))
        self._scan.note_position()

    @property
    def behind(self) -> int:
        """An upper bound of the messages that the client has yet to acknowledge."""
        return self._scan.in_flight + self.unscanned

    @property
    def unscanned(self) -> int:
        return max(0, self.reader.last_seq - self._scan.scanned) if self.is_catching_up else 0

    @property
    def is_catching_up(self) -> bool:
        return not self.is_waiting and bool(self._scan.filters)

    @property
    def late_s(self) -> float:
        """How long messages that were read have waited for the client, or 0 if that is at most `LATE_S`."""
        waited_s = trio.current_time() - self._offered_at if self._scan.has_backlog else 0.0
        return waited_s if waited_s > LATE_S else 0.0


def _deliver(cursors: Sequence[SessionCursor], new: NewMessages) -> None:
    pages: dict[tuple[int, Interest], Page | None] = {}
    delivered = 0
    for cursor in cursors:
        if (
            cursor.is_waiting
            and delivered < DELIVERED_MAX
            and not (isinstance(cursor.interest, FilterSet) and is_spent())
        ):
            key = cursor.after, cursor.interest
            page = pages.get(key) or pages.setdefault(key, new.page(cursor))
            if page is not None and (page.bytes <= PAGE_BYTES_MAX or len(page.items) == 1):
                cursor.take_new(page)
                delivered += min(page.messages, SENT_AT_ONCE)
