"""All that the previous release offered is still there, unless the changelog has a step (README.md in this folder)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from compatibility import differences, interfaces
from compatibility.facts import RELEASES, Facts, broken, from_text, record, recorded_in, shape
from support.prerequisites import needs

KINDS = "python error command variable setting limit frame output route metric event"


@pytest.fixture(scope="module")
def today() -> Facts:
    command = [sys.executable, str(Path(__file__).parent), "surface"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"the tour that ran on the previous release breaks off:\n{done.stderr}"
    return from_text(done.stdout)


def recorded(*, javascript: bool) -> Facts:
    facts = recorded_in("surface.txt")
    return {name: value for name, value in facts.items() if name.startswith("javascript ") is javascript}


def assert_kept(facts: Facts, today: Facts) -> None:
    lost = differences.unexplained(differences.between(facts, today), differences.allowed())
    assert not lost, "\n".join([differences.ADVICE, *lost])


def test_the_surface_of_the_previous_release_is_kept(today: Facts) -> None:
    assert_kept(recorded(javascript=False), today)


def test_there_is_one_record_and_it_has_each_kind_of_fact() -> None:
    assert set(RELEASES.glob("*/*.txt")) == {record() / "surface.txt", record() / "interfaces.txt"}
    assert {name.split()[0] for name in recorded_in("surface.txt")} == {*KINDS.split(), "javascript"}


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_the_names_of_the_javascript_client_are_kept(today: Facts) -> None:
    facts = recorded(javascript=True)
    assert "javascript Client.publish" in facts
    assert_kept(facts, today)


@needs("Java", "Node.js")
def test_each_allowed_difference_is_real(today: Facts) -> None:
    found = differences.between(recorded_in("surface.txt"), today)
    found += differences.between(recorded_in("interfaces.txt"), interfaces.to_record())
    assert differences.unused(found, differences.allowed()) == []


def test_each_allowed_difference_names_a_step_in_the_changelog() -> None:
    changelog = differences.CHANGELOG.read_text()
    assert differences.without_step(differences.allowed(), changelog=changelog, release=record().name) == []


CHANGELOG = """
## Unreleased

The option `prose` is removed.

| what changes | who is affected | step |
|---|---|---|
| `linger` is 5 ms. | Publishers are affected. | Pass `linger=0`. |
| `credit` is 5 jobs. | Workers are affected. | |
| `hold` is on. | Groups are affected. | Pass `hold=False`. |
| `hold` needs a right. | Users are affected. | Give it. |

## 1.0.0

| what changes | who is affected | step |
|---|---|---|
| `cancel` is removed. | Callers are affected. | Call `cancel_delayed`. |
"""


@pytest.mark.parametrize(
    ("words", "is_step"),
    [
        pytest.param("`linger` is", True, id="a row"),
        pytest.param("`prose`", False, id="outside the table"),
        pytest.param("Publishers", False, id="in another column"),
        pytest.param("`credit`", False, id="a row without a step"),
        pytest.param("`hold`", False, id="two rows"),
        pytest.param("`cancel`", False, id="a step to the recorded release"),
    ],
)
def test_a_step_is_one_complete_row_since_the_recorded_release(words: str, is_step: bool) -> None:
    lacking = differences.without_step({words: []}, changelog=CHANGELOG, release="1.0.0")
    assert (not lacking) == is_step


def test_a_pattern_allows_only_the_differences_that_it_matches_whole() -> None:
    found = differences.between({"f(a) default": "1", "g(a) default": "1", "rows[].a": ""}, {"f(a) default": "2"})
    steps = {"a step": ["*(a) default was 1, and is 2", "rows[].a is gone", "g(a)"]}
    assert differences.unexplained(found, steps) == ["g(a) default is gone"]
    assert differences.unused(found, steps) == ["g(a)"]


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
