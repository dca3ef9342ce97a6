"""Reads the pages of a data file without LMDB, to find the bytes that no value uses (`erasure`). It writes nothing.

The caller keeps LMDB from reusing the pages meanwhile, by a read transaction or by holding back all writes.

A branch or leaf has a header, the offsets of its nodes, a gap, and the nodes. A large value has *overflow pages* of its
own, and ends somewhere in the last. The *free list* is a tree that maps each transaction to the pages that it freed.
LMDB has no checksums, so each page is checked for consistency, and one that fails raises `StoreError`.
"""

from __future__ import annotations

import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from typing import NamedTuple

from lanyinglog.errors import StoreError
from lanyinglog.store.page_layout import (
    BRANCH,
    DEPTH_MAX,
    HEADER,
    LEAF,
    META,
    NO_PAGE,
    NODE,
    NUMBER,
    OVERFLOW,
    OVERFLOWS,
    TREE,
    MetaPage,
)

HEADER_BYTES = HEADER.size
_IS_LARGE = 1


class UsedPage(NamedTuple):
    """A page that is in use. The bytes of ``content`` from ``gap_start`` to ``gap_end`` belong to no value."""

    number: int
    content: bytes
    gap_start: int
    gap_end: int

    @property
    def has_remains(self) -> bool:
        return self.content.count(0, self.gap_start, self.gap_end) < self.gap_end - self.gap_start

    def cleaned(self) -> bytes:
        return self.content[: self.gap_start].ljust(self.gap_end, b"\0") + self.content[self.gap_end :]


class _TreePage(NamedTuple):
    page: UsedPage
    is_leaf: bool
    offsets: tuple[int, ...]

    def key(self, at: int) -> bytes:
        start = self.offsets[at] + NODE.size
        return self.page.content[start : start + NODE.unpack_from(self.page.content, self.offsets[at])[2]]

    def child(self, at: int) -> int:
        low, high, _ = NODE.unpack_from(self.page.content, self.offsets[at])
        return int(low | high << 32)


