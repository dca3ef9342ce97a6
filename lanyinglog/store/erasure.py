"""Overwrites what deleted values leave behind in a data file, in short steps between the node's writes.

LMDB deletes a value by unlinking it. Its bytes stay in three places, and one pass (`Eraser.steps`) clears them in turn:

1. *LMDB's page buffers.* It reuses them without clearing them, so any later write can carry old bytes back to the disk.
2. *Gaps in pages that are in use,* which have the deleted neighbours of a value, or the old content of such a buffer.
3. *Free pages,* last, because a write turns a page with a gap into a free one.

After a pass, the file has nothing that was deleted before it began. The exceptions are a key that LMDB has copied into
a branch page, where it separates two leaves, and up to 7 bytes at either end of a gap, which it copies with a page.

Invariants

1. No byte of a value changes, so readers and hot copies may run at any time.
2. A free page is overwritten only while no transaction runs, and only if the next one could have reused it: no reader
   and neither meta page needs it. A crash then leaves what a crash during that transaction could have left.
3. A power cut may damage the whole block that is being written. So a page that is in use is first synced to the file
   ``erasure``, and no transaction runs until it is synced in its place too. `recover` repeats the second write.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from enum import Enum, auto

import google_crc32c
import lmdb

from lanyinglog.errors import StoreError
from lanyinglog.store import layout
from lanyinglog.store.durability import sync_data, sync_file
from lanyinglog.store.pages import HEADER_BYTES, PageFile, UsedPage

STEP_READS_MAX = 512
"""The pages that one step reads."""
STEP_WRITES_MAX = 128
"""The pages that one step overwrites. A transaction may have to wait for that, and for two syncs."""
STEP_NUMBERS_MAX = 32_768
"""The entries of the free list that one step looks at."""

_APPENDED = (layout.ENTRIES, layout.RECORDS)
_TRIMMED_CHILDREN = 2
"""A trim changes the first child of a branch, and may take nodes from the second."""
_COPY_HEAD = struct.Struct("<II")  # the CRC32C of the body, and its length
_NUMBER = struct.Struct("<Q")


class ErasureNeed(Enum):
    """What a pass needs before its next step."""

    NOTHING = auto()
    TRANSACTION = auto()
    """Any transaction, because the older meta page still names pages to erase."""
    READER_END = auto()
    """The end of an old read transaction, such as that of a backup."""


ErasureSteps = Generator[ErasureNeed, None, None]


class Eraser:
    """Overwrites the remains of deleted values in ``env``, whose data file is the descriptor ``data``, in the directory
    with the descriptor ``folder``.

    ``alone()`` holds back transactions. ``overwrite(pages)`` writes them by their numbers, and syncs the file.
    """

    def __init__(
        self,
        env: lmdb.Environment,
        *,
        data: int,
        folder: int,
        alone: Callable[[], AbstractContextManager[object]],
        overwrite: Callable[[Sequence[tuple[int, bytes]]], None],
    ) -> None:
        self._env, self._data, self._folder = env, data, folder
        self._alone, self._overwrite = alone, overwrite
        self._buffers = 0
        self._memory = _Memory()

    def note_transaction(self, pages: int, *, is_plain: bool) -> None:
        """Records the most ``pages`` that a transaction can write, so that the next pass clears as many buffers. Call
        it before each transaction. One ``is_plain`` if it changes entries only by appending and trimming. After any
        other, the next pass looks at every page.
        """
        self._buffers = max(self._buffers, pages)
        if not is_plain:
            self.forget()

    def forget(self) -> None:
        """Makes the next pass look at every page."""
        self._memory = _Memory()

    def steps(self, applied: int) -> ErasureSteps:
        """Runs one pass of erasure step by step, in a log whose checkpoint is at ``applied`` or later. Each step
        blocks, and may run in another thread. Raises `StoreError`, `OSError`, `lmdb.Error`, and what ``overwrite``
        does.
        """
        memory = self._memory
        self._clear_buffers()
        with self._env.begin() as txn:
            databases = layout.databases_in(txn.get)
        for tree in (None, b"", *databases):
            yield from self._clear_gaps(tree, layout.index_key(memory.clean_before) if tree in _APPENDED else b"")
        self._clear_copies()
        yield from self._clear_free_pages(memory)
        if not memory.clean_before:
            yield from self._clear_end()
        memory.clean_before = applied

    @contextmanager
    def _pinned(self) -> Iterator[PageFile]:
        """Yields the data file as of its newest transaction. None of its pages is reused during the block."""
        with self._env.begin():
            with self._alone():
                file = PageFile(self._data)
            yield file

    # ------------------------------------------------------------------------------------------------------- buffers
    def _clear_buffers(self) -> None:
        """Fills all buffers with zeros, by transactions that are aborted. Each value takes one whole buffer.

        Deleting the values releases the leaves that they needed, which a few more values then take. That leaves the
        buffer of the root. The abort puts it elsewhere in LMDB's stack, so in the second round a value takes it.
        """
        zeros = bytes(self._env.stat()["psize"] - HEADER_BYTES)
        with self._alone():
            keys = [b"\xff" + number.to_bytes(3, "big") for number in range(self._buffers)]
            for _ in range(2):
                with suppress(lmdb.MapFullError), _aborted(self._env) as txn:
                    txn.cursor().putmulti(((key, zeros) for key in keys), append=True)
                    for key in reversed(keys):
                        txn.delete(key)
                    txn.cursor().putmulti(((key, zeros) for key in keys[: len(keys) // 100 + 4]), append=True)

    # ---------------------------------------------------------------------------------------------------------- gaps
    def _clear_gaps(self, tree: bytes | None, start: bytes) -> ErasureSteps:
        """Zeroes the gaps in the pages of the database ``tree`` from the key ``start`` on, and in its first pages. None
        is the free list, and the empty name the tree of databases. Both are small, and take one step each.
        """
        edge: int | None = _TRIMMED_CHILDREN
        while edge is not None:
            with self._pinned() as file:
                root = file.free_root if tree is None else file.root_of(tree) if tree else file.main_root
                found: list[UsedPage] = []
                pages, edge = file.walk(root, start, edge=edge), None
                for reads, (key, page) in enumerate(pages):
                    if tree and key and key > start and (reads >= STEP_READS_MAX or len(found) >= STEP_WRITES_MAX):
                        start, edge = key, 0
                        break
                    if page.has_remains:
                        found.append(page)
                for at in range(0, len(found), 2 * STEP_WRITES_MAX):  # a leaf's overflow pages exceed the limit
                    self._rewrite(found[at : at + 2 * STEP_WRITES_MAX])
            yield ErasureNeed.NOTHING

    def _rewrite(self, pages: Sequence[UsedPage]) -> None:
        cleaned = [(page.number, page.cleaned()) for page in pages]
        images = b"".join(_NUMBER.pack(number) + content for number, content in cleaned)
        with self._copies() as copies, self._alone():
            body = PageFile(self._data).meta + images
            record = _COPY_HEAD.pack(google_crc32c.value(body), len(body)) + body
            if os.pwrite(copies, record, 0) != len(record):
                raise StoreError(f"the disk has no space for the file {layout.ERASURE_FILE}")
            sync_data(copies)
            self._overwrite(cleaned)

    @contextmanager
    def _copies(self) -> Iterator[int]:
        copies = os.open(layout.ERASURE_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600, dir_fd=self._folder)
        try:
            if not os.fstat(copies).st_size:
                with suppress(OSError):  # some file systems can't sync a directory
                    sync_file(self._folder)
            yield copies
        finally:
            os.close(copies)

    def _clear_copies(self) -> None:
        """Zeroes the file ``erasure``, because the values in its copies of pages will be deleted one day. The file
        keeps its space, which a full disk would not return.
        """
        with self._copies() as copies:
            content = os.pread(copies, os.fstat(copies).st_size, 0)
            if used := len(content.rstrip(b"\0")):
                os.pwrite(copies, bytes(used), 0)
                sync_data(copies)

    # ---------------------------------------------------------------------------------------------------- free pages
    def _clear_free_pages(self, memory: _Memory) -> ErasureSteps:
        """Clears the pages that are free now, except those that LMDB reuses meanwhile, and so overwrites."""
        with self._pinned() as file:
            began, is_due, lists = file.transaction, bytearray(file.pages), {}
            for transaction, pages in _in_steps(file):
                if pages is None:
                    yield ErasureNeed.NOTHING
                    continue
                lists[transaction] = google_crc32c.value(pages.tobytes())
                if memory.clean_lists.get(transaction) != lists[transaction]:
                    for number in pages:
                        is_due[number] = True
        while self.reusable_before() <= began:
            self._env.reader_check()
            yield ErasureNeed.TRANSACTION if self._env.info()["last_txnid"] <= began else ErasureNeed.READER_END
        # A transaction may move free pages from one list to another. So this goes on until no list has one that is due.
        while True:
            transactions: list[int] = []
            with self._pinned() as file:
                before = self.reusable_before()
                is_due += bytes(file.pages - len(is_due))
                for transaction, pages in _in_steps(file):
                    if pages is None:
                        yield ErasureNeed.NOTHING
                    elif transaction < before and any(map(is_due.__getitem__, pages)):
                        transactions.append(transaction)
            if not transactions:
                break
            yield from self._clear_lists(transactions, is_due)
        memory.clean_lists = lists

    def _clear_lists(self, transactions: Sequence[int], is_due: bytearray) -> ErasureSteps:
        found: dict[int, list[int]] = {}  # transaction -> its pages that are not zero
        reads = writes = 0
        for transaction in transactions:
            with self._pinned() as file:
                due = [number for number in file.freed_by(transaction) if number < len(is_due) and is_due[number]]
            for number in reversed(due):
                reads += 1
                if _is_zero(file.read(number)):
                    is_due[number] = False
                else:
                    found.setdefault(transaction, []).append(number)
                    writes += 1
                if reads >= STEP_READS_MAX or writes >= 2 * STEP_WRITES_MAX:
                    self._zero_if_free(found, is_due)
                    found, reads, writes = {}, 0, 0
                    yield ErasureNeed.NOTHING
        self._zero_if_free(found, is_due)
        yield ErasureNeed.NOTHING

    def _zero_if_free(self, found: dict[int, list[int]], is_due: bytearray) -> None:
        with self._alone():
            file, before = PageFile(self._data), self.reusable_before()
            free = [
                number
                for transaction, pages in found.items()
                if transaction < before
                for number in set(pages).intersection(file.freed_by(transaction))
            ]
            self._zero(file, free)
        for number in free:
            is_due[number] = False

    def reusable_before(self) -> int:
        """The oldest transaction that a reader still uses, or else the newest one. LMDB reuses the pages that
        transactions before it have freed (``mdb_find_oldest``).
        """
        last: int = self._env.info()["last_txnid"]  # first, because a reader that begins later sees at least this one
        readers = (line.split()[-1] for line in self._env.readers().splitlines())
        return min([last, *(int(transaction) for transaction in readers if transaction.isdigit())])

    def _clear_end(self) -> ErasureSteps:
        """Clears what a transaction that never committed has written after the last page."""
        with self._pinned() as file:
            start, size = file.pages, file.page_bytes
        while content := file.read(start, STEP_WRITES_MAX):
            if not _is_zero(content):
                with self._alone():
                    file = PageFile(self._data)
                    self._zero(file, range(max(start, file.pages), start + len(content) // size))
            start += STEP_WRITES_MAX
            yield ErasureNeed.NOTHING

    def _zero(self, file: PageFile, numbers: Sequence[int]) -> None:
        if numbers:
            zeros = bytes(file.page_bytes)
            self._overwrite([(number, zeros) for number in sorted(numbers)])


class _Memory:
    """What earlier passes have cleared, so that the next need not read the whole file."""

    def __init__(self) -> None:
        self.clean_before = 0
        """The pages of entries and records before this index are clean, except the first ones."""
        self.clean_lists: dict[int, int] = {}
        """Transaction -> the CRC32C of its list of free pages, which are zero."""


@contextmanager
def _aborted(env: lmdb.Environment) -> Iterator[lmdb.Transaction[bytes]]:
    txn = env.begin(write=True)
    try:
        yield txn
    finally:
        txn.abort()


def _in_steps(file: PageFile) -> Iterator[tuple[int, memoryview | None]]:
    """Yields each transaction of the free list with its pages, and with None for pages where a step should end."""
    numbers = 0
    for transaction, pages in file.free_list():
        yield transaction, pages
        numbers += len(pages) + STEP_NUMBERS_MAX // STEP_READS_MAX
        if numbers >= STEP_NUMBERS_MAX:
            numbers = 0
            yield transaction, None


def _is_zero(content: bytes) -> bool:
    return content == bytes(len(content))


def recover(directory: str) -> None:
    """Repeats the page writes that a crash may have torn (invariant 3). Call it before LMDB opens the data file in
    ``directory``. The copies are obsolete if they are torn themselves, or if a transaction has followed.
    """
    path = os.path.join(directory, layout.ERASURE_FILE)
    try:
        with open(path, "rb") as copies:
            record = copies.read().ljust(_COPY_HEAD.size, b"\0")
    except FileNotFoundError:
        return
    crc, size = _COPY_HEAD.unpack_from(record)
    body = record[_COPY_HEAD.size : _COPY_HEAD.size + size]
    if not body or google_crc32c.value(body) != crc:
        return  # the copies are cleared or torn, so no write to the data file was under way
    with open(os.path.join(directory, layout.DATA_FILE), "r+b") as data:
        file = PageFile(data.fileno())
        if not body.startswith(file.meta):
            return  # a later transaction may have reused these pages, and the copies would destroy them
        for at in range(len(file.meta), len(body), _NUMBER.size + file.page_bytes):
            data.seek(_NUMBER.unpack_from(body, at)[0] * file.page_bytes)
            data.write(body[at + _NUMBER.size : at + _NUMBER.size + file.page_bytes])
        data.flush()
        sync_data(data.fileno())
