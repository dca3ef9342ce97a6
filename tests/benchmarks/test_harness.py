"""The runner is fair, and reports are complete."""

from __future__ import annotations

import contextlib
import json
import math
import socket
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from support.prerequisites import needs

from benchmarks import cli
from benchmarks.harness import plots, report
from benchmarks.harness.rounds import Outcome, compare, number, rotated
from benchmarks.processes import BenchmarkError, ProcessGroup, process_group
from benchmarks.scenario import LOAD_S_MAX, Scale, Scenario, Variant
from benchmarks.system import Cluster, Load, System
from lanyinglog.cli.local import ports
from lanyinglog.cli.local.directory import ProcessError


class FakeSystem(System):
    """A system that does nothing, and remembers that it was started."""

    client, durability, scenarios = "none", "none", frozenset({"throughput"})

    def __init__(self, name: str, started: list[str], *, fails: bool = False) -> None:
        self.name = name
        self._started = started
        self._fails = fails

    def missing(self) -> list[str]:
        return []

    def version(self) -> str:
        return "1"

    @contextlib.contextmanager
    def running(self) -> Iterator[Cluster]:
        self._started.append(self.name)
        if self._fails:
            raise BenchmarkError("it does not start")
        with process_group() as group:
            yield Cluster(group)


def _scenario(*variants: Variant, name: str = "throughput") -> Scenario:
    return Scenario(name, "how much", "messages/s", lambda _: variants)


def _run(systems: list[FakeSystem], scenario: Scenario, rounds: int) -> Outcome:
    outcome = Outcome()
    compare([scenario], systems, outcome, rounds=rounds, scale=Scale(quick=True), report=lambda _: None)
    return outcome


VARIANT = Variant("all", lambda cluster, scale: {"messages/s": 3.0})


def test_systems_alternate_and_take_turns_at_being_first() -> None:
    started: list[str] = []
    _run([FakeSystem(name, started) for name in "abc"], _scenario(VARIANT), rounds=3)
    assert "".join(started) == "abcbcacab"


def test_nothing_to_rotate_is_fine() -> None:
    assert rotated([], 3) == []


def test_a_failing_system_is_reported_and_the_others_are_measured() -> None:
    started: list[str] = []
    outcome = _run([FakeSystem("a", started, fails=True), FakeSystem("b", started)], _scenario(VARIANT), rounds=2)
    assert [result.system for result in outcome.results()] == ["b"]
    assert outcome.errors == ["throughput, a: it does not start"] * 2


def test_an_interrupted_run_keeps_what_it_has() -> None:
    def interrupt(cluster: Cluster, scale: Scale) -> dict[str, float]:
        raise KeyboardInterrupt

    outcome = Outcome()
    scenario = _scenario(VARIANT, Variant("second", interrupt))
    with pytest.raises(KeyboardInterrupt):
        compare([scenario], [FakeSystem("a", [])], outcome, rounds=1, scale=Scale(quick=True), report=lambda _: None)
    assert [result.variant for result in outcome.results()] == ["all"]


def test_a_variant_for_one_system_does_not_run_on_another() -> None:
    only = Variant("mine", lambda cluster, scale: {"messages/s": 1.0}, only=frozenset({"a"}))
    outcome = _run([FakeSystem(name, []) for name in "ab"], _scenario(VARIANT, only), rounds=1)
    assert {(result.variant, result.system) for result in outcome.results()} == {
        ("all", "a"),
        ("all", "b"),
        ("mine", "a"),
    }


def test_a_scenario_that_no_system_supports_starts_nothing() -> None:
    started: list[str] = []
    _run([FakeSystem("a", started)], _scenario(VARIANT, name="growth"), rounds=1)
    assert started == []


def _shared(*variants: Variant) -> Scenario:
    return Scenario("throughput", "how much", "messages/s", lambda _: variants, shares_cluster=True)


def test_a_shared_cluster_is_loaded_once_and_only_other_systems_are_cut_short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProcessGroup, "wait_quiet", lambda *_: None)
    started, steps = [], []
    variant = Variant(
        "all",
        lambda cluster, scale: steps.append(scale.load_s_max) or {"messages/s": 1.0},
        prepare=lambda cluster, scale: steps.append("load"),
    )
    _run([FakeSystem(name, started) for name in ("lanyinglog", "b")], _shared(variant), rounds=2)
    assert started == ["lanyinglog", "b"]
    assert steps == ["load", "load", math.inf, LOAD_S_MAX, LOAD_S_MAX, math.inf]


