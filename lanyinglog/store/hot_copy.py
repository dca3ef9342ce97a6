"""Streams a consistent copy of a log's files while its node keeps writing.

The result is what the node would find after a power cut at one moment. That relies on three steps, in this order:

1. The `wal` is loaded. If a transaction flushes its entries before step 3, they are in the data file.
2. A read transaction begins. Until it ends, LMDB overwrites no page of its tree or of a later one.
3. The two meta pages are read and kept. They point to such trees, so all other pages can be read at any pace.

LMDB's own ``mdb_env_copy`` is unsuitable. It holds the writer's mutex while it writes the meta pages to its target, so
a slow target stalls the node. It can't be paused or cancelled either.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator

import lmdb

from lanyinglog.store import layout
from lanyinglog.store.meta_pages import find_disagreement

PART_BYTES = 512 << 10
"""The most bytes of a part. It fits into a frame, and takes an event loop well under a millisecond to send."""

Part = tuple[str, bytes]
"""The name of a file, and its next bytes."""

_HEAD_READS_MAX = 20
_HEAD_PAUSE_S = 0.01


def parts(wal: bytes | None, data: int, env: lmdb.Environment, check: Callable[[], None]) -> Iterator[Part]:
    """Reads the meta pages (step 3), and yields all parts of the copy: the WAL, and then the data file.

    ``wal`` is from step 1, and ``data`` a descriptor of the data file of ``env``. ``check`` is called after each read,
    and raises if the pages may have been overwritten. Raises `OSError`.
    """
    page_bytes: int = env.stat()["psize"]
    head = _meta_pages(data, page_bytes)
    # Measured after the meta pages were read, so it covers their trees. LMDB may not have written the last pages.
    size = min((env.info()["last_pgno"] + 1) * page_bytes, os.fstat(data).st_size)
    check()
    for at in range(0, len(wal or b""), PART_BYTES):
        yield layout.WAL_FILE, (wal or b"")[at : at + PART_BYTES]
    yield layout.DATA_FILE, head
    at = len(head)
    while at < size and (part := os.pread(data, min(PART_BYTES, size - at), at)):
        check()
        yield layout.DATA_FILE, part
        at += len(part)


def _meta_pages(data: int, page_bytes: int) -> bytes:
    """Reads the meta pages, and retries if the read was torn by a concurrent write. Pages that still disagree after
    that are damaged, which the verification of the copy reports.
    """
    for _ in range(_HEAD_READS_MAX):
        head = os.pread(data, 2 * page_bytes, 0)
        if head == os.pread(data, 2 * page_bytes, 0) and find_disagreement(data, page_bytes, head) is None:
            break
        time.sleep(_HEAD_PAUSE_S)
    return head
