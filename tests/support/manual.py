"""Reads the manual as the site shows it, with its generated parts."""

from pathlib import Path

from generators import expand

ROOT = Path(__file__).resolve().parents[2]


def site_page(name: str) -> str:
    page = ROOT / "docs" / name
    return expand(page.read_text(), page)