def test_a_failed_measurement_costs_its_variant_and_a_failed_load_all_later_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(cluster: Cluster, scale: Scale) -> dict[str, float]:
        raise BenchmarkError("no")

    monkeypatch.setattr(ProcessGroup, "wait_quiet", lambda *_: None)
    variants = Variant("bad", fail), VARIANT, replace(VARIANT, label="big", prepare=fail), replace(VARIANT, label="end")
    outcome = _run([FakeSystem("a", [])], _shared(*variants), rounds=2)
    assert [result.variant for result in outcome.results()] == ["all"]
    assert outcome.errors == ["throughput, a: no"] * 2


def test_each_kind_of_measurement_has_its_own_table() -> None:
    other = Variant("other", lambda cluster, scale: {"restart s": 2.0})
    results = report.as_json({}, {}, {}, _run([FakeSystem("a", [])], _scenario(VARIANT, other), rounds=1))
    assert report.tables(results["answers"]) == [
        [["", "", "messages/s"], ["all", "a", "3"]],
        [["", "", "restart s"], ["other", "a", "2"]],
    ]


def test_a_report_names_durability_and_spread(tmp_path: Path) -> None:
    values = iter([3.0, 1.0, 2.0])
    variant = Variant("all", lambda cluster, scale: {"messages/s": next(values)})
    twin = FakeSystem("a", [])
    results = report.as_json(
        {"cpu": "one"}, report.described([twin]), {"b": "a b"}, _run([twin], _scenario(variant), rounds=3)
    )
    text = report.text(results)
    assert "2 (1 - 3)" in text
    assert "skipped: b: needs a b" in text
    page = report.markdown(results, pictures=tmp_path)
    assert "| a | none | none | 1 |" in page
    assert "(throughput.svg)" in page
    ElementTree.parse(tmp_path / "throughput.svg")


def _part(scenario: str, **facts: str) -> report.Results:
    return {
        "machine": facts,
        "systems": {"a": {"version": "1", "client": "c", "durability": "d"}},
        "skipped": {},
        "troubles": [],
        "answers": [{"question": scenario, "cell": "all", "system": "a", "metrics": {}}],
    }


