"""Watches: every current row of a table, and then each change.

A table may change while it is scanned, so each page is as of a seq of its own. A watch has three phases:

1. **Scan.** It returns the pages' rows.
2. **Catch up.** It reads the log from the first page's seq to the last page's, and returns each change that is newer
   than the page that covered its key. The rows returned so far are then exactly the table at the last page's seq.
3. **Follow.** It returns every later change.

So no change is missed, and the seqs of one key only rise. If retention or a restore has removed changes that the watch
needs, it *resets*: it tells its user to forget all rows, and scans again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from types import TracebackType
from typing import Self

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client import redirection
from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.client.consumer.log_subscription import LogSubscription
from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.network.client_state import keeping_timeouts
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.requests.pipelined_reads import PendingRead
from lanyinglog.client.tables.reader import ReadResult, RowReader
from lanyinglog.errors import BadRequest, LanyingError, ProtocolError, Rewound, Trimmed
from lanyinglog.format.lineage import Lineage, shared_with
from lanyinglog.format.tables import Row, RowPage, table_topic
from lanyinglog.wire.requests import Origin, Start
from lanyinglog.wire.tables import RowsGet, RowsScan


def next_after(page: RowPage, after: str | None) -> str | None:
    """Where the page after ``page`` begins, which itself began after ``after``. None if it is the last."""
    if page.after is not None and after is not None and page.after <= after:
        raise ProtocolError("the pages of a table do not end")
    return page.after


class ScanProgress:
    """Which keys a scan has covered, and as of which seq. No I/O."""

    def __init__(self) -> None:
        self.after: str | None = None
        self.is_done = False
        self.lineage: Lineage = ()
        self.seqs: list[int] = []
        """The distinct seqs of the pages."""
        self._last_keys: list[str] = []  # the last key covered at each seq but the newest

    def add(self, page: RowPage, lineage: Lineage) -> None:
        """Records the next page. Raises `Rewound` if a restore has undone what earlier pages had."""
        if self.seqs:
            shared = shared_with(self.lineage, lineage) or 0
            if shared < self.seqs[-1]:
                raise Rewound.of(self.seqs[-1], shared)
        if not self.seqs or page.seq != self.seqs[-1]:
            if self.after is not None:
                self._last_keys.append(self.after)
            self.seqs.append(page.seq)
        self.after, self.lineage = next_after(page, self.after), lineage
        self.is_done = self.after is None

    def lacks(self, change: Row) -> bool:
        """Whether ``change`` is newer than the page that covered its key. Text sorts as its UTF-8 does."""
        return change.seq > self.seqs[bisect_left(self._last_keys, change.key)]

    def cursor_of_changes(self, table: str, prefix: str, *, until: int | None) -> Cursor:
        """A cursor for the changes since the first page. A restore lowers its ``until``."""
        start = Start(Origin.SEQ, self.seqs[0] + 1)
        cursor = Cursor([table_topic(table)], start, until=until, lineage=self.lineage, key_prefix=prefix)
        cursor.continue_after(self.seqs[0])  # so it need not begin, and the connection outlasts a cancelled call
        cursor.ends_with_log = True
        return cursor


class Watch(AsyncWithOnly):
    """A table's current rows, and then each change, as `Row` values. Created by `Table.watch`.

    Use it in an ``async with`` block, from one task at a time. Cancelling a wait loses nothing. After a reset without
    ``on_reset``, iterating raises `Trimmed` or `Rewound`: forget all rows, and iterate again.
    """

    USAGE = "async with table.watch(...) as rows:"

    def __init__(
        self,
        servers: Servers,
        tasks: TaskGroup,
        reader: RowReader,
        *,
        table: str,
        prefix: str,
        timeout: float,
        on_reset: Callable[[], object] | None,
    ) -> None:
        self._servers = servers
        self._tasks = tasks
        self._reader = reader
        self._table = table
        self._prefix = prefix
        self._timeout = timeout
        self._on_reset = on_reset
        self._scan = ScanProgress()
        # It outlasts a cancelled wait, or short waits would never get a page.
        self._next_page: PendingRead[RowsGet | RowsScan, ReadResult] | None = None
        self._has_caught_up = False
        self._changes: tuple[LogSubscription, Cursor] | None = None
        self._rows: deque[Row] = deque()  # received, and not yet returned
        self._rows_are_changes = False  # whether those came after it had caught up
        self._filling = anyio.Lock()
        self._entered = self._is_open = False

    async def __aenter__(self) -> Self:
        if self._entered:
            raise BadRequest("a watch can be entered only once: create another with table.watch()")
        self._entered = True
        try:
            await self._read_page()
        finally:
            self._abandon_page()
        self._is_open = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_open = False
        self._rows.clear()
        self._abandon_page()
        await self._unsubscribe()

    @property
    def is_current(self) -> bool:
        """Whether the current rows have all been returned, so that only changes follow. False again after a reset."""
        return self._has_caught_up and (self._rows_are_changes or not self._rows)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Row:
        await self._wait_rows()
        return self._rows.popleft()

    async def current(self) -> AsyncIterator[Row]:
        """Yields rows until `is_current`, without waiting for changes. Iterate over the watch itself to continue."""
        while not self.is_current:
            if self._rows:
                yield self._rows.popleft()
            else:
                await self._fill()

    async def _wait_rows(self) -> None:
        while not self._rows:
            await self._fill()

    async def _fill(self) -> None:
        """Reads the next page or the next changes, which may add no rows."""
        await redirection.require_consumer_unblocked(self._tasks)
        if not self._is_open:
            await anyio.lowlevel.checkpoint()  # or a caller that retries would block the event loop for ever
            raise BadRequest(f"a watch must be used inside its block: write `{self.USAGE}`")
        async with self._filling:  # in the blocking client, an interrupted call may still be running
            if self._rows:
                return
            self._rows_are_changes = self._has_caught_up
            try:
                if self._scan.is_done:
                    await self._read_changes()
                else:
                    await self._read_page()
            except (Trimmed, Rewound) as error:
                await self._reset(error)

    async def _read_page(self) -> None:
        scan = self._scan
        if self._next_page is None:
            asked = RowsScan(self._table, self._prefix, scan.after, log=self._servers.log)
            with keeping_timeouts():
                self._next_page = await self._reader.begin(asked, self._timeout)
        try:
            page, lineage = await self._reader.wait(self._next_page)
        except LanyingError:
            self._next_page = None
            raise
        self._next_page = None
        scan.add(page, lineage)
        self._rows.extend(page.rows)
        self._has_caught_up = scan.is_done and len(scan.seqs) == 1

    def _abandon_page(self) -> None:
        if self._next_page is not None:
            self._reader.abandon(self._next_page)
            self._next_page.end(BadRequest("the watch is closed"))  # another task may be waiting for it
            self._next_page = None

    async def _read_changes(self) -> None:
        subscription, cursor = self._changes or await self._subscribe()
        messages = await subscription.next_batch()
        last_seq = self._scan.seqs[-1]
        if cursor.until is not None and cursor.until < last_seq:
            raise Rewound.of(last_seq, cursor.until)
        if messages:
            if self._servers.seen.has_earlier_eras:
                self._servers.seen.confirm(message.seq for message in messages)
            self._rows.extend(filter(self._scan.lacks, map(Row.of, messages)))
        else:  # it has reached ``until``, and reconnects for the rest
            self._has_caught_up, cursor.until = True, None

    async def _subscribe(self) -> tuple[LogSubscription, Cursor]:
        until = None if self._has_caught_up else self._scan.seqs[-1]
        cursor = self._scan.cursor_of_changes(self._table, self._prefix, until=until)
        self._changes = LogSubscription(self._servers, self._tasks, cursor, timeout=self._timeout), cursor
        return self._changes

    async def _unsubscribe(self) -> None:
        changes, self._changes = self._changes, None
        if changes is not None:
            with anyio.CancelScope(shield=True):
                await changes[0].aclose()

    async def _reset(self, error: Trimmed | Rewound) -> None:
        if isinstance(error, Trimmed) and self._changes is not None:
            with suppress(ValueError):  # a scan at a node that lags behind the trim would be overtaken again
                self._servers.seen.note(self._changes[1].lineage, int(error.hint or "") - 1)
        await self._unsubscribe()
        self._scan, self._has_caught_up = ScanProgress(), False
        if self._on_reset is None:
            error.advice = "forget the rows that this watch has returned, and iterate again; or pass on_reset"
            raise error
        self._on_reset()
