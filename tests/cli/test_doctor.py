"""``doctor``: each check is shown a sick cluster. It must notice, name the node, and say what to do."""

from __future__ import annotations

import errno
import json
import os
import signal
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.cli_process import CHECKS_OF_THE_MACHINE, Cluster, run
from support.ports import free_port
from support.status_servers import status_servers
from support.waiting import until

import lanyinglog
import lanyinglog.cli.commands.doctor as module
from lanyinglog.cli import program
from lanyinglog.cli.commands.doctor import exit_reason
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.diagnostics.checks import (
    Finding,
    check_certificate,
    check_distances,
    check_full,
    check_groups,
    check_log_info,
    check_retention,
    check_zones,
    findings,
)
from lanyinglog.diagnostics.log_checks import of_log
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.errors import StoreError
from lanyinglog.net.tls.context import Certificate
from lanyinglog.raft.status import ADVICE_SEPARATOR
from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.store.layout import DATA_FILE

HEALTH: dict[str, Any] = {
    "version": lanyinglog.__version__, "format": 1, "engine": "0.3.17", "python": "3.11.7", "clock_ns": 0,
    "disk_bytes": 100 << 30, "disk_free_bytes": 50 << 30, "files_max": 65_536, "files_needed": 1_064,
    "writes": 256, "write_ms_median": 2.0, "write_ms_max": 30.0,
}  # fmt: skip


def _answer(number: int, *, clock_ms: float = 0.0, storage_full: bool = False, **health: Any) -> NodeReport:
    status = {"node": f"n{number}", "storage_full": storage_full, "health": {**HEALTH, **health}}
    return NodeReport(status, clock_ms, 1.0)


def _rows(*roles: str) -> list[dict[str, Any]]:
    return [
        {"node": f"n{number}", "role": role, "term": None if role == "unreachable" else 3, "unconnected": [],
         "client": f"127.0.0.1:{7419 + number}", "storage_full": False}
        for number, role in enumerate(roles, start=1)
    ]  # fmt: skip


WELL = _rows("leader", "follower", "follower")
SICK = {
    "a silent node": (_rows("leader", "follower", "unreachable"), {}, "quorum", None, "n3"),
    "no quorum": (_rows("candidate", "unreachable", "unreachable"), {}, "quorum", None, "1 of 3 nodes answer"),
    "nodes apart": ([{**WELL[0], "unconnected": ["n2"]}, *WELL[1:]], {}, "links", None, "n1 and n2"),
    "a node that never joined": ([*WELL, _rows(*["stranger"] * 4)[3]], {}, "stranger", "n4", "not a member"),
    "two nodes": (WELL[:2], {}, "spare", None, "if either fails"),
    "a node behind": ([*WELL[:2], {**WELL[2], "catch_up": "is sent a snapshot"}], {}, "catch-up", "n3", "snapshot"),
    "a clock ahead": (WELL, {"clock_ms": 400.0}, "clocks", None, "n2 is 400 ms ahead of n1"),
    "a clock behind": (WELL, {"clock_ms": -3_000.0}, "clocks", None, "ahead of n2"),
    "a full disk": (
        [WELL[0], {**WELL[1], "storage_full": True}, WELL[2]], {"storage_full": True}, "disk room", "n2",
        "is full. The other nodes have space, so publishes continue"),
    "little room": (WELL, {"disk_free_bytes": 2 << 30}, "disk room", "n2", "2,048 MiB free"),
    "no room on a small disk": (
        WELL, {"disk_bytes": 128 << 20, "disk_free_bytes": 32 << 20}, "disk room", "n2", "32 MiB"),
    "a slow disk": (WELL, {"write_ms_median": 80.0}, "disk speed", "n2", "80 ms"),
    "a disk that stalls": (WELL, {"write_ms_max": 900.0}, "disk speed", "n2", "900"),
    "few files": (WELL, {"files_max": 256}, "open files", "n2", "256"),
    "a zone with a majority": (
        [{**row, "zone": zone} for row, zone in zip(WELL, "aab", strict=True)], {}, "zones", None, "it has 2 of 3"),
    "two zones with half each": (
        [{**row, "zone": zone} for row, zone in zip(_rows("leader", *["follower"] * 3), "aabb", strict=True)],
        {}, "zones", None, "if zone a fails"),
    "a node without a zone": (
        [{**row, "zone": zone} for row, zone in zip(WELL, ["a", "b", None], strict=True)], {}, "zones", None, "n3"),
    "another version": (WELL, {"version": "9.9.9"}, "versions", None, "9.9.9: n2"),
    "another engine": (WELL, {"engine": "0.3.99"}, "versions", None, "0.3.99: n2"),
}  # fmt: skip