class PageFile:
    """Reads the pages of the transaction that is now the newest in the data file ``descriptor``. Methods raise
    `OSError` and `StoreError`.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        first = os.pread(descriptor, META.size, 0)
        self.page_bytes: int = MetaPage.at(first).page_bytes
        second = os.pread(descriptor, META.size, self.page_bytes)
        self.meta = max(first, second, key=lambda page: MetaPage.at(page).transaction)
        """The start of the newest meta page, which no other transaction shares."""
        meta = MetaPage.at(self.meta)
        self.free_root, self.main_root = meta.free_root, meta.main_root
        self.pages: int = meta.last_page + 1
        self.transaction: int = meta.transaction

    def read(self, number: int, count: int = 1) -> bytes:
        return os.pread(self._descriptor, count * self.page_bytes, number * self.page_bytes)

    def root_of(self, database: bytes) -> int:
        main = self._tree_page(self.main_root)  # the few databases of a log fit into one leaf
        for at in range(len(main.offsets) if main.is_leaf else 0):
            if main.key(at) == database:
                return int(TREE.unpack(self._value(main, at))[0])
        raise _damaged(self.main_root)

    def walk(self, root: int, start: bytes = b"", *, edge: int = 0) -> Iterator[tuple[bytes | None, UsedPage]]:
        """The pages of a tree that can have keys from ``start`` on, and those that only the first ``edge`` children of
        each branch lead to. Each leaf comes with its first key, and before its overflow pages.
        """
        yield from self._walk(root, start, edge, DEPTH_MAX)

    def _walk(self, number: int, start: bytes, edge: int, depth: int) -> Iterator[tuple[bytes | None, UsedPage]]:
        if number == NO_PAGE:
            return
        if not depth:
            raise _damaged(number)
        tree = self._tree_page(number)
        yield tree.key(0) if tree.is_leaf else None, tree.page
        if tree.is_leaf:
            yield from ((None, page) for page in self._overflow_ends(tree))
            return
        count = len(tree.offsets)
        first = bisect_right(range(1, count), start, key=tree.key) if start else 0
        for at in (*range(min(edge, first)), *range(first, count)):
            yield from self._walk(tree.child(at), start, edge if at < edge else 0, depth - 1)

    def _overflow_ends(self, leaf: _TreePage) -> Iterator[UsedPage]:
        """Yields the overflow page of each value in ``leaf`` that takes a part of one. Longer values need no erasure,
        because LMDB clears the last of several pages before it fills them.
        """
        content = leaf.page.content
        for offset in leaf.offsets:
            size, flags, key_bytes = NODE.unpack_from(content, offset)
            if flags & _IS_LARGE and size < self.page_bytes - HEADER_BYTES:
                (number,) = NUMBER.unpack_from(content, offset + NODE.size + key_bytes)
                yield UsedPage(number, self._overflow(number, size), HEADER_BYTES + size, self.page_bytes)

    def free_list(self) -> Iterator[tuple[int, memoryview]]:
        """Each transaction that has free pages, with their numbers."""
        for key, page in self.walk(self.free_root):
            if key is not None:
                leaf = self._tree_page(page.number)
                yield from ((_integer(leaf.key(at)), self._freed(leaf, at)) for at in range(len(leaf.offsets)))

    def freed_by(self, transaction: int) -> memoryview:
        """The numbers of the pages that the free list has under ``transaction``."""
        number = self.free_root
        for _ in range(0 if number == NO_PAGE else DEPTH_MAX):
            tree = self._tree_page(number)
            at = bisect_right(range(1, len(tree.offsets)), transaction, key=lambda at: _integer(tree.key(at)))
            if not tree.is_leaf:
                number = tree.child(at)
            elif _integer(tree.key(at)) == transaction:
                return self._freed(tree, at)
            else:
                break
        return memoryview(b"")

    def _freed(self, leaf: _TreePage, at: int) -> memoryview:
        value = self._value(leaf, at)
        if len(value) < NUMBER.size or len(value) % NUMBER.size:
            raise _damaged(leaf.page.number)
        numbers = memoryview(value).cast("Q")
        count, pages = numbers[0], numbers[1 : 1 + numbers[0]]
        listed = pages.tolist()
        # LMDB keeps them in falling order, which most damage upsets.
        if len(listed) != count or listed != sorted(listed, reverse=True):
            raise _damaged(leaf.page.number)
        if listed and not 2 <= listed[-1] <= listed[0] < self.pages:
            raise _damaged(leaf.page.number)
        return pages

    def _value(self, leaf: _TreePage, at: int) -> bytes:
        size, flags, key_bytes = NODE.unpack_from(leaf.page.content, leaf.offsets[at])
        start = leaf.offsets[at] + NODE.size + key_bytes
        if not flags & _IS_LARGE:
            return leaf.page.content[start : start + size]
        (number,) = NUMBER.unpack_from(leaf.page.content, start)
        head = self._overflow(number, size)
        whole = head if size <= len(head) - HEADER_BYTES else self.read(number, OVERFLOW.unpack_from(head)[2])
        return whole[HEADER_BYTES : HEADER_BYTES + size]

    def _overflow(self, number: int, size: int) -> bytes:
        """The first overflow page of a value of ``size`` bytes."""
        content = self._page(number)
        own, flags, count = OVERFLOW.unpack_from(content)
        if (own, flags) != (number, OVERFLOWS) or not size < count * self.page_bytes <= self.pages * self.page_bytes:
            raise _damaged(number)
        return content

    def _tree_page(self, number: int) -> _TreePage:
        content = self._page(number)
        own, flags, lower, upper = HEADER.unpack_from(content)
        if own != number or flags not in (BRANCH, LEAF) or not HEADER_BYTES + 2 <= lower <= upper < len(content):
            raise _damaged(number)
        offsets = struct.unpack_from(f"<{(lower - HEADER_BYTES) // 2}H", content, HEADER_BYTES)
        if min(offsets) != upper or max(offsets) > len(content) - NODE.size:  # so no node is in the gap
            raise _damaged(number)
        return _TreePage(UsedPage(number, content, lower, upper), flags == LEAF, offsets)

    def _page(self, number: int) -> bytes:
        content = self.read(number) if 2 <= number < self.pages else b""
        if len(content) != self.page_bytes:
            raise _damaged(number)
        return content


def _integer(key: bytes) -> int:
    return int.from_bytes(key, "little")


def _damaged(number: int) -> StoreError:
    return StoreError(f"page {number} of the data file is damaged")
