"""`RowSpool`: keeps a table's pages and the later changes to them in a temporary file, and merges both by key.

Pages arrive sorted by key, and changes in the order of the log. Changes gather in memory, and are written as a sorted
*run* whenever they reach `RUN_BYTES`. The merge holds one block of the pages and one block of each run.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain, groupby
from operator import attrgetter

import msgspec

from lanyinglog.errors import BadRequest, LanyingError, StorageFull
from lanyinglog.format.tables import Row

IN_MEMORY_BYTES_MAX = 4 << 20
"""A smaller spool needs no file."""
RUN_BYTES = 16 << 20
RUNS_MAX = 64
"""With `RUN_BYTES`, this limits the changes to 1 GiB, and the blocks in the merge to about 20 MiB."""
BLOCK_BYTES = 64 << 10
"""A block of a run ends with the row that reaches this size."""
ROW_OVERHEAD_BYTES = 400
HEADER_OVERHEAD_BYTES = 150
"""About what the objects of a row and of a header take in memory, beside their content."""
USE_PAGE = "read with page(), which streams the rows, each page as of its own seq"

_Block = tuple[int, int]
"""The position and size of a list of rows in the file."""
_ENCODER, _DECODER = msgspec.msgpack.Encoder(), msgspec.msgpack.Decoder(list[Row])
_KEY = attrgetter("key")


def naming_page(error: LanyingError) -> LanyingError:
    """Returns ``error``, which says why rows can't be read at one seq, with the advice to read them by pages."""
    error.message = f"the rows can't be read as of one seq, because {error.message}: {USE_PAGE}"
    error.args, error.advice = (error.message,), USE_PAGE
    return error


class RowSpool:
    """The rows of a read of several pages. Add all pages and changes, and then iterate over it once.

    Adding raises `StorageFull` if the file can't be written, and `BadRequest` beyond `RUNS_MAX`.
    """

    def __init__(self) -> None:
        from tempfile import SpooledTemporaryFile  # most programs never get here, and start faster without it

        self._file = SpooledTemporaryFile(IN_MEMORY_BYTES_MAX)  # noqa: SIM115 - `close` closes it
        self._pages: list[_Block] = []
        self._runs: list[list[_Block]] = []
        self._changes: dict[str, Row] = {}
        self._changes_bytes = 0

    def close(self) -> None:
        with suppress(OSError):  # closing retries a write that has failed, and nobody will read it
            self._file.close()

    def add_page(self, rows: Sequence[Row]) -> None:
        """Adds rows that are sorted by key, and follow those of all earlier pages."""
        if rows:
            self._pages.append(self._write(rows))

    def add_changes(self, changes: Iterable[Row]) -> None:
        """Adds puts and deletes, oldest first. Each replaces the row of its key."""
        for change in changes:
            replaced = self._changes.get(change.key)
            if replaced is not None:
                self._changes_bytes -= _size_of(replaced)
            self._changes[change.key] = change
            self._changes_bytes += _size_of(change)
            if self._changes_bytes >= RUN_BYTES:
                self._write_run()

    def _write_run(self) -> None:
        if len(self._runs) == RUNS_MAX:
            raise naming_page(BadRequest(f"more than {RUNS_MAX * RUN_BYTES >> 20:,} MiB changed during the read"))
        blocks: list[_Block] = []
        rows: list[Row] = []
        size = 0
        for change in sorted(self._changes.values(), key=_KEY):
            if size >= BLOCK_BYTES:
                blocks.append(self._write(rows))
                rows, size = [], 0
            rows.append(change)
            size += _size_of(change)
        self._runs.append([*blocks, self._write(rows)])
        self._changes, self._changes_bytes = {}, 0

    def _write(self, rows: Sequence[Row]) -> _Block:
        try:
            block = self._file.tell(), self._file.write(_ENCODER.encode(rows))
            self._file.flush()
        except OSError as error:
            raise naming_page(StorageFull(f"this process can't write a temporary file ({error})")) from error
        return block

    def _read(self, block: _Block) -> list[Row]:
        position, size = block
        self._file.seek(position)
        return _DECODER.decode(self._file.read(size))

    def __iter__(self) -> Iterator[Row]:
        """Yields the rows with the changes applied, sorted by key, and then closes the spool."""
        with closing(self):
            yield from self._merged()

    def _merged(self) -> Iterator[Row]:
        changes = self._newest_changes()
        change = next(changes, None)
        for row in chain.from_iterable(map(self._read, self._pages)):
            is_replaced = False
            while change is not None and change.key <= row.key:
                is_replaced = change.key == row.key
                if not change.deleted:
                    yield change
                change = next(changes, None)
            if not is_replaced:
                yield row
        while change is not None:
            if not change.deleted:
                yield change
            change = next(changes, None)

    def _newest_changes(self) -> Iterator[Row]:
        """Yields the last change of each key, sorted by key. Text sorts as its UTF-8 does."""
        unwritten = sorted(self._changes.values(), key=_KEY)
        if not self._runs:
            yield from unwritten
            return
        runs = [chain.from_iterable(map(self._read, run)) for run in reversed(self._runs)]
        # Among equal keys, `merge` keeps the order of its arguments, so the newest change comes first.
        for _, changes in groupby(heapq.merge(unwritten, *runs, key=_KEY), _KEY):
            yield next(changes)


def _size_of(row: Row) -> int:
    size = ROW_OVERHEAD_BYTES + len(row.key) + len(row.value)
    if row.headers:
        size += sum(HEADER_OVERHEAD_BYTES + len(name) + len(value) for name, value in row.headers.items())
    return size