def test_a_report_puts_its_plots_where_it_is_told_to(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    figures = tmp_path / "figures.json"
    figures.write_text(json.dumps(_part("latency", cpu="one")))
    assert cli.main(["report", str(figures), "--plots", str(tmp_path / "new" / "plots")]) == 0
    assert "](plots/latency.svg)" in capsys.readouterr().out
    assert (tmp_path / "new" / "plots" / "latency.svg").read_text().startswith("<svg")


def test_runs_of_different_scenarios_make_one_report() -> None:
    whole = report.merged([_part("latency", cpu="one", load="0.1"), _part("tail", cpu="one", load="0.2")])
    assert list(report.by_scenario(whole)) == ["latency", "tail"]
    assert whole["machine"] == {"cpu": "one", "load": "0.1; 0.2"}


def test_what_was_measured_twice_is_not_put_into_one_table() -> None:
    with pytest.raises(ValueError, match="latency"):
        report.merged([_part("latency"), _part("latency")])


def _publish(run: report.Results, file: Path) -> int:
    file.with_name("run.json").write_text(json.dumps(run))
    return cli.main(["report", str(file.with_name("run.json")), "--into", str(file)])


def test_a_run_replaces_only_its_own_published_scenarios(tmp_path: Path) -> None:
    file, new = tmp_path / "results.json", _part("tail", cpu="new")
    file.write_text(json.dumps([report.merged([_part("latency", cpu="old"), _part("tail")])]))
    new["answers"][0]["metrics"] = {
        "twice": {"median": 1.5678, "low": 1, "high": 2.1356, "runs": [1, 2.1356]},
        "once": {"median": 1234.4, "low": 1234.4, "high": 1234.4, "runs": [1234.4]},
    }
    assert [_publish(new, file), _publish(new, file)] == [0, 0]
    runs = json.loads(file.read_text())
    assert [(run["machine"]["cpu"], *report.by_scenario(run)) for run in runs] == [("old", "latency"), ("new", "tail")]
    assert "| all | a | 1.57 (1 - 2.14) | 1,234 |\n\n[Setup 2]" in report.published(runs, prefix="")
    assert [plot.name for plot in tmp_path.glob("*.svg")] == ["tail.svg"]


def test_an_incomplete_run_is_not_published(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "results.json"
    file.write_text("[]")
    assert _publish(_part("tail") | {"troubles": ["interrupted"]}, file) == 2
    assert "interrupted" in capsys.readouterr().err and file.read_text() == "[]"


def test_results_go_between_the_marks_of_a_page_again_and_again() -> None:
    page = "before <!-- results -->\nold\n<!-- end of results --> after"
    once = report.replace_results(page, "new\n")
    assert "old" not in once
    assert once.startswith("before <!-- results -->") and once.endswith("<!-- end of results --> after")
    assert report.replace_results(once, "new\n") == once


def test_a_page_without_marks_is_left_alone() -> None:
    with pytest.raises(ValueError, match="results"):
        report.replace_results("nothing here", "new")


def _result(system: str, median: float) -> dict[str, object]:
    metric = {"median": median, "low": median, "high": median, "runs": [median]}
    return {"question": "q", "cell": "<c>", "system": system, "metrics": {"m": metric}}


@pytest.mark.parametrize(
    ("medians", "axis"),
    [pytest.param((1.0, 20.0), "from 0", id="near"), pytest.param((1.0, 200.0), "logarithmic", id="far apart")],
)
def test_a_plot_is_svg_and_says_its_axis(medians: tuple[float, ...], axis: str) -> None:
    picture = plots.bars("a & b", "m", [_result(str(i), median) for i, median in enumerate(medians)])
    root = ElementTree.fromstring(picture)
    assert axis in picture
    bars = [one for one in root.iter("{http://www.w3.org/2000/svg}rect") if one.get("fill") != "white"]
    widths = [float(one.get("width") or 0) for one in bars]
    assert len(widths) == 2 and 0 < widths[0] < widths[1]


@pytest.mark.parametrize(("value", "text"), [(1234567.0, "1,234,567"), (123.4, "123"), (0.01234, "0.0123")])
def test_figures_have_three_digits(value: float, text: str) -> None:
    assert number(value) == text


def test_a_load_goes_round_its_pool_until_its_count() -> None:
    assert list(Load([b"a", b"b", b"c"], count=5).chunks(2)) == [[b"a", b"b"], [b"c", b"a"], [b"b"]]


@needs("Linux")  # other systems can't hold a port for a server
def test_a_port_is_reserved_before_its_server_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    with process_group() as owner, process_group() as other:
        port = owner.reserve_port()
        monkeypatch.setattr(ports, "BASE_PORTS", range(port, port + 1))
        for group in (owner, other):
            with pytest.raises(ProcessError, match="no free ports"):
                group.reserve_port()
        socket.create_server(("127.0.0.1", port)).close()


def test_a_group_gets_no_port_twice_where_ports_cannot_be_held(monkeypatch: pytest.MonkeyPatch) -> None:
    offered = iter([20_001, 20_001, 20_002])
    monkeypatch.setattr(ports, "reserve_ports", lambda stack: next(offered))
    with process_group() as group:
        assert group.reserve_port() == 20_001
        assert group.reserve_port() == 20_002


def test_a_process_group_leaves_no_process_and_no_directory() -> None:
    with process_group() as group:
        group.spawn("parent", ["sh", "-c", "sleep 600 & echo started; wait"])
        group.wait(lambda: "started" in group.log_tail("parent"), what="the child", seconds_max=30)
        family = group._alive()
    assert len(family) >= 2
    # Another process must wait for the grandchild, so it may still be ending.
    _, left = psutil.wait_procs(family, timeout=20)
    assert not [one for one in left if one.status() != psutil.STATUS_ZOMBIE]
    assert not group.directory.exists()


def test_a_process_that_ends_early_fails_with_its_output() -> None:
    with process_group() as group, pytest.raises(BenchmarkError, match="goodbye"):
        group.spawn("one", ["sh", "-c", "echo goodbye; exit 3"])
        group.wait(lambda: False, what="never", seconds_max=30)
