"""Preallocates disk space before each transaction, and keeps a reserve for when the disk is full.

If the disk fills up in the middle of a write, LMDB reports EIO (`mdb_page_flush`), as if the disk were broken. So all
space that a transaction may write is allocated beforehand. `pages_at_most` is an upper bound for that. It assumes that
no page is free, that each key is on a leaf of its own, and that each value takes whole pages, and it adds the branches
of the trees and of the free list. For thousands of small rows that would be 100 times too much, so there it also
considers the size of their tree.

A reserve is allocated besides, and used only when the disk is full. If the file system refuses it, the node rejects
publishes at once. The reserve is all that the log needs to free itself:

1. `RESERVE_BYTES` for entries in flight, elections and settings. `log.space_budget` accepts no more than fits.
2. One copy of the state's tree, because a checkpoint or a trim copies each page that it changes, and may change all.
   For a tree beyond `COPIED_PAGES`, a part suffices.
3. What the base lacks of the state, because a trim adds rows to the base, which can take more than their entries free.

Free pages inside the file count for the last two, which are measured in the file's own pages.

Users' rows must stop before the store is full, or they would stop all messages. The *headroom* between the two is what
the reserve can do without, so that it costs users no rows: up to `HEADROOM_BYTES` of part 1, and the rest of the tree.

Where the operating system or the file system can't preallocate, only the file's size limit is checked.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from lanyinglog.store import layout
from lanyinglog.store.durability import UNSUPPORTED
from lanyinglog.store.types import Entry, Room, Writes

PAGES_PER_TRANSACTION = 128
RESERVE_BYTES = 14 << 20
"""Four entries in flight, each of 1 MiB plus one batch, and `KEPT_BYTES`."""
KEPT_BYTES = 6 << 20
"""The part of `RESERVE_BYTES` that is only for elections, administration and deletes."""
HEADROOM_BYTES = 4 << 20
"""The part of `RESERVE_BYTES` that publishes may take if the state is large."""
COPIED_PAGES = 1 << 18
"""The reserve has a copy of this many pages of the state's tree, and of a quarter of the others. To change more, one
write needs half a million rows with random keys. A checkpoint is due after 4,096, and a trim step ends after 1,024."""
REUSE_BYTES = 3 << 20
"""The space that must remain in one piece, because the largest entry needs contiguous pages."""
GROWTH_BYTES = 4 << 20
"""The file grows by this much at a time, if there is space."""
FEW_ROWS = 512
"""Up to this many rows are estimated as one leaf each. That is less than the file grows by."""
_ROW_EXTRA_BYTES = 16
"""The checksum of a row, and its node on a leaf."""
FULL = frozenset({errno.ENOSPC, errno.EDQUOT})


class Usage(NamedTuple):
    """Bytes of a data file: its free pages, parts 2 and 3 of the reserve, the state, and what part 2 omits of it."""

    free: int
    copy: int
    base_lacks: int
    state: int
    uncopied: int

    @property
    def kept(self) -> int:
        """The bytes that are kept for entries in flight, elections and settings: part 1 of the reserve, without its
        headroom.
        """
        return RESERVE_BYTES - min(HEADROOM_BYTES, self.state // 2)

    @property
    def shortfall(self) -> int:
        """The bytes that the free pages lack for ``copy`` and ``base_lacks``. It is negative if they have more."""
        return self.copy + self.base_lacks - self.free


class SpaceReserve:
    """The space preallocated for the file ``descriptor``, which may grow to ``limit`` bytes."""

    def __init__(self, descriptor: int, *, limit: int) -> None:
        self._descriptor = descriptor
        self.limit = limit
        self._bytes = 0
        self._can_allocate = hasattr(os, "posix_fallocate")
        self._is_refused = False

    def set_aside(self, end: int, *, shortfall: int = 0, owed: int = 0) -> bool:
        """Preallocates the file's first ``end`` bytes, and if possible the reserve and ``owed`` bytes more. Returns
        whether that was necessary; `OSError` if it fails.
        """
        reserve, wanted = (end + RESERVE_BYTES + max(0, shortfall + more) for more in (0, owed))
        most = max(end, self.limit)
        if self._bytes >= min(wanted, most):
            return False
        had = os.fstat(self._descriptor).st_size if self._can_allocate else 0  # the reserve from before a restart
        for wish in (wanted + GROWTH_BYTES, reserve, max(had, end), end):
            if (size := min(wish, most)) <= self._bytes:
                break
            try:
                self._allocate(size)
            except OSError as error:
                self._is_refused = True
                if error.errno not in FULL or size == end:
                    raise
            else:
                self._bytes = size
                self._is_refused &= wish < wanted
                break
        return True

    def _allocate(self, size: int) -> None:
        if not self._can_allocate:
            return
        try:
            os.posix_fallocate(self._descriptor, self._bytes, size - self._bytes)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            self._can_allocate = False  # glibc emulates the call on such a file system, but musl does not

    def spare(self, end: int) -> int:
        """The preallocated bytes from ``end`` to the limit."""
        return max(0, min(self._bytes, self.limit) - end)

    def room(self, end: int, usage: Usage, free_run: int) -> Room:
        """The room of a file that is used up to ``end``, and has ``free_run`` bytes of contiguous free pages."""
        disk = os.fstatvfs(self._descriptor)
        growth = 0 if self._is_refused else disk.f_bavail * disk.f_frsize  # a quota shows only in a refusal
        spare = max(0, min(self._bytes + growth, self.limit) - end)
        left = spare - usage.shortfall
        headroom = RESERVE_BYTES - usage.kept + min(usage.uncopied, (end + spare) // 10)
        return Room(left - KEPT_BYTES, max(spare, free_run), usage.copy, left - usage.kept, headroom)


def longest_run(lists: Iterable[Iterable[int]], enough: int) -> int:
    """The most consecutive page numbers in ``lists`` together. The search ends once it has found ``enough``."""
    longest, lengths = 0, dict[int, int]()  # of each run, at its first and its last page
    for pages in lists:
        for page in pages:
            before, behind = lengths.pop(page - 1, 0), lengths.pop(page + 1, 0)
            lengths[page - before] = lengths[page + behind] = before + 1 + behind
            if (longest := max(longest, before + 1 + behind)) >= enough:
                return longest
    return longest


def pages_at_most(writes: Writes, page_bytes: int, tree_pages: Callable[[bytes], int] = lambda table: 1 << 62) -> int:
    """The most pages that ``writes`` can take. Trimming an entry changes a leaf, and frees the pages of its value.
    ``tree_pages`` tells how many branches and leaves a table has."""

    def of_rows(table: bytes, rows: Iterable[tuple[bytes, bytes | None]]) -> int:
        large = small = large_bytes = small_bytes = 0
        for key, row in rows:
            size = len(key) + len(row or b"") + _ROW_EXTRA_BYTES
            if size > page_bytes // 8:
                large, large_bytes = large + 1, large_bytes + size
            else:
                small, small_bytes = small + 1, small_bytes + size
        pages = 2 * large + large_bytes // page_bytes
        if small <= FEW_ROWS:
            return pages + 2 * small
        # Each page of the tree is copied once, and may be split at once. Before a half is split again, at least three
        # eighths of a page have to come. Splits of leaves can split a third as many branches, and so on.
        return pages + min(2 * small, 3 * (tree_pages(table) + 2 * large) + 5 * small_bytes // page_bytes + 8)

    def of_postings(postings: Sequence[tuple[int, int]]) -> int:
        return of_rows(layout.POSTINGS, ((b"posting.", b"") for _ in postings))

    pages = PAGES_PER_TRANSACTION + _of_entries(writes.entries, page_bytes)
    pages += _of_entries([repair.entry for repair in writes.repairs], page_bytes) + len(writes.repairs)
    if writes.checkpoint is not None:
        checkpoint = writes.checkpoint
        pages += len(checkpoint.records) + of_rows(layout.ROWS, checkpoint.rows.items())
        pages += of_postings(checkpoint.postings)
    if writes.trim is not None:
        pages += of_rows(layout.BASE, writes.trim.rows.items()) + of_postings(writes.trim.postings)
    splice = writes.splice if writes.trim is None else writes.trim.splice
    if splice is not None:
        pages += sum(2 + len(value) // page_bytes for _, value in splice.blocks)
    if writes.stage is not None:
        pages += of_rows(layout.STAGED, writes.stage.rows)
    return pages + _of_entries(writes.install or (), page_bytes)


def _of_entries(entries: Sequence[Entry], page_bytes: int) -> int:
    return sum(2 + (len(entry.command) + layout.ENTRY_HEADER_BYTES) // page_bytes for entry in entries)
