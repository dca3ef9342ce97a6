"""What an operator sees of a real node with a second log and an edge, and backups of that cluster."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from support.cli_process import run
from support.edge_client import WAIT_S, http
from support.manual import site_page
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync
from lanyinglog.cli.local.directory import create_cluster, open_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.cli.local.processes import running_pid
from lanyinglog.node.logs.directories import read_log_id

MANUAL = site_page("monitoring.md")


def lanyinglog(directory, *arguments):
    return run(*map(str, arguments), f"--dir={directory}")


def start(directory):
    started = lanyinglog(directory, "cluster", "start", "--no-pusher", "--timeout=90")
    assert started.code == 0, started.err
    return started


def get(address, path):
    return http(address, path)[1]


def problems(*arguments):
    """The findings that do not depend on the machine's load."""
    rows = run("doctor", "--timeout=30", *arguments).rows
    return [(row["check"], row["node"]) for row in rows if not row["ok"] and row["check"].startswith(("log ", "edge"))]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """``before`` is a backup from before the log quotes was created, and ``after`` one of both logs."""
    place = tmp_path_factory.mktemp("operating")
    cluster = create_cluster(place / "c", nodes=1, port=free_port(nodes=1, edges=1))
    (node,), (edge,) = cluster.members, set_edge_count(cluster, 1)
    metrics = [f"127.0.0.1:{free_port(nodes=1)}" for _ in range(2)]
    for file, address in zip((node.config_file, edge.config_file), metrics, strict=True):
        file.write_text(f'metrics_listen = "{address}"\n{file.read_text()}')
    node.config_file.write_text("election_timeout_s = 2.5\n" + node.config_file.read_text())  # for a busy machine
    try:
        start(cluster.directory)
        with sync.connect(str(node.client), timeout=WAIT_S) as client:
            client.publish("orders.1", b"order")
            assert lanyinglog(cluster.directory, "backup", place / "before").code == 0
            assert (
                lanyinglog(cluster.directory, "log", "create", "quotes", "--topics=quotes.>", "--max-age=1d").code == 0
            )
            client.publish("quotes.eur", b"quote")
        taken = run("backup", str(place / "after"), f"--server={node.client}")
        assert [(row["log"], row["last_seq"]) for row in taken.rows] == [("main", 1), ("quotes", 1)], taken.err
        yield SimpleNamespace(
            directory=cluster.directory,
            node=node,
            edge=edge,
            metrics=metrics,
            before=place / "before",
            after=place / "after",
        )
    finally:
        lanyinglog(cluster.directory, "cluster", "stop")


def test_status_and_the_dashboard_have_each_log_and_edge(site):
    rows = lanyinglog(site.directory, "status", "--timeout=30").rows
    assert [(row.get("log"), row["node"], row["role"]) for row in rows] == [
        ("main", "n1", "leader"),
        ("quotes", "n1", "leader"),
        (None, "e1", "edge"),
    ]

    def overview():
        found = json.loads(get(site.node.web, "/v1/cluster"))
        return [(one["log"], one["messages"]) for one in found.get("logs", ())], len(found.get("edges", ()))

    until(lambda: overview() == ([("main", 1), ("quotes", 1)], 1))


def test_clients_are_listed_once_wherever_they_connect(site):
    def listed():
        rows = lanyinglog(site.directory, "clients").rows
        return sorted((row["node"], row.get("log", "main")) for row in rows if row["filters"])

    with ExitStack() as stack:
        for server, topics in ((site.node, "quotes.eur"), (site.edge, ">")):
            client = stack.enter_context(sync.connect(str(server.client), timeout=WAIT_S))
            stack.enter_context(client.subscribe(topics, start="new"))
        until(lambda: listed() == [("e1", "main"), ("e1", "quotes"), ("n1", "quotes")])
    until(lambda: listed() == [])


def test_the_metrics_ports_cover_the_logs_and_have_what_the_manual_says(site):
    node, edge = site.metrics
    until(lambda: '\nlanyinglog_messages_total{log="quotes"} 1.0\n' in get(node, "/metrics"))
    text = until(lambda: 'lanyinglog_edge_serving{process="1"} 1.0' in (page := get(edge, "/metrics")) and page)
    documented = re.findall(
        r"^\| `(lanyinglog_edge_\w+)` \|", MANUAL.partition("### An edge's metrics port")[2], re.MULTILINE
    )
    assert set(documented) == set(re.findall(r"^lanyinglog_edge_\w+", text, re.MULTILINE))


