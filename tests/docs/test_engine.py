"""docs/internals/raft.md is true and complete: its tests, planted defects, names and limits exist."""

from __future__ import annotations

import importlib
import re
import sys
from pathlib import Path

import pytest

from lanyinglog.raft import engine as engine_module
from lanyinglog.raft.engine_guard import Guard
from lanyinglog.raft.journal import Journal
from lanyinglog.raft.progress import WINDOW_APPENDS_MAX, WINDOW_BYTES_MAX
from lanyinglog.store.types import ENTRY_BYTES_MAX

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "jepsen-style"))
for file in (ROOT / "jepsen-style" / "simulator" / "defects").glob("[!_]*.py"):
    importlib.import_module(f"simulator.defects.{file.stem}")  # importing them registers the defects

from simulator.defects import DEFECTS  # noqa: E402

PAGE = (ROOT / "docs" / "internals/raft.md").read_text()
SOURCE = Path(engine_module.__file__).read_text()
CORRECTED = {int(part.split(".")[0]) for part in PAGE.split("\n### ")[1:]}
UNUSED = {int(number) for number in re.findall(r"^\| (\d+) \|", PAGE, re.M)}
AUDIT_NUMBERS = set(range(1, 28))
TESTS = {
    name
    for file in (ROOT / "tests" / "raft").glob("test_*.py")
    for name in re.findall(r"^def (test_audit_\d\d_\w+)", file.read_text(), re.M)
}


def _numbers(audit: str) -> set[int]:
    return {int(number) for number in re.findall(r"\d+", audit)}


def test_each_number_of_the_audit_is_corrected_or_not_used() -> None:
    assert CORRECTED | UNUSED == AUDIT_NUMBERS
    assert not CORRECTED & UNUSED


def test_exactly_the_corrections_are_tested_and_planted() -> None:
    planted = set[int]().union(*(_numbers(defect.audit) for defect in DEFECTS.values()))
    tested = {int(name.split("_")[2]) for name in TESTS}
    assert tested == CORRECTED
    assert planted == CORRECTED - {3}  # that one leaves no code to switch off


@pytest.mark.parametrize("owner", [Guard, Journal, engine_module.Engine], ids=lambda owner: owner.__name__)
def test_a_method_that_is_named_exists(owner: type) -> None:
    methods = set(re.findall(rf"`{owner.__name__}\.(\w+)", PAGE))
    assert methods
    assert not {method for method in methods if not hasattr(owner, method)}


def test_a_hook_that_is_named_is_used() -> None:
    rows = PAGE.split("## Driving the engine")[1].split("\n## ")[0].splitlines()
    hooks = {hook for row in rows if row.startswith("|") for hook in re.findall(r"`([^`]+)`", row.split("|")[3])}
    assert len(hooks) > 10
    names = {re.split(r"[=(]", hook)[0] for hook in hooks}
    assert not {name for name in names if name not in SOURCE}


def test_its_numbers_and_settings_are_those_of_the_code() -> None:
    assert f"PySyncObj](https://github.com/bakwc/PySyncObj) {engine_module.AUDITED_VERSION}," in PAGE
    text = " ".join(PAGE.split())
    assert f"at {WINDOW_APPENDS_MAX} appends and {WINDOW_BYTES_MAX >> 20} MiB" in text
    limits = f"is {engine_module.APPEND_BYTES_MAX >> 20} MiB, an entry has at most {ENTRY_BYTES_MAX >> 20} MiB"
    assert limits in text
    settings = re.findall(r"`(\w+=\w+)`", PAGE)
    assert settings and not [setting for setting in settings if setting not in SOURCE.replace("_NEVER_S", "1e15")]
