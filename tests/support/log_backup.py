"""Backs up one log's directory without the command, for the tests of the store."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from lanyinglog.store import backup
from lanyinglog.store.backup import Content, FinishTrim, Manifest, Write


def back_up(
    source: Path, target: Path, *, committed: int, made: str, content: Content, trim: FinishTrim | None = None
) -> Manifest:
    def copy(write: Write) -> int:
        backup.copy_directory(source, write)
        return committed

    return back_up_from(copy, target, source=str(source), made=made, content=content, trim=trim)


def back_up_from(
    copy: Callable[[Write], int],
    target: Path,
    *,
    source: str,
    made: str,
    content: Content,
    trim: FinishTrim | None = None,
) -> Manifest:
    """``copy`` writes the parts of a hot copy, and returns an index that is known to be committed."""
    with backup.made_whole(target) as aside:
        with backup.files_in(aside) as write:
            committed = copy(write)
        return backup.finish(aside, committed, source=source, made=made, content=content, trim=trim)
