"""A reader's position in the log, whatever its protocol.

A reader calls `LogCursor.read` until it is at the end, and then waits in the `notifier`, which moves the same cursor.
With one cursor and one log, no message can be lost or duplicated between history and live delivery.

A node that catches up with a restored log reaches the era that the restore began (`format.lineage`). The reader may
have read different messages under the seqs that follow, so its cursor stops there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from lanyinglog.errors import ContinuityError, NoLeader
from lanyinglog.format.lineage import SEQ_MAX, Lineage, shared_with
from lanyinglog.format.results import Page
from lanyinglog.format.tables import ALL_KEYS, KeySet, select_rows
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.log.page import is_dense
from lanyinglog.log.tables.watcher_index import prefix_topics

Interest = tuple[str, ...] | FilterSet
"""What a cursor waits for. Whoever has a cursor wait for a `FilterSet` takes that out of the index in the end."""


def check_leader(reader: ReadableLog) -> None:
    """Raises `NoLeader` if this node is cut off from the leader: it may never get more messages while others do."""
    if reader.cut_off:
        raise NoLeader("this node has no contact with a leader, so it may lack new messages")


class CursorGuard(Protocol):
    """Decides on a reader whose rights may end while it reads."""

    def allows(self, seq: int) -> bool:
        """Whether it is known now that the reader may get its messages up to ``seq``."""

    async def confirm(self, seq: int) -> None:
        """Returns once the reader is known to have the right to its messages up to ``seq``. Raises if it has not."""


class LogCursor:
    """A reader's position in a log, with its filters. ``after`` is the last seq that was scanned for ``filters``, and
    ``eras`` the lineage that the reader knows.

    With ``keys``, the only filter is the topic of a table, and the cursor gets only the changes to these keys.
    """

    guard: CursorGuard | None = None
    accepted = 0
    """The seq up to which the reader tolerates that rules have expired its messages (`Rules.check_read`)."""
    _scans = False

    def __init__(
        self, reader: ReadableLog, filters: Sequence[str], after: int, eras: Lineage, keys: KeySet | None = None
    ) -> None:
        self.reader = reader
        self.filters = tuple(filters)
        self.after = after
        self.eras = eras
        self.keys = None if keys == ALL_KEYS else keys
        self.interest: Interest = self.filters if self.keys is None else prefix_topics(self.filters[0], self.keys)
        """The same for cursors that get the same messages."""

    @property
    def at_end(self) -> bool:
        return self.after >= self.reader.last_seq

    def follow_eras(self) -> bool:
        """Adopts the log's lineage. Returns False if that does not continue the log that the reader knows."""
        eras = self.reader.lineage
        if eras is not self.eras and shared_with(self.eras, eras) != SEQ_MAX:
            return False
        self.eras = eras
        return True

    async def read(self, messages_max: int, bytes_max: int) -> Page:
        """The next page (`LogReader.read`). The caller advances ``after`` past the part that it has sent.

        The page is empty if the log has entered another era meanwhile, which `follow_eras` then reports.
        """
        after = self.after
        page = await self.reader.read(
            after=after,
            filters=self.filters,
            messages_max=messages_max,
            bytes_max=bytes_max,
            scans=self._scans,
            accepted=self.accepted,
        )
        self._scans = is_dense(page, after)
        if page.through < after:
            raise ContinuityError(f"a page after {after} ends at {page.through}")
        if self.guard is not None:
            await self.guard.confirm(page.through)
        return self.select(page) if self.follow_eras() else Page((), after, 0, 0)

    def select(self, page: Page) -> Page:
        """``page`` without the messages of other keys."""
        return page if self.keys is None else select_rows(page, self.keys, after=self.after)