def test_a_sound_cluster_has_no_problem() -> None:
    found = findings(WELL, [_answer(1), _answer(2, files_max=-1), _answer(3)])
    assert [one for one in found if not one.ok] == []
    assert {one.check for one in found} == {"quorum", "clocks", "versions", "disk room", "disk speed", "open files"}


def test_the_first_writes_of_a_node_do_not_make_its_disk_slow() -> None:
    found = findings(WELL, [_answer(1), _answer(2, writes=5, write_ms_median=80.0), _answer(3)])
    assert [one for one in found if not one.ok] == []


def test_a_slow_interpreter_is_told_and_is_no_problem() -> None:
    found = findings(WELL, [_answer(1, python_optimised=True), _answer(2, python_optimised=False), _answer(3)])
    assert [(one.ok, one.found[:20]) for one in found if one.check == "interpreter"] == [(True, "the Python of n2 was")]


@pytest.mark.parametrize(("rows", "illness", "check", "node", "words"), SICK.values(), ids=SICK.keys())
def test_what_is_wrong_is_found_and_nothing_else(
    rows: list[dict[str, Any]], illness: dict[str, Any], check: str, node: str | None, words: str
) -> None:
    found = [one for one in findings(rows, [_answer(1), _answer(2, **illness), _answer(3)]) if not one.ok]
    assert [(one.check, one.node) for one in found] == [(check, node)]
    assert words in found[0].found
    assert found[0].advice


def test_nobody_is_told_to_wait_for_nodes_that_can_never_catch_up() -> None:
    """Two of three lost their disks. The doctor once said that an election takes a second or two."""
    empty = {"catch_up": "its directory is new, and it does not vote until it has caught up"}
    rows = [{**row, "commit": 9} for row in _rows("follower", "follower", "follower")]
    found = [one for one in findings([rows[0], rows[1] | empty, rows[2] | empty], []) if not one.ok]
    assert [one.check for one in found] == ["quorum", "catch-up", "catch-up"]
    assert all("back up n1" in str(one.advice) for one in found)


def test_a_node_that_waits_for_another_gives_its_own_advice() -> None:
    waits = {"catch_up": f"it takes no part until it has learnt from n4{ADVICE_SEPARATOR}take n4 out of peers"}
    (found,) = [one for one in findings([*WELL[:2], WELL[2] | waits], []) if not one.ok]
    assert (found.found, found.advice) == ("it takes no part until it has learnt from n4", "take n4 out of peers")


def test_who_has_too_many_full_disks_is_told_that_publishes_are_declined() -> None:
    rows = [WELL[0], *({**row, "storage_full": True} for row in WELL[1:])]
    assert [(one.node, one.found) for one in check_full(rows)] == [
        (name, "the disk is full. Publishes are rejected until space is freed") for name in ("n2", "n3")
    ]


def test_zones_of_which_any_one_may_fail_are_well_also_while_one_is_silent() -> None:
    rows = _rows("leader", "follower", "follower", "unreachable", "unreachable")
    placed = [{**row, "zone": zone} for row, zone in zip(rows, "aabbc", strict=True)]
    assert [(one.ok, one.found) for one in check_zones(placed)] == [
        (True, "any one zone may fail; votes: a 2, b 2, c 1")
    ]


