"""``--if-seq``, ``--if-last-seq``, the seq at which a read ended, and ``table drop``, on one real node."""

import io
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.cli_process import RUN_S_MAX, run
from support.ports import free_port
from support.prerequisites import needs

import lanyinglog.sync
from lanyinglog.cli.program import run as run_here
from lanyinglog.client.producer import sequencer
from lanyinglog.errors import NotSent
from lanyinglog.format.batch import check_runs
from lanyinglog.format.tables import DELETES_WHEN_FULL_MAX


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory, port = str(tmp_path_factory.mktemp("conditions")), free_port(nodes=1)
    assert run("cluster", "start", "--dir", directory, "--nodes", "1", "--port", str(port), "--no-pusher").code == 0
    yield f"127.0.0.1:{port}"
    assert run("cluster", "stop", "--dir", directory).code == 0


@pytest.fixture(scope="module")
def client(server):
    with lanyinglog.sync.connect(server) as connected:
        yield connected


@pytest.fixture
def cli(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda line, stdin=b"": run(*line.split(), stdin=stdin, environment={"LANYINGLOG_SERVER": server})


def payloads(client, topic):
    with client.subscribe(topic, start="first", until="last") as messages:
        return [message.payload for message in messages]


def test_a_row_changes_only_at_the_given_seq(cli, client):
    seq = cli("table put seats A7 anna --if-seq 0").rows[0]["seq"]
    taken = cli("table put seats A7 bob --if-seq 0 --format json")
    error = json.loads(taken.err)
    assert (taken.code, taken.out) == (6, b"")
    assert (error["error"], error["outcome"], error["seq"]) == ("conflict", "definite", seq)
    assert cli(f"table delete seats A7 --if-seq {seq + 1}").code == 6
    assert client.table("seats").get("A7", linearizable=True)[1:3] == (b"anna", seq)

    assert cli(f"table delete seats A7 --if-seq {seq}").code == 0
    gone = cli(f"table delete seats A7 --if-seq {seq}")
    assert gone.code == 6 and "it does not exist" in gone.err


def test_all_lines_are_stored_or_none(cli, client):
    (stored,) = cli("publish lines --if-last-seq 0", b"a\nb\n").rows
    assert (stored["acknowledged"], stored["last_seq"]) == (2, stored["first_seq"] + 1)
    assert cli(f"publish lines --if-last-seq {stored['first_seq']}", b"c\nd\n").code == 6
    too_many = cli(f"publish lines --if-last-seq {stored['last_seq']}", b"e\n" * 70_000)
    assert too_many.code == 1 and "one batch of at most" in too_many.err
    assert cli(f"publish lines --json - --if-last-seq {stored['last_seq']}", b'{"payload": "f"}').code == 0
    assert payloads(client, "lines") == [b"a", b"b", b"f"]


def test_a_condition_that_cannot_be_tested_is_no_conflict(cli):
    beyond = cli("publish beyond x --if-last-seq 1000000000")
    assert beyond.code == 1 and "the log ends at seq" in beyond.err


def test_a_read_ends_at_the_end_of_the_log_or_at_the_last_message_printed(cli, client):
    first, _, other = client.publish_batch([("read", b"1"), ("read", b"2"), ("other", b"3")])
    assert len(cli("subscribe read --until last --last-seq-file end").rows) == 2
    assert Path("end").read_text() == f"{other.seq}\n"
    assert len(cli("subscribe read --until last --count 1 --last-seq-file end").rows) == 1
    assert Path("end").read_text() == f"{first.seq}\n"
    assert cli("subscribe read --until last --format raw --last-seq-file -").out == b"1\n2\n%d\n" % other.seq
    assert cli("subscribe read --until last --log missing --last-seq-file end").code != 0
    assert Path("end").read_text() == ""


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("table put t k v --if-seq=", "'' is not a seq"),
        ("table put t k v --if-seq null", "'null' is not a seq"),
        ("table delete t k --if-seq -1", "'-1' is not a seq"),
        (f"publish t x --if-last-seq {1 << 64}", "is not a seq"),
        ("publish t x --if-last-seq 0 --delay 1m", "a delayed message has no conditions"),
        ("publish --json - --if-last-seq 0", "needs the TOPIC"),
        ("publish t.* x --if-last-seq 0", "wildcard"),
        ("subscribe t --last-seq-file end", "needs a read that ends"),
        ("subscribe t --group g --count 1 --last-seq-file end", "no --group"),
    ],
)
def test_wrong_usage_is_named(server, capsys, line, text):
    assert run_here([*line.split(), "--server", server]) == 2
    assert text in capsys.readouterr().err