def test_doctor_names_a_killed_edge_until_it_runs_again(site):
    server = f"--server={site.node.client}"
    os.kill(running_pid(site.edge.data), signal.SIGKILL)
    until(lambda: problems(server) == [("edge", "e1")])
    until(lambda: running_pid(site.edge.data) is None)
    start(site.directory)
    until(lambda: problems(server) == [])


@contextmanager
def restored(backup, directory, *options):
    made = lanyinglog(directory, "restore", "--live", backup, "--nodes=1", f"--port={free_port(nodes=1)}", *options)
    assert made.code == 0, made.err
    try:
        yield open_cluster(directory).members[0]
    finally:
        lanyinglog(directory, "cluster", "stop")


def stored(client, topic):
    with client.subscribe(topic, start="first", until="last") as subscription:
        return [(one.log, one.seq, one.payload) for one in subscription]


def test_a_restore_brings_back_all_logs_with_routes_and_limits(site, tmp_path):
    with restored(site.after, tmp_path / "new") as node:
        assert [row["log"] for row in start(tmp_path / "new").rows] == ["main", "quotes"]
        with sync.connect(str(node.client), timeout=WAIT_S) as client:
            client.publish("quotes.eur", b"later")
            assert stored(client, "quotes.>") == [("quotes", 1, b"quote"), ("quotes", 2, b"later")]
            assert stored(client, "orders.>") == [("main", 1, b"order")]
            assert client.log("quotes").log_info()["max_age_s"] == 86_400


def test_main_from_before_a_create_deletes_and_mixes_nothing(site, tmp_path):
    assert (
        lanyinglog(tmp_path / "whole", "restore", "--live", site.after, "--nodes=1", f"--port={free_port()}").code == 0
    )
    with restored(site.before, tmp_path / "new") as node:
        old = (tmp_path / "whole" / "n1" / "data" / "quotes").rename(node.data / "quotes")
        id, content = read_log_id(old), (old / "data.mdb").read_bytes()
        start(tmp_path / "new")
        until(lambda: problems(f"--server={node.client}") == [("log directory", "n1")])
        assert lanyinglog(tmp_path / "new", "log", "create", "quotes", "--topics=quotes.>").code == 0
        with sync.connect(str(node.client), timeout=WAIT_S) as client:
            assert stored(client, "quotes.>") == []
        assert (node.data / f"quotes~{id}" / "data.mdb").read_bytes() == content
        assert lanyinglog(tmp_path / "new", "backup", tmp_path / "mixed" / "main", "--log=main").code == 0
    shutil.copytree(site.after / "quotes", tmp_path / "mixed" / "quotes")
    refused = lanyinglog(tmp_path / "never", "restore", "--live", tmp_path / "mixed", f"--port={free_port()}")
    assert (refused.code, "another log quotes" in refused.err, (tmp_path / "never").exists()) == (2, True, False)


def test_a_log_without_a_backup_or_without_a_route_is_never_passed_over_in_silence(site, tmp_path):
    def restore(backup, name, *options):
        node = ("--id=b", "--cluster=new", "--peers=a=127.0.0.1:1,b=127.0.0.1:2")
        done = run("restore", "--live", str(backup), f"--data={tmp_path / name}", *node, *options)
        return done.code, done.err, sorted(one.name for one in tmp_path.glob(f"{name}/*"))

    code, said, written = restore(site.after / "main", "a")
    assert (code, "--empty quotes" in said, written) == (4, True, [])
    assert restore(site.after / "main", "b", "--empty=quotes") == (0, "", ["main"])
    code, said, written = restore(site.after / "quotes", "c")
    assert (code, "needs main" in said, written) == (2, True, [])
    shutil.copytree(site.before, tmp_path / "set" / "main")
    shutil.copytree(site.after / "quotes", tmp_path / "set" / "quotes")
    code, said, written = restore(tmp_path / "set", "d")
    assert (code, "quotes is not restored" in said, written) == (0, True, ["main"])
