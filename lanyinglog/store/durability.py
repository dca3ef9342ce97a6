"""Syncs files so that they survive a power cut, with the call that each operating system needs.

On macOS, ``fsync`` and ``O_DSYNC`` only hand the data to the drive, which may keep it in a volatile cache. Durability
there needs ``F_FULLFSYNC`` (fsync(2), fcntl(2)).
"""

from __future__ import annotations

import errno
import fcntl
import os

UNSUPPORTED = frozenset({errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.ENODEV})
"""The error numbers for an unsupported call. None of these reports a failed write."""


def sync_file(descriptor: int) -> None:
    """Makes the file's content and metadata durable. Raises `OSError`."""
    if not flush_drive(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Makes the file's content durable. Unlike `sync_file`, it may skip metadata that reading does not need."""
    if not flush_drive(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def flush_drive(descriptor: int) -> bool:
    """Syncs the file and flushes its drive's cache, on systems where an ordinary sync does not. False, and nothing has
    happened, on other systems and on file systems that can't."""
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise  # an fsync after a failed flush could succeed although data is lost
        return False
    return True
