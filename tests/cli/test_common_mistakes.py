"""Mistakes that people make in their first hour, and the sentence that helps them on."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from support.certificates import Authority
from support.cli_process import Cluster, run

from lanyinglog.cli.commands import cluster as cluster_verbs
from lanyinglog.cli.commands import subscribe
from lanyinglog.cli.commands.dev import TableView
from lanyinglog.cli.connect import advice_for
from lanyinglog.cli.local import cluster as local_cluster
from lanyinglog.cli.local.directory import SECRET_FILE, create_cluster
from lanyinglog.cli.program import program
from lanyinglog.cli.program import run as run_here
from lanyinglog.client.network.failures import FailureKind, NodeFailure
from lanyinglog.format.batch import Message
from lanyinglog.net.address import Address

NOBODY = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("LANYINGLOG_")]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("variable", "arguments", "words"),
    [
        ("SERVER=http://log1", ["status"], "LANYINGLOG_SERVER: it must be host:port with a port"),
        ("PORT=tcp://10.0.0.1:7420", ["dev"], "LANYINGLOG_PORT: 'tcp://10.0.0.1:7420' is not a valid number"),
        ("TIMEOUT=soon", ["status"], "LANYINGLOG_TIMEOUT: 'soon' is not"),
        ("SERVERS=log1", ["status"], "unknown variable LANYINGLOG_SERVERS; did you mean LANYINGLOG_SERVER?"),
        ("CONECTIONS_MAX=5", ["node"], "LANYINGLOG_CONECTIONS_MAX; did you mean LANYINGLOG_CONNECTIONS_MAX?"),
        (
            "",
            ["publish", "a", "hello", "big world"],
            "a TEXT with spaces needs quotes: lanyinglog publish a 'hello big world'",
        ),
        ("", ["publish", "a", "x", "--header", "k=1", "--header", "k=2"], "header 'k' is given more than once"),
        ("", ["--server", "log1", "status"], "A command's options go after its name"),
        ("", ["status", "--tls-ca", "ca"], "--tls-ca goes before the command: lanyinglog --tls-ca ... status"),
    ],
)
def test_wrong_usage_says_what_to_change(
    variable: str, arguments: list[str], words: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if variable:
        monkeypatch.setenv(*f"LANYINGLOG_{variable}".split("=", 1))  # type: ignore[arg-type]
    assert run_here(arguments) == 2
    assert words in capsys.readouterr().err


def test_variables_of_other_verbs_and_of_kubernetes_are_no_mistake(cluster: Cluster) -> None:
    """Kubernetes gives each container such variables if its namespace has a service called lanyinglog."""
    names = ("NODES", "NODE", "DATA", "SERVICE_HOST", "SERVICE_PORT", "PORT_7420_TCP", "PORT_7420_TCP_ADDR")
    environment = {f"LANYINGLOG_{name}": "3" for name in names}
    assert run("status", "--server", cluster.server, environment=environment).code == 0


@pytest.mark.parametrize(
    ("arguments", "kind", "words"),
    [
        ([], FailureKind.UNREACHABLE, "if your cluster runs, give its directory (--dir)"),
        ([], FailureKind.UNREACHABLE, "start a local cluster with: lanyinglog cluster start"),
        (["--server", NOBODY], FailureKind.UNREACHABLE, f"only {NOBODY} was tried"),
        (["--server", NOBODY], FailureKind.NO_WELCOME, "give a certificate signed by the cluster"),
        (["--server", NOBODY], FailureKind.EXPIRED_CERTIFICATE, "renew the node's certificate"),
        (["--server", NOBODY], FailureKind.UNTRUSTED_CERTIFICATE, "--tls-ca must be the CA"),
        (["--dir", "my dir"], FailureKind.UNREACHABLE, "lanyinglog cluster start --dir 'my dir'"),
    ],
)  # fmt: skip
def test_the_advice_fits_the_cause(arguments: list[str], kind: FailureKind, words: str) -> None:
    command = program.get_command(click.Context(program), "status")
    assert command is not None
    context = command.make_context("status", arguments)
    assert words in advice_for([Address("127.0.0.1", 1)], NodeFailure(NOBODY, kind, ""), context=context)


@pytest.mark.usefixtures("refusals_take_a_minute")
def test_a_certificate_for_a_cluster_without_tls_is_told_as_such(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The certificate was exported for another cluster. OpenSSL says only WRONG_VERSION_NUMBER."""
    names = ("LANYINGLOG_TLS_CERT", "LANYINGLOG_TLS_KEY", "LANYINGLOG_TLS_CA")
    for name, path in zip(names, Authority(tmp_path).issue("app").paths, strict=True):
        monkeypatch.setenv(name, str(path))
    for verb in (["status"], ["publish", "a", "x"]):
        assert run_here([*verb, "--server", cluster.server, "--timeout", "150"]) == 3
        said = capsys.readouterr().err
        assert "the other end does not speak TLS" in said and "unset LANYINGLOG_TLS_CERT" in said


