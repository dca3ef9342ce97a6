"""Which cluster a verb goes to: flags, variables, and the message if no node is there."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import pytest
from support.cli_process import Cluster, run
from support.ports import free_port
from support.waiting import until

import lanyinglog
from lanyinglog.cli.commands.subscribe import subscribe
from lanyinglog.cli.connect import advice_for
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.program import run as run_here
from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.errors import Unavailable
from lanyinglog.net.address import parse_address

NOBODY = "127.0.0.1:1"
VERBS_OF_A_CLUSTER = {
    "publish": ["publish", "a", "x"],
    "subscribe": ["subscribe", "a", "--from", "first", "--until", "last"],
    "topics": ["topics"],
    "status": ["status"],
    "doctor": ["doctor"],
    "log info": ["log", "info"],
    "log set": ["log", "set", "--no-max-age"],
    "log purge": ["log", "purge", "nothing", "--yes"],
    "cluster transfer": ["cluster", "transfer"],
    "cluster add": ["cluster", "add", "n9", "--peer", NOBODY],
    "cluster remove": ["cluster", "remove", "n9"],
}
each_verb = pytest.mark.parametrize("words", VERBS_OF_A_CLUSTER.values(), ids=VERBS_OF_A_CLUSTER)


@each_verb
@pytest.mark.usefixtures("refusals_take_a_minute")
def test_a_flag_beats_a_variable(
    cluster: Cluster, words: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("LANYINGLOG_DIR", str(cluster.directory))
    assert run_here([*words, "--server", NOBODY, "--timeout", "150"]) == 3
    assert NOBODY in capsys.readouterr().err


@each_verb
def test_two_of_a_kind_are_an_error(cluster: Cluster, words: list[str]) -> None:
    directory = str(cluster.directory)
    flags = run(*words, "--server", NOBODY, "--dir", directory)
    assert (flags.code, flags.out) == (2, b"") and "--dir and --server are mutually exclusive" in flags.err
    variables = run(*words, environment={"LANYINGLOG_DIR": directory, "LANYINGLOG_SERVER": NOBODY})
    assert (variables.code, variables.out) == (2, b"")
    assert "LANYINGLOG_DIR and LANYINGLOG_SERVER are mutually exclusive" in variables.err


@pytest.mark.parametrize("verb", ["publish", "subscribe", "topics", "status", "log info", "doctor", "cluster transfer"])
def test_a_directory_names_the_cluster(cluster: Cluster, verb: str) -> None:
    words, directory = VERBS_OF_A_CLUSTER[verb], str(cluster.directory)
    flag = run(*words, "--dir", directory, environment={"LANYINGLOG_SERVER": NOBODY})
    variable = run(*words, environment={"LANYINGLOG_DIR": directory})
    assert {flag.code, variable.code} <= ({0, 4} if verb == "doctor" else {0}), (flag, variable)
    assert flag.out or verb == "subscribe"


@pytest.mark.usefixtures("refusals_take_a_minute")
def test_a_directory_names_all_its_nodes(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    first = cluster.status().rows[0]
    os.kill(first["pid"], signal.SIGKILL)
    try:
        until(lambda: not is_claimed(cluster.directory / "n1" / "data"))
        assert run_here(["publish", "a", "x", "--server", first["client"], "--timeout", "150"]) == 3
        assert "list more nodes in --server" in capsys.readouterr().err
        assert run("publish", "a", "x", "--dir", str(cluster.directory)).code == 0
        status = run("status", "--dir", str(cluster.directory))
        assert status.code == 0 and "n1" in status.err
        assert [row["node"] for row in status.rows] == ["n1", "n2", "n3"]
    finally:
        assert cluster.start().code == 0


@pytest.mark.parametrize(
    ("flag", "variable"),
    [("--data", "LANYINGLOG_DIR"), ("--dir", "LANYINGLOG_DATA")],
    ids=["data beats LANYINGLOG_DIR", "dir beats LANYINGLOG_DATA"],
)
def test_a_backup_goes_by_the_flag(cluster: Cluster, tmp_path: Path, flag: str, variable: str) -> None:
    source = cluster.directory / "n1" / "data" if flag == "--data" else cluster.directory
    target = str(tmp_path / "backup")
    # A node's own settings are in the environment of its container, and choose nothing here.
    exported = {variable: "/does/not/exist", "LANYINGLOG_NODE": "log1"}
    done = run("backup", target, flag, str(source), environment=exported)
    assert done.code == 0, done.err
    made = run("restore", "--live", target, "--dir", str(tmp_path / "new"), "--port", str(free_port()),
               environment={"LANYINGLOG_DATA": "/does/not/exist"})  # fmt: skip
    assert made.code == 0, made.err
    assert (tmp_path / "new" / "cluster.json").is_file()


def test_a_backup_of_two_places_is_none(tmp_path: Path) -> None:
    both = {"LANYINGLOG_DIR": str(tmp_path), "LANYINGLOG_DATA": str(tmp_path)}
    done = run("backup", str(tmp_path / "b"), environment=both)
    assert done.code == 2 and "LANYINGLOG_DIR and LANYINGLOG_DATA are mutually exclusive" in done.err
    server = run("backup", str(tmp_path / "b"), "--dir", str(tmp_path), "--server", NOBODY)
    assert server.code == 2 and "--server can't be combined with --dir" in server.err


# ---------------------------------------------------------------------------------------------------- nobody answers
@pytest.mark.usefixtures("refusals_take_a_minute")
def test_silence_is_told_once_and_what_to_do(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_here(["topics", "--server", NOBODY, "--timeout", "150"]) == 3
    said = capsys.readouterr()
    assert said.out == ""
    assert said.err.count("no answer yet") == 1
    assert said.err.index("no answer yet") < said.err.index("no node answered within 150 s")
    assert said.err.count(f"only {NOBODY} was tried: list more nodes in --server") == 2
    assert run_here(["topics", "--server", NOBODY, "--timeout", "150", "--format", "json"]) == 3
    (line,) = capsys.readouterr().err.splitlines()
    assert "--server" in json.loads(line)["advice"]


@pytest.mark.parametrize("option", ["--timeout", "--wait"])
def test_no_number_is_no_time(option: str) -> None:
    assert run_here(["status", option, "nan"]) == 2


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
def test_a_group_takes_the_modes_that_the_documents_name(mode: str) -> None:
    context = subscribe.make_context("subscribe", ["jobs.>", "--group", "mail", "--mode", mode])
    assert context.params["mode"] == mode


def test_a_user_who_may_have_named_the_port_for_http_is_told() -> None:
    """A web server waits for the rest of a request, and so says nothing."""
    server = parse_address("--server", "127.0.0.1:7620")
    assert "the HTTP port" in advice_for([server], NodeFailure(str(server), FailureKind.TIMEOUT, ""), context=None)
    assert "HTTP" not in advice_for([server], NodeFailure(str(server), FailureKind.UNREACHABLE, ""), context=None)


def test_a_user_who_named_several_is_not_told_to_name_more() -> None:
    done = run("topics", "--server", f"{NOBODY},127.0.0.1:2", "--timeout", "0.3")
    assert done.code == 3
    assert Unavailable.advice in done.err and "list more" not in done.err


@pytest.mark.usefixtures("refusals_take_a_minute")
def test_a_client_knows_whether_a_server_has_answered(cluster: Cluster) -> None:
    with lanyinglog.sync.connect(cluster.server) as client:
        assert client.unanswered == ""
        client.topics()
        assert client.unanswered is None
    with lanyinglog.sync.connect(NOBODY, timeout=150) as client:
        with pytest.raises(Unavailable):
            client.topics()
        assert NOBODY in (client.unanswered or "")
