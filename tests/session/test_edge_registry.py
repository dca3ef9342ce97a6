"""What a node knows of edges from their reports, in virtual time."""

import pytest
import trio
from support.edge_reports import report

from lanyinglog.errors import BadRequest, Busy
from lanyinglog.session.edges import registry as edge_registry
from lanyinglog.session.edges.registry import REMEMBERED_S, SILENT_S, EdgeRegistry

pytestmark = pytest.mark.trio


def registry(last_seq=lambda: 0):
    return EdgeRegistry(last_seq)


def states(edges):
    return [row["state"] for row in edges.rows()]


async def test_a_silent_edge_vanishes_and_is_forgotten_later(autojump_clock):
    edges = registry()
    await edges.edge_report("e1/a", 0, report())
    await trio.sleep(SILENT_S - 1)
    assert states(edges) == ["running"]
    await trio.sleep(2)
    assert states(edges) == ["vanished"]
    await trio.sleep(REMEMBERED_S)
    assert len(edges) == 0


async def test_an_edge_whose_connection_closes_has_vanished_at_once_unless_it_said_goodbye(autojump_clock):
    edges = registry()
    with trio.move_on_after(1):
        await edges.edge_report("e1/a", 2_000, report())
    assert states(edges) == ["vanished"]
    await edges.edge_report("e1/a", 0, report(stopping=True))
    await edges.edge_report("e1/a", 0, report())  # it was overtaken
    assert states(edges) == ["stopped"]


async def test_lag_is_late_only_if_a_message_stays_missing(autojump_clock):
    seqs = iter([1_000, 2_000, 3_000, 4_000, 4_000])
    edges, seen = registry(lambda: next(seqs)), []
    for reached in (900, 1_900, 1_950, 1_960, 4_000):
        await edges.edge_report("e1/a", 2_000, report(last_seq=reached))
        seen += [(row["lag"], row["late_s"]) for row in edges.rows()]
    assert seen == [(100, 0), (100, 0), (1_050, 2), (2_040, 4), (0, 0)]


async def test_a_frozen_edge_is_named_in_the_list_of_clients(autojump_clock):
    edges = registry()

    async def answer_all():
        reply = await edges.edge_report("e2/b", 2_000, report(edge="e2"))
        while True:
            question, answer = reply["question"], None
            if question is not None:
                answer = {"number": question["number"], "rows": [{"place": "1"}], "more": False}
            reply = await edges.edge_report("e2/b", 2_000, report(edge="e2"), answer)

    await edges.edge_report("e1/a", 0, report())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_all)
        await trio.testing.wait_all_tasks_blocked()
        assert await edges.edge_clients() == {
            "rows": [{"edge": "e2", "place": "e2/b 1"}],
            "more": False,
            "silent": {"e1": "it did not answer within 2 s"},
        }
        nursery.cancel_scope.cancel()


async def test_at_the_limit_vanished_edges_give_way_and_running_ones_do_not(monkeypatch, autojump_clock):
    monkeypatch.setattr(edge_registry, "EDGES_MAX", 1)
    edges = registry()
    await edges.edge_report("e1/a", 0, report())
    with pytest.raises(Busy):
        await edges.edge_report("e2/b", 0, report(edge="e2"))
    await trio.sleep(SILENT_S + 1)
    await edges.edge_report("e2/b", 0, report(edge="e2"))
    assert [row["edge"] for row in edges.rows()] == ["e2"]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({}, "needs a report"),
        ({"report": report(clients="many")}, "clients"),
        ({"report": report(), "answer": {}}, "rows"),
    ],
)
async def test_a_malformed_request_is_refused(arguments, reason, autojump_clock):
    with pytest.raises(BadRequest, match=reason):
        await registry().edge_report("e1/a", 0, **arguments)
