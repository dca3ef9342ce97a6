"""Tells whether a process holds the lock on a data directory's pid file, which `processes.claim` takes."""

from __future__ import annotations

import os
from pathlib import Path

from lanyinglog.platforms import IS_POSIX

if IS_POSIX:
    import fcntl

PID_FILE = "node.pid"


def is_claimed(data: Path) -> bool:
    """Whether a process, of whatever pid, runs a node on ``data``."""
    try:
        descriptor = os.open(data / PID_FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        # A shared lock, so that two concurrent checks do not mistake each other for a node.
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False
