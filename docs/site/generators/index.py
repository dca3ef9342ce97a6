"""The list of all pages, from the site's navigation and the pages' titles."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import yaml

from generators.markup import paragraphs

ROOT = Path(__file__).resolve().parents[3]
SETTINGS = ROOT / "docs" / "site" / "mkdocs.yml"

Entries = Sequence["str | Mapping[str, str | Entries]"]
"""A list of the navigation. An entry is a page, a page with a title, or a section with its entries."""


def index() -> str:
    _, _, navigation = SETTINGS.read_text().partition("\nnav:")  # the settings above it have tags of Python
    return paragraphs(_blocks(yaml.safe_load(navigation), level=2))


def _blocks(entries: Entries, level: int) -> Iterator[str]:
    yield "\n".join(f"- [{_title(page)}]({page})" for page in entries if isinstance(page, str))
    for section in (entry for entry in entries if not isinstance(entry, str)):
        for title, inner in section.items():
            if not isinstance(inner, str):  # only the README and the index itself have titles
                yield f"{'#' * level} {title}"
                yield from _blocks(inner, level + 1)


def _title(page: str) -> str:
    return (ROOT / page).read_text().partition("\n")[0].removeprefix("# ")
