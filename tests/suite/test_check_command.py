"""``jepsen-style check`` reports the right verdict, however a check ends."""

import asyncio
import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from acceptance import cli
from acceptance.assertions import Skipped, TooSlow, Violated, limit_wait, require, require_time, time_limits
from acceptance.checks import bit_rot, failover, roundtrip, throughput
from acceptance.contract import matrix
from acceptance.contract.cell import Cell
from acceptance.contract.scenarios import Scenario
from acceptance.scale import Scale
from simulated_machine import measure_always
from suite.starvation import Meter

Ends = Callable[..., dict[str, Any]]
STARVED = "(starved: of 10.0 s, 8.0 s waiting for a core, 0.0 s steal time, 0.0 s paused)"
QUIET = "(not starved: of 10.0 s, 1.0 s waiting for a core, 0.0 s steal time, 0.0 s paused)"


@pytest.fixture(autouse=True)
def starved_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    measure_always(monkeypatch, is_starved=True)


@pytest.fixture
def ends(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Ends:
    """Runs one check several times, with these ends, of which a text is a missed time limit. Returns its result."""

    def check(*outcomes: dict[str, int] | str | BaseException) -> dict[str, Any]:
        left = iter(outcomes)

        def run(scale: Scale) -> dict[str, int]:
            outcome = next(left)
            if isinstance(outcome, str):
                require_time(False, outcome)
                return {}
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome

        monkeypatch.setattr(roundtrip, "run", run)
        code = cli.main(["roundtrip"])
        assert next(left, None) is None, "a run is missing"
        report = json.loads(capfd.readouterr().out.splitlines()[-1])
        return {"code": code, "valid": report["valid"], **report["checks"][0]}

    return check


def test_figures_are_shown(ends: Ends) -> None:
    seen = ends({"lines": 3})
    assert (seen["code"], seen["valid"], seen["verdict"], seen["figures"]) == (0, True, "ok", {"lines": 3})


def test_a_violation_is_never_tried_again(ends: Ends) -> None:
    seen = ends(ExceptionGroup("tasks", [ValueError(), Violated("a line is lost")]))
    assert (seen["code"], seen["valid"], seen["verdict"], seen["why"]) == (1, False, "violated", "a line is lost")


def test_what_was_slow_on_a_starved_machine_is_measured_once_more(ends: Ends) -> None:
    seen = ends("late", {"lines": 3})
    assert (seen["code"], seen["verdict"], seen["first"]) == (0, "ok", f"late {STARVED}")
    assert seen["ran_twice"] == [f"late {STARVED}"]


def test_what_was_slow_on_a_quiet_machine_fails_at_once(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    measure_always(monkeypatch, is_starved=False)
    seen = ends("late")
    assert (seen["code"], seen["why"], seen["ran_twice"]) == (1, f"late {QUIET}", [])
    assert seen["starvation"] == {"period_s": 10, "waited_s": 1, "stolen_s": 0, "paused_s": 0}


def test_what_is_slow_twice_is_slow(ends: Ends) -> None:
    seen = ends("late", "late again")
    assert (seen["code"], seen["verdict"]) == (1, "violated")
    assert (seen["first"], seen["why"]) == (f"late {STARVED}", f"late again {STARVED}")


def test_a_missed_limit_does_not_hide_a_loss_in_its_exception_group(ends: Ends) -> None:
    late = TooSlow([("late", Meter().between(0, 10))])
    seen = ends(ExceptionGroup("tasks", [late, Violated("a line is lost")]))
    assert (seen["code"], seen["why"], seen["ran_twice"]) == (1, "a line is lost", [])


def test_a_check_that_cannot_run_here_is_skipped(ends: Ends) -> None:
    seen = ends(Skipped("no namespaces"))
    assert (seen["code"], seen["verdict"], seen["why"]) == (0, "skipped", "no namespaces")


def test_a_check_that_crashes_is_unknown(ends: Ends) -> None:
    seen = ends(ValueError("oh"))
    assert (seen["code"], seen["valid"], seen["verdict"]) == (2, "unknown", "unknown")
    assert seen["why"].splitlines()[-1] == "ValueError: oh"


def test_a_check_can_be_asked_for_by_its_earlier_name(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    assert set(cli.ALIASES.values()) | cli.EXCLUSIVE <= set(cli.CHECKS)
    monkeypatch.setattr(bit_rot, "run", lambda scale: {"flips": 1})
    assert cli.main(["rot"]) == 0
    (result,) = json.loads(capfd.readouterr().out.splitlines()[-1])["checks"]
    assert (result["name"], result["figures"]) == ("rot", {"flips": 1})


def test_jobs_run_in_other_processes_but_exclusive_checks_and_retries_run_alone(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    parent = os.getpid()

    def where(scale: Scale) -> dict[str, bool]:
        return {"alone": os.getpid() == parent}

    def slow_in_company(scale: Scale) -> dict[str, bool]:
        require_time(os.getpid() == parent, "late")
        return where(scale)

    for check, run in ((throughput, where), (failover, slow_in_company), (roundtrip, where)):
        monkeypatch.setattr(check, "run", run)
    assert cli.main(["throughput", "failover", "roundtrip", "--jobs", "2"]) == 0
    results = json.loads(capfd.readouterr().out.splitlines()[-1])["checks"]
    assert [(one["name"], one["figures"]["alone"], one.get("first")) for one in results] == [
        ("throughput", True, None),
        ("failover", True, f"late {STARVED}"),
        ("roundtrip", False, None),
    ]


def test_a_message_that_only_a_slow_first_try_stores_twice_fails_the_check(monkeypatch, capfd) -> None:
    copies = [1, 2]

    async def run() -> dict[str, int]:
        stored = copies.pop()
        await trio.to_thread.run_sync(require_time, stored == 1, "late")
        require(stored == 1, "stored twice")
        return {}

    monkeypatch.setattr(roundtrip, "run", lambda scale: trio.run(run))
    assert cli.main(["roundtrip"]) == 1
    assert "ran twice: nothing\nviolated: roundtrip: stored twice\n" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("planted", "is_starved", "verdict"),
    [
        pytest.param([0, 1], True, "ok", id="only slow"),
        pytest.param([0, 1], False, "failed", id="slow on a quiet machine"),
        pytest.param([0, 1, 1], True, "failed", id="doubled"),
        pytest.param([0], True, "failed", id="lost"),
        pytest.param([1, 0], True, "failed", id="reordered"),
    ],
)
def test_a_slow_cell_is_verified_and_runs_again_only_if_it_was_right_and_starved(
    monkeypatch, capfd, tmp_path, planted, is_starved, verdict
):
    measure_always(monkeypatch, is_starved=is_starved)
    cells: list[Cell] = []

    async def publishing(cell: Cell) -> None:
        await cell.call("publisher")
        cell.require_within(9 if len(cells) == 1 else 0, 1, "going on")
        await cell.call("publisher")

    async def stored(topic: str) -> list[str]:
        return [cells[0].published[at] for at in planted] if len(cells) == 1 else cells[1].published

    def succeed(*arguments: object, **options: object) -> asyncio.Future[dict[str, Any]]:
        (reply := asyncio.Future()).set_result({})
        return reply

    async def prepare(*arguments: object) -> Cell:
        driver, network = SimpleNamespace(listeners={}, send=succeed), SimpleNamespace(close=lambda: None)
        cells.append(Cell(backend, driver, network, "publisher", None, Scale(quick=True)))
        return cells[-1]

    backend = SimpleNamespace(directory=tmp_path, stored=stored, wait_until_prompt=succeed)
    entry = matrix.Entry(Scenario(publishing), "publisher", matrix.Column("own"))
    monkeypatch.setattr(matrix, "RETRY_SPACING_S", 0)
    monkeypatch.setattr(matrix.Runner, "_prepare", prepare)
    monkeypatch.setattr(
        roundtrip, "run", lambda one: asyncio.run(matrix.Runner(backend, {}, one, Meter()).run([entry])) or {}
    )
    cli.main(["roundtrip"])
    assert entry.verdict == verdict
    is_listed = "ran twice: roundtrip: publishing, publisher, own: going on took" in capfd.readouterr().out
    assert is_listed == (verdict == "ok") == (len(cells) == 2)


@pytest.mark.parametrize(("waited_s", "verdict"), [(2, TooSlow), (9, Violated)])
def test_what_never_arrives_is_not_merely_slow(waited_s: float, verdict: type[Violated]) -> None:
    with pytest.raises(Violated) as caught, time_limits(Meter()):
        limit_wait(waited_s, 1, "a message is missing")
    assert caught.type is verdict


def test_no_check_ends_itself_for_being_slow() -> None:
    users = {
        file.name for file in Path(cli.__file__).parent.rglob("*.py") if re.search(r"\bTooSlow\b", file.read_text())
    }
    assert users == {"assertions.py", "cli.py", "matrix.py"}


@pytest.mark.parametrize("size", [[], ["--quick"]], ids=["full", "quick"])
def test_the_quick_and_the_omitted_checks_are_each_check_once(size: list[str]) -> None:
    quick = cli._chosen(cli._parse(["--quick"]))
    omitted = cli._chosen(cli._parse(["--omitted", *size]))
    assert sorted([*quick, *omitted]) == sorted(cli.CHECKS)


def test_omitted_takes_no_names(capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        cli.main(["--omitted", "roundtrip"])
    assert "name none" in capfd.readouterr().err
