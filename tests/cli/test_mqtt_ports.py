"""MQTT on a local cluster of real processes: its ports and transports, shared subscriptions, and a killed node."""

from __future__ import annotations

import os
import re
import signal
import socket
import ssl

import pytest
import trio
from support.browser import Browser
from support.cli.mqtt_ports import WebSocketStream
from support.cli.mqtt_ports import authority as authority
from support.cli.mqtt_ports import cluster as cluster
from support.cli_process import Cluster, run
from support.manual import site_page
from support.mqtt_client import PacketClient
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.mqtt.protocol.packets import V31, V311, AckPacket, PacketType, PublishPacket, ReasonCode
from lanyinglog.net.address import MQTT_PORT_OFFSET, PAGES_PORT_OFFSET, WEB_PORT_OFFSET

pytestmark = pytest.mark.trio


async def connect(cluster, node, client_id, **options):
    """A client of node number ``node``, from 0. It tries again while the node has no leader."""
    with trio.fail_after(60):
        while True:
            stream = await trio.open_tcp_stream("127.0.0.1", cluster.port + MQTT_PORT_OFFSET + node)
            client = await PacketClient(stream).connect(client_id, **options)
            if client.connack.reason != ReasonCode.SERVER_UNAVAILABLE:
                return client
            await stream.aclose()


async def test_messages_cross_between_all_transports_and_the_native_protocol(cluster, authority):
    context = ssl.create_default_context(cafile=authority.file)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    secured = await trio.open_tcp_stream("127.0.0.1", cluster.port + PAGES_PORT_OFFSET)
    secured = trio.SSLStream(secured, context, server_hostname="localhost", https_compatible=True)
    browser = WebSocketStream(await trio.open_tcp_stream("127.0.0.1", cluster.port + WEB_PORT_OFFSET + 1))
    publisher = await connect(cluster, 2, "publisher")
    clients = [await PacketClient(secured, V311).connect("tls"), await PacketClient(await browser.open()).connect("ws")]
    for client in clients:
        await client.subscribe("orders/+", qos=2)
        assert await client.publish("hello", b"from MQTT") == 0
    large = os.urandom(900_000)
    await publisher.publish("orders/eu", large, qos=2)
    assert run("publish", "orders.us", "native", "--server", cluster.server).code == 0
    for client in clients:
        assert await client.payloads(2) == [large, b"native"]
    read = run("subscribe", "hello", "--from", "first", "--count", "2", "--server", cluster.server)
    assert [row["payload"] for row in read.rows] == ["from MQTT"] * 2
    listed = run("clients", "--server", cluster.server).rows
    assert {row["mqtt_client_id"]: row["filters"] for row in listed if "mqtt_client_id" in row} == {
        "publisher": [],
        "tls": ["orders.*"],
        "ws": ["orders.*"],
    }
    findings = run("doctor", "--server", cluster.server).rows
    assert [row["ok"] for row in findings if row["check"] == "mqtt"] == [True]
    assert any(row["check"] == "certificate" and "mqtt_tls_cert: valid for" in str(row) for row in findings)


async def test_a_websocket_of_version_31_has_its_own_subprotocol(cluster):
    async with await trio.open_tcp_stream("127.0.0.1", cluster.port + WEB_PORT_OFFSET) as stream:
        client = await PacketClient(await WebSocketStream(stream).open("mqttv3.1"), V31).connect("old")
        assert await client.publish("hello/old") == 0


@needs("Chromium")
async def test_the_dashboard_counts_sessions_and_clients(cluster, tmp_path):
    client = await connect(cluster, 1, "shown")
    with Browser(tmp_path, f"http://127.0.0.1:{cluster.port + WEB_PORT_OFFSET}/") as browser:
        browser.wait("/^MQTT sessions: [1-9].* [1-9] at n2/.test(document.querySelector('#mqtt')?.innerText)")
    await client.disconnect()


async def test_the_manual_lists_every_metric(cluster):
    client = await connect(cluster, 0, "counted")
    await client.publish("$SYS/refused")
    async with await trio.open_tcp_stream("127.0.0.1", cluster.port + PAGES_PORT_OFFSET + 1) as stream:
        await stream.send_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
        text = b"".join([part async for part in stream]).decode()
    assert 'lanyinglog_mqtt_refusals_total{reason="topic_name_invalid"} 1.0' in text
    table = site_page("reference/mqtt.md").split("| metric |")[1].split("\n\n")[0]
    documented = {name for line in table.splitlines()[2:] for name in re.findall(r"`(\w+)`", line.split("|")[1])}
    assert documented == set(re.findall(r"# TYPE (lanyinglog_mqtt_\w+)", text))


async def test_a_shared_subscription_passes_on_what_a_lost_subscriber_had(cluster):
    lost, publisher = await connect(cluster, 0, "lost", receive_maximum=1), await connect(cluster, 2, "publisher")
    assert await lost.subscribe("$share/billing/jobs/#", qos=2) == (1,)
    await publisher.publish("jobs/a", b"first")
    await lost.messages(1, ack=False)
    other = await connect(cluster, 1, "other")
    await other.subscribe("$share/billing/jobs/#")
    await lost.stream.aclose()
    assert await other.payloads(1) == [b"first"]
    await publisher.publish("jobs", b"second")
    assert await other.payloads(1) == [b"second"]


