"""Reads the manual as the site shows it, with its generated parts."""

import re
from pathlib import Path

from generators import expand

ROOT = Path(__file__).resolve().parents[2]


def site_page(name: str) -> str:
    page = ROOT / "docs" / name
    return expand(page.read_text(), page)


def anchors(document: Path) -> set[str]:
    """The anchors of a page's headings, as GitHub makes them."""
    headings = re.findall(r"^#+ (.*)", re.sub(r"```.*?```", "", document.read_text(), flags=re.S), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def blocks(name: str, language: str = "python") -> list[str]:
    """The code in ``language`` on the page ``name``."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs" / name).read_text(), re.S)
