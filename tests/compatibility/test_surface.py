"""Everything that an earlier release offered is still there (README.md in this folder)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from compatibility.facts import RELEASES, Facts, broken, from_text, recorded_in, shape

CONTRADICTIONS = {
    "command lanyinglog subscribe --from default": "`--until` without `--from`",
}
"""Facts of one release that a later one contradicts -> the words by which the page on upgrading tells of it."""
KINDS = "python error command variable setting limit frame output route metric event"
NAMES = sorted(path.name for path in RELEASES.iterdir())


@pytest.fixture(scope="module")
def today() -> Facts:
    command = [sys.executable, str(Path(__file__).parent), "surface"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"the tour that ran on every release breaks off:\n{done.stderr}"
    return from_text(done.stdout)


def recorded(release: str, *, javascript: bool) -> Facts:
    facts = from_text((RELEASES / release / "surface.txt").read_text())
    return {name: value for name, value in facts.items() if name.startswith("javascript ") is javascript}


def assert_kept(facts: Facts, today: Facts) -> None:
    lost = [f"{name} {how}" for name, how in sorted(broken(facts, today).items()) if name not in CONTRADICTIONS]
    assert not lost, "\n".join(["programs that were written for this release break:", *lost])


@pytest.mark.parametrize("release", NAMES)
def test_the_surface_of_a_release_is_kept(release: str, today: Facts) -> None:
    facts = recorded(release, javascript=False)
    assert facts
    assert_kept(facts, today)


def test_the_records_have_each_kind_of_fact() -> None:
    assert {name.split()[0] for name in recorded_in("surface.txt")} == {*KINDS.split(), "javascript"}


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_the_names_of_the_javascript_client_are_kept(today: Facts) -> None:
    facts = {name: value for release in NAMES for name, value in recorded(release, javascript=True).items()}
    assert "javascript Client.publish" in facts
    assert_kept(facts, today)


def test_each_contradiction_is_real_and_users_are_told_of_it(today: Facts) -> None:
    docs = RELEASES.parents[2] / "docs"
    steps = (docs / "upgrading.md").read_text() + (docs / "older-releases.md").read_text()
    lost = {name for release in NAMES for name in broken(recorded(release, javascript=False), today)}
    for name, words in CONTRADICTIONS.items():
        assert name in lost
        assert words in steps


@pytest.mark.parametrize(
    ("later", "lost"),
    [
        pytest.param({"seq": 2.5, "peers": {"n3": {"lag": 1}}, "why": "text", "more": 1}, [], id="added"),
        pytest.param({"seq": None, "peers": {"n2": {"lag": None}}, "why": None}, [], id="null"),
        pytest.param({"seq": "1", "peers": {"n2": {"lag": 0}}, "why": None}, ["row.seq"], id="another type"),
        pytest.param({"seq": 1, "peers": {"n2": {"behind": 0}}}, ["row.peers.*.lag", "row.why"], id="renamed"),
    ],
)
def test_only_a_missing_key_or_another_type_is_a_break(later: object, lost: list[str]) -> None:
    earlier = {"seq": 1, "peers": {"n2": {"lag": 0}}, "why": None}
    assert sorted(broken(shape("row", earlier), shape("row", later))) == lost


@pytest.mark.parametrize(
    ("later", "is_kept"),
    [("called with 1 arguments", True), ("called with 3 arguments", False), ("awaited with 1 arguments", False)],
)
def test_a_required_argument_may_become_optional(later: str, is_kept: bool) -> None:
    assert (not broken({"f": "called with 2 arguments"}, {"f": later})) == is_kept
