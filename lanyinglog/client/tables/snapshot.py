"""Reads rows that need several pages as of one seq, that of the last page.

Each page is as of a seq of its own. So the pages go into a `RowSpool`, followed by the log's changes between the first
page's seq and the last one's, as in a `Watch`. Nothing is repeated: if those changes are gone, the read fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.consumer.log_subscription import LogSubscription
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.tables.reader import ReadResult
from lanyinglog.client.tables.spool import RowSpool, naming_page
from lanyinglog.client.tables.watch import ScanProgress
from lanyinglog.errors import Rewound, Trimmed
from lanyinglog.format.tables import Row


class SnapshotRead:
    """One read of the rows of ``table`` whose keys begin with ``prefix``, and are among ``keys`` if that is given.

    ``timeout`` applies to each wait for a node.
    """

    def __init__(
        self,
        servers: Servers,
        tasks: TaskGroup,
        *,
        table: str,
        prefix: str,
        keys: Container[str] | None,
        timeout: float,
    ) -> None:
        self._servers = servers
        self._tasks = tasks
        self._table = table
        self._prefix = prefix
        self._keys = keys
        self._timeout = timeout
        self._scan = ScanProgress()
        self._spool = RowSpool()

    async def complete(self, first: ReadResult, read_after: Callable[[str], Awaitable[ReadResult]]) -> RowSpool:
        """Returns the rows of the page ``first`` and of all later pages, which ``read_after`` reads.

        Raises `Trimmed` or `Rewound` if retention or a restore has removed changes that it needs, and the errors of
        `RowSpool`. All of them advise to use ``page``.
        """
        try:
            self._add_page(first)
            while self._scan.after is not None:
                self._add_page(await read_after(self._scan.after))
            if len(self._scan.seqs) > 1:
                await self._add_changes()
        except BaseException as error:
            self._spool.close()
            if isinstance(error, Trimmed | Rewound):
                naming_page(error)
            raise
        return self._spool

    def _add_page(self, result: ReadResult) -> None:
        self._scan.add(result.page, result.lineage)
        self._spool.add_page(result.page.rows)

    async def _add_changes(self) -> None:
        last_seq = self._scan.seqs[-1]
        cursor = self._scan.cursor_of_changes(self._table, self._prefix, until=last_seq)
        subscription = LogSubscription(self._servers, self._tasks, cursor, timeout=self._timeout)
        try:
            while messages := await subscription.next_batch():
                changes = [change for change in map(Row.of, messages) if self._needs(change)]
                if self._servers.seen.has_earlier_eras:
                    self._servers.seen.confirm(change.seq for change in changes)
                self._spool.add_changes(changes)
        finally:
            with anyio.CancelScope(shield=True):
                await subscription.aclose()
        if cursor.until is not None and cursor.until < last_seq:  # a restore has lowered it
            raise Rewound.of(last_seq, cursor.until)

    def _needs(self, change: Row) -> bool:
        return (self._keys is None or change.key in self._keys) and self._scan.lacks(change)
