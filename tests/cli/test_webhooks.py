"""The commands ``webhook`` and ``pusher``, and the pusher of a local cluster, on real processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.cli.webhook_cluster import cli
from support.cli_process import Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until
from support.webhook_receiver import receiving

import lanyinglog.sync
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.processes import running_pid, stop
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import WEB_PORT_OFFSET
from lanyinglog.pusher import process
from lanyinglog.pusher.settings import PusherSettings


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Cluster(tmp_path_factory.mktemp("cluster"), free_port(nodes=3), with_pusher=True)
    assert made.start().code == 0
    yield made
    assert made.stop().code == 0


@pytest.fixture
def receiver():
    with receiving() as running:
        yield running


def findings(cluster):
    return {(row["check"], row["ok"]) for row in cli(cluster, "doctor").rows if row["check"] in ("pusher", "webhook")}


def test_a_webhook_from_add_to_remove(cluster, receiver):
    assert findings(cluster) == set() and cli(cluster, "group", "list").rows == []
    url = f"{receiver.url}/password"
    [added] = cli(cluster, "webhook", "add", "billing", url, "--filter", "orders.>", "--backoff", "0s").rows
    assert cli(cluster, "webhook", "test", "billing").rows[0]["answer"] == "204 No Content"
    receiver.answer = lambda _: 500
    assert cli(cluster, "webhook", "test", "billing").code == 1
    cli(cluster, "publish", "orders.eu", '{"order": 42}')
    [letter] = until(lambda: cli(cluster, "dlq", "list", "webhook.billing").rows)
    assert (letter["reason"], letter["deliveries"]) == ("500 Internal Server Error", "2")

    assert cli(cluster, "webhook", "pause", "billing").code == 0
    assert ("webhook", False) in findings(cluster)
    until(lambda: not cli(cluster, "webhook", "info", "billing").rows[0]["pushers"])
    [rotated] = cli(cluster, "webhook", "rotate", "billing").rows
    receiver.answer = lambda _: 204
    assert cli(cluster, "webhook", "resume", "billing").code == 0
    assert cli(cluster, "dlq", "redrive", "webhook.billing").code == 0
    receiver.wait(lambda: {"order": 42} in receiver.accepted())
    assert receiver.requests[-1].verified(added["secret"]) == receiver.requests[-1].verified(rotated["secret"])
    until(lambda: findings(cluster) == {("pusher", True), ("webhook", True)})

    shown = [cli(cluster, "webhook", "list", "--format", form).out.decode() for form in ("json", "table")]
    shown += [log.read_text() for log in cluster.directory.rglob("*.log")]
    assert "billing" in shown[1] and "password" not in str(shown)
    shown += [cli(cluster, "webhook", "info", "billing", "--format", "table").out.decode()]
    assert url in shown[-1] and not any(one["secret"][6:] in str(shown) for one in (added, rotated))
    assert cli(cluster, "webhook", "remove", "billing", "--yes").code == 0
    assert "no webhook billing" in cli(cluster, "webhook", "info", "billing").err


def test_retry_counts_the_messages_whose_backoff_has_ended_while_the_receiver_is_down(cluster, receiver):
    receiver.answer = lambda _: 503
    with lanyinglog.sync.connect(cluster.server) as client:
        client.webhooks.add("down", receiver.url, "down", backoff=[0.001] * 30)
        for number in range(10):
            client.publish("down", b"1", key=str(number))
        until(lambda: client.webhooks.info("down").why == "down")
        retrying = client.webhooks.info("down").retrying
        assert client.webhooks.retry("down") >= retrying > 0
        assert client.webhooks.retry("down") >= retrying, "the first call has ended every backoff"
        client.webhooks.remove("down")


def test_a_webhook_is_tuned_and_retried_and_its_headers_are_never_shown(cluster, receiver, tmp_path):
    (tmp_path / "headers").write_text("X-Key: hush\r\n\n")
    receiver.answer = lambda _: 500
    add = ("webhook", "add", "tuned", receiver.url, "--filter", "tuned", "--backoff", "1h", "--rate", "2.5")
    refused = cli(cluster, *add, "--header", "X-Key: hush\r\nhost: other")
    assert refused.code and cli(cluster, *add, "--header", f"@{tmp_path / 'headers'}").code == 0
    assert cli(cluster, "webhook", "set", "tuned", "--concurrency", "1", "--request-timeout", "1m").code == 0
    with lanyinglog.sync.connect(cluster.server) as client:
        seq = client.publish("tuned", b"1").seq
        until(lambda: client.webhooks.info("tuned").retrying)
        receiver.answer = lambda _: 204
        assert cli(cluster, "webhook", "retry", "tuned").rows == [{"name": "tuned", "retried": 1}]
        until(lambda: len(client.webhooks.attempts("tuned")) == 2)
        listed = cli(cluster, "webhook", "attempts", "tuned", "--seq", str(seq)).rows
        assert [one["outcome"] for one in listed] == ["sent", "failed"]
        shown = cli(cluster, "webhook", "info", "tuned", "--format", "table").out.decode()
        assert "concurrency 1; rate 2.5/s; request timeout 60s; own headers 1" in shown
        assert [one.headers["x-key"] for one in receiver.requests] == ["hush"] * 2
        assert "hush" not in str([shown, refused.err, *(log.read_text() for log in cluster.directory.rglob("*.log"))])
        client.webhooks.remove("tuned")


def test_no_message_is_lost_when_the_pusher_and_the_leader_are_killed(cluster, receiver):
    receiver.answer = lambda _: 204 if len(receiver.requests) < 100 else None
    with lanyinglog.sync.connect(cluster.server) as client:
        client.webhooks.add("kills", receiver.url, "kills", backoff=[0] * 9)
        client.publish_batch([("kills", b"%d" % number, b"%d" % (number % 20)) for number in range(200)])
    receiver.wait(lambda: len(receiver.requests) > 100)
    os.kill(running_pid(cluster.directory / "pusher"), signal.SIGKILL)
    until(lambda: ("pusher", False) in findings(cluster))
    os.kill(cluster.leader_pid(), signal.SIGKILL)
    receiver.answer = lambda _: 204
    assert cluster.start().code == 0
    receiver.wait(lambda: len(set(receiver.accepted())) == 200)
    firsts = list(dict.fromkeys(receiver.accepted()))
    assert sorted(firsts, key=lambda one: one % 20) == sorted(range(200), key=lambda one: one % 20)
    assert len({one.headers["webhook-id"] for one in receiver.requests}) == 200


@needs("Node.js")
def test_javascript_manages_webhooks_and_commits_a_batch_of_jobs(cluster, receiver):
    script = Path(__file__).parents[1] / "web" / "webhooks.mjs"
    web = f"http://127.0.0.1:{cluster.port + WEB_PORT_OFFSET}"
    done = subprocess.run(
        ["node", script, cluster.server, web, receiver.url], capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    assert receiver.requests[0].verified(done.stdout.strip())["type"] == "webhook.test"


def test_the_pusher_stops_with_the_last_node(cluster: Cluster):
    directory = cluster.directory / "pusher"
    pid = until(lambda: running_pid(directory))
    assert [row["node"] for row in cli(cluster, "cluster", "stop", "n1").rows] == ["n1"]
    assert running_pid(directory) == pid
    assert [row["node"] for row in cluster.stop().rows] == ["n1", "n2", "n3"]
    assert not is_claimed(directory)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('allow_network = ["10.0.0.0/8"]', "did you mean allow_networks?"),
        ('allow_networks = ["10.0.0.1/8"]', "host bits set"),
        ("allow_networks = 10", "list of strings"),
        ('tls_cert = "a.pem"', "tls_key and tls_ca not set"),
        ('ca_file = "pusher.toml"', "not PEM"),
        ("servers = [", "not valid TOML"),
    ],
)
def test_a_wrong_setting_is_named(tmp_path, text, why):
    (tmp_path / "pusher.toml").write_text(text)
    result = run("pusher", "--config", str(tmp_path / "pusher.toml"), "--server", f"127.0.0.1:{free_port()}")
    assert result.code == 2 and why in result.err


def test_cluster_start_waits_for_its_pusher_and_reports_one_that_exits(tmp_path):
    local = ("--dir", str(tmp_path))
    start = ("cluster", "start", *local, "--nodes", "1", "--port", str(free_port(nodes=1)), "--format", "table")
    settings = tmp_path / "pusher" / "pusher.toml"
    try:
        assert "started a pusher" in run(*start).err and is_claimed(settings.parent)
        stop([LocalPusher(tmp_path)])
        settings.write_text("allow_network = []")  # the log still has the first pusher's start
        failed = run(*start)
        assert failed.code == 1 and "started a pusher" not in failed.err
        assert all(
            part in failed.err for part in ("pusher.log ends with", "did you mean allow_networks", "--no-pusher")
        )
        settings.write_text('log_format = "text"')
        assert "started a pusher" in run(*start).err
    finally:
        run("cluster", "stop", *local)


def test_a_pusher_does_not_start_without_a_library_that_it_imports_later(monkeypatch):
    monkeypatch.setitem(sys.modules, "pycurl", None)
    monkeypatch.delattr(process, "configure_logging")  # or a pusher that starts would run for ever
    with pytest.raises(ConfigError, match="lacks pycurl"):
        process.run(PusherSettings())
