"""What the nodes' own reports mean for the quorum, and for a node that stays unready."""

from __future__ import annotations

import pytest
import trio

from lanyinglog.diagnostics.checks import check_quorum
from lanyinglog.diagnostics.node_table import NodeReport, rows_from
from lanyinglog.diagnostics.quorum import NOT_RUNNING, StartupCheck, has_quorum, remarks
from lanyinglog.node.readiness import NOT_READY_S, ReadinessWatch

NAMES = ("n1", "n2", "n3")
NO_LEADER = {"not_ready": {"why": "it knows no leader", "seconds": 480}}


def report(node, role="follower", leader="n1", health=None, **status):
    peers = {name: {"client": f"{name}:7420", "connected": True} for name in NAMES if name != node}
    known = {"node": node, "client": f"{node}:7420", "role": role, "term": 3, "leader": leader, "peers": peers}
    progress = {"commit": 9, "applied": 9, "last_seq": 5, "members": dict.fromkeys(NAMES, "voter")}
    return NodeReport({**known, **progress, "health": health or {}, **status}, None, 0)


def problems(rows):
    return [finding for finding in check_quorum(rows) if not finding.ok]


@pytest.mark.parametrize(
    ("leaders", "is_quorum"),
    [({"n2": "n1", "n3": "n1"}, True), ({"n2": "n1", "n3": None}, False), ({"n2": "n1"}, False)],
    ids=["both name it", "one has lost it", "one answers"],
)
def test_there_is_a_quorum_if_a_majority_names_a_leader_that_is_out_of_reach(leaders, is_quorum):
    rows = rows_from([report(node, leader=leader) for node, leader in leaders.items()], {})
    [problem] = problems(rows)
    assert has_quorum(rows) == is_quorum
    assert ("no quorum" in problem.found, "takeover" in problem.advice) == (not is_quorum, not is_quorum)
    assert remarks(rows) == [problem.found]


def test_a_leader_that_is_known_to_have_stopped_makes_no_quorum():
    rows = rows_from([report("n2"), report("n3")], {})
    rows[0]["why"] = NOT_RUNNING
    assert not has_quorum(rows)


def test_a_node_that_stays_unready_is_a_problem_and_a_remark_and_does_not_hold_up_a_start():
    rows = rows_from([report("n1", "leader"), report("n2"), report("n3", leader=None, health=NO_LEADER)], {})
    found = "it has not been ready for 480 s, because it knows no leader"
    assert [(problem.check, problem.node, problem.found) for problem in problems(rows)] == [("ready", "n3", found)]
    assert remarks(rows) == [f"n3: {found}"]
    assert has_quorum(rows)
    assert StartupCheck(NAMES, now=0).missing(rows, now=0) is None


def test_a_node_that_has_only_just_lost_the_leader_is_no_problem():
    rows = rows_from([report("n1", "leader"), report("n2"), report("n3", leader=None)], {})
    assert (problems(rows), remarks(rows)) == ([], [])


def test_a_catch_up_and_a_lost_quorum_are_reported_once():
    behind = report("n3", catch_up="it is at entry 1 of 9", health={"not_ready": {"why": "it is at entry 1 of 9"}})
    catching_up = rows_from([report("n1", "leader"), report("n2"), behind], {})
    leaderless = rows_from([report(node, leader=None, health=NO_LEADER) for node in NAMES], {})
    assert [problem.check for problem in problems(catching_up)] == ["catch-up"]
    assert [problem.check for problem in problems(leaderless)] == ["quorum"]


@pytest.mark.trio
async def test_a_node_reports_that_it_is_not_ready_only_while_that_lasts(nursery, autojump_clock):
    why = None
    watch = ReadinessWatch(lambda: why)
    nursery.start_soon(watch.run)
    for _ in range(3):  # elections
        why = "it knows no leader"
        await trio.sleep(NOT_READY_S - 2)
        assert watch.report() is None
        why = None
        await trio.sleep(2)
    why = "it knows no leader"
    await trio.sleep(NOT_READY_S + 2)
    assert watch.report()["why"] == why
    why = None
    assert watch.report() is None
