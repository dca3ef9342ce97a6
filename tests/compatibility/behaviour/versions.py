"""The code of a release, a revision or the checkout. All run on this interpreter and its libraries."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from releases import RELEASES, ROOT, Release


class SetupError(Exception):
    """The comparison can't begin."""


@dataclass(frozen=True, slots=True)
class Version:
    name: str
    root: Path
    """The directory that has its package."""

    def environment(self) -> dict[str, str]:
        """The variables of a process that imports this version, and has none of the caller's settings."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("LANYINGLOG_", "PYTHON"))}
        return {**kept, "PYTHONPATH": f"{self.root}{os.pathsep}{ROOT / 'tests'}", "LANYINGLOG_NO_VENV": "1"}


def checked_out(name: str | None, directory: Path) -> Version:
    """Extracts the release or revision ``name`` into the new ``directory``. None is the checkout, with its edits."""
    if name is None:
        return Version("the checkout", ROOT)
    release = RELEASES.get(name, Release(name, commit=name, level=0))
    if not release.is_in_history:
        raise SetupError(f"{name} is not in the repository's history; a shallow clone needs git fetch --unshallow")
    return Version(name, release.extract(directory, "lanyinglog"))
