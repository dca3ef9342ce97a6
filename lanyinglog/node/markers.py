"""The empty files that keep a node from starting, voting or leading: after a removal, a takeover or a divergence."""

from __future__ import annotations

from pathlib import Path

from lanyinglog.errors import StoreError
from lanyinglog.node.handshake import Removed
from lanyinglog.store.directory import sync_directory

REMOVED_FILE = "removed"
"""In the directory of a log. Without it, removed nodes that restart behind a partition could elect a leader."""
TAKEOVER_FILE = "takeover.unfinished"
"""In the data directory, while some logs may be in the new era and others in the old."""
FENCED_PREFIX = "fenced-by-"
"""In the directory of a log, followed by the name of the node that takes over (`fence`)."""
DIVERGED_PREFIX = "diverged-"
"""In the directory of a log, followed by the entry and the seq at which it differs from the majority (`divergence`)."""


def write_marker(file: Path) -> None:
    file.touch()
    sync_directory(str(file.parent))


def remove_marker(file: Path) -> None:
    file.unlink(missing_ok=True)
    sync_directory(str(file.parent))


def fenced_by(directory: Path) -> set[str]:
    return {file.name.removeprefix(FENCED_PREFIX) for file in directory.glob(f"{FENCED_PREFIX}*")}


def check_markers(data: Path, log: str) -> None:
    """Raises `Removed` or `StoreError` if the log must not run."""
    removed = data / log / REMOVED_FILE
    if removed.exists():
        raise Removed(f"{removed} says that this node was removed from the cluster")
    if (data / TAKEOVER_FILE).exists():
        error = StoreError(f"a takeover of {data} was interrupted")
        error.advice = "run lanyinglog takeover again"
        raise error
