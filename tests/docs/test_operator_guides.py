"""The commands and settings of the guides for those who operate a cluster. Loopback stands in for other machines."""

import asyncio
import json
import re
import shutil
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import requests
from support.cli_process import CHECKS_OF_THE_MACHINE
from support.docs.guide import WAIT_S, Guide, follows
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

NO_PUSHER = "--no-pusher"
THREE_SERVERS = "log1:7420,log2:7420,log3:7420"
THREE_SERVERS_IN_TOML = '"log1:7420", "log2:7420", "log3:7420"'


def stored(guide: Guide, topics: str, place: str = "") -> list[str]:
    return guide.shell(f"lanyinglog subscribe '{topics}' --until last --format raw {place}").out.decode().splitlines()


def start_with_tls(guide: Guide, options: str = "") -> None:
    """Starts ``prod``, of one node."""
    guide.shell(f"lanyinglog init --dir prod --hosts 127.0.0.1 --port {guide.port} {options}")
    guide.stop_at_end("prod")
    guide.shell("lanyinglog cluster start --dir prod --no-pusher")


def use_certificate(guide: Guide, path: str, ca: str) -> None:
    guide.variables |= {"LANYINGLOG_TLS_CERT": f"{path}.pem", "LANYINGLOG_TLS_KEY": f"{path}.key"}
    guide.variables["LANYINGLOG_TLS_CA"] = ca


def voters(guide: Guide) -> set[str]:
    rows = guide.command("lanyinglog status --dir my-cluster").rows
    return {row["node"] for row in rows if row["role"] in ("leader", "follower")}


@follows("deployment.md")
def test_init_writes_a_cluster_that_can_be_checked_and_extended(guide: Guide) -> None:
    guide.run("--balancer")
    assert Path("prod/e2/edge.toml").exists()
    shutil.rmtree("prod")
    guide.run("--hosts log1,log2,log3\n")
    # The settings name log1. No node runs at the test's address, as none does yet for a reader.
    guide.run("for node in n2 n3", {"--config": f"--server {guide.server} --config"})
    assert "webpush" in Path("prod/n3/providers.json").read_text()
    guide.run("cert renew")
    assert Path("prod/billing.key").exists()
    assert guide.run("--check", {"/etc/lanyinglog/node.toml": "prod/n1/node.toml --data data"}).out.startswith(b"ok")
    guide.run("--extend")
    assert Path("prod/n4/node.toml").exists()


@needs("openssl")
@follows("tls.md")
def test_certificates_from_openssl_are_limited_by_rules(guide: Guide) -> None:
    issue = guide.take("openssl req", {"IP:10.0.0.1": "IP:127.0.0.1"})
    guide.shell(f"{issue}issue till DNS:till.invalid\nissue ops DNS:ops.invalid")
    Path("node.toml").write_text(guide.node_settings(guide.take("tls_cert = ")))
    guide.start("lanyinglog node --config node.toml").wait_for('"ready"')

    def may_publish(name: str) -> bool:
        certificate = f"--tls-cert {name}.pem --tls-key {name}.key --tls-ca ca.pem"
        return guide.command(f"lanyinglog {certificate} publish shop.orders.eu tea").code == 0

    until(lambda: may_publish("admin"))
    guide.run("export LANYINGLOG_TLS_CERT", {THREE_SERVERS: guide.server, "log1:7420": guide.server})
    use_certificate(guide, "admin", "ca.pem")
    program: dict[str, Any] = {}
    exec(guide.take("import ssl", {THREE_SERVERS: guide.server}), program)
    asyncio.run(program["main"]())
    assert stored(guide, "orders.eu") == ["17 lots at 4.25"]

    assert not may_publish("till") and not may_publish("ops")
    guide.run("key add cert:till")
    guide.run("key add cert:ops")
    assert may_publish("till") and may_publish("ops")
    guide.run("key revoke cert:till")
    assert not may_publish("till")
    guide.shell("lanyinglog key add 'cert:*'")
    assert not may_publish("admin")
    guide.run("key add cert:admin", {"log1:7420": guide.server})
    assert may_publish("admin")


