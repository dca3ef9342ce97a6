"""With the feature level held, a cluster goes from the previous release to code of a higher level, and back whole."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from releases import PREVIOUS, ROOT

from acceptance.assertions import require
from acceptance.scale import Scale
from acceptance.upgrade.procedure import upgrade_and_roll_back


def run(scale: Scale) -> dict[str, object]:
    """Today's code has the level of the previous release, so a copy of it plays the next level."""
    level = PREVIOUS.level + 1
    with tempfile.TemporaryDirectory(prefix="lanyinglog-check-") as directory:
        _copy_with_level(Path(directory), level)
        return upgrade_and_roll_back(PREVIOUS, new=Path(directory), new_level=level)


def _copy_with_level(directory: Path, level: int) -> None:
    """Copies today's package into ``directory``, and makes it claim the feature level ``level``."""
    package = shutil.copytree(ROOT / "lanyinglog", directory / "lanyinglog")
    lines = {"machine/feature_level.py": "KNOWN = {}", "node/handshake.py": "PEER_VERSIONS = (LEVEL_FLOOR, {})"}
    for name, line in lines.items():
        text = (package / name).read_text()
        require(line.format(level - 1) in text, f"{name} has a level of its own: upgrade to today's code, not a copy")
        (package / name).write_text(text.replace(line.format(level - 1), line.format(level)))
