"""Creates data directories durably, and locks each for one process."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from lanyinglog.errors import StoreError
from lanyinglog.store import layout
from lanyinglog.store.durability import UNSUPPORTED, sync_file

_PID_BYTES = 12


def take_directory(path: str, *, shared: bool = False) -> int:
    """Locks ``path`` for this process until the returned descriptor is closed; `StoreError` if another holds it.

    ``shared`` is for readers. They write no file, and several may hold the lock at once.
    """
    name = os.path.join(path, layout.OWNER_FILE)
    owner = os.open(name, os.O_CLOEXEC | (os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT), 0o600)
    try:
        fcntl.flock(owner, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError as error:
        pid = os.pread(owner, _PID_BYTES, 0).decode("ascii", "replace").strip()
        os.close(owner)
        raise StoreError(f"{path} is in use; {layout.OWNER_FILE} names process {pid or 'unknown'}") from error
    except OSError as error:
        os.close(owner)
        raise StoreError(f"{name} can't be locked, which its file system has to support: {error.strerror}") from error
    if not shared:
        # The pid is only for the message above, and a full disk must not keep a node from serving reads.
        with suppress(OSError):
            os.pwrite(owner, b"%-*d\n" % (_PID_BYTES - 1, os.getpid()), 0)
    return owner


def make_directory(path: str) -> None:
    """Makes ``path`` and its missing parents. Each is synced into the directory above it."""
    missing = []
    path = path if os.path.isabs(path) else os.path.join(os.getcwd(), path)  # or its parents would end in ""
    while not os.path.isdir(path):
        missing.append(path)
        path = os.path.dirname(path)
    for directory in reversed(missing):
        os.makedirs(directory, mode=0o700, exist_ok=True)
        sync_directory(os.path.dirname(directory))


@contextmanager
def empty_directory(path: str) -> Iterator[None]:
    """Makes ``path`` an empty directory, whatever an earlier attempt left there, and locks it for the block.
    `StoreError` if another process holds it. Some network file systems can't guarantee the lock.
    """
    while True:
        make_directory(path)
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with suppress(OSError):
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise StoreError(f"another command is using {path}: wait for it") from None
            if not _is_at(path, descriptor):  # the other command has just ended, and renamed or removed it
                continue
            for child in os.scandir(path):
                shutil.rmtree(child) if child.is_dir(follow_symlinks=False) else os.unlink(child)
            yield
            return
        finally:
            os.close(descriptor)


def _is_at(path: str, descriptor: int) -> bool:
    try:
        return os.path.samestat(os.stat(path), os.fstat(descriptor))
    except FileNotFoundError:
        return False


def sync_directory(path: str) -> None:
    """Makes the names in ``path`` survive a power cut, if its file system can sync a directory."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    except OSError as error:
        if error.errno not in UNSUPPORTED and error.errno != errno.EBADF:  # some sync only what is open for writing
            raise
    finally:
        os.close(descriptor)