@follows("pusher.md")
def test_a_pusher_with_the_guides_settings_fills_an_inbox(guide: Guide) -> None:
    start_with_tls(guide)
    for name in ("pusher.pem", "pusher.key", "ca.pem"):
        shutil.copy(f"prod/pusher/{name}", name)
    Path("pusher.toml").write_text(guide.take("allow_networks", {THREE_SERVERS_IN_TOML: f'"{guide.server}"'}))
    guide.start(guide.take("lanyinglog pusher")).wait_for("pusher_started")
    guide.shell("lanyinglog notify anna hello --dir prod")
    until(lambda: guide.shell("lanyinglog user inbox anna --dir prod").rows, poll_s=0.5)
    assert requests.get(f"http://127.0.0.1:{guide.moved(7720)}/metrics", timeout=WAIT_S).ok


@follows("dashboard.md")
def test_open_gives_a_url_behind_the_proxy(guide: Guide) -> None:
    guide.start_node(NO_PUSHER)
    assert guide.web in guide.run("lanyinglog open", {"https://push.example": guide.web}).out.decode()


@needs("curl", "Prometheus")
@follows("monitoring.md")
def test_curl_and_prometheus_read_a_nodes_metrics(guide: Guide) -> None:
    guide.shell(f"lanyinglog init --dir prod --hosts 127.0.0.1 --port {guide.port}")
    places = {"9420": free_port(nodes=1), "node.toml": "prod/n1/node.toml"}
    node, read_metrics, ask_ready = guide.take("--metrics-listen", places).splitlines()
    guide.start(node).wait_for('"ready"')
    assert b"# TYPE lanyinglog_" in guide.shell(read_metrics).out
    guide.shell(f"{ask_ready} --fail --retry {WAIT_S} --retry-delay 1")

    settings = Path("prod/prometheus/prometheus.yml")
    settings.write_text(settings.read_text().replace("scrape_interval: 15s", "scrape_interval: 2s"))
    address = f"127.0.0.1:{free_port(nodes=1)}"
    options = f"--web.listen-address {address} --storage.tsdb.path samples"
    guide.start(f"{guide.take('prometheus --config').strip()} {options}").wait_for("Server is ready")
    query = f'http://{address}/api/v1/query?query=up{{job="lanyinglog-nodes"}}==1'
    until(lambda: requests.get(query, timeout=WAIT_S).json()["data"]["result"], poll_s=0.5)


@follows("maintenance.md")
def test_a_rolling_restart_replaces_each_process(guide: Guide) -> None:
    cluster = guide.start_three_nodes()
    before = {row["pid"] for row in cluster.status().rows}
    # The loop's `|| break` would hide a failure, so bash only lists its commands.
    commands = guide.shell('lanyinglog() { echo lanyinglog "$@"; }\n' + guide.take("for node in")).out.decode()
    guide.shell(commands)
    after = {row["pid"] for row in cluster.status().rows}
    assert len(after - before - {None}) == 3


@follows("operations.md")
def test_status_and_doctor_find_a_new_cluster_healthy(guide: Guide) -> None:
    guide.start_three_nodes()
    status, doctor = guide.take("lanyinglog doctor").splitlines()
    until(lambda: [row["node"] for row in guide.command(status).rows] == ["n1", "n2", "n3"], poll_s=0.5)

    def failed_checks() -> set[str]:
        rows = guide.command(doctor).rows
        assert rows
        return {row["check"] for row in rows if not row["ok"]}

    until(failed_checks, lambda checks: checks <= set(CHECKS_OF_THE_MACHINE), poll_s=0.5)


