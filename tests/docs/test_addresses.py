"""Each address in the manual that a program prints, or an alert cites, leads somewhere, also the previous release's."""

import subprocess

from releases import PREVIOUS
from support.manual import ROOT, anchors
from support.prerequisites import HISTORY, needs

ADDRESS = r"docs/[A-Za-z0-9/_-]+\.md(#[a-z0-9_-]+)?"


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
def test_the_addresses_of_the_previous_release_still_work() -> None:
    cited = addresses(PREVIOUS.commit)
    assert [address for address in sorted(cited) if not leads_somewhere(address)] == []


@needs(HISTORY)
def test_todays_addresses_work() -> None:
    cited = addresses()
    assert {"docs/operations.md#diverged-nodes", "docs/monitoring.md#event-loop-lag"} <= cited
    assert [address for address in sorted(cited) if not leads_somewhere(address)] == []
