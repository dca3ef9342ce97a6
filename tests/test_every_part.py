"""Each part of the product does its job once, on one cluster of three real nodes with an edge and a pusher.

The slow tier has the details. Tests here share the cluster, so each uses topics of its own. Only ``dev`` and a restore,
whose job is to create a cluster, start a further node. The Java client needs packages from Maven, so only the slow
tier tries it.
"""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from support.browser import Browser
from support.cli_process import RUN_S_MAX, Cluster, Dev, Result, run
from support.edge_client import http
from support.mqtt_client import PacketClient
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until
from support.webhook_receiver import receiving
from web.node import needs_node, start

from lanyinglog import outbox, sync
from lanyinglog.cli.local.directory import create_cluster, drop_member, open_cluster
from lanyinglog.cli.local.edges import edges_of, set_edge_count
from lanyinglog.net.address import MQTT_PORT_OFFSET, WEB_PORT_OFFSET


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    shared = Cluster(tmp_path_factory.mktemp("shared") / "cluster", free_port(edges=1), with_pusher=True)
    set_edge_count(create_cluster(shared.directory, port=shared.port), 1)
    try:
        assert shared.start().code == 0
        yield shared
    finally:
        shared.stop()


@pytest.fixture
def client(cluster: Cluster) -> Iterator[sync.Client]:
    with sync.connect([f"127.0.0.1:{cluster.port + node}" for node in range(3)], timeout=RUN_S_MAX) as connected:
        yield connected


def cli(cluster: Cluster, *words: object) -> Result:
    result = run(*map(str, words), "--dir", str(cluster.directory), environment={"LANYINGLOG_TIMEOUT": "60"})
    assert result.code == 0
    return result


def texts(client: sync.Client, topic: str) -> list[str]:
    with client.subscribe(topic, start=1, until="last") as messages:
        return [message.text for message in messages]


def printed(cluster: Cluster, topic: str) -> list[str]:
    return [row["payload"] for row in cli(cluster, "subscribe", topic, "--from", "1", "--until", "last").rows]


def leader_of(client: sync.Client) -> dict[str, Any]:
    return until(lambda: [row for row in client.status() if row["role"] == "leader"])[0]


def web_address(cluster: Cluster) -> str:
    return f"127.0.0.1:{cluster.port + WEB_PORT_OFFSET}"


def test_dev_starts_a_node_and_stops_at_ctrl_c() -> None:
    dev = Dev("--nodes", "1", "--port", str(free_port()))
    try:
        assert [row["role"] for row in dev.wait("ready")["nodes"]] == ["leader"]
    finally:
        code = dev.end()
    assert code == 0


def test_init_writes_settings_that_a_node_accepts(tmp_path: Path) -> None:
    assert run("init", "--dir", str(tmp_path / "site"), "--hosts", "log1,log2,log3").code == 0
    settings = tmp_path / "site" / "n1" / "node.toml"
    assert run("node", "--check", "--config", str(settings), "--data", str(tmp_path / "data")).code == 0


def test_doctor_examines_the_nodes(cluster: Cluster) -> None:
    findings = run("doctor", "--dir", str(cluster.directory)).rows  # a busy machine may fail some checks
    assert {"clocks", "disk room", "open files"} <= {finding["check"] for finding in findings}


def test_the_command_line_publishes_and_subscribes_in_a_second_log(cluster: Cluster) -> None:
    cli(cluster, "log", "create", "second", "--topics", "second.>")
    cli(cluster, "publish", "second.tea", "green")
    assert printed(cluster, "second.tea") == ["green"]


def test_a_worker_gets_a_job_again_that_it_gave_back(client: sync.Client) -> None:
    client.publish("jobs.tea", "brew")
    with client.work("kitchen", "jobs.>") as jobs:
        next(jobs).release()
        job = next(jobs)
        assert job.text == "brew"
        job.ack()


def test_http_publishes_and_reads_a_row(cluster: Cluster, client: sync.Client) -> None:
    assert http(web_address(cluster), "/v1/topics/http.tea", b"black")[0] == 200
    until(lambda: texts(client, "http.tea") == ["black"])
    client.table("prices").put("tea", b"4 yuan")
    until(lambda: http(web_address(cluster), "/v1/tables/prices/tea") == (200, "4 yuan"))


def test_an_edge_forwards_a_message_and_delivers_it(cluster: Cluster) -> None:
    [edge] = edges_of(open_cluster(cluster.directory))
    with sync.connect(str(edge.client), timeout=RUN_S_MAX) as client:
        seq = client.publish("edge.tea", "white").seq
        with client.subscribe("edge.tea", start=seq) as messages:
            assert next(messages).text == "white"