@needs("bash", "jq")
def test_the_scripts_in_the_docs_work(server, client, tmp_path):
    page = (Path(__file__).parents[2] / "docs" / "conditions.md").read_text()
    section = page.split("## On the command line\n")[1].split("\n## ")[0]
    script = "".join(re.findall(r"```sh\n(.*?)```", section, re.S))
    client.table("stock").put("tea", b"17")
    client.publish("account.42", {"amount": 30})
    program = f'lanyinglog() {{ "$PYTHON" -m lanyinglog "$@"; }}\n{script}'
    variables = {**os.environ, "PYTHON": sys.executable, "LANYINGLOG_SERVER": server}
    subprocess.run(["bash", "-ec", program], cwd=tmp_path, env=variables, check=True, timeout=RUN_S_MAX)
    assert client.table("stock").get("tea", linearizable=True).value == b"16"
    assert [json.loads(one)["amount"] for one in payloads(client, "account.42")] == [30, -30]


def fill(client, table, rows):
    with client.batch() as batch:
        for number in range(rows):
            batch.put(table, str(number), b"x")


def test_drop_deletes_every_page_of_that_table_once_it_is_confirmed(cli, client):
    fill(client, "old", 2_500)
    fill(client, "old.kept", 1)
    unconfirmed = cli("table drop old", b"y\n")
    assert unconfirmed.code == 2 and "2,500 rows? Confirm with --yes" in unconfirmed.err
    dropped = cli("table drop old --yes")
    assert (dropped.rows, dropped.err) == ([{"table": "old", "deleted": 2_500}], "")
    assert [one.table for one in client.tables() if one.table.startswith("old")] == ["old.kept"]
    again = cli("table drop old --yes")
    assert again.code == 0 and "had no rows" in again.err


def test_drop_sends_only_batches_that_a_full_disk_accepts(client, monkeypatch):
    fill(client, "large", 600)
    counts, encode_batch = [], sequencer.encode_batch
    monkeypatch.setattr(
        sequencer, "encode_batch", lambda *a, **k: counts.append(check_runs(a[2])[0]) or encode_batch(*a, **k)
    )
    assert client.table("large").drop() == sum(counts) == 600
    assert max(counts) <= DELETES_WHEN_FULL_MAX


@pytest.mark.parametrize(("answer", "code", "is_kept"), [("n", 130, True), ("y", 0, False)])
def test_drop_asks_on_a_terminal(server, client, monkeypatch, answer, code, is_kept):
    fill(client, "asked", 1)
    keyboard = io.StringIO(f"{answer}\n")
    monkeypatch.setattr(keyboard, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stdin", keyboard)
    assert run_here(["table", "drop", "asked", "--server", server]) == code
    assert (client.table("asked").get("0", linearizable=True) is not None) == is_kept


def test_a_drop_that_fails_does_not_claim_that_nothing_was_deleted(server, client, monkeypatch, capsys):
    def fail(_table):
        raise NotSent("no leader for the second page")

    monkeypatch.setattr(type(client.table("t")), "drop", fail)
    assert run_here(["table", "drop", "t", "--yes", "--server", server, "--format", "json"]) == 3
    warning, error = map(json.loads, capsys.readouterr().err.splitlines())
    assert "may be deleted already" in warning["warning"] and error["outcome"] == "unknown"


def test_an_increment_stops_at_its_floor(cli, client):
    lines = ("", "--by 4", "--by -5 --min 0", "--by -1 --min 0", "--by 1.5")
    assert [cli(f"table increment shelf tea {line}").code for line in lines] == [0, 0, 0, 6, 2]
    assert client.table("shelf").get("tea", linearizable=True).value == b"0"
    client.table("shelf").put("tea", "plenty")
    assert (failed := cli("table increment shelf tea")).code == 1 and "no whole number" in failed.err
