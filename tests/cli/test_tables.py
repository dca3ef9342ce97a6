"""The ``table`` commands, rights to tables and puts in transactions, on one real node."""

import inspect
import json
import re
import shlex
import sys
from pathlib import Path
from unittest.mock import MagicMock

import jwt
import pytest
from support.cli_process import run
from support.ports import free_port

import lanyinglog.sync
from lanyinglog import topic_token
from lanyinglog.cli.commands import log, tables
from lanyinglog.cli.program import run as run_here
from lanyinglog.errors import Trimmed
from lanyinglog.format.tables import Row
from lanyinglog.gateway.routing.row_json import row_json


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory, port = str(tmp_path_factory.mktemp("tables")), free_port(nodes=1)
    assert run("cluster", "start", "--dir", directory, "--nodes", "1", "--port", str(port)).code == 0
    yield f"127.0.0.1:{port}"
    assert run("cluster", "stop", "--dir", directory).code == 0


@pytest.fixture
def cli(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda *arguments, stdin=b"": run(*arguments, stdin=stdin, environment={"LANYINGLOG_SERVER": server})


def test_the_commands_in_the_docs_work(cli):
    page = (Path(__file__).parents[2] / "docs" / "tables.md").read_text()
    results = [cli(*shlex.split(line, comments=True)) for line in re.findall(r"^lanyinglog (.*)", page, re.M)]
    assert [result.code for result in results] == [0] * 6
    assert results[1].out == b"1.08\n"
    assert [(row["key"], row["value"]) for row in results[2].rows] == [("EUR", "1.08")]
    assert "settings:{sub}" in cli("key", "list", "--format", "table").out.decode()
    for asked in ("settings:annabel", "settings"):
        refused = cli("key", "test", "web", "table-read", asked, "--user", "anna")
        assert refused.code == 1 and f"may not read table {asked!r}" in refused.rows[0]["why"]
    token = cli("token", "web.pem", "anna", "--table-read", "settings:anna.theme").out.strip()
    assert jwt.decode(token, options={"verify_signature": False})["table_read"] == ["settings:anna.theme"]


def test_values_come_from_files_and_pipes_and_return_unchanged(cli):
    Path("value").write_bytes(b"\xff\x00\n")
    assert cli("table", "put", "files", "a", "--file", "value").code == 0
    assert cli("table", "put", "files", "b", stdin=b"piped\n").code == 0
    assert cli("table", "get", "files", "a", "--format", "raw").out == b"\xff\x00\n"
    first, second = cli("table", "list", "files").rows
    assert "has no rows" in cli("table", "list", "file").err
    assert (first["value_b64"], second["value"]) == ("/wAK", "piped\n")
    assert [row["event"] for row in cli("table", "watch", "files", "--count", "2").rows] == ["put", "put"]
    for limit, is_cut in (("1", True), ("2", False)):
        assert ("more rows" in cli("table", "list", "files", "--limit", limit, "--format", "table").err) == is_cut
    assert "Put --" in cli("table", "put", "files", "a", "-5").err
    assert cli("table", "delete", "files", "a").code == 0
    missing = cli("table", "get", "files", "a")
    assert (missing.code, missing.out) == (1, b"") and "table files has no key 'a'" in missing.err
    assert [(row["table"], row["rows"]) for row in cli("table", "list", "--prefix", "fi").rows] == [("files", 1)]
    assert "tables: " in cli("log", "info", "--format", "table").err


@pytest.mark.parametrize("command", ["get t k", "get t k --format json", "list t", "watch t --count 1"])
def test_a_terminal_gets_no_control_characters(server, capsys, monkeypatch, command):
    with lanyinglog.sync.connect(server) as client:
        client.table("t").put("k", "\x1b[2J\u202e".encode())
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert run_here(["table", *command.split(), "--server", server]) == 0
    shown = capsys.readouterr().out
    assert "[2J" in shown and "\x1b[2J" not in shown and "\u202e" not in shown


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (("put", "t", "k", ""), 1, "can't be empty"),
        (("put", "t", "k", "v" * 300_000), 1, "at most 262144 bytes"),
        (("put", "a/b", "k", "v"), 2, "a table's name has"),
        (("get", "t", "k" * 401), 2, "401 bytes"),
        (("list", "t", "--prefix", "\n"), 2, "control characters"),
    ],
    ids=["empty", "large", "name", "key", "prefix"],
)
def test_bad_input_is_named(server, capsys, arguments, code, text):
    assert run_here(["table", *arguments, "--server", server]) == code
    assert text in capsys.readouterr().err


