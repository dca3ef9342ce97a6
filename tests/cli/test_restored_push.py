"""``restore`` says what the copy will send and what it lacks, and a drill sends nothing until it is ended."""

from __future__ import annotations

import json
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cli.webhook_cluster import cli
from support.cli_process import Cluster, run
from support.ports import free_port
from support.waiting import until
from support.webhook_receiver import Receiver, receiving

import lanyinglog.sync
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.processes import running_pid
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.recovery.backup_contents import replay
from lanyinglog.store.layout import Identity


@pytest.fixture(scope="module")
def receiver() -> Iterator[Receiver]:
    with receiving() as running:
        yield running


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory, receiver: Receiver) -> Path:
    """Of a cluster with a provider, and a webhook for which one message waits."""
    place = tmp_path_factory.mktemp("original")
    original = Cluster(place / "cluster", free_port(nodes=1), with_pusher=True)
    assert cli(original, "cluster", "start", "--nodes", "1", "--port", str(original.port)).code == 0
    try:
        with lanyinglog.sync.connect(f"127.0.0.1:{original.port}") as client:
            client.webhooks.add("billing", receiver.url, "orders.>")
            assert cli(original, "provider", "add", "webpush").code == 0
            until(lambda: client.table("push.setup").get("provider.webpush"))
            pusher = LocalPusher(original.directory)
            os.kill(running_pid(pusher.data), signal.SIGTERM)
            until(lambda: not is_claimed(pusher.data))
            client.publish("orders.eu", '{"order": 42}')
        assert cli(original, "backup", str(place / "backup")).code == 0
    finally:
        original.stop()
    return place / "backup"


def warnings(text: str) -> str:
    return " ".join(json.loads(line)["warning"] for line in text.splitlines())


def test_restore_names_the_webhooks_that_it_will_call_and_the_providers_that_it_lacks(backup: Path, tmp_path: Path):
    done = run(
        "restore",
        "--live",
        str(backup),
        "--dir",
        str(tmp_path),
        "--nodes",
        "1",
        "--port",
        str(free_port(nodes=1)),
        "--format",
        "json",
    )
    assert [done.rows[0][key] for key in ("webhooks", "providers", "drill")] == [["billing"], ["webpush"], False]
    assert f"to {tmp_path / 'pusher'}." in warnings(done.err)


@pytest.mark.parametrize("choice", [[], ["--drill", "--live"]], ids=["neither", "both"])
def test_restore_needs_either_drill_or_live(backup: Path, tmp_path: Path, choice: list[str]):
    refused = run("restore", str(backup), "--dir", str(tmp_path / "new"), *choice)
    assert (refused.code, "either --drill or --live" in refused.err) == (2, True)
    assert not (tmp_path / "new").exists()


def test_a_live_restore_of_the_backup_of_a_drill_is_no_drill(backup: Path, tmp_path: Path):
    source = backup
    for name, choice in (("first", "--drill"), ("second", "--live")):
        node = ["--data", str(tmp_path / name), "--id", "n1", "--cluster", name, "--peers", "n1=127.0.0.1:1"]
        assert run("restore", str(source), choice, *node).code == 0
        source = tmp_path / f"backup of {name}"
        (row,) = run("backup", str(source), "--data", str(tmp_path / name)).rows
        contents = replay(tmp_path / name / "main", Identity("main", "n1", name), row["commit"])
        assert contents.push.drill == (choice == "--drill")


