"""The differences from the recorded surface that are allowed, each by an upgrade step in the changelog.

A difference is a line such as ``python Client.cancel is gone``. ``differences.toml`` lists patterns of such lines under
the words by which the changelog's table of steps names the change.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable
from pathlib import Path

from compatibility.facts import Facts, broken

FILE = Path(__file__).with_name("differences.toml")
CHANGELOG = Path(__file__).resolve().parents[2] / "CHANGELOG.md"
ADVICE = f"programs of the previous release break. Undo that, or add a step to the changelog, and these to {FILE.name}:"
_STEPS_TABLE = re.compile(r"^\| what changes \| who is affected \| step \|\n.*\n((?:\|.*\n)*)", re.MULTILINE)

Allowed = dict[str, list[str]]
"""The words of a step -> the patterns of the differences that it allows."""


def allowed() -> Allowed:
    return tomllib.loads(FILE.read_text())


def clear() -> None:
    """Leaves only the file's introduction, for a new record."""
    introduction, _, _ = FILE.read_text().partition("\n\n")
    FILE.write_text(introduction.rstrip() + "\n\n")


def between(recorded: Facts, today: Facts) -> list[str]:
    return [f"{name} {how}" for name, how in sorted(broken(recorded, today).items())]


def unexplained(found: Iterable[str], steps: Allowed) -> list[str]:
    """The differences that no step allows."""
    patterns = [pattern for listed in steps.values() for pattern in listed]
    return [line for line in found if not any(_matches(pattern, line) for pattern in patterns)]


def unused(found: list[str], steps: Allowed) -> list[str]:
    """The patterns that match no difference."""
    patterns = [pattern for listed in steps.values() for pattern in listed]
    return [pattern for pattern in patterns if not any(_matches(pattern, line) for line in found)]


def without_step(steps: Allowed, *, changelog: str, release: str) -> list[str]:
    """The words that do not name exactly one complete row in the changelog's tables of steps since ``release``."""
    newer, heading, _ = changelog.partition(f"\n## {release}\n")
    assert heading, f"the changelog lacks the release {release}"
    changes = []
    for row in "".join(_STEPS_TABLE.findall(newer)).splitlines():
        change, *others = (cell.strip() for cell in re.split(r"(?<!\\)\|", row)[1:-1])
        if len(others) == 2 and all(others):
            changes.append(change)
    return [words for words in steps if sum(words in change for change in changes) != 1]


def _matches(pattern: str, line: str) -> bool:
    """Only ``*`` is special, because the names of facts have brackets and question marks."""
    expression = ".*".join(map(re.escape, pattern.split("*")))
    return re.fullmatch(expression, line) is not None
