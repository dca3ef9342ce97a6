"""Writes settings, keys and scripts. They are UTF-8 with LF also on Windows, because they are copied to servers."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

from lanyinglog.platforms import IS_POSIX


def write_text(file: Path, text: str) -> None:
    file.write_bytes(text.encode())


def write_private(file: Path, text: str) -> None:
    """Creates ``file``, readable only by its owner. On Windows it inherits the access list of its directory."""
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as out:
        if not stat.S_ISREG(os.fstat(out.fileno()).st_mode):  # Windows takes nul.pem for NUL, and would drop the key
            raise OSError(errno.EINVAL, "it is the name of a device", str(file))
        out.write(text.encode())


def sync_file(descriptor: int) -> None:
    """Makes a file durable that is open for writing."""
    if IS_POSIX:
        from lanyinglog.store import durability

        durability.sync_file(descriptor)
    else:
        os.fsync(descriptor)


def sync_directory(path: str) -> None:
    """Makes the names in ``path`` durable. Python can't open a directory on Windows."""
    if IS_POSIX:
        from lanyinglog.store import directory

        directory.sync_directory(path)