@pytest.mark.parametrize(
    ("round_trip_ms", "timeout_ms", "problem"),
    [
        (0.2, 1_000, None),
        (20, 1_000, None),
        (101, 1_000, "set across_regions = true"),
        (101, 3_000, None),
        (301, 3_000, "set election_timeout_s = 3.0 and heartbeat_s = 0.30"),
        (20, 3_000, "remove across_regions"),
    ],
)
def test_the_election_timeout_has_to_fit_the_distance(
    round_trip_ms: float, timeout_ms: int, problem: str | None
) -> None:
    peers = {"n2": {"round_trip_ms": 0.1}, "n3": {"round_trip_ms": round_trip_ms}, "n4": {"round_trip_ms": None}}
    status = {"node": "n1", "peers": peers, "health": {"election_timeout_ms": timeout_ms}}
    (found,) = check_distances([NodeReport(status, None, 0.0)])
    assert "n1 to n3" in found.found
    assert (found.advice or "").startswith(problem or "")
    assert found.ok == (problem is None)


def test_a_difference_that_asking_explains_is_no_skew() -> None:
    slow = NodeReport({"node": "n3", "health": HEALTH}, 400.0, 300.0)
    found = findings(WELL, [_answer(1), _answer(2), slow])
    assert all(one.ok for one in found)


@pytest.mark.parametrize(("days", "ok"), [(None, None), (90.0, True), (14.0, True), (13.9, False), (-1.0, False)])
def test_a_certificate_has_to_be_renewed_in_time(days: float | None, ok: bool | None) -> None:
    said = list(check_certificate(NodeReport({"node": "n1"}, None, 1.0, days)))
    assert [one.ok for one in said] == ([] if ok is None else [ok])
    assert all((one.advice is None) == (days >= 60) for one in said)


@pytest.mark.parametrize(
    ("lines", "words"),
    [
        ([{"event": "ready", "level": "info"}, {"event": "link_up", "level": "info"}], None),
        ([{"event": "ready", "level": "info"}, {"event": "stopping", "level": "info"}], "it was asked to stop"),
        ([{"event": "node_stops", "why": "entry 7 fails", "level": "error"}], "node_stops: entry 7 fails"),
        ([{"event": "stopping", "level": "info"}, "lanyinglog: no secret", "  advice: chmod it"], "no secret"),
        (["lanyinglog: no secret", {"event": "settings", "level": "info"}], None),
        ([{"event": "node_removed", "why": "n1 says so", "level": "info"}], "node_removed: n1 says so"),
    ],
    ids=["killed", "stopped", "ended by itself", "never started", "started after an error", "removed"],
)
def test_a_log_tells_why_its_node_ended(tmp_path: Path, lines: list[Any], words: str | None) -> None:
    told = [line if isinstance(line, str) else json.dumps(line) for line in lines]
    (tmp_path / "node.log").write_text("\n".join(["Traceback", *told]))
    assert exit_reason(tmp_path / "node.log") == words


def test_a_connected_client_whose_certificate_is_overdue_is_named_once() -> None:
    registry, ends = ClientRegistry(), datetime.now(UTC) + timedelta(days=1)
    lives = [("billing", 730), ("billing", 730), ("gone", 730), ("daily", 2), ("log1", 730), ("edge", 730)]
    for name, days in lives:
        registry.admit(client := ClientInfo("", Certificate((name,), (), ends, days * 86_400), is_peer=name == "edge"))
        if name == "gone":
            registry.discard(client)
    health = {"expiring_clients": registry.expiring(["log1"])}
    (finding,) = check_certificate(NodeReport({"node": "n1", "health": health}, None, 1.0))
    assert not finding.ok and finding.found.endswith(f": 'billing' ({ends:%Y-%m-%d %H:%M} UTC)")


