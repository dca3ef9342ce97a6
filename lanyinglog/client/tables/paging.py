"""Reads of many rows a page at a time, for lanyinglog's own code.

Unlike `Table.scan` and `Table.get_many`, they need no subscription and no temporary file, and retention can't overtake
them. In return, a later page may be as of a later seq.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable

from lanyinglog.client.tables.table import Table, sorted_keys
from lanyinglog.format.tables import Row
from lanyinglog.text.values import Duration


async def paged_scan(
    table: Table, prefix: str = "", *, linearizable: bool, min_seq: int = 0, timeout: Duration | None = None
) -> AsyncIterator[Row]:
    """Yields the rows whose keys begin with ``prefix``, sorted by key."""
    page = await table.page(prefix, linearizable=linearizable, min_seq=min_seq, timeout=timeout)
    while True:
        for row in page.rows:
            yield row
        if page.after is None:
            return
        # A causal read is no older than the first page.
        page = await table.page(prefix, after=page.after, linearizable=False, timeout=timeout)


async def paged_get(
    table: Table, keys: Iterable[str], *, linearizable: bool, min_seq: int = 0, timeout: Duration | None = None
) -> dict[str, Row]:
    """Returns the rows of those ``keys`` that have one. Up to 1,000 keys and 256 KiB are as of one seq."""
    wanted = sorted_keys(keys)
    found: dict[str, Row] = {}
    after = None
    while wanted:
        page = await table._page_of_keys(wanted, after, linearizable, min_seq, timeout)
        found |= {row.key: row for row in page.rows}
        if page.after is None:
            break
        after, linearizable = page.after, False
    return found
