"""Starting, stopping, hurting and checking a cluster through the command line."""

from __future__ import annotations

import errno
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from support.certificates import Authority
from support.cli_process import Cluster, run
from support.ports import free_port

from lanyinglog.cli import survey
from lanyinglog.cli.local.cluster import open_or_create, refuse_taken_ports
from lanyinglog.cli.local.directory import ProcessError, add_member, create_cluster, drop_member, open_cluster
from lanyinglog.cli.program import run as run_here
from lanyinglog.diagnostics.node_table import silent_row
from lanyinglog.diagnostics.quorum import StartupCheck
from lanyinglog.errors import ConfigError
from lanyinglog.node.settings import load_node_config
from lanyinglog.process.settings import TLS_KEYS


def test_start_starts_what_is_not_running_and_waits_until_it_has_caught_up(cluster: Cluster) -> None:
    """A user who restarts the nodes one by one stops the next one when this command ends."""
    before = {row["node"]: row["pid"] for row in cluster.status().rows}
    os.kill(before["n2"], signal.SIGKILL)
    lines = b"x" * 99 + b"\n"  # 300,000 of them are only thirty entries
    assert run("publish", "a", "--file", "-", "--server", cluster.server, stdin=lines * 300_000).code == 0
    started = cluster.start()
    assert started.code == 0, started.err
    assert [row["lag"] for row in started.rows] == [0, 0, 0]
    after = {row["node"]: row["pid"] for row in started.rows}
    assert after["n2"] != before["n2"]
    assert (after["n1"], after["n3"]) == (before["n1"], before["n3"])


