"""Each address in the manual that a program prints, or an alert cites, leads somewhere, also that of an old release."""

import subprocess

import pytest
from releases import RELEASES
from support.manual import ROOT, anchors
from support.prerequisites import HISTORY, needs

ADDRESS = r"docs/[A-Za-z0-9/_-]+\.md(#[a-z0-9_-]+)?"
NEVER_PRINTED = {"docs/client.md", "docs/engine.md", "docs/http.md", "docs/javascript.md", "docs/mqtt-logins.md"}
"""Releases up to 0.3.0 name these pages, but only in docstrings, comments and a README."""


def addresses(*commit: str) -> set[str]:
    """Those in the package, with its alert rules, at ``commit`` or else in the working tree."""
    command = ["git", "grep", "-IhoE", ADDRESS, *commit, "--", "lanyinglog"]
    return set(subprocess.check_output(command, cwd=ROOT, text=True).split())


def leads_somewhere(address: str) -> bool:
    name, _, anchor = address.partition("#")
    page = ROOT / name
    if not page.exists():
        return False
    return not anchor or anchor in anchors(page)


@needs(HISTORY)
@pytest.mark.parametrize("release", RELEASES)
def test_the_addresses_of_a_release_still_work(release: str) -> None:
    cited = addresses(RELEASES[release].commit) - NEVER_PRINTED
    assert [address for address in sorted(cited) if not leads_somewhere(address)] == []


@needs(HISTORY)
def test_todays_addresses_work() -> None:
    cited = addresses()
    assert {"docs/operations.md#diverged-nodes", "docs/monitoring.md#event-loop-lag"} <= cited
    assert [address for address in sorted(cited) if not leads_somewhere(address)] == []
