"""The Java and JavaScript clients still have all that they had in the previous release (README.md in this folder)."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from compatibility import differences, interfaces
from compatibility.facts import recorded_in
from support.prerequisites import needs

MARKS = {"java": [needs("Java")], "javascript": [needs("Node.js")], "typescript": []}
CLIENT_JAVA, TYPES = "java/src/main/java/lanyinglog/Client.java", "web/sdk/dist/client.d.ts"


def lost(language: str, package: Path) -> list[str]:
    facts = {name: value for name, value in recorded_in("interfaces.txt").items() if name.startswith(f"{language} ")}
    assert facts
    found = differences.between(facts, getattr(interfaces, language)(package))
    return differences.unexplained(found, differences.allowed())


@pytest.mark.parametrize("language", [pytest.param(name, marks=marks) for name, marks in MARKS.items()])
def test_the_interface_of_a_client_is_kept(language: str) -> None:
    found = lost(language, interfaces.PACKAGE)
    assert not found, "\n".join([differences.ADVICE, *found])


def test_the_hooks_and_the_stores_have_facts_too() -> None:
    facts = interfaces.typescript()
    assert "typescript lanyinglog/react useRoom(1): string" in facts
    assert "typescript lanyinglog/stores RoomSnapshot.send(): boolean" in facts


CHANGES = {
    "a method is hidden": ("java", CLIENT_JAVA, "public Table table(", "Table table(", "java Client.table(String) is"),
    "the mini build lacks an export": ("javascript", "web/sdk/dist/mini.js", " as connect", " as open", "connect is"),
    "WeChat lacks an export": ("javascript", "web/lanyinglog-mini.js", ",connect:()", ",open:()", "connect is gone"),
    "an option is removed": ("typescript", TYPES, "ifLastSeq?: number;", "", "PublishOptions.ifLastSeq"),
    "an option is required": ("typescript", TYPES, "ifLastSeq?", "ifLastSeq", "ifLastSeq is optional is gone"),
    "an argument is required": ("typescript", TYPES, "options?: ConnectOptions", "options: ConnectOptions", "with 1"),
    "an alternative is removed": ("typescript", TYPES, "servers?: string | ", "servers?: ", "connect(1): string is"),
    "an option is added": ("typescript", TYPES, "ifLastSeq?: number;", "ifLastSeq?: number; more?: string;", None),
    "an argument is added": ("typescript", TYPES, "?: ConnectOptions)", "?: ConnectOptions, more?: string)", None),
}


@pytest.mark.parametrize(
    ("language", "file", "old", "new", "complaint"),
    [pytest.param(*change, id=name, marks=MARKS[change[0]]) for name, change in CHANGES.items()],
)
def test_a_removal_is_noticed_and_an_addition_is_allowed(tmp_path, language, file, old, new, complaint) -> None:
    for folder in ("java/src/main", "web"):
        shutil.copytree(interfaces.PACKAGE / folder, tmp_path / folder, ignore=shutil.ignore_patterns("node_modules"))
    text = (tmp_path / file).read_text()
    assert old in text
    (tmp_path / file).write_text(text.replace(old, new))
    found = lost(language, tmp_path)
    assert any(complaint in line for line in found) if complaint else not found, found
