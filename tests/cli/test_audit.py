"""``audit`` and ``table load``, on a real node with a second log and an edge."""

import json
from contextlib import closing
from dataclasses import asdict
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest
from support.cli_process import run
from support.edge_client import WAIT_S, FrameClient
from support.ports import free_port
from support.waiting import until

from lanyinglog import Change, sync
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.machine.commands import KIND_PURGE, parse_entry
from lanyinglog.store.backup import peek
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.text.values import parse_time
from lanyinglog.wire.audit import ANNOUNCED
from lanyinglog.wire.requests import OperationRequest


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    place = tmp_path_factory.mktemp("audit")
    cluster = create_cluster(place / "c", nodes=1, port=free_port(nodes=1, edges=1))
    (node,), (edge,) = cluster.members, set_edge_count(cluster, 1)
    node.config_file.write_text("election_timeout_s = 5\n" + node.config_file.read_text())

    def cli(line, stdin=b"", code=0):
        result = run(*line.split(), f"--dir={cluster.directory}", stdin=stdin, environment={"LANYINGLOG_TIMEOUT": "90"})
        assert result.code == code, result.err
        return result

    def token(key, rights):
        cli(f"key add {key} {rights} --file {place / key}")
        made = cli(f"token {place / key} ann").out.decode().strip()
        until(lambda: send(edge, made, "GET", "/v1/rights") == 200)
        return made

    try:
        cli("cluster start --no-pusher")
        cli("log create quotes --topics=quotes.>")
        with sync.connect(str(node.client), timeout=WAIT_S) as client:
            yield SimpleNamespace(cli=cli, client=client, node=node, edge=edge, token=token)
    finally:
        run("cluster", "stop", f"--dir={cluster.directory}")


def send(server, token, method, path, body=None):
    with closing(HTTPConnection(str(server.web), timeout=WAIT_S)) as connection:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse().status


def newest(site, log="main"):
    row = site.client.log(log).ask("audit")["rows"][-1]
    return row["operation"], row["by"]


def test_the_time_of_a_purge_lies_after_the_messages_and_before_its_entry_in_each_log(site, tmp_path):
    acks = [site.client.publish(topic, b"1") for topic in ("trades.eu", "quotes.eu")]
    site.client.purge("*.eu")
    rows = [row for row in site.cli("audit --since -1h").rows if row["arguments"] == {"filter": "*.eu"}]
    [time] = {row["until"] for row in rows}
    assert {row["log"] for row in rows if row["outcome"] == "done"} == {"main", "quotes"}
    assert time in site.cli("audit --limit 1 --format table").out.decode()
    assert site.client.publish("trades.eu", b"2").seq == acks[0].seq + 1
    site.cli(f"backup {tmp_path}")
    for log in tmp_path.iterdir():
        identity, state = peek(log)
        with closing(LmdbStore.open(log, **asdict(identity), create=False)) as store:
            entries = [parse_entry(store.entry(index + 1).command) for index in range(state.last)]
        purge = next(one for one in entries if any(kind == KIND_PURGE for kind, _, _ in one.commands))
        assert acks[1].timestamp <= parse_time(time, now_ns=0, is_local=True) < purge.timestamp


def test_the_user_is_named_through_gateways_and_edges(site):
    token = site.token("ops", "--admin --table-read > --table-write >")
    for server in (site.node, site.edge):
        site.client.table("carts").put("a", b"1")
        for operation, log, *request in (
            ("log_set", "quotes", "POST", "/v1/do/log_set?log=quotes", {"age_s": None}),
            ("table_drop", "main", "DELETE", "/v1/tables/carts?all=true"),
            ("category_set", "main", "PUT", "/v1/push/categories/offers", {}),
        ):
            assert send(server, token, *request) == 200
            assert newest(site, log) == (operation, "ann of ops")
        with FrameClient(server.client, token) as client:
            client.ask(OperationRequest("log_set", {"age_s": None}, by="another"))
        assert newest(site) == ("log_set", "ann of ops")


def test_a_user_can_neither_read_the_trail_nor_announce_what_it_may_not_do(site):
    token = site.token("web", "--table-read carts:{sub} --table-write carts:{sub}")
    assert send(site.edge, token, "POST", "/v1/do/audit", {}) == 403
    assert send(site.edge, token, "POST", "/v1/do/announce", {"change": "table_drop", "name": "carts"}) == 403
    assert send(site.edge, token, "POST", "/v1/do/announce", {"change": "log_set", "name": "carts"}) == 400
    with FrameClient(site.edge.client, token) as client:
        assert client.ask(OperationRequest("announce", {"change": "table_drop", "name": "carts"})).code == "forbidden"
    assert newest(site)[0] == "key_set"


def test_changes_that_are_ordinary_writes_are_announced(site):
    client = site.client
    client.webhooks.add("erp", "http://127.0.0.1:1/s3cret", "orders.>")
    client.webhooks.set("erp", rate=1)
    client.webhooks.rotate("erp")
    client.webhooks.remove("erp")
    client.push.set_category("news")
    client.push.remove_category("news")
    client.templates.set("hi", {"en": {"title": "Hi"}})
    client.templates.remove("hi")
    client.audiences.add("vip", ["ann"], replace=True)
    client.audiences.delete("vip")
    site.cli("table load one -", b'{"key": "a", "value": "1"}')
    client.table("one").drop()
    rows = client.ask("audit")["rows"]
    assert {row["operation"] for row in rows} >= ANNOUNCED.keys() and "s3cret" not in str(rows)


def test_a_listed_table_is_loaded_again_and_newer_rows_stay(site):
    def content():
        return {row.key: (row.value, row.headers) for row in table.scan(linearizable=True)}

    table = site.client.table("stock")
    values = [b"\xff\0", "茶\u2028\n", {"a": 1}, *["x" * 200_000] * 3, *map(str, range(600))]
    site.client.publish_batch(
        [Change.put("stock", f"键.{at}", one, headers={"h": "1"}) for at, one in enumerate(values)]
    )
    before, listed = content(), site.cli("table list stock").out
    table.drop()
    for line, why in ((b'{"key": "a"}', "value"), (b'{"key": "a", "valeu": "1"}', "valeu"), (b'{"key": "a', "JSON")):
        refused = site.cli("table load stock -", listed + line, code=1)
        assert "line 607" in refused.err and why in refused.err and not content()
    table.put("键.7", b"newer")
    assert site.cli("table load stock -", listed).rows == [{"table": "stock", "loaded": 605, "kept": 1}]
    assert content() == before | {"键.7": (b"newer", {})}
    site.cli("table load stock - --overwrite", listed)
    assert content() == before