def test_a_port_that_is_taken_is_told_with_who_has_it(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(local_cluster, "_LISTENER_S", 20.0)
    assert run_here(["cluster", "start", "--dir", str(tmp_path / "second"), "--port", str(cluster.port)]) == 1
    assert "is in use by n1 of the cluster local-" in capsys.readouterr().err


def test_a_running_node_is_not_verified(cluster: Cluster) -> None:
    refused = run("verify", str(cluster.directory))
    assert refused.code == 2 and "a node is running on" in refused.err


def test_no_topic_that_matches_is_not_no_topic(cluster: Cluster) -> None:
    assert b"no topic matches x.>" in run("topics", "x.>", "--format", "table", "--server", cluster.server).out


def test_ctrl_c_does_not_stop_what_it_has_started(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(cluster_verbs, "wait_until_up", interrupted)
    assert run_here(["cluster", "start", "--dir", str(cluster.directory)]) == 130
    assert "the nodes keep running; stop them with: lanyinglog cluster stop --dir" in capsys.readouterr().err


def test_a_full_disk_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A write that fails does not say where."""

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(local_cluster, "create_cluster", full)
    monkeypatch.setattr(local_cluster, "refuse_taken_ports", lambda _, **__: None)
    assert run_here(["cluster", "start", "--dir", str(tmp_path / "c")]) == 1
    assert capsys.readouterr().err.startswith(f"lanyinglog: {tmp_path}/c: No space left on device")


def test_a_cluster_that_was_half_made_is_made(tmp_path: Path) -> None:
    (tmp_path / SECRET_FILE).write_text("half")
    assert len(create_cluster(tmp_path).members) == 3
    assert len((tmp_path / SECRET_FILE).read_text()) == 65


@pytest.mark.parametrize("module", ["lanyinglog.cli.checkout", "click"])
def test_ctrl_c_while_the_program_is_read_in_needs_no_traceback(module: str) -> None:
    interrupted_by_an_import = """
import os, runpy, signal, sys
class Finder:
    def find_spec(name, *_):
        if name == sys.argv[1]:
            os.kill(os.getpid(), signal.SIGINT)
sys.meta_path.insert(0, Finder)
runpy.run_module("lanyinglog", run_name="__main__")
"""
    done = subprocess.run([sys.executable, "-c", interrupted_by_an_import, module], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")


def test_help_is_not_cut_off(capsys: pytest.CaptureFixture[str]) -> None:
    for group in ([], ["cluster"], ["log"]):
        run_here([*group, "--help"])
        assert "..." not in capsys.readouterr().out.replace("[ARGS]...", "")


def test_a_time_in_seconds_is_a_seq_that_the_log_does_not_have_yet(cluster: Cluster) -> None:
    run("publish", "timed", "x", "--server", cluster.server)
    done = run("subscribe", "timed", "--from", "1790000000", "--until", "last", "--server", cluster.server)
    assert (done.code, done.out) == (1, b"")
    assert "the start 1790000000 is beyond the end of the log" in done.err


def test_dev_says_commands_that_go_to_its_own_cluster(tmp_path: Path) -> None:
    """Another one may be exported for all verbs."""
    view = TableView(create_cluster(tmp_path))
    view.ready()
    assert "lanyinglog publish --server 127.0.0.1:7420 hello" in view._hint
    view.close()


def test_ctrl_c_while_messages_are_printed_leaves_none_out(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(messages: list[Message]) -> None:
        raise KeyboardInterrupt

    first = run("publish", "interrupted", "--server", cluster.server, stdin=b"one\ntwo\nthree").rows[0]["first_seq"]
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr(subscribe, "message_writer", lambda form: interrupted)
    assert run_here(["subscribe", "interrupted", "--from", "first", "--server", cluster.server]) == 130
    assert f"to resume: --from {first}@" in capsys.readouterr().err


class Quiet:
    """A subscription that gets ``lists``, but only after ``late`` calls that ran out of time."""

    next_seq = 7
    logs = ("main",)

    def __init__(self, lists: Sequence[list[int]], late: int) -> None:
        self._lists = [*lists, []]
        self._late = late

    def next_batch(self, timeout: float) -> list[int]:
        self._late -= 1
        if self._late >= 0:
            raise TimeoutError
        return self._lists.pop(0)


@pytest.mark.parametrize(
    ("lists", "late", "words"),
    [
        ([[1], [2]], 1, ""),
        ([[1], [2]], 9, "waiting for messages for a from seq 7; the log currently ends at seq 5"),
        ([], 0, "no messages for a in that range"),
    ],
    ids=["there are some", "none yet", "none at all"],
)
def test_silence_is_explained(
    lists: list[list[int]],
    late: int,
    words: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    log = SimpleNamespace(status=lambda: [{"last_seq": 5}, {"role": "unreachable"}])
    client: Any = SimpleNamespace(log=lambda name: log)
    subscription: Any = Quiet(lists, late)
    assert list(subscribe._batches(client, subscription, "a")) == lists
    said = capsys.readouterr().err
    assert words in said and said.count("\n") == bool(words)


def test_a_node_refuses_to_start_without_assertions(tmp_path: Path) -> None:
    arguments = f"-O -m lanyinglog node --id n1 --data {tmp_path} --peers n1=127.0.0.1:1".split()
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert "-O or PYTHONOPTIMIZE" in done.stderr
    assert "start the node without them" in done.stderr
    assert not (tmp_path / "main").exists()