def test_the_doctor_of_a_real_cluster(tmp_path: Path) -> None:
    made = Cluster(tmp_path / "c", free_port(nodes=3))
    try:
        assert made.start().code == 0
        well = run("doctor", "--dir", str(made.directory))
        assert [Finding(**row) for row in well.rows if row["check"] not in ("disk room", "disk speed")] != []
        assert {"clocks", "disk room", "disk speed", "open files"} <= {row["check"] for row in well.rows}
        assert [row for row in well.rows if not row["ok"] and row["check"] not in CHECKS_OF_THE_MACHINE] == []
        victim = made.status().rows[1]
        os.kill(victim["pid"], signal.SIGKILL)
        until(lambda: not is_claimed(made.directory / victim["node"] / "data"))
        file = made.directory / victim["node"] / "data" / "main" / "data.mdb"
        file.write_bytes(file.read_bytes()[:5000])
        ill = run("doctor", "--dir", str(made.directory))
        assert ill.code == 4
        assert {row["check"] for row in ill.rows if row["node"] == victim["node"] and not row["ok"]} == {
            "process",
            "data",
        }
        (found,) = [row for row in ill.rows if row["check"] == "data"]
        data = made.directory / victim["node"] / "data"
        assert f"move {data} away, then run lanyinglog cluster start" in found["advice"]
        data.rename(tmp_path / "away")
        assert made.start().code == 0
    finally:
        made.stop()


GROUP = {"group": "mail", "letters": 0, "behind": 0, "why": "nothing_new"}
LOG = {"held_bytes": 0, "held_by": "mail", "problem": None, "node": "n1"}


def test_advice_names_the_log_of_a_group() -> None:
    groups = [{**GROUP, "letters": 1}, {**GROUP, "why": "no_members", "behind": 9, "log": "inbox.1"}]
    letters, workers = check_groups(groups)
    assert "lanyinglog dlq list --log main mail" in letters.advice
    assert "lanyinglog group remove --log inbox.1 mail" in workers.advice
    (held,) = of_log("inbox.1", check_retention({**LOG, "held_bytes": 9, "log": "inbox.1"}))
    assert "lanyinglog group seek --to new --log inbox.1 mail" in held.advice


@pytest.mark.parametrize(
    ("found", "words"),
    [
        (check_groups([GROUP, {**GROUP, "behind": 9}, {**GROUP, "why": "no_members"}]), None),
        (check_groups([{**GROUP, "letters": 3}]), "3 messages were dead-lettered in mail"),
        (check_groups([{**GROUP, "letters": 1}]), "1 message was dead-lettered in mail"),
        (
            check_groups([{**GROUP, "why": "no_members", "behind": 9}]),
            "no worker is connected, and there may be a backlog, in mail",
        ),
        (check_groups([{**GROUP, "why": "no_members", "behind": 9}] * 7), "mail and 2 more"),
        (check_groups([GROUP, {**GROUP, "letters": 1, "log": "inbox.1"}]), "dead-lettered in mail (log inbox.1)"),
        (check_retention(LOG), None),
        (check_groups([{**GROUP, "why": "no_members", "missed": 9}]), "removed unprocessed messages, in mail"),
        (check_groups([{**GROUP, "missed": 9}]), "removed unprocessed messages, in mail: up to 9"),
        (check_groups([{**GROUP, "group": "push.planner", "missed": 9}]), "in push.planner"),
        (check_groups([{**GROUP, "group": "push.clock", "missed": 9}]), None),
        (check_retention({**LOG, "held_bytes": 9}), "less than 1 MiB is kept only because the group mail has"),
        (
            check_retention({**LOG, "held_bytes": 40 << 20}),
            "40 MiB are kept only because the group mail has unfinished",
        ),
        (check_retention({**LOG, "problem": "entry 7 fails its CRC32C"}), "entry 7 fails"),
        (check_log_info({**LOG, "table_bytes": 6 << 30, "max_table_bytes": 8 << 30, "unindexed_entries": 9_000}), None),
        (check_log_info({**LOG, "table_bytes": 7 << 30, "max_table_bytes": 8 << 30}), "7,168 MiB of 8,192"),
        (check_log_info({**LOG, "tables": 900}), "900 of 1,000 tables"),
        (check_log_info({**LOG, "expiry_problem": "table carts: a bad page"}), "not deleted: table carts: a bad page"),
        (check_log_info({**LOG, "unindexed_entries": 2_000_000}), "2,000,000 entries are not indexed"),
    ],
)
def test_messages_that_wait_for_a_person_are_a_problem(found: Iterator[Finding], words: str | None) -> None:
    told = list(found)
    assert len(told) == (words is not None)
    assert words is None or (words in told[0].found and told[0].advice)


