"""Validates LMDB's two meta pages in the data file. The rest of LMDB's structure is left to LMDB.

Pages 0 and 1 each point to a whole tree, and name the transaction that wrote it. Transaction *n* writes page ``n % 2``,
and LMDB uses the page with the larger number. These pages have no checksum. So a flipped bit in a number could silently
roll back the last transaction, and lose an acknowledged entry. Two checks detect that:

1. The two numbers are consecutive, and each is on the right page. Each page is written in one piece inside one sector.
   Two zeros would mean that nothing was ever written, which is true of no log.
2. Each meta page also points to the tree of freed pages, whose largest key is the transaction that wrote it. Every
   transaction of a log replaces the page with the log's state, so each one but the first frees some.

The file may end before the last page that a meta page names: LMDB never writes pages that a transaction allocates and
frees again.

On machines with another `page_layout`, only LMDB's own checks are made.
"""

from __future__ import annotations

import os
import struct
import sys
import time

from lanyinglog.errors import StoreError
from lanyinglog.store.page_layout import (
    BRANCH,
    DEPTH_MAX,
    HEADER,
    IS_META,
    LEAF,
    META,
    NO_PAGE,
    NODE,
    NUMBER,
    MetaPage,
)

_MAGIC = 0xBEEFC0DE
_VERSION = 1
_OFFSET = struct.Struct("<H")
_PAGE_BYTES = (512, 65536)
KNOWN_LAYOUT = sys.byteorder == "little" and sys.maxsize >= 1 << 32
_WRITE_S = 0.2
"""Enough for a node that was interrupted inside its write of a meta page to finish it."""


def check_pages(path: str) -> None:
    """`StoreError` if the meta pages of the data file ``path`` disagree. Call it before the environment is opened."""
    problem = find_problem(path) if KNOWN_LAYOUT else None
    if problem is not None:
        raise StoreError(f"{path} is damaged: {problem}")


def check_live_pages(path: str) -> None:
    """Raises `StoreError` if the meta pages disagree, in a file that a node may be writing. Transactions overwrite the
    pages during the check, so a problem counts only if none committed meanwhile. A node that writes has passed the
    check at startup.
    """
    before = meta_fingerprint(path)
    try:
        check_pages(path)
    except StoreError:
        time.sleep(_WRITE_S)
        if meta_fingerprint(path) == before:  # nobody has written meanwhile, so the check has seen a steady file
            raise


def meta_fingerprint(path: str) -> bytes:
    """The beginning of the data file. It covers both meta pages, so every transaction changes it."""
    with open(path, "rb") as file:
        return os.pread(file.fileno(), _PAGE_BYTES[1] + META.size, 0)


def find_problem(path: str) -> str | None:
    """A sentence on what is wrong with the meta pages, or None."""
    with open(path, "rb") as file:
        start = os.pread(file.fileno(), META.size, 0)
        if len(start) < META.size:
            return "it is cut off inside its first page"
        page_bytes = MetaPage.at(start).page_bytes
        if not _PAGE_BYTES[0] <= page_bytes <= _PAGE_BYTES[1] or page_bytes & (page_bytes - 1):
            return f"its page size reads {page_bytes}"
        return find_disagreement(file.fileno(), page_bytes, os.pread(file.fileno(), 2 * page_bytes, 0))


def find_disagreement(descriptor: int, page_bytes: int, head: bytes) -> str | None:
    """A sentence on what is wrong with ``head``, the two meta pages as they were read from the file ``descriptor``, or
    None.
    """
    if not KNOWN_LAYOUT:
        return None
    if len(head) < page_bytes + META.size:
        return "it is cut off before its second page"
    transactions = []
    for number in (0, 1):
        meta = MetaPage.at(head, number * page_bytes)
        if (meta.number, meta.flags, meta.magic, meta.version) != (number, IS_META, _MAGIC, _VERSION):
            return f"meta page {number} is invalid"
        newest, transaction = _newest_freed(descriptor, page_bytes, meta.free_root), meta.transaction
        # This is check 2. The first transaction has freed no page.
        if newest != (transaction if transaction > 1 else None):
            return f"meta page {number} is of transaction {transaction}, but the tree that it names is not"
        transactions.append(transaction)
    even, odd = transactions
    # This is check 1. With a wrong number, LMDB might open the older tree.
    if even % 2 or not odd % 2 or abs(even - odd) != 1:
        return f"its meta pages are of transactions {even} and {odd}, which do not follow each other"
    return None


def _newest_freed(descriptor: int, page_bytes: int, root: int) -> int | None:
    """The largest key in the tree of freed pages at page ``root``. None if it is empty, and -1 if it can't be read."""
    if root == NO_PAGE:
        return None
    number = root
    # It follows the last child of each page. The depth is bounded, because damaged pages could form a cycle.
    for _ in range(DEPTH_MAX):
        # The offset of such a page would overflow the system call's argument.
        if number > NO_PAGE // page_bytes // 2:
            return -1
        page = os.pread(descriptor, page_bytes, number * page_bytes)
        try:
            page_number, flags, lower, _ = HEADER.unpack_from(page)
            (offset,) = _OFFSET.unpack_from(page, lower - _OFFSET.size)
            low, high, key_bytes = NODE.unpack_from(page, offset)
            (key,) = NUMBER.unpack_from(page, offset + NODE.size)
        except struct.error:
            return -1
        if page_number != number or lower <= HEADER.size:
            return -1
        if flags == LEAF:
            return int(key) if key_bytes == 8 else -1
        if flags != BRANCH:
            return -1
        number = low | high << 32
    return -1
