"""The checks of edges and of other logs than main: each is shown a sick cluster."""

import pytest
from support.edge_reports import edge_row

import lanyinglog
from lanyinglog.cli import survey
from lanyinglog.cli.terminal import status_table
from lanyinglog.diagnostics.edge_checks import edge_findings
from lanyinglog.diagnostics.edge_table import merge_edges
from lanyinglog.diagnostics.log_checks import log_findings
from lanyinglog.diagnostics.log_table import addresses_by_log, surveyed_log
from lanyinglog.diagnostics.node_table import NodeReport, rows_from
from lanyinglog.diagnostics.survey import ClusterSurvey, all_rows
from lanyinglog.errors import Unavailable

NAMES = ("n1", "n2", "n3")
NODE = NodeReport({"node": "n1", "health": {"version": lanyinglog.__version__}}, None, 0.0)

MERGED = {
    "one node has lost its link": ([edge_row(state="vanished"), edge_row()], ["serving"]),
    "one node missed the goodbye": ([edge_row(state="vanished"), edge_row(state="stopped", silent_s=9)], []),
    "started again after a kill": ([edge_row(state="vanished"), edge_row(id="e1/b", since=1_001)], ["serving"]),
    "killed, started, stopped": ([edge_row(state="vanished"), edge_row(id="e1/b", since=1_001, state="stopped")], []),
    "killed twice": ([edge_row(state="vanished"), edge_row(id="e1/b", since=1_001, state="vanished")], ["vanished"]),
    "a process is down": ([edge_row(serving=1)], ["degraded"]),
}


@pytest.mark.parametrize(("rows", "states"), MERGED.values(), ids=MERGED)
def test_the_nodes_views_of_an_edge_become_one_row(rows, states):
    assert [row["state"] for row in merge_edges(rows)] == states


SICK_EDGES = {
    "vanished": ([edge_row(state="vanished", silent_s=40)], "edge", "last reported 40 s ago"),
    "lagging": ([edge_row(lag=5_000, late_s=4)], "edge lag", "5,000 messages"),
    "cut off": ([edge_row(serving=0, problems=["it has no feed"])], "edge", "serves no client: it has no feed"),
    "degraded": ([edge_row(serving=1, problems=["process 2: it has exited"])], "edge", "1 of the edge's 2"),
    "nearly full": ([edge_row(clients=80)], "edge clients", "80 clients"),
    "an overtaken session": ([edge_row(mqtt_gaps=1)], "mqtt", "retention has overtaken"),
    "a name twice": ([edge_row(), edge_row(id="e1/b")], "edge", "2 edges have this name"),
    "another release": ([edge_row(version="0.0.1")], "versions", "0.0.1: e1"),
    "an old certificate": ([edge_row(certificate_ends=86_400)], "certificate", "valid for 1 days"),
}


@pytest.mark.parametrize(("rows", "check", "text"), SICK_EDGES.values(), ids=SICK_EDGES)
def test_a_sick_edge_is_named_with_advice(rows, check, text):
    (found,) = [one for one in edge_findings(merge_edges(rows), [NODE], 0) if not one.ok]
    assert (found.check, text in found.found, bool(found.advice)) == (check, True, True)


def reports(leader, *, silent=(), health=lambda node: {}):
    def status_of(node):
        peers = {name: {"client": f"{name}:1", "connected": name not in silent} for name in NAMES if name != node}
        role = "leader" if node == leader else "follower"
        known = {"term": 1, "commit": 1, "applied": 1, "last_seq": 0, "members": dict.fromkeys(NAMES, "voter")}
        return {"node": node, "role": role, "peers": peers, "health": health(node), **known}

    return [NodeReport(status_of(node), None, 0.0) for node in NAMES if node not in silent]


def cluster(leaders=("n2",), *, down=(), silent=(), **of_n3):
    """The rows of main, which n1 leads, and the survey. ``silent`` and ``of_n3`` are about the processes of logs."""

    def health(node):
        process = {"state": "running", "pid": 9, "restarts": 0, "up_s": 900, "why": None, "client": f"{node}:2"}
        return {"logs": [{"log": f"l{at}", **process, **(of_n3 if node == "n3" else {})} for at in range(len(leaders))]}

    nodes = reports("n1", silent=down, health=health)
    names = addresses_by_log(nodes)
    logs = [surveyed_log(name, reports(leaders[int(name[1:])], silent=(*down, *silent)), {}, nodes) for name in names]
    return rows_from(nodes, {}), ClusterSurvey(nodes, {}, logs)


def problems(rows, survey):
    return [one for one in log_findings(rows, survey.reports, survey.logs) if not one.ok]


SICK_LOGS = {
    "no leader": (cluster([None]), "quorum", "log l0: no quorum"),
    "restarting": (
        cluster(silent=["n3"], state="restarting", restarts=2, why="signal 9"),
        "log process", "log l0: its process is restarting; restarts: 2, last exit: signal 9"),
    "frozen": (cluster(silent=["n3"]), "log process", "its process 9 runs, but does not answer at n3:2"),
    "crashing": (cluster(restarts=3, up_s=5, why="exit code 1"), "log process", "keeps restarting"),
    "not started": (cluster(silent=["n3"], state="foreign", why="an earlier log"), "log process", "an earlier log"),
    "a directory that no log uses": (cluster(state="unknown", why="l0 is kept"), "log directory", "l0 is kept"),
    "uneven leaders": (cluster(["n1", "n2"]), "leaders", "n1 2, n2 1, n3 0"),
}  # fmt: skip


@pytest.mark.parametrize(("state", "check", "text"), SICK_LOGS.values(), ids=SICK_LOGS)
def test_a_sick_log_is_named_once_with_advice(state, check, text):
    (found,) = problems(*state)
    assert (found.check, text in found.found, bool(found.advice)) == (check, True, True), found


def test_healthy_logs_and_a_node_that_main_reports_as_down_are_no_problems_of_the_logs():
    assert problems(*cluster(["n2", "n3", "n1"])) == problems(*cluster(down=["n3"])) == []
    assert problems(*cluster(restarts=1, up_s=5)) == []


def test_status_fails_and_waits_for_any_log_without_a_quorum(capsys):
    rows = all_rows(*cluster(["n2", None], down=["n3"]))
    assert status_table.show(rows, form="json") == 3
    assert [line.split(":")[1] for line in capsys.readouterr().err.splitlines()] == [" n3 (n3", " log l1"]
    with pytest.raises(Unavailable, match="log l0: no answer from n3"):
        survey.wait_until_ready(lambda: all_rows(*cluster(silent=["n3"])), timeout_s=0)
