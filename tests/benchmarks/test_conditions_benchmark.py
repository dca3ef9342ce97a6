"""The benchmark of conditions measures only systems that test them, and skips those that are missing."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from benchmarks.commands import conditions
from benchmarks.processes import BenchmarkError
from benchmarks.systems import conditional_writers


def test_a_system_that_ignores_conditions_is_not_measured() -> None:
    seqs = count(1)

    async def write(key: str, seq: int | None) -> int:
        return next(seqs)

    with pytest.raises(BenchmarkError, match="outdated condition was stored"):
        asyncio.run(conditions.new_key(write))


@pytest.mark.parametrize(("version", "is_fit"), [("v2.9.10", False), ("v2.10.27", True), ("v3.0.0", True)])
def test_a_nats_server_that_cannot_sync_counts_as_missing(
    version: str, is_fit: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conditional_writers, "find_program", lambda name: name)
    monkeypatch.setattr(conditional_writers, "program_version", lambda *_: f"nats-server: {version}")
    assert any("nats-server" in hint for hint in conditional_writers.NatsStore.missing()) != is_fit


def test_each_kind_of_client_is_measured_without_the_other_systems(monkeypatch: pytest.MonkeyPatch) -> None:
    for store in (conditional_writers.NatsStore, conditional_writers.EtcdStore):
        monkeypatch.setattr(store, "missing", lambda: ["its server"])
    monkeypatch.setattr("benchmarks.processes.ProcessGroup.wait_quiet", lambda self: None)
    lines: list[str] = []
    conditions.compare(conditions.Sizes(rounds=1, seconds=0.05, clients=3), lines.append)
    assert "etcd is skipped, because it needs its server" in lines
    figures = [line for line in lines if line.startswith("  lanyinglog: ")]
    assert ["times plain" in line for line in figures] == [True, True, False, False]