def test_start_starts_a_node_that_was_still_exiting(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """After ``kill -9``, a process holds its data until the disk has answered."""
    _, [victim, _] = cluster.roles()
    os.kill(victim["pid"], signal.SIGSTOP)
    alive, rows_of = [victim["pid"]], survey.rows_of

    def kill_at_first_poll(*arguments: Any, **options: Any) -> list[dict[str, Any]]:
        while alive:
            os.kill(alive.pop(), signal.SIGKILL)
        return rows_of(*arguments, **options)

    monkeypatch.setattr(survey, "rows_of", kill_at_first_poll)
    assert run_here(["cluster", "start", "--dir", str(cluster.directory), "--no-pusher"]) == 0
    assert {row["node"]: row["pid"] for row in cluster.status().rows}[victim["node"]] not in (None, victim["pid"])


@pytest.mark.usefixtures("polls_take_a_minute")
def test_nodes_are_restarted_one_by_one(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    directory = str(cluster.directory)
    assert run("cluster", "stop", "n9", "--dir", directory).code == 2
    assert run("cluster", "stop", "n3", "--dir", directory).rows == [{"node": "n3", "outcome": "stopped"}]
    assert run_here(["status", "--server", cluster.server, "--wait", "2m", "--timeout", "20"]) == 3
    assert "no answer from n3" in capsys.readouterr().err
    assert cluster.start().code == 0
    assert run("status", "--server", cluster.server, "--wait", "60").code == 0


def test_a_node_that_does_not_answer_is_no_success(cluster: Cluster) -> None:
    _, [follower, _] = cluster.roles()
    pid = follower["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        started = run("cluster", "start", "--dir", str(cluster.directory), "--timeout", "0.2")
    finally:
        os.kill(pid, signal.SIGCONT)
    assert started.code == 3
    assert "no answer from n" in started.err and "do not stop another node" in started.err


def test_a_directory_does_not_speak_for_another_cluster_on_its_ports(cluster: Cluster, tmp_path: Path) -> None:
    """The nodes of the directory are stopped, and have the same names and addresses as those that run."""
    stopped = str(create_cluster(tmp_path / "stopped", port=cluster.port).directory)
    shown = run("cluster", "status", "--dir", stopped)
    assert shown.code == 3
    assert [(row["role"], row["why"]) for row in shown.rows] == [("unreachable", "not running")] * 3
    refused = run("publish", "a", "x", "--dir", stopped)
    assert refused.code == 3 and f"lanyinglog cluster start --dir {stopped}" in refused.err


def _rows(applied: int, commit: int = 1_000, catch_up: str | None = None) -> list[dict[str, Any]]:
    """Two nodes that have everything, and n3."""
    row = {"term": 1, "commit": commit, "applied": commit, "lag": 0, "catch_up": None, "client": "c"}
    behind = {"role": "follower", "applied": applied, "lag": commit - applied, "catch_up": catch_up}
    return [{"node": "n1", "role": "leader", **row}, {"node": "n2", "role": "follower", **row},
            {"node": "n3", **row, **behind}]  # fmt: skip


def test_a_cluster_that_idles_is_there_at_the_first_look() -> None:
    assert StartupCheck(["n3"], 0.0).missing(_rows(1_000), 0.0) is None


def test_a_node_that_was_away_is_there_when_it_follows() -> None:
    arrival = StartupCheck(["n3"], 0.0)
    assert arrival.missing(_rows(10), 0.0) == "n3 is 990 messages behind"
    assert arrival.missing(_rows(1_000, commit=5_000), 9.0) == "n3 is 4,000 messages behind", "the log has grown"
    assert arrival.missing(_rows(5_000, commit=5_900), 9.9) is None, "what came in the last second is on its way"


def test_a_node_that_keeps_up_with_writes_is_there_although_each_poll_takes_two_seconds() -> None:
    arrival = StartupCheck([], 0.0)
    polls = [arrival.missing(_rows(1_000 * poll - 1, commit=1_000 * poll), 2.0 * poll) for poll in (1, 2, 3)]
    assert [missing is None for missing in polls] == [False, False, True]


def test_a_node_that_does_not_vote_yet_is_not_there() -> None:
    missing = StartupCheck(["n3"], 0.0).missing(_rows(1_000, catch_up="its directory is new"), 0.0)
    assert missing == "n3 is 0 messages behind (its directory is new)"


def test_a_node_that_the_others_do_not_hear_is_not_there() -> None:
    """It has everything only because nobody has published since. If the next node stopped, nobody could."""
    rows = [{**row, "unconnected": ["n3"]} if row["node"] == "n1" else row for row in _rows(1_000)]
    assert StartupCheck(["n3"], 0.0).missing(rows, 0.0) == "not connected to each other: n1 and n3"


def test_a_full_disk_that_keeps_nodes_from_leading_is_named() -> None:
    rows = [{**row, "role": "follower", "storage_full": row["node"] != "n2"} for row in _rows(1_000)]
    assert StartupCheck([], 0.0).missing(rows, 0.0) == "there is no leader, and the disk is full on n1, n3"


def test_the_wait_ends_when_a_node_draws_no_nearer() -> None:
    arrival = StartupCheck(["n3"], 0.0)
    for now, applied in ((1.0, 10), (2.0, 20), (3.0, 20), (4.0, 15)):
        arrival.missing(_rows(applied), now)
    assert arrival.better_at == 2.0


def test_a_taken_port_is_not_blamed_on_a_cluster_called_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    [member] = open_or_create(tmp_path / "new", nodes=1, port=free_port()).members
    monkeypatch.setattr(survey, "rows_at", lambda *_, **__: [silent_row("n1", str(member.client), "too slow")])
    with socket.create_server(("127.0.0.1", member.client.port)), pytest.raises(ProcessError, match="another program"):
        refuse_taken_ports([member])


def test_leadership_moves_on_request(cluster: Cluster) -> None:
    moved = run("cluster", "transfer", "--dir", str(cluster.directory))
    assert moved.code == 0, moved.err
    leader, _ = cluster.roles()
    assert moved.rows[0]["leader"] == leader["node"]
    for stranger in ("n9", ""):
        refused = run("cluster", "transfer", "--dir", str(cluster.directory), "--to", stranger)
        assert refused.code == 1 and f"unknown voter '{stranger}'" in refused.err, refused.err


def test_a_stopped_cluster_has_no_quorum_and_keeps_its_data(tmp_path: Path) -> None:
    made = Cluster(tmp_path / "c", free_port(nodes=3))
    try:
        assert made.start().code == 0
        run("publish", "kept", "worth keeping", "--server", made.server)
        assert run("status", "--server", made.server, "--wait", "60").code == 0  # so that n1 has the message too
        assert made.stop().code == 0
        down = made.status()
        assert down.code == 3
        assert {row["role"] for row in down.rows} == {"unreachable"}
        _flip_a_byte_and_verify(made)
        assert made.start().code == 0
        found = run("subscribe", "kept", "--from", "first", "--count", "1", "--server", made.server)
        assert found.rows[0]["payload"] == "worth keeping"
    finally:
        made.stop()


def test_a_cluster_may_be_renamed_and_a_leader_without_its_data_leaves(tmp_path: Path) -> None:
    made, renamed = (Cluster(tmp_path / name, free_port(nodes=3)) for name in ("made", "renamed"))
    made.start()
    try:
        made.directory.rename(renamed.directory)
        assert run("publish", "t", "one", "--dir", str(renamed.directory)).code == 0
        leader = renamed.roles()[0]["node"]
        shutil.rmtree(renamed.directory / leader / "data")
        assert run("publish", "t", "two", "--dir", str(renamed.directory)).code == 0
        assert renamed.stop().code == 0  # the old leader logs its reason last, maybe after the others have taken over
        assert "its data file was deleted" in (renamed.directory / leader / "node.log").read_text()
        assert f"{leader} was not checked" in run("verify", str(renamed.directory)).err
    finally:
        renamed.stop()


def _flip_a_byte_and_verify(made: Cluster) -> None:
    assert run("verify", str(made.directory)).code == 0
    file = made.directory / "n1" / "data" / "main" / "data.mdb"
    content = file.read_bytes()
    # All places are changed, because pages that are free by now have the bytes too.
    file.write_bytes(content.replace(b"worth keeping", b"worth seeping"))
    damaged = run("verify", str(made.directory))
    assert damaged.code == 4
    assert [row["ok"] for row in damaged.rows] == [False, True, True]
    assert "entry" in str(damaged.rows[0]["problems"])
    file.write_bytes(content)


@pytest.mark.parametrize("offset", [1, 201], ids=["client", "web"])
def test_a_taken_port_is_an_error_in_words(tmp_path: Path, offset: int) -> None:
    port = free_port(nodes=3)
    with socket.create_server(("127.0.0.1", port + offset)):
        refused = run("cluster", "start", "--dir", str(tmp_path / "c"), "--port", str(port))
    assert refused.code == 1
    assert str(port + offset) in refused.err and "is in use" in refused.err
    assert "node.log" not in refused.err, "no node was started: there is none"


def test_settings_that_found_no_room_are_made_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty file once passed for settings of the owner, and the node never started."""
    opened = Path.open

    def fill(file: Path, *arguments, **options):
        if file.name.startswith("node.toml"):
            file.touch()
            raise OSError(errno.ENOSPC, "No space left on device")
        return opened(file, *arguments, **options)

    with monkeypatch.context() as full, pytest.raises(OSError, match="No space"):
        full.setattr(Path, "open", fill)
        create_cluster(tmp_path, nodes=1)
    assert 'node = "n1"' in open_cluster(tmp_path).members[0].config_file.read_text()


def test_a_new_cluster_is_whole_after_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = set()
    sync = os.fsync

    def note(descriptor: int) -> None:
        synced.add(Path(f"/proc/self/fd/{descriptor}").readlink())
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    create_cluster(tmp_path, nodes=1)
    files = ("cluster.secret", "cluster.json.new", "n1", "n1/node.toml.new")
    assert synced == {tmp_path, *(tmp_path / one for one in files)}


@pytest.mark.parametrize("verb", [("start",), ("stop",), ("add",), ("remove", "n1")], ids=lambda verb: verb[0])
def test_a_directory_of_something_else_stays_as_it_is(tmp_path: Path, verb: tuple[str, ...]) -> None:
    (tmp_path / "letter.txt").touch()
    assert run("cluster", *verb, "--dir", str(tmp_path)).code == 2
    assert [one.name for one in tmp_path.iterdir()] == ["letter.txt"]


def test_the_same_start_works_when_the_first_node_was_replaced(tmp_path: Path) -> None:
    """A machine that starts its cluster at every boot says --port each time."""
    grown, _ = add_member(create_cluster(tmp_path, port=7_500))
    drop_member(grown, "n1")
    assert [one.node for one in open_or_create(tmp_path, nodes=3, port=7_500).members] == ["n2", "n3", "n4"]
    with pytest.raises(ConfigError, match="starts at port 7500"):
        open_or_create(tmp_path, nodes=3, port=7_501)


def test_a_new_node_is_as_closed_as_the_others(tmp_path: Path) -> None:
    """It spoke no TLS with nodes that speak nothing else, and let everybody publish at its web port."""
    made = create_cluster(tmp_path / "c", nodes=1)
    settings = made.members[0].config_file
    files = Authority(tmp_path / 'a "b" ö').issue("node", "127.0.0.1")
    lines = [f"{name} = {str(path)!r}" for name, path in zip(TLS_KEYS, files.paths, strict=True)]
    settings.write_text("\n".join([*lines, settings.read_text().replace("web_open = true\n", "")]))
    _, added = add_member(open_cluster(tmp_path / "c"))
    config = load_node_config(added.config_file, environ={}, flags={})
    assert (config.tls, config.web_open) == (files, False)


def test_a_new_node_finds_its_certificate_when_the_first_one_is_gone_and_the_cluster_was_moved(tmp_path: Path) -> None:
    made = create_cluster(tmp_path / "c", nodes=1)
    settings = made.members[0].config_file
    files = [path.name for path in Authority(tmp_path / "c" / "tls").issue("node", "127.0.0.1").paths]
    lines = [f'{name} = "../tls/{file}"' for name, file in zip(TLS_KEYS, files, strict=True)]
    settings.write_text("\n".join([*lines, settings.read_text()]))
    add_member(open_cluster(tmp_path / "c"))
    shutil.rmtree(settings.parent)
    (tmp_path / "c").rename(tmp_path / "moved")
    tls = load_node_config(tmp_path / "moved" / "n2" / "node.toml", environ={}, flags={}).tls
    assert tls is not None and all(path.exists() for path in tls.paths)


def test_a_directory_of_an_older_version_needs_no_web_port(tmp_path: Path) -> None:
    made = create_cluster(tmp_path, nodes=1, port=free_port(nodes=1))
    (member,) = made.members
    assert member.web is not None
    settings = [line for line in member.config_file.read_text().splitlines() if not line.startswith("web_listen")]
    with socket.create_server(member.web):
        with pytest.raises(ProcessError, match=rf"port {member.web.port} \(web port of n1\)"):
            refuse_taken_ports([member])
        member.config_file.write_text("\n".join(settings))
        refuse_taken_ports([member])


def test_a_node_does_not_bind_beyond_loopback_unless_told(tmp_path: Path) -> None:
    refused = run(
        "node", "--id", "n1", "--data", str(tmp_path / "n1"), "--client-listen", "0.0.0.0:0",
        "--peer-listen", "127.0.0.1:0", "--peers", "n1=127.0.0.1:1",
    )  # fmt: skip
    assert refused.code == 2
    assert "i_accept_an_open_unencrypted_port" in refused.err


def test_a_node_is_watched_over_http(tmp_path: Path) -> None:
    port = free_port(nodes=1)
    settings = ["--id", "n1", "--data", str(tmp_path), "--client-listen", f"127.0.0.1:{port}", "--log-format", "json"]
    settings += ["--peer-listen", "127.0.0.1:0", "--peers", f"n1=127.0.0.1:{port + 100}"]
    node = [sys.executable, "-m", "lanyinglog", "node", *settings, "--metrics-listen", "127.0.0.1:0"]
    with subprocess.Popen(node, stderr=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert process.stderr is not None
            said = map(json.loads, process.stderr)
            at = next(line["at"] for line in said if line["event"] == "metrics_served")
            assert run("publish", "a", "x", "--server", f"127.0.0.1:{port}").code == 0
            with urllib.request.urlopen(f"http://{at}/metrics", timeout=30) as answer:
                assert b"\nlanyinglog_messages_total 1.0\n" in answer.read()
            with urllib.request.urlopen(f"http://{at}/ready", timeout=30) as answer:
                assert answer.status == 200
        finally:
            process.terminate()
            process.wait(30)


def test_dev_ends_with_ctrl_c_and_leaves_nothing() -> None:
    port = free_port(nodes=1)
    dev = [sys.executable, "-m", "lanyinglog", "dev", "--nodes", "1", "--port", str(port), "--format", "json"]
    with subprocess.Popen(dev, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            assert run("publish", "dev", "x", "--server", f"127.0.0.1:{port}").code == 0
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0
        finally:
            process.kill()
    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", port)) != 0


def test_verify_says_when_there_is_nothing_to_check(tmp_path: Path) -> None:
    assert run("verify", str(tmp_path)).code == 1
    assert run("verify", str(tmp_path / "absent")).code == 2


def test_the_demo_holds(tmp_path: Path) -> None:
    file = tmp_path / "lines"
    file.write_bytes(b"".join(b"line %d\n" % number for number in range(2_000)))
    shown = run("demo", "--file", str(file))
    assert shown.code == 0, shown.err
    assert b"all 2,000 lines, byte for byte, each once, in order" in shown.out
