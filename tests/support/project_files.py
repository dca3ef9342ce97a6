"""The project's own files. Git is not asked: a source archive has none, and may lie inside another repository."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

FOLDERS = (".ci", ".github", "benchmarks", "docs", "jepsen-style", "lanyinglog", "tests")
FILES = (
    ".dockerignore",
    ".gitattributes",
    ".gitignore",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Dockerfile",
    "LICENSE",
    "README.md",
    "README.zh-CN.md",
    "SECURITY.md",
    "compose.yaml",
    "constraints.txt",
    "pyproject.toml",
)
"""All else at the top belongs to the user, such as a virtual environment or a program from the README."""


def project_files(root: Path) -> list[Path]:
    from pathspec import GitIgnoreSpec  # the runner imports this module before its environment exists

    ignored = GitIgnoreSpec.from_lines((root / ".gitignore").read_text().splitlines())

    def walk(path: Path) -> Iterator[Path]:
        name = path.relative_to(root).as_posix()
        if path.is_file() and not ignored.match_file(name):
            yield path
        elif path.is_dir() and not ignored.match_file(f"{name}/"):
            for child in sorted(path.iterdir()):
                yield from walk(child)

    return [file for name in (*FILES, *FOLDERS) for file in walk(root / name)]