@pytest.mark.parametrize(
    ("name", "row", "command"),
    [
        ("push.planner", {}, "pusher"),
        ("push.send.apns.bulk", {"members": 1}, "pusher"),
        ("webhook.shop", {"filters": ["$push.webhook.shop"]}, "pusher"),
        ("webhook.shop", {"filters": ["$push.webhook.shop"], "members": 1}, "webhook info shop"),
        ("webhook.shop", {"filters": ["$push.webhook.shop"], "paused": True}, "webhook resume shop"),
        ("webhook.mine", {"filters": ["orders"]}, "group seek --to new webhook.mine"),
    ],
)
def test_nobody_is_advised_to_remove_a_group_of_the_pusher(name: str, row: dict[str, object], command: str) -> None:
    group = {"group": name, "filters": ["$push.notify"], "paused": False, "members": 0, **row}
    [finding] = check_log_info({**LOG, "held_bytes": 9, "held_by": name}, [group])
    assert finding.advice.endswith(f"lanyinglog {command}")


def test_a_group_can_not_be_named_so_that_the_advice_runs_another_command() -> None:
    """Whoever may work in groups names them, and an administrator copies the advice."""
    name = "$(reboot)"
    row = {**GROUP, "group": name, "letters": 1, "behind": 9, "why": "no_members"}
    told = [*check_groups([row]), *check_retention({**LOG, "held_bytes": 40 << 20, "held_by": name})]
    assert [one.advice.count(f" '{name}'") == one.advice.count(name) for one in told if one.advice] == 3 * [True]


def test_another_cluster_on_the_port_of_a_stopped_node_is_not_asked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = create_cluster(tmp_path / "c", port=free_port())
    asked = []
    monkeypatch.setattr(module, "running", lambda members: members[1:])
    monkeypatch.setattr(module, "check_log", lambda servers, *_: asked.append(servers) or [])
    assert program.run(["doctor", "--dir", str(made.directory)]) == 4
    assert asked == [tuple(member.client for member in made.members[1:])]


def test_data_of_another_user_does_not_hide_the_other_findings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made = create_cluster(tmp_path / "c")
    data = made.members[0].data / "main" / "data.mdb"
    data.parent.mkdir(parents=True)
    data.touch()

    def refuse(_: Path) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", str(data))

    monkeypatch.setattr("lanyinglog.store.backup.peek", refuse)
    found = list(module.check_silent(made, []))
    assert [(one.check, one.node) for one in found] == [
        ("process", "n1"), ("data", "n1"), ("process", "n2"), ("process", "n3")
    ]  # fmt: skip
    assert found[1].found == f"{data}: Permission denied"