@pytest.mark.trio
async def test_an_mqtt_client_gets_its_message(cluster: Cluster) -> None:
    async with await trio.open_tcp_stream("127.0.0.1", cluster.port + MQTT_PORT_OFFSET) as stream:
        device = await PacketClient(stream).connect()
        await device.subscribe("mqtt/tea")
        await device.publish("mqtt/tea", b"oolong", qos=0)
        assert await device.payloads(1) == [b"oolong"]


def test_the_pusher_signs_and_sends_a_webhook(cluster: Cluster, client: sync.Client) -> None:
    with receiving() as receiver:
        [webhook] = cli(cluster, "webhook", "add", "billing", receiver.url, "--filter", "hooks.>").rows
        client.publish("hooks.tea", {"order": 42})
        receiver.wait(receiver.accepted)
        assert receiver.requests[0].verified(webhook["secret"])["data"] == {"order": 42}


def test_the_pusher_sends_a_notification_to_a_device(cluster: Cluster, client: sync.Client) -> None:
    cli(cluster, "provider", "add", "console")
    cli(cluster, "device", "add", "anna", "console", "phone")
    cli(cluster, "notify", "anna", "Tea is ready", "--wake-after", "0")
    until(lambda: any("Tea is ready" in log.read_text() for log in cluster.directory.glob("pusher/*.log")))


def test_the_relay_publishes_a_row_of_the_outbox(cluster: Cluster, client: sync.Client, tmp_path: Path) -> None:
    database = f"--database=sqlite:///{tmp_path}/shop.db"
    assert run("outbox", "init", database).code == 0
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        outbox.insert(connection, "outbox.tea", "matcha")
    command = [sys.executable, "-m", "lanyinglog", "outbox", "run", database, f"--dir={cluster.directory}"]
    with subprocess.Popen(command) as relay:
        try:
            assert until(lambda: texts(client, "outbox.tea")) == ["matcha"]
        finally:
            relay.terminate()


def test_a_backup_and_an_extract_of_the_archive_can_be_restored(cluster: Cluster, tmp_path: Path) -> None:
    cli(cluster, "publish", "kept.tea", "pu-erh")
    cli(cluster, "backup", tmp_path / "backup")
    cli(cluster, "archive", "run", tmp_path / "archive", "--once")
    assert run("archive", "extract", str(tmp_path / "archive"), str(tmp_path / "extract"), "--until=end").code == 0
    for name in ("backup", "extract"):
        copy = Cluster(tmp_path / f"of-{name}", free_port(nodes=1))
        cli(copy, "restore", tmp_path / name, "--nodes", 1, "--port", copy.port, "--drill")
        try:
            assert copy.start().code == 0
            assert printed(copy, "kept.tea") == ["pu-erh"]
        finally:
            copy.stop()


def test_one_of_two_nodes_takes_over(cluster: Cluster, tmp_path: Path) -> None:
    cli(cluster, "publish", "taken.tea", "oolong")
    cli(cluster, "backup", tmp_path / "backup")
    copy = Cluster(tmp_path / "copy", free_port(nodes=2))
    cli(copy, "restore", tmp_path / "backup", "--nodes", 2, "--port", copy.port, "--drill")
    assert run("takeover", "--config", str(copy.directory / "n1" / "node.toml"), "--yes").code == 0
    drop_member(open_cluster(copy.directory), "n2")
    try:
        assert copy.start().code == 0
        assert printed(copy, "taken.tea") == ["oolong"]
    finally:
        copy.stop()


@needs_node
def test_the_javascript_client_publishes_and_subscribes(cluster: Cluster) -> None:
    program = """
        const { seq } = await client.publish("js.tea", "jasmine")
        console.log((await client.subscribe("js.tea", { start: seq }).next()).value.text)
    """
    output, _ = start("blocks.mjs", cluster.server).communicate(json.dumps([program]), timeout=RUN_S_MAX)
    assert output == "jasmine\ndone\n"


@needs("Chromium")
def test_the_dashboard_shows_the_nodes(cluster: Cluster, tmp_path: Path) -> None:
    with Browser(tmp_path, f"http://{web_address(cluster)}/") as browser:
        browser.wait("document.querySelector('#nodes')?.rows.length >= 3")
        assert "leader" in browser.value("document.querySelector('#nodes').textContent")


def test_nothing_is_lost_when_the_leader_is_killed(cluster: Cluster, client: sync.Client) -> None:
    client.publish("failover.tea", "before")
    os.kill(leader_of(client)["pid"], signal.SIGKILL)
    client.publish("failover.tea", "after")
    assert cluster.start().code == 0
    until(lambda: texts(client, "failover.tea") == ["before", "after"])
