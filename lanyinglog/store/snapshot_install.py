"""Installs a snapshot in place of the log on disk, in small steps that are safe against a crash at any point.

A snapshot arrives in chunks, which wait in the tables ``staged`` and ``arrivals`` while the old log is still in use.
When it is complete, one small transaction sets `LogState.installing`. That is the commit point.

The rest needs no other node, and resumes after a restart. First the old content is deleted, a part in each transaction.
Then the staged rows become the rows of both the state and the base, and the two entries become the log. Term and vote
are in the `LogState`, and do not change. The blocks stay if the snapshot has some, because those have continued them.

As long as all rows are still staged, the old content is being deleted. So the tables themselves record the progress.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from lanyinglog.store import layout
from lanyinglog.store.lmdb_tables import Pair, Tables
from lanyinglog.store.reserve import PAGES_PER_TRANSACTION
from lanyinglog.store.state import LogState, installed

STEP_KEYS_MAX = 1_000
STEP_BYTES_MAX = 4 << 20
"""The most that one transaction removes or moves. Large ones write long lists of free pages, which stalls the disk."""
_OLD = (layout.ENTRIES, layout.RECORDS, layout.POSTINGS, layout.ROWS, layout.BASE)


def step_pages(page_bytes: int) -> int:
    """The most pages that one step can take: each row is written to two tables."""
    return PAGES_PER_TRANSACTION + 4 * STEP_KEYS_MAX + 2 * STEP_BYTES_MAX // page_bytes


def take_step(tables: Tables, state: LogState, *, keys_max: int) -> LogState:
    """Does the next step of a snapshot's installation, with at most ``keys_max`` keys, and returns the log's state.
    After the last step, the state is no longer ``installing``.
    """
    assert state.installing and state.staging is not None
    left = tables.count(layout.STAGED)
    # No row has moved yet, so the tables of `_OLD` have only the old log.
    if left == state.staging.rows:
        emptied = _OLD if state.compacted is not None else (*_OLD, layout.BLOCKS)
        old = ((table, item) for table in emptied for item in tables.items(table))
        gone = list(_some(old, keys_max))
        for table, (key, _) in gone:
            tables.delete(table, key)
        if gone:
            return state
    if left:
        # The rows move within one transaction, so after a crash each is either staged or installed.
        rows = [row for _, row in _some(((layout.STAGED, item) for item in tables.items(layout.STAGED)), keys_max)]
        tables.append(layout.ROWS, rows)
        tables.append(layout.BASE, rows)
        for key, _ in rows:
            tables.delete(layout.STAGED, key)
        return state
    # The entries come last, together with the state that ends the installation.
    tables.append(layout.ENTRIES, list(tables.items(layout.ARRIVALS)))
    tables.clear(layout.ARRIVALS)
    return installed(state)


def _some(items: Iterable[tuple[bytes, Pair]], keys_max: int) -> Iterator[tuple[bytes, Pair]]:
    """The first of ``items``, as many as one transaction should touch."""
    size = 0
    for count, (table, item) in enumerate(items, start=1):
        yield table, item
        size += len(item[1])
        if count >= keys_max or size >= STEP_BYTES_MAX:
            return
