"""The command line against a node that speaks TLS."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.certificates import Authority
from support.cli_process import CHECKS_OF_THE_MACHINE, Cluster, Result, run
from support.ports import free_port

from lanyinglog.cli import tls_options
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.processes import claim
from lanyinglog.cli.program import run as run_here
from lanyinglog.net.tls.context import TlsFiles


@dataclass(frozen=True)
class Encrypted:
    server: str
    client: TlsFiles
    own: TlsFiles

    def run(self, *arguments: str, shown: TlsFiles | None = None) -> Result:
        """The program with the client's certificate, or with another one."""
        files = shown or self.client
        flags = zip(("--tls-cert", "--tls-key", "--tls-ca"), map(str, files.paths), strict=True)
        return run(*(word for pair in flags for word in pair), *arguments)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Encrypted]:
    """One node, which leads."""
    directory = tmp_path_factory.mktemp("encrypted")
    authority, port = Authority(directory / "tls"), free_port(nodes=1)
    files = authority.issue("node", "127.0.0.1")
    command = [sys.executable, "-m", "lanyinglog", "node", "--id", "n1", "--data", str(directory / "data")]
    command += ["--client-listen", f"127.0.0.1:{port}", "--peer-listen", "127.0.0.1:0", "--log-format", "json"]
    command += ["--peers", f"n1=127.0.0.1:{port + 100}"]
    command += ["--tls-cert", str(files.cert), "--tls-key", str(files.key), "--tls-ca", str(files.ca)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert process.stderr is not None
            next(line for line in map(json.loads, process.stderr) if line["event"] == "leader")
            yield Encrypted(f"127.0.0.1:{port}", authority.issue("admin"), files)
        finally:
            process.terminate()
            process.wait(30)


def test_verbs_go_through_tls(node: Encrypted) -> None:
    assert node.run("publish", "a.b", "x", "--server", node.server).rows[0]["acknowledged"] == 1
    assert node.run("topics", "--server", node.server).rows[0]["topic"] == "a.b"
    (row,) = node.run("status", "--server", node.server).rows
    assert row["role"] == "leader"
    asked = node.run("doctor", "--server", node.server)
    assert asked.code in (0, 4), "a busy machine's disk may stall"
    assert [one["ok"] for one in asked.rows if one["check"] == "certificate"] == [True]


def test_a_rule_binds_the_operator_too_and_the_nodes_certificate_is_the_way_out(node: Encrypted) -> None:
    to = ("--server", node.server)
    made = node.run("key", "add", "cert:admin", "--publish", "shop.>", "--format", "table", *to)
    assert (made.code, "no key" in made.err) == (0, True)
    assert node.run("publish", "shop.a", "x", *to).code == 0
    refused = node.run("publish", "a.b", "x", *to)
    assert (refused.code, "'admin' may not publish to 'a.b'; allowed: shop.>" in refused.err) == (1, True)
    assert node.run("key", "remove", "cert:admin", *to).code == 1
    assert [row["key"] for row in node.run("key", "list", *to, shown=node.own).rows] == ["cert:admin"]
    revoked = node.run("key", "revoke", "cert:admin", *to, shown=node.own)
    assert (revoked.code, node.run("publish", "shop.a", "x", *to).code) == (0, 1)
    assert node.run("key", "set", "cert:admin", "--full", *to, shown=node.own).code == 0
    assert node.run("publish", "a.b", "x", *to).code == 0


def test_the_environment_will_do(node: Encrypted) -> None:
    names = ("LANYINGLOG_TLS_CERT", "LANYINGLOG_TLS_KEY", "LANYINGLOG_TLS_CA")
    environment = dict(zip(names, map(str, node.client.paths), strict=True))
    assert run("status", "--server", node.server, environment=environment).code == 0


def test_a_local_cluster_without_tls_does_not_care_what_others_have(node: Encrypted, cluster: Cluster) -> None:
    names = ("LANYINGLOG_TLS_CERT", "LANYINGLOG_TLS_KEY", "LANYINGLOG_TLS_CA")
    environment = dict(zip(names, map(str, node.client.paths), strict=True))
    for verb in (("cluster", "status"), ("cluster", "start"), ("publish", "a", "x"), ("doctor",)):
        done = run(*verb, "--dir", str(cluster.directory), environment=environment)
        problems = [row["check"] for row in done.rows if row.get("ok") is False]
        assert done.code == 0 or (problems and set(problems) <= set(CHECKS_OF_THE_MACHINE)), (verb, done.err, problems)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        pytest.param("", None, id="without"),
        pytest.param("# tls_cert = 'n1.pem'", None, id="in-a-comment-only"),
        pytest.param("tls_cert = 'n1.pem'\ntls_key = 'n1.key'\ntls_ca = 'ca.pem'", "n1", id="with"),
        pytest.param("node = ", "client", id="no-settings"),
    ],
)
def test_with_a_directory_its_nodes_settings_decide(tmp_path: Path, text: str, shown: str | None) -> None:
    """A cluster on this machine needs no exported variables, and those that are exported belong to another one."""
    authority = Authority(tmp_path)
    files = {"n1": authority.issue("n1", "127.0.0.1"), "client": authority.issue("admin")}
    (tmp_path / "node.toml").write_text(text)
    tls_options.use(*files["client"].paths)
    try:
        tls_options.use_node_settings(tmp_path / "node.toml")
        assert tls_options.files() == files.get(shown or "")
    finally:
        tls_options.use(None, None, None)


def test_a_directory_signs_in_as_a_node_that_runs(tmp_path: Path) -> None:
    """The first node may have been removed by a takeover, and then its certificate may do nothing."""
    directory = tmp_path / "cluster"
    assert run("init", "--dir", str(directory), "--hosts", "127.0.0.2,127.0.0.3,127.0.0.4").code == 0
    try:
        with claim(open_cluster(directory).members[1].data, node="n2"):
            open_cluster(directory)
        assert tls_options.files().cert.parent.name == "n2"
    finally:
        tls_options.use(None, None, None)


@pytest.mark.usefixtures("refusals_take_a_minute")
@pytest.mark.parametrize("verb", [("status",), ("publish", "a", "x"), ("doctor",)], ids=lambda v: v[0])
def test_without_a_certificate_the_error_says_what_may_be_missing(
    node: Encrypted, verb: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_here([*verb, "--server", node.server, "--timeout", "150"]) == 3
    assert "as a TLS node does if the client's certificate is missing" in capsys.readouterr().err


def test_files_that_make_no_sense_are_wrong_usage(node: Encrypted, tmp_path: Path) -> None:
    some = run("--tls-cert", str(node.client.cert), "status", "--server", node.server)
    assert (some.code, "--tls-key (LANYINGLOG_TLS_KEY) and --tls-ca (LANYINGLOG_TLS_CA) not set" in some.err) == (
        2,
        True,
    )
    absent = Encrypted(node.server, TlsFiles(tmp_path / "x", node.client.key, node.client.ca), node.own)
    refused = absent.run("status", "--server", node.server)
    assert (refused.code, "x: No such file" in refused.err) == (2, True)


def test_a_key_may_come_from_a_pipe(tmp_path: Path) -> None:
    files, (reading, writing) = Authority(tmp_path).issue("admin"), os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(files.key.read_bytes())
        tls_options.use(files.cert, Path(f"/dev/fd/{reading}"), files.ca)
        assert tls_options.context().get_ca_certs()