@pytest.mark.parametrize(("there", "words"), [(("n1", "n2"), "they have its messages"), (("n1",), "restore a backup")])
def test_the_last_copy_of_a_log_is_not_moved_away(
    there: Sequence[str], words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def peek(log: Path) -> None:
        if "n1" in log.parts:
            raise StoreError("it is damaged")

    made = create_cluster(tmp_path, nodes=3)
    for member in made.members:
        if member.node in there:
            (member.data / "main").mkdir(parents=True)
            (member.data / "main" / DATA_FILE).touch()
    monkeypatch.setattr("lanyinglog.store.backup.peek", peek)
    (found,) = [one for one in module.check_silent(made, []) if one.check == "data"]
    assert found.advice and words in found.advice


def test_a_node_that_hangs_can_be_started_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its log says nothing, and ``cluster start`` leaves alone what runs."""
    made = create_cluster(tmp_path / "c", nodes=1)
    monkeypatch.setattr(module, "is_claimed", lambda _: True)
    (found,) = module.check_silent(made, [])
    assert found.advice and f"lanyinglog cluster stop --dir {made.directory} n1, then" in found.advice


def test_nobody_to_ask_is_no_diagnosis() -> None:
    refused = run("doctor", "--server", f"127.0.0.1:{free_port(nodes=1)}")
    assert refused.code == 3


def test_a_node_is_asked_where_it_answered_not_where_it_says_that_it_is() -> None:
    with status_servers("n1", "n2", "n3") as servers:
        told = run("doctor", "--server", servers)
        status = run("status", "--server", servers)
    assert {row["node"] for row in told.rows if row["check"] == "disk room"} == {"n1", "n2", "n3"}
    assert [row for row in told.rows if row["check"] == "unseen"] == []
    assert (status.code, status.err) == (0, "")


def test_advice_names_the_cluster_that_was_asked() -> None:
    """Without that, ``cluster add`` would go to the cluster on the usual port."""
    with status_servers("n1", "n2") as servers:
        told = run("doctor", "--server", servers)
    (spare,) = [row for row in told.rows if row["check"] == "spare"]
    assert spare["advice"].endswith(f"lanyinglog cluster add --server {servers}")


def test_a_node_that_falls_silent_is_a_problem() -> None:
    answers = {"n2": 1}  # it answers the first question, and then no more
    with status_servers("n1", "n2", "n3", answers=answers) as servers:
        told = run("doctor", "--server", servers)
    assert told.code == 4
    (problem,) = [row for row in told.rows if row["check"] == "quorum" and not row["ok"]]
    assert problem["found"].startswith("n2 (")


def test_a_silent_learner_is_a_problem_of_its_own() -> None:
    members = {"n1": "voter", "n2": "learner"}
    rows = [{**_rows("leader")[0], "members": members}, _rows("leader", "unreachable")[1]]
    found = [one for one in findings(rows, [_answer(1)]) if not one.ok]
    assert [(one.check, one.node) for one in found] == [("unseen", "n2")]
    assert "not a voter" in found[0].found


@pytest.mark.parametrize(("ahead_s", "is_found"), [(-3_600, False), (4, False), (2 * 86_400, True)])
def test_timestamps_in_the_future_are_found_although_one_clock_is_still_ahead(ahead_s: int, is_found: bool) -> None:
    now_ns = 1_800_000_000 * 10**9
    newest = now_ns + ahead_s * 10**9
    answers = [_answer(number, clock_ns=clock) for number, clock in enumerate((now_ns, now_ns, newest), 1)]
    answers = [NodeReport({**one.status, "last_timestamp": newest}, 0.0, 1.0) for one in answers]
    found = [one for one in findings(_rows("leader", "follower", "follower"), answers) if one.check == "log time"]
    assert [one.ok for one in found] == [False] * is_found
    for one in found:
        assert "2 days, 0:00:00 ahead" in one.found and "Until 2027-01-17 08:00:00 UTC" in one.found


@pytest.mark.parametrize(
    ("answers", "waits"),
    [
        pytest.param([(500, None), (0, None)], False, id="other-topics"),
        pytest.param([(500, None), (7, 60)], True, id="one-is-found"),
        pytest.param([(900, None)], True, id="the-search-gets-no-further"),
    ],
)
def test_the_doctor_has_a_long_log_searched_to_its_end(answers: list[tuple[int, int | None]], waits: bool) -> None:
    told = [{"rows": [{**GROUP, "why": "no_members", "behind": 900}]}]
    told += [{"behind": behind, "oldest_s": oldest_s} for behind, oldest_s in answers]
    client = SimpleNamespace(ask=lambda verb, **_: told.pop(0))
    assert bool(list(check_groups(module._groups(client, 60.0)))) == waits
    assert not told


def test_the_groups_of_end_users_fail_nothing_and_hide_no_other_group():
    left = {**GROUP, "why": "no_members", "behind": 9, "letters": 1, "missed": 11_954, "end_user": "token:web:anna"}
    lost, noted = check_groups([*({**left, "group": f"anna.{at}"} for at in range(16)), {**GROUP, "missed": 3}])
    assert not lost.ok and "in mail: up to 3, counting those of other topics" in lost.found
    assert noted.ok and "16 by anna of key web" in noted.found
    assert noted.advice.endswith("lanyinglog key free --user anna web")
