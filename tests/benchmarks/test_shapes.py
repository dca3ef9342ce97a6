"""A cliff is marked and more work is not, and each way moves its messages through real servers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from benchmarks import shapes
from benchmarks.shapes import CASES, WAYS, Line, largest, stalls
from benchmarks.shapes.cases import Case
from benchmarks.shapes.cluster import ShapeCluster
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.server import ROUTES
from lanyinglog.session import authorize
from lanyinglog.session.requests import REQUEST_ROWS
from lanyinglog.wire.requests import Hello, OperationRequest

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


def test_each_frame_and_body_of_an_end_user_is_among_the_largest_requests():
    others = (authorize.to_administer, authorize.of_operation)
    frames = {kind for kind, row in REQUEST_ROWS.items() if not row.for_peers and row.right not in others}
    assert {Hello, *map(type, largest.frames_of("u"))} == {OperationRequest, *frames}
    routes = [one for one in ROUTES if one.rule in (Rule.BY_NAME, Rule.WRITER, Rule.PUSH, Rule.PUSH_OR_DEVICE)]
    schemas = {schema for route in routes for kind, schema in route.takes.items() if "json" in kind}
    assert schemas - {"Arguments"} <= largest.json_bodies("u").keys()


def test_a_pass_over_the_limit_is_reported_at_a_node_and_an_edge(monkeypatch):
    monkeypatch.setattr("benchmarks.processes.ProcessGroup.wait_quiet", lambda *_: None)
    monkeypatch.setattr(stalls, "PASS_S_MAX", 0)
    lines, name = [], "most messages"
    assert stalls.run({name: largest.REQUESTS[name]}, None, lines.append) == [f"{name}, node", f"{name}, edge"]
    assert all(line.endswith("MB  5 x 200, 6 x ok") for line in lines[1:3])