async def test_an_administrator_lists_and_removes_a_session(cluster):
    client = await connect(cluster, 1, "listed\x1b[31m", keep=True)
    await client.subscribe("a/#")
    (row,) = [row for row in run("mqtt", "list", "--server", cluster.server).rows if row["filters"] == ["a/#"]]
    assert (row["client_id"], row["node"], row["expiry_s"], row["offline_s"]) == ("listed\x1b[31m", "n2", 3_600, None)
    table = run("mqtt", "list", "--server", cluster.server, "--format", "table").out.decode()
    assert "listed" in table and "\x1b[31m" not in table
    assert run("mqtt", "remove", row["client_id"], "--server", cluster.server).code == 0
    assert await client.closed_with() == ReasonCode.ADMINISTRATIVE_ACTION
    again = run("mqtt", "remove", row["client_id"], "--server", cluster.server)
    assert again.code != 0 and "no MQTT session with the client id" in again.err


async def test_doctor_and_the_list_show_the_refusals_of_all_nodes(cluster):
    clients = [await connect(cluster, node, "refused\x1b[31m\nok", keep=True) for node in (1, 2)][1:]
    clients.append(await connect(cluster, 1, "other"))
    for client in clients:
        assert await client.publish("$dead/\x1b[2J") == ReasonCode.TOPIC_NAME_INVALID
    listed = run("mqtt", "list", "--refusals", "--server", cluster.server).rows
    found = {row["client_id"]: row["node"] for row in listed if row["topic"] == "$dead/\x1b[2J"}
    assert found == {"refused\x1b[31m\nok": "n3", "other": "n2"}
    sessions = run("mqtt", "list", "--server", cluster.server).rows
    assert [len(row["refusals"]) for row in sessions if row["client_id"] == "other"] == [1]
    table = run("mqtt", "list", "--server", cluster.server, "--format", "table")
    doctor = run("doctor", "--server", cluster.server, "--format", "table")
    assert doctor.code == 4 and "PROBLEM n2 mqtt refusal: the client 'other'" in doctor.out.decode()
    for text in (table.err, doctor.out.decode()):
        assert "are reserved" in text and "fix: change the topic" in text and "\x1b" not in text


async def test_a_restored_cluster_has_the_sessions_wills_and_retained_messages(cluster, tmp_path):
    client = await connect(cluster, 0, "saved", keep=True, will=PublishPacket("lamp/will", b"gone", 1))
    for topic, value in (("lamp/a", b"on"), ("lamp/b", b"on"), ("lamp/b", b"")):
        await client.publish(topic, value, retain=True)
    await client.subscribe("lamp/will")
    restored = Cluster(tmp_path / "restored", free_port())
    assert run("backup", str(tmp_path / "copy"), "--server", cluster.server, "--node", "n1").code == 0
    place = "--dir", str(restored.directory), "--port", str(restored.port), "--nodes", "1"
    assert run("restore", "--live", str(tmp_path / "copy"), *place).code == 0
    try:
        assert run("cluster", "start", "--dir", str(restored.directory), "--no-pusher").code == 0
        client = await connect(restored, 0, "saved", keep=True)
        assert client.connack.session_present and await client.payloads(1) == [b"gone"]
        await client.subscribe("lamp/+")
        assert await client.payloads(1) == [b"on"]
        await client.send(PublishPacket("lamp/c", b"the next"))
        assert await client.payloads(1) == [b"the next"]
    finally:
        restored.stop()


async def test_a_session_resumes_elsewhere_when_the_leader_is_killed_and_a_taken_port_only_warns(cluster):
    row, _ = cluster.roles()
    leader = int(row["node"].removeprefix("n")) - 1
    subscriber = await connect(cluster, leader, "phone", keep=True)
    publisher = await connect(cluster, (leader + 1) % 3, "publisher")
    await subscriber.subscribe("news")
    await publisher.publish("news", b"before")
    (held,) = await subscriber.messages(1, ack=False)
    os.kill(row["pid"], signal.SIGKILL)
    assert await subscriber.closed_with() is None
    subscriber = await connect(cluster, (leader + 2) % 3, "phone", keep=True)
    publisher = await connect(cluster, (leader + 1) % 3, "publisher")
    await publisher.publish("news", b"after")
    again, new = await subscriber.messages(2, ack=False)
    assert (again.payload, again.packet_id, again.dup, new.payload) == (b"before", held.packet_id, True, b"after")
    await subscriber.send(AckPacket(PacketType.PUBACK, held.packet_id))

    address = "127.0.0.1", cluster.port + MQTT_PORT_OFFSET + leader
    until(lambda: not is_claimed(cluster.directory / row["node"] / "data"))
    with socket.create_server(address):
        started = run("cluster", "start", "--dir", str(cluster.directory), "--no-pusher", "--format", "table")
    assert started.code == 0 and f"is in use by another program, so n{leader + 1} starts without MQTT" in started.err
    served = re.search(r"^MQTT: (.*)", started.err, re.M)[1].split(", ")
    assert len(served) == 2 and "{}:{}".format(*address) not in served
