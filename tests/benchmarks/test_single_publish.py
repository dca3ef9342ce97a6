"""Two versions take turns with bursts of single publishes."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks import cli
from benchmarks.commands import single_publish
from benchmarks.harness import revisions


def test_each_burst_is_compared_with_its_neighbour() -> None:
    pairs = [({"p50 us": old}, {"p50 us": new}) for old, new in [(1_000, 500), (4_000, 2_000), (2_000, 1_900)]]
    assert single_publish.table("v1", pairs).splitlines()[1].split() == ["p50", "us", "2,000", "1,900", "0.50"]


def test_two_real_clusters_are_measured_end_to_end_over_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    def the_same(_: str, directory: Path) -> None:
        for name in ("lanyinglog", "benchmarks"):
            (directory / name).symlink_to(revisions.ROOT / name)

    monkeypatch.setattr(revisions, "extract", the_same)
    ((earlier, here),) = single_publish.measure("v1", 1, tls=True, tail=True)
    assert earlier.keys() == here.keys()
    assert min(*earlier.values(), *here.values()) > 1


def test_a_burst_of_single_publishes_is_measured() -> None:
    with single_publish.started(revisions.ROOT, []) as version:
        assert min(single_publish.burst(version).values()) > 1


@pytest.mark.parametrize("command", ["single", "lone"])
def test_a_version_runs_its_own_code(
    command: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        revisions, "extract", lambda _, checkout: (checkout / "lanyinglog.py").write_text("exit('too old')")
    )
    assert cli.main([command, "v1"]) == 1
    assert "too old\na version could not be measured" in capfd.readouterr().err
