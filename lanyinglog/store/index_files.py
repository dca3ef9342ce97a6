"""The files of the topic index, in the directory ``index`` of a log.

They are derived from the log and have checksums, so nothing here is synced, and they may be deleted while the node is
stopped. Simulated clusters keep them in dictionaries.
"""

from __future__ import annotations

import os
import weakref
from contextlib import suppress
from typing import Protocol

INDEX_DIRECTORY = "index"


class IndexFile(Protocol):
    """An open file. It stays readable after it is removed, from any thread."""

    size: int

    def read(self, offset: int, size: int) -> bytes: ...


class IndexFiles(Protocol):
    """The interface of a directory of index files. `append` and `open` may raise `OSError`."""

    def names(self) -> list[str]: ...

    def append(self, name: str, data: bytes) -> None:
        """Appends to a file, which is created if need be."""

    def open(self, name: str) -> IndexFile: ...

    def remove(self, name: str) -> None:
        """Removes a file, if that is possible."""


class _OpenFile:
    """An `IndexFile` on disk. It is closed when its last reader drops it, so that nobody has to wait for readers."""

    def __init__(self, path: str) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        weakref.finalize(self, os.close, self._descriptor)
        self.size = os.fstat(self._descriptor).st_size

    def read(self, offset: int, size: int) -> bytes:
        return os.pread(self._descriptor, size, offset)


class IndexDirectory:
    """`IndexFiles` below a log's ``directory``. Nothing is created before the first `append`."""

    def __init__(self, directory: str) -> None:
        self._path = os.path.join(directory, INDEX_DIRECTORY)

    def names(self) -> list[str]:
        try:
            return sorted(os.listdir(self._path))
        except OSError:
            return []

    def append(self, name: str, data: bytes) -> None:
        with suppress(FileExistsError):
            os.mkdir(self._path, 0o700)
        with open(os.path.join(self._path, name), "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(data)

    def open(self, name: str) -> IndexFile:
        return _OpenFile(os.path.join(self._path, name))

    def remove(self, name: str) -> None:
        with suppress(OSError):
            os.unlink(os.path.join(self._path, name))
