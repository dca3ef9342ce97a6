"""The place of an archive: named objects that are written whole, in a directory or in S3. All calls block."""

from __future__ import annotations

import errno
import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from lanyinglog.errors import StoreError
from lanyinglog.store.backup import PARTIAL
from lanyinglog.store.directory import make_directory, sync_directory
from lanyinglog.store.durability import sync_file


class ArchiveUnavailable(StoreError):
    """The archive's store can't be reached, or fails."""

    advice = "check the archive's address, and that its store runs and has space"
    has_progressed = False
    """Whether a part of the object has come, after which the next attempt goes on."""

    @property
    def is_full(self) -> bool:
        """Whether the message says that the store has no space. Services have no common code for this."""
        return re.search("(?i)quota|no space|storage ?full|insufficient", self.message) is not None


class ArchiveRefused(ArchiveUnavailable):
    """The store rejects the caller, so another attempt would not help."""

    advice = "check the archive's address, the credentials, and their rights"


class ObjectInfo(NamedTuple):
    name: str
    size: int
    modified_s: float


class ObjectStore(Protocol):
    """The interface of a store of named objects. Its methods raise `ArchiveUnavailable`. The name of a folder ends with
    a slash, except for the root's.
    """

    address: str

    def put(self, name: str, content: bytes) -> None: ...

    def get(self, name: str) -> bytes | None: ...

    def objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        """Yields the objects below ``folder`` whose names come after ``after``, in the order of their names."""

    def folders(self, folder: str) -> list[str]:
        """The names of the folders directly in ``folder``."""

    def delete(self, names: Sequence[str]) -> None:
        """Deletes the named objects, and ignores those that are gone already."""


class DirectoryStore:
    def __init__(self, root: Path) -> None:
        self._root = Path(os.path.abspath(root))
        self.address = str(self._root)

    @contextmanager
    def _explained(self, lasting: int | None = None) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            is_lasting = isinstance(error, PermissionError | NotADirectoryError | FileExistsError)
            message = f"{error.filename or self.address}: {error.strerror}"
            if is_lasting or error.errno == lasting:
                raise ArchiveRefused(message) from error
            raise ArchiveUnavailable(message) from error

    def put(self, name: str, content: bytes) -> None:
        path = self._root / name
        aside = path.with_name(secrets.token_hex(8) + PARTIAL)  # another archiver may write the same object
        with self._explained():
            make_directory(str(path.parent))
            try:
                with open(os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                    file.write(content)
                    file.flush()
                    sync_file(file.fileno())
                aside.replace(path)
            finally:
                aside.unlink(missing_ok=True)
            sync_directory(str(path.parent))

    def get(self, name: str) -> bytes | None:
        with self._explained(lasting=errno.EIO), suppress(FileNotFoundError):  # a bad sector
            return (self._root / name).read_bytes()
        return None

    def _children(self, folder: str) -> Iterator[os.DirEntry[str]]:
        with self._explained(), suppress(FileNotFoundError), os.scandir(self._root / folder) as children:
            yield from children

    def objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        names = []
        for child in self._children(folder):
            name = folder + child.name
            if child.is_dir(follow_symlinks=False):
                names.append(name + "/")
            elif name > after:
                names.append(name)
        for name in sorted(names):
            if name.endswith("/"):
                yield from self.objects(name, after)
                continue
            with self._explained(), suppress(FileNotFoundError):  # it was renamed or pruned meanwhile
                status = os.stat(os.path.join(self.address, name))
                yield ObjectInfo(name, status.st_size, status.st_mtime)

    def folders(self, folder: str) -> list[str]:
        return [f"{folder}{child.name}/" for child in self._children(folder) if child.is_dir()]

    def delete(self, names: Sequence[str]) -> None:
        with self._explained():
            for name in names:
                (self._root / name).unlink(missing_ok=True)
        folders: set[Path] = set()
        for name in names:
            folders.update(Path(name).parents[:-1])  # the last is the root
        for folder in sorted(folders, reverse=True):
            with suppress(OSError):  # it is not empty
                (self._root / folder).rmdir()
