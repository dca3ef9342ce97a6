"""The project's releases, as docs/upgrading.md lists them, and their files from the repository's history."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]


class Release(NamedTuple):
    name: str
    commit: str
    level: int

    @property
    def is_in_history(self) -> bool:
        """False in a shallow clone, and in a copy without git."""
        command = ["git", "-C", str(ROOT), "cat-file", "-e", f"{self.commit}^{{commit}}"]
        return bool(shutil.which("git")) and subprocess.run(command, capture_output=True, check=False).returncode == 0

    @property
    def is_todays_code(self) -> bool:
        """Whether its processes run the same code as those of the working tree."""
        command = ["git", "-C", str(ROOT), "diff", "--quiet", self.commit, "--", "lanyinglog/*.py"]
        return self.is_in_history and subprocess.run(command, check=False).returncode == 0

    def extract(self, directory: Path, *paths: str) -> Path:
        """Writes the release's ``paths`` into the new ``directory``, and returns that."""
        directory.mkdir()
        archive = subprocess.check_output(["git", "-C", str(ROOT), "archive", self.commit, *paths])
        subprocess.run(["tar", "-xC", directory], input=archive, check=True)
        return directory


_ROWS = re.findall(r"^\| (.+?) \| `([0-9a-f]{7,})` \| (\d+) \|", (ROOT / "docs/upgrading.md").read_text(), re.MULTILINE)
RELEASES = {name: Release(name, commit, int(level)) for name, commit, level in _ROWS}
"""Oldest first."""
PREVIOUS = list(RELEASES.values())[-1]


def newest_with_other_code() -> Release:
    """Right after a release, an upgrade from `PREVIOUS` would change nothing."""
    return next(one for one in reversed(RELEASES.values()) if not one.is_todays_code)
