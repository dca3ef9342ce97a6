"""A cliff is marked and more work is not, and each way moves its messages through real servers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from benchmarks import shapes
from benchmarks.shapes import CASES, WAYS, Line
from benchmarks.shapes.cases import Case
from benchmarks.shapes.cluster import ShapeCluster

LINE, LIKE = Line("subscribe", "node", "disk"), Line("subscribe-all", "node", "disk")
CASE = Case("topics", (1, 10, 100), (), ("subscribe-all", "subscribe"))


@pytest.mark.parametrize(
    "case, costs, like, marked",
    [
        pytest.param(CASE, (10, 25, 29), (10, 10, 10), "", id="flat"),
        pytest.param(CASE, (10, 6_000, 10), (10, 10, 10), "10", id="between two fast ends"),
        pytest.param(CASE, (20, 5, 16), (10, 10, 10), "100", id="after a gain"),
        pytest.param(CASE, (30, 30, 30), (10, 20, 10), "1, 100", id="beside a way that it is like"),
        pytest.param(replace(CASE, work=float), (10, 100, 1_000), (10, 100, 1_000), "", id="more work"),
        pytest.param(replace(CASE, stated={"subscribe": "why"}), (10, 10, 99), (10, 10, 10), "", id="stated"),
    ],
)
def test_a_cost_that_triples_without_more_work_is_a_cliff(case, costs, like, marked):
    by_line = {line: dict(zip(case.values, row, strict=True)) for line, row in ((LIKE, like), (LINE, costs))}
    _, cliffs = shapes.table(case, by_line)
    assert cliffs == ([f"{LINE}: with topics at {marked}"] if marked else [])


def test_each_way_is_in_a_case():
    assert {way for case in CASES.values() for way in case.ways} == set(WAYS)


def test_each_way_moves_messages_at_a_node_and_an_edge(monkeypatch):
    start = ShapeCluster.start
    monkeypatch.setattr(ShapeCluster, "start", lambda self, name: start(self, name, "--election-timeout", "5s"))
    monkeypatch.setattr("benchmarks.processes.ProcessGroup.wait_quiet", lambda *_: None)
    monkeypatch.setattr("benchmarks.shapes.cluster.DISPLACING_BATCHES", 1)
    monkeypatch.setattr(shapes, "CLIFF", float("inf"))
    lines = []
    case = Case("keys", (10,), (), tuple(WAYS), replace(CASE.base, topics=10, page=10, purges=1))
    assert not shapes.run([case], WAYS, shapes.Sizes(20, seconds=60.0), None, lines.append)
    for way in WAYS:
        assert all(f"\n  {way}, {place}" in lines[1] for place in ("node", "edge"))