def test_a_transaction_changes_rows_and_a_watch_sees_only_its_prefix(server):
    with lanyinglog.sync.connect(server) as client:
        orders = client.table("orders")
        orders.put("eu.cart", b"tea")
        client.publish("checkouts", b"17")
        with orders.watch("eu.") as rows, client.work("g", "checkouts") as jobs:
            with jobs.transaction(next(jobs)) as result:
                result.put("orders", "us.17", b"paid")
                result.put("orders", "eu.17", b"paid")
                result.delete("orders", "eu.cart")
            assert list(orders.get_many(["eu.17", "eu.cart"])) == ["eu.17"]
            seen = [rows.next_row(30)[:2] for _ in range(3)]
    assert seen == [("eu.cart", b"tea"), ("eu.17", b"paid"), ("eu.cart", b"")]


def test_a_watch_prints_when_it_is_current_and_when_it_resets():
    class Overtaken:
        def current(self):
            return [Row("k", b"v", 1, 1, {})]

        def next_row(self, timeout):
            raise Trimmed("removed")

    events = tables._events(Overtaken())
    assert [next(events)[0] for _ in range(5)] == ["put", "current", "reset", "put", "current"]


def test_a_delete_is_marked_in_json_as_over_http(monkeypatch, capsys):
    row = Row("k", b"", 1, 1, {})
    monkeypatch.setattr(tables, "_events", lambda _: [("delete", row)])
    inspect.unwrap(tables.watch.callback)("t", "", 1, MagicMock(), "json")
    printed = json.loads(capsys.readouterr().out)
    assert printed == {"event": "delete", **json.loads(row_json(row))} and printed["deleted"] is True


def test_an_estimate_is_rounded_and_called_one():
    assert log._count({"topics": 4_998_311, "counts_exact": False}, "topics") == "about 5,000,000"
    assert log._count({"topics": 99_831, "counts_exact": True}, "topics") == "99,831"


@pytest.mark.parametrize("user", ["李娜", "anna@example.com", "anna.li"])
def test_deleting_a_key_without_a_row_warns_and_fails_if_the_escaped_one_has_a_row(cli, user):
    escaped = f"{topic_token(user)}.addr"
    assert cli("table", "put", "addresses", escaped, "x").code == 0
    refused = cli("table", "delete", "addresses", f"{user}.addr")
    assert refused.code == 2 and escaped in refused.err
    assert cli("table", "delete", "addresses", escaped).err == ""
    missed = cli("table", "delete", "addresses", f"{user}.addr")
    assert (missed.code, missed.rows[0].keys()) == (0, {"table", "key", "seq", "timestamp"})
    assert "had no key" in missed.err


def test_an_age_for_a_table_with_rows_needs_confirmation_also_without_a_terminal(cli):
    cli("table", "put", "rates", "EUR", "1.08")
    assert "--yes" in cli("table", "set", "rates", "--max-age", "1d").err
    assert "max_age_s" not in cli("table", "list", "--prefix", "rates").rows[0]
    assert cli("table", "set", "rates", "--max-age", "1d", "--yes").code == 0


def test_an_age_is_set_listed_and_ended_and_a_watcher_sees_the_row_expire(cli, server):
    assert cli("table", "set", "visits", "--max-age", "1s").rows == [{"table": "visits", "max_age_s": 1}]
    assert re.search(rb"visits +0 +0 +1s", cli("table", "list", "--format", "table").out)
    with lanyinglog.sync.connect(server) as client, client.table("visits").watch() as rows:
        assert not list(rows.current())
        client.table("visits").put("anna", "here")
        put, delete = rows.next_row(60), rows.next_row(60)
        audited = [one["arguments"] for one in client.ask("audit")["rows"] if one["operation"] == "table_set"]
    assert {"table": "visits", "max_age_s": 1} in audited
    assert delete.deleted and delete.timestamp - put.timestamp >= 10**9
    assert json.loads(row_json(delete))["headers"] == {"expired": "true"}
    assert cli("table", "set", "visits", "--max-age", "none").code == 0
    assert cli("table", "list", "--prefix", "visits").rows == []
    for name, age, cause in (("push.users", "7d", "own state"), ("visits", "7", "a unit"), ("visits", "0s", "1s to")):
        refused = cli("table", "set", name, "--max-age", age)
        assert refused.code and cause in str(refused.err)