@follows("retention.md")
def test_limits_of_retention_are_set_and_lifted(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    guide.run("--max-bytes")
    guide.run("--topics")
    assert guide.run("log compact").rows[0]["missing"] == []
    rules = {rule["topics"]: rule["max_age_s"] for rule in client.log_info()["rules"] if not rule["default"]}
    assert rules == {"chat.>": 180 * 86_400, "chat.support.>": None}
    limits = client.log_info()
    assert (limits["max_bytes"], limits["max_age_s"]) == (30 * 10**9, None)


@follows("erasure.md")
def test_a_person_is_erased(guide: Guide) -> None:
    client = guide.start_node()
    guide.run("--max-age")
    rules = {rule["topics"]: rule["max_age_s"] for rule in client.log_info()["rules"]}
    assert rules["$table.profiles"] == rules["$dead.>"] == 28 * 86_400

    client.rooms.add("7b", ["anna", "ben"])
    for title in ("anna in 7b", "cleo in 7b"):
        client.notify("ben", title)
    until(lambda: len(client.push.inbox("ben")) == 2)
    exec(guide.take("def withdraw_previews"), defined := {})
    defined["withdraw_previews"](client, "anna")
    until(lambda: [entry.notification.title for entry in client.push.inbox("ben")] == ["cleo in 7b"])

    *_, review = client.publish_batch([(to, "her address") for to in ("user.anna.a", "room.7b.chat.anna", "reviews")])
    guide.run("log purge", {"ESCAPED.>'": "anna.>' --yes", "chat.ESCAPED'": "chat.anna' --yes"})
    guide.run("delete reviews", {"SEQ": f"{review.seq} --yes"})
    assert client.history(">").messages == []


@follows("backup.md")
def test_each_kind_of_backup_is_restored(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    client.publish("news", "hello")
    data = "my-cluster/n1/data"
    port = free_port()
    guide.stop_at_end("NEW")
    guide.run("--port 7440", {"/backups/": "", "log1:7420": guide.server, "7440": f"{port} --nodes 1"})
    until(lambda: stored(guide, "news", "--dir NEW") == ["hello"])
    guide.shell("lanyinglog cluster stop --dir NEW")

    guide.run(
        THREE_SERVERS + "\n", {"/backups/monday": "hot", "/var/lib/lanyinglog": data, THREE_SERVERS: guide.server}
    )
    peers = ",".join(f"n{number + 1}=127.0.0.1:{port + 100 + number}" for number in range(3))
    places = {
        "/backups/monday": "hot",
        "/var/lib/lanyinglog": "n1",
        "n1=log1:7520,n2=log2:7520,n3=log3:7520": peers,
    }
    guide.run("--id n1", places)
    assert Path("n1/main/data.mdb").exists()

    for log in ("orders", "quotes"):
        guide.shell(f"lanyinglog log create {log} --topics '{log}.>'")
    guide.run(
        "--empty quotes", {"/backups/monday": "by-log", "log1:7420": guide.server, "NEW": f"SECOND --port {port}"}
    )
    assert Path("SECOND/n1/data/orders/data.mdb").exists()
    guide.shell("lanyinglog cluster stop --dir my-cluster")
    del guide.variables["LANYINGLOG_SERVER"]
    guide.run("--keep-uncommitted", {"/backups/": "", "/var/lib/lanyinglog": data})
    assert Path("rescue/main/data.mdb").exists()


@follows("archive.md")
def test_an_archive_in_a_directory_brings_back_a_moment(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    client.publish("orders.eu", "before")
    guide.shell("lanyinglog archive run archive --once")
    moment = datetime.now(UTC).isoformat()
    client.publish("orders.eu", "after")
    places = {"s3://bucket/shop": "archive", "2027-01-05T14:02:00+08:00": moment}
    places["NEW"] = f"NEW --nodes 1 --port {free_port(nodes=1)}"
    _install, archiver, show, extract, restore = guide.take("--keep 30d", places).splitlines()
    guide.start(archiver)
    until(lambda: guide.command(extract).code == 0, poll_s=1)
    guide.stop_at_end("NEW")
    guide.shell(f"{show}\n{restore}\nlanyinglog cluster start --dir NEW --no-pusher")
    assert stored(guide, "orders.eu", "--dir NEW") == ["before"]


@follows("upgrading.md")
def test_the_variable_holds_the_feature_level(guide: Guide) -> None:
    Path("node.toml").write_text(guide.node_settings(""))
    command = guide.take("LANYINGLOG_FEATURE_LEVEL_MAX")
    guide.start(command).wait_for('"ready"')
    client = guide.connect()
    client.publish("orders.eu", "tea")
    level = int(re.findall(r"=(\d+)", command)[0])
    until(client.log_info, lambda log: log["level"] == level)


@follows("membership.md")
def test_nodes_join_with_and_without_a_directory_and_leave(guide: Guide) -> None:
    guide.start_three_nodes()
    guide.run("cluster add --dir")
    until(lambda: voters(guide) == {"n2", "n3", "n4"}, poll_s=0.5)

    known = tomllib.loads(Path("my-cluster/n2/node.toml").read_text())
    peers = {**known["peers"], "n5": f"127.0.0.1:{guide.moved(7524)}"}
    settings = {"node": "n5", "data": "n5", "cluster": known["cluster"], "join": True, "peer_listen": peers["n5"]}
    settings["client_listen"] = f"127.0.0.1:{guide.moved(7424)}"
    settings["secret_file"] = str(Path("my-cluster/n2") / known["secret_file"])
    lines = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
    lines += [f'peers.{node} = "{address}"' for node, address in peers.items()]
    Path("node.toml").write_text("\n".join(lines))
    places = {"n4": "n5", "10.0.0.4:7520": peers["n5"], "10.0.0.1:7420": "127.0.0.1:7421"}
    node, add = guide.take("--peer", places).splitlines()
    guide.start(node)
    guide.shell(add)
    client = guide.connect(settings["client_listen"])
    until(lambda: any(row["node"] == "n5" and row["role"] in ("leader", "follower") for row in client.status()))


@follows("zones.md")
def test_dev_starts_three_zones_and_a_survivor_takes_over(guide: Guide) -> None:
    assert guide.check_node_settings(guide.take('zone = "a"')).startswith("ok")

    guide.start_three_nodes()
    guide.shell("lanyinglog publish orders.eu tea\nlanyinglog cluster start --dir my-cluster --no-pusher")
    until(lambda: stored(guide, "orders.eu") == ["tea"])
    places = {"/etc/lanyinglog/node.toml": "my-cluster/n1/node.toml --yes --others-are-off"}
    _stop_unit, take_over, _start_unit = guide.take("takeover", places).splitlines()
    guide.shell(f"lanyinglog cluster stop --dir my-cluster\n{take_over}")
    survivor = guide.start("lanyinglog node --config my-cluster/n1/node.toml")
    survivor.wait_for('"ready"')
    guide.shell("lanyinglog publish orders.eu cake")
    assert stored(guide, "orders.eu") == ["tea", "cake"]
    survivor.stop()

    # The nodes of `dev` are new interpreters, so there is only one in each zone.
    guide.start(guide.take("--zones", {"--nodes 5": f"--nodes 3 --port {guide.port}"})).wait_for('"ready"')
    client = guide.connect()
    until(lambda: {row.get("zone") for row in client.status()} == {"a", "b", "c"}, poll_s=0.5)


@needs("Linux")  # for 127.0.0.2
@follows("edges.md")
def test_a_subscriber_outlasts_an_edge_and_an_edge_starts_from_its_settings(guide: Guide) -> None:
    guide.stop_at_end("my-cluster")
    start, subscribe = guide.take("--edges 2").splitlines()
    guide.shell(f"{start} --nodes 1 --port {guide.port}")
    subscriber = guide.start(f"{subscribe} --from first")  # it may connect after the first publish
    guide.run("cluster stop e1")
    guide.shell("lanyinglog publish chat.lobby again")
    subscriber.wait_for("again")
    assert subscriber.output.count("hello") == 1
    subscriber.stop()
    guide.shell("lanyinglog cluster stop --dir my-cluster")

    start_with_tls(guide, "--edges 127.0.0.2")
    for suffix in ("pem", "key"):
        shutil.copy(f"prod/e1/edge.{suffix}", f"prod/edge1.{suffix}")
    places = {THREE_SERVERS_IN_TOML: f'"{guide.server}"', "0.0.0.0:7420": "127.0.0.2:7470", "7620": "7670"}
    places["processes = 8"] = "processes = 1"
    places["drain_s = 5"] = "drain_s = 0"
    Path("prod/edge.toml").write_text(guide.take("drain_s", places))
    guide.start(guide.take("lanyinglog edge", {"edge.toml": "prod/edge.toml"}))
    use_certificate(guide, "prod/admin", "prod/ca.pem")
    guide.shell(f"lanyinglog publish chat.lobby secured --server 127.0.0.2:{guide.moved(7470)}")
    assert stored(guide, "chat.>") == ["secured"]


@follows("logs.md")
def test_logs_are_created_moved_and_worked_on(guide: Guide) -> None:
    """Each log or part is a process on each of its nodes, so there are fewer parts and nodes than in the guide."""
    guide.stop_at_end("my-cluster")
    guide.shell(f"lanyinglog cluster start --dir my-cluster --nodes 2 --port {guide.port} --no-pusher")
    *commands, list_logs = guide.take("log create quotes", {"--max-age 1h": "--max-age 1h --nodes n1"}).splitlines()
    assert [row["payload"] for row in guide.shell("\n".join(commands)).rows] == ["1.08"]
    assert b"quotes" in guide.shell(list_logs).out

    guide.run("--parts 4", {"--parts 4": "--parts 2", "n4,n5,n6": "n1"})
    guide.run("cluster add n7", {"add n7": "add n2", "remove n4": "remove n1"})
    Path("app.py").write_text("def send(job):\n    print('sent', job.text)\n")
    worker = guide.start(guide.take("lanyinglog work"))
    client = guide.connect()
    for user in range(10):  # some are in each part
        client.publish(f"user.{user}.mail", "hello")
    worker.wait_for("sent hello")
