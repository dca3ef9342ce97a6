"""``log compact`` erases what is hidden, waits for the nodes that make progress, and names the others."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import pytest
from support.cli_process import Cluster, run

import lanyinglog.sync
from lanyinglog.cli import compacting
from lanyinglog.cli.compacting import DOWN_S, RequestWait
from lanyinglog.diagnostics.node_table import NodeReport, rows_from, silent_row
from lanyinglog.errors import BadRequest, UnsupportedVersion

CARD = b"4111-1111-1111-1111"
REQUEST = 50
TIMEOUT_S = 60


def files_with(text: bytes, directory: Path) -> list[Path]:
    found = []
    for file in directory.rglob("*"):
        with suppress(OSError):  # a directory, or a segment that was just merged
            if text in file.read_bytes():
                found.append(file)
    return found


def test_purged_messages_leave_every_node_and_the_others_stay(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        for number in range(20):
            with client.batch() as batch:
                batch.add("orders.anna", f"order {number}")
                batch.add("cards.anna", CARD + os.urandom(500).hex().encode())
        orders = client.history("orders.anna").messages
        client.purge("cards.>")
        assert files_with(CARD, cluster.directory)
        done = run("log", "compact", "--server", cluster.server)
        assert (done.code, done.err) == (0, "")
        assert files_with(CARD, cluster.directory) == []
        assert client.history("orders.anna").messages == orders
        record = client.ask("audit")["rows"][-1]
    (row,) = done.rows
    assert (row["log"], row["finished"], row["missing"]) == ("main", ["n1", "n2", "n3"], [])
    assert row["bytes_freed"] == row["bytes_before"] - row["bytes_after"] > 20_000
    assert (record["operation"], record["outcome"]) == ("log_compact", "done")


def report(node: str, *, applied: int = REQUEST, finished: int = 0, **stage: object) -> NodeReport:
    health = {"compaction": {"finished": finished, "stage": "cleaning", "progress": 0, "problem": None, **stage}}
    return NodeReport({"node": node, "role": "follower", "client": None, "applied": applied, "health": health}, None, 0)


def is_over(wait: RequestWait, now: float, *reports: NodeReport, silent: str | None = None) -> bool:
    rows = rows_from(reports, {})
    if silent:
        rows.append(silent_row(silent, None, "connection refused"))
    wait.note(reports, rows, now)
    return wait.is_over(now, TIMEOUT_S)


def test_a_node_that_makes_progress_is_awaited_beyond_the_timeout() -> None:
    wait = RequestWait(REQUEST, 0)
    for step in range(10):
        assert not is_over(wait, step * 50, report("n1", applied=step))
    for step in range(10, 20):
        assert not is_over(wait, step * 50, report("n1", finished=REQUEST - 1, progress=step))
    assert is_over(wait, 1_000, report("n1", finished=REQUEST + 1))
    assert (wait.finished(), wait.missing()) == (["n1"], [])


STUCK = {
    "it stands still, while the log grows": (lambda step: report("n2", applied=REQUEST + step), "cleaning blocks"),
    "it starts over and over": (lambda step: report("n2", progress=step % 2), "cleaning blocks"),
    "it fails again and again": (lambda step: report("n2", progress=step, problem="a bad page"), "a bad page"),
    "it gets no entries": (lambda step: report("n2", applied=3), "has not applied the request"),
}


@pytest.mark.parametrize(("stuck", "why"), STUCK.values(), ids=STUCK)
def test_a_stuck_node_is_given_up_and_named(stuck, why: str) -> None:
    wait = RequestWait(REQUEST, 0)
    ends = [is_over(wait, step * 25, report("n1", finished=REQUEST), stuck(step)) for step in range(5)]
    assert not any(ends[:3]) and ends[-1]
    (missing,) = wait.missing()
    assert (missing["node"], missing["state"]) == ("n2", "unfinished") and why in missing["why"]


def test_a_node_is_down_only_after_it_has_missed_several_polls() -> None:
    wait = RequestWait(REQUEST, 0)
    finished = report("n1", finished=REQUEST)
    assert not is_over(wait, 0, finished, silent="n2")
    assert is_over(wait, DOWN_S, finished, silent="n2")
    assert wait.missing() == [{"node": "n2", "state": "down", "why": "connection refused"}]


@pytest.mark.parametrize("refusal", [UnsupportedVersion("upgrade n2"), BadRequest("no operation 'log_compact'")])
def test_a_log_below_level_18_is_refused_with_its_level(refusal: Exception) -> None:
    class RefusingClient:
        def ask(self, verb: str) -> None:
            raise refusal

    with pytest.raises(UnsupportedVersion, match="needs feature level 18, and the log main has 17"):
        compacting._request(RefusingClient(), {"log": "main", "level": 17})
