"""Clusters that take turns, of which one fails."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from benchmarks.harness.turns import take_turns
from benchmarks.processes import BenchmarkError


def run(failing: str) -> list[str]:
    def load(cluster: SimpleNamespace) -> dict[str, float]:
        if cluster.name == failing:
            raise BenchmarkError("a connection ended")
        return {"a second": 2.0}

    group, lines = SimpleNamespace(wait_quiet=lambda: None), []
    take_turns("fan-out", {name: SimpleNamespace(name=name, group=group) for name in "abc"}, load, 2, lines.append)
    return lines


def test_another_system_that_fails_is_named_and_the_rest_are_measured():
    lines = run("b")
    assert lines[:2] == ["fan-out", "  b: failed: a connection ended"]
    assert [line.split(":")[0].strip() for line in lines[2:]] == ["a", "c", "a / c"]


def test_a_failure_of_the_first_system_ends_the_run_and_names_it():
    with pytest.raises(BenchmarkError, match="fan-out: a: a connection ended"):
        run("a")
