"""Only a rule that a planted defect names catches it, and a crash of its own patch never does."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from simulator import cli, self_check
from simulator.defects import BROKEN_PATCH, DEFECTS, Crash, Defect, MakeChanges
from simulator.history import Violation
from simulator.self_check import DefectSearch
from suite import cli as suite_cli
from suite import defects as suite_defects
from suite.checkers.findings import ANOMALIES

from lanyinglog.log.loop import Loop

NAME = "acknowledges_appended"
ARGUMENTS = ["--defect", NAME, "--from-seed", "0", "--seeds", "2"]


def failing_assertion(*arguments: Any, **named: Any) -> None:
    raise AssertionError("of the patch")


BROKEN_PATCHES: dict[str, MakeChanges] = {
    "outdated signature": lambda: [(Loop, "step", lambda self: None)],
    "outdated call": lambda: [(Loop, "step", lambda self, *_, **__: self.written())],
    "renamed attribute": lambda: [(Loop, "step", lambda self, *_, **__: self.renamed)],
    "renamed target": lambda: [(Loop, "renamed", None)],
    "renamed original": lambda: [(Loop, "step", Loop.renamed)],
    "own assertion": lambda: [(Loop, "step", failing_assertion)],
}


@pytest.mark.parametrize("mistake", BROKEN_PATCHES)
def test_a_broken_patch_fails_even_if_its_defect_names_that_crash(
    mistake: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = replace(DEFECTS[NAME], changes=BROKEN_PATCHES[mistake], caught_by=[Crash("Error")])
    monkeypatch.setitem(DEFECTS, NAME, broken)
    search = self_check.search_defect(NAME, first=0, count=2)
    assert (search.found_by, search.seeds) == (None, 1)
    assert "its patch is broken" in search.verdict()
    assert self_check.report_searches(0, [search]) == 1
    assert cli.main(ARGUMENTS) == 2


class Product:
    member: Any = None


async def outdated_coroutine(self: Any) -> Any:
    return self.renamed


def outdated_generator(self: Any) -> Iterator[Any]:
    yield self.renamed


@pytest.mark.parametrize(
    ("patch", "use"),
    [
        pytest.param(lambda: None, lambda: Product().member(), id="method"),
        pytest.param(classmethod(lambda: None), lambda: Product.member(), id="class method"),
        pytest.param(property(lambda self: self.renamed), lambda: Product().member, id="property"),
        pytest.param({"verb": lambda: None}, lambda: Product.member["verb"](1), id="dispatch table"),
        pytest.param(outdated_coroutine, lambda: trio.run(Product().member), id="coroutine"),
        pytest.param(outdated_generator, lambda: list(Product().member()), id="generator"),
    ],
)
def test_a_crash_that_the_product_survives_overrides_a_named_rule(patch: object, use: Callable[[], object]) -> None:
    defect = Defect("broken", "", "", ["P9 liveness"], lambda: [(Product, "member", patch)])
    with pytest.raises(Violation) as raised, defect.plant():
        with suppress(AttributeError, TypeError):
            use()
        raise Violation("P9 liveness", "a request got no reply")
    assert raised.value.rule == BROKEN_PATCH
    assert Product.member is None


def test_another_rule_is_no_catch(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setitem(DEFECTS, NAME, replace(DEFECTS[NAME], caught_by=["election safety"]))
    assert cli.main(ARGUMENTS) == 2
    assert "not caught in 2 seeds\n  seed 0 violates 'P1 durable'" in capsys.readouterr().out


def test_only_the_named_crash_is_a_catch() -> None:
    defect = replace(DEFECTS[NAME], caught_by=[Crash("AssertionError: a gap")])
    assert defect.is_caught_by(Violation("no crash", "n1 crashes: AssertionError: a gap after 7"))
    assert not defect.is_caught_by(Violation("no crash", "n1 crashes: AssertionError: two leaders"))


@pytest.mark.parametrize("rules", [[], "P1 durable", ["no crash"], ["simulator"]], ids=str)
def test_a_defect_must_name_specific_rules(rules: list[str] | str) -> None:
    with pytest.raises(AssertionError):
        replace(DEFECTS[NAME], caught_by=rules)


def test_each_defect_has_a_known_seed() -> None:
    assert self_check.known_seeds().keys() == DEFECTS.keys()


def test_only_an_outdated_seed_gets_a_replacement_line(capsys: pytest.CaptureFixture[str]) -> None:
    searches = [
        DefectSearch(NAME, seed=self_check.known_seeds()[NAME], found_by="P1 durable"),
        DefectSearch("no_deduplication", seed=123_456, found_by="P4 once"),
        DefectSearch("no_sync", seed=123_457),
    ]
    assert self_check.report_searches(0, searches) == 1
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if " = " in line] == ["no_deduplication = 123456"]
    assert json.loads(lines[-1])["missed"] == ["no_sync"]


def test_each_defect_of_real_processes_names_anomalies_that_exist() -> None:
    for name, defect in suite_defects.DEFECTS.items():
        assert defect.caught_by and set(defect.caught_by) <= ANOMALIES.keys(), name


def test_a_defect_of_real_processes_needs_a_named_anomaly_and_an_intact_patch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    defect = suite_defects.Defect("", (), lambda: [(Product, "member", lambda: None)], caught_by=["node-ended"])
    assert defect.verdict(["node-ended", "memory-leak"], tmp_path) == (True, "found as node-ended")
    assert defect.verdict(["memory-leak"], tmp_path) == (False, "NOT FOUND (it does not name memory-leak)")

    monkeypatch.setitem(suite_defects.DEFECTS, "broken", defect)
    monkeypatch.setattr(Product, "member", None)  # restores it afterwards, which `plant` does not
    suite_defects.plant("broken")
    with pytest.raises(TypeError):
        Product().member()
    log = tmp_path / "n1.log"
    log.write_text(capsys.readouterr().err)
    assert defect.verdict(["node-ended"], tmp_path) == (False, f"BROKEN PATCH (see {log})")


def test_a_run_of_real_processes_that_crashes_has_caught_no_defect(tmp_path, monkeypatch, capsys) -> None:
    run = tmp_path / "run.py"
    run.write_text("""import json, sys; assert "--defect=caught" in sys.argv; print(json.dumps({"found": True}))""")
    (tmp_path / "caught").mkdir()
    monkeypatch.setattr(suite_cli, "ENTRY_POINT", run)
    monkeypatch.setattr(suite_cli, "DEFECTS", dict.fromkeys(["crashes", "caught"], suite_defects.DEFECTS["page-skips"]))
    assert suite_cli.main(["--all-defects", f"--report={tmp_path}"]) == 1
    assert json.loads(capsys.readouterr().out.splitlines()[-1])["missed"] == ["crashes"]