def test_a_drill_trims_no_log_until_it_is_ended(tmp_path: Path):
    original, drill = (Cluster(tmp_path / name, free_port(nodes=1)) for name in ("original", "drill"))
    logs = ("main", "orders")

    def info_of(log: str) -> dict:
        return cli(drill, "log", "info", "--log", log).rows[0]

    try:
        assert cli(original, "cluster", "start", "--nodes", "1", "--port", str(original.port)).code == 0
        assert cli(original, "log", "create", "orders", "--topics", "orders.>").code == 0
        with lanyinglog.sync.connect(original.server, timeout=60) as client:
            client.publish("orders.eu", "tea")
        for log in logs:
            assert cli(original, "log", "set", "--log", log, "--max-messages", "1000").code == 0
        assert cli(original, "backup", str(tmp_path / "backup")).code == 0
        original.stop()
        place = ["--nodes", "1", "--port", str(drill.port)]
        assert cli(drill, "restore", str(tmp_path / "backup"), "--drill", *place).code == 0
        assert cli(drill, "cluster", "start").code == 0
        with lanyinglog.sync.connect(drill.server, timeout=60) as client:
            for topic in ("news", "orders.eu") * 3:
                client.publish_many(topic, ["tea"] * 1_000)
            until(lambda: all(info_of(log)["drill"] for log in logs))
            for log in logs:
                info = info_of(log)
                assert (info["max_messages"], info["first_seq"]) == (1_000, 1)
            client.table("push.setup").delete("drill")
            until(lambda: all(info_of(log)["first_seq"] > 1 for log in logs))
    finally:
        original.stop()
        drill.stop()


def test_a_drill_in_a_directory_from_init_sends_nothing_until_it_is_ended(
    backup: Path, receiver: Receiver, tmp_path: Path
):
    drill = Cluster(tmp_path / "drill", free_port(nodes=1))
    assert cli(drill, "init", "--hosts", "127.0.0.1", "--port", str(drill.port)).code == 0
    ending = f"lanyinglog table delete --dir {drill.directory} push.setup drill"
    assert ending in warnings(cli(drill, "restore", str(backup), "--drill", "--format", "json").err)
    again = cli(drill, "restore", str(backup), "--live")
    assert (again.code, "is not empty" in again.err) == (2, True)
    pusher = LocalPusher(drill.directory)
    try:
        for starts in (1, 2):
            assert cli(drill, "cluster", "stop").code == cli(drill, "cluster", "start").code == 0
            until(lambda starts=starts: pusher.log_file.read_text().count('"pusher_drill"') == starts)
        [forgotten] = cli(drill, "user", "forget", "anna", "--yes").rows
        assert forgotten["applied"]  # so the other components have been working
        assert "drill" in {row["check"] for row in cli(drill, "doctor").rows if not row["ok"]}
        assert "restored as a drill" in cli(drill, "webhook", "test", "billing").err
        assert receiver.requests == []
        assert run(*ending.split()[1:]).code == 0
        receiver.wait(lambda: receiver.accepted() == [{"order": 42}])
    finally:
        drill.stop()


def test_the_nodes_of_other_machines_are_restored_one_at_a_time_from_their_settings(backup: Path, tmp_path: Path):
    made = tmp_path / "made"
    assert run("init", "--dir", str(made), "--hosts", "log1.example,log2.example,log3.example").code == 0
    whole = run("restore", str(backup), "--dir", str(made), "--drill")
    assert (whole.code, f"sh install.sh {backup} --drill" in whole.err) == (2, True)
    assert 'restore "$@" --config /etc/lanyinglog/node.toml' in (made / "n2" / "install.sh").read_text()

    settings = shutil.copytree(made / "n2", tmp_path / "machine") / "node.toml"
    text = settings.read_text().replace("/var/lib/lanyinglog", "data")
    old = json.loads((backup / "backup.json").read_text())["cluster"]
    settings.write_text(text.replace('cluster = "lanyinglog"', f'cluster = "{old}"'))
    assert "needs a new name" in run("restore", str(backup), "--live", "--config", str(settings)).err
    settings.write_text(text)
    assert run("restore", str(backup), "--live", "--config", str(settings)).code == 0
    (row,) = run("verify", str(settings.parent / "data" / "main")).rows
    assert (row["node"], row["cluster"]) == ("n2", "lanyinglog")
