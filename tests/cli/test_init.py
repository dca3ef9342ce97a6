"""``init``, ``cert`` and ``node --check``: from an empty directory to a cluster with TLS."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from support.cli_process import run
from support.manual import site_page
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.cli.local.directory import add_member, drop_member, open_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.edge.settings import load_edge_config
from lanyinglog.net.tls.context import TlsFiles, client_context, presented_certificate
from lanyinglog.node.preflight import check_files
from lanyinglog.node.settings import load_node_config
from lanyinglog.pusher.provider_file import read_providers
from lanyinglog.pusher.settings import load_pusher_settings
from lanyinglog.store.lmdb_store import LmdbStore

ROOT = Path(__file__).resolve().parents[2]
MANUAL = (ROOT / "docs" / "deployment.md").read_text()


@pytest.fixture
def prod(tmp_path):
    assert run("init", "--dir", str(tmp_path / "prod"), "--hosts", "log1, 10.0.0.2,[fd00::3]").code == 0
    return tmp_path / "prod"


@needs("Linux", "curl")  # for 127.0.0.2
def test_five_commands_of_the_manual_give_a_tls_cluster_and_a_token(tmp_path):
    (block,) = re.findall(r"```sh\n(lanyinglog init --dir trial.*?)```", MANUAL, re.DOTALL)
    assert len(block.splitlines()) == 5
    port = free_port()
    script = block.replace("127.0.0.3", f"127.0.0.3 --port {port}").replace(":7620", f":{port + 200}")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LANYINGLOG_")}
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
    with ExitStack() as stack:
        stack.callback(run, "cluster", "stop", "--dir", str(tmp_path / "trial"))
        done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert done.returncode == 0 and '"acknowledged": 1' in done.stdout.splitlines()[-1], done
        read = '. trial/admin.env; lanyinglog subscribe "chat.>" --from first --until last --format raw'
        assert subprocess.check_output(["sh", "-ec", read], cwd=tmp_path, env=environment) == b"hello\n"
        stranger = ssl.create_default_context(cafile=tmp_path / "trial" / "ca.pem")
        plain = stack.enter_context(socket.create_connection(("127.0.0.3", port), timeout=60))
        assert stack.enter_context(stranger.wrap_socket(plain, server_hostname="127.0.0.3")).version() == "TLSv1.3"


def test_each_machines_directory_is_complete_and_has_no_key_of_another(prod, tmp_path):
    for node in ("n1", "n2", "n3"):
        moved = (prod / node).rename(tmp_path / node)
        checked = run("node", "--config", str(moved / "node.toml"), "--data", str(moved / "data"), "--check")
        assert (checked.code, checked.out.split(b",")[0]) == (0, f"ok: {node} of 3 nodes in lanyinglog".encode())
        assert not (moved / "data").exists()
        assert client_context(load_pusher_settings(moved / "pusher.toml").tls)
        assert {file.name: file.stat().st_mode & 0o77 for file in moved.glob("*.key")} == {
            "node.key": 0,
            "pusher.key": 0,
        }
        subprocess.run(["sh", "-n", moved / "install.sh"], check=True)


def test_check_names_what_a_start_would_only_log(prod):
    config = ("node", "--config", str(prod / "n1" / "node.toml"), "--check")
    wrong_host = run(*config, "--data", str(prod / "data"), "--clients", "n1=log9:7420")
    assert wrong_host.code == 2 and "will reject" in wrong_host.err and "log9" in wrong_host.err
    no_directory = run(*config, "--data", str(prod / "ca.pem" / "data"))
    assert no_directory.code == 2 and "ca.pem is not a directory" in no_directory.err
    same_port = run(*config, "--data", str(prod / "data"), "--web-listen", "127.0.0.1:7420")
    assert same_port.code == 2 and "client_listen and web_listen both have port 7420" in same_port.err
    mqtt = "--mqtt-tls-listen", "127.0.0.1:8883", "--mqtt-tls-cert", str(prod / "ca.pem"), "--mqtt-tls-key", "lost.key"
    no_key = run(*config, "--data", str(prod / "data"), *mqtt)
    assert no_key.code == 2 and "lost.key" in no_key.err
    LmdbStore.open(prod / "data" / "main", log="main", node="n2", cluster="lanyinglog").close()
    foreign = run(*config, "--data", str(prod / "data"))
    assert foreign.code == 2 and "belongs to the node n2" in foreign.err


@pytest.mark.parametrize(
    ("hosts", "reason"),
    [
        ("a,b,A", "a host of its own"),
        ("a:7420,b,c", "leave out the port"),
        ("https://a,b,c", "leave out the port"),
        ("a b c", "not a host name"),
        ("a;reboot,b,c", "not a host name"),
        ("0.0.0.0", "not an address at which"),
        ("localhost,b,c", "can't reach a host on loopback"),
        (",", "1 to 9 hosts"),
    ],
)
def test_bad_hosts_are_refused_before_anything_is_written(tmp_path, hosts, reason):
    done = run("init", "--dir", str(tmp_path / "prod"), "--hosts", hosts)
    assert (done.code, reason in done.err, list(tmp_path.iterdir())) == (2, True, [])


def test_no_key_is_ever_overwritten(prod):
    before = {file: file.read_bytes() for file in prod.rglob("*.key")}
    assert run("init", "--dir", str(prod), "--hosts", "a,b,c").code == 2
    assert [run("cert", "issue", name, "--dir", str(prod)).code for name in ("ca", "admin", "../n1")] == [2, 2, 2]
    assert run("cert", "renew", "--dir", str(prod)).code == 0
    assert before == {file: file.read_bytes() for file in prod.rglob("*.key")}


def test_issued_and_renewed_certificates_fit_their_keys_and_hosts(prod):
    assert run("cert", "issue", "log4.example", "--host", "log4", "--dir", str(prod)).code == 0
    authority, before = (prod / "ca.pem").read_bytes(), (prod / "log4.example.pem").read_bytes()
    assert len(run("cert", "renew", "--dir", str(prod)).rows) == 3 + 2 * 3
    assert (prod / "log4.example.pem").read_bytes() != before and (prod / "n1" / "ca.pem").read_bytes() == authority
    files = TlsFiles(prod / "log4.example.pem", prod / "log4.example.key", prod / "ca.pem")
    assert presented_certificate(files, "log4").name == "log4.example"


@pytest.mark.parametrize("listed", [("old", "new"), ("new", "old"), ("new",)], ids="+".join)
def test_renew_moves_the_certificates_of_listed_cas_to_the_new_one_and_names_the_rest(tmp_path, listed):
    old, new = tmp_path / "old", tmp_path / "new"
    for one in (old, new):
        assert run("init", "--dir", str(one), "--hosts", "log1").code == 0
    (old / "ca.pem").write_text("".join((tmp_path / one / "ca.pem").read_text() for one in listed))
    shutil.copy(new / "ca.key", old)
    done = run("cert", "renew", "--dir", str(old))
    assert (len(done.rows), done.err.count("is not renewed")) == ((4, 0) if "old" in listed else (0, 4))
    for trusted in (old / "n1", new) if "old" in listed else (old / "n1",):
        assert presented_certificate(TlsFiles(old / "n1/node.pem", old / "n1/node.key", trusted / "ca.pem"), "log1")


def test_a_pod_of_the_manifests_has_valid_settings(tmp_path):
    (hosts,) = re.findall(r"--hosts (lanyinglog-0\S+)", MANUAL)
    assert run("init", "--dir", str(tmp_path), "--hosts", hosts).code == 0
    for name, source in re.findall(r"--from-file (\S+)=(\S+)", MANUAL):
        shutil.copy(tmp_path / source, tmp_path / name)
    manifests = yaml.safe_load_all((ROOT / "docs" / "kubernetes.yaml").read_text())
    (nodes,) = [one["spec"]["template"]["spec"] for one in manifests if one["kind"] == "StatefulSet"]
    environ = dict(re.findall(r"(LANYINGLOG_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))
    for one in nodes["containers"][0]["env"]:
        value = one.get("value", "$(LANYINGLOG_NODE)").replace("$(LANYINGLOG_NODE)", "lanyinglog-1")
        environ[one["name"]] = value.replace("/secret", str(tmp_path))
    config = load_node_config(environ=environ, flags={"data": tmp_path / "data"})
    check_files(config)
    assert (config.advertised.host, len(config.peers)) == (hosts.split(",")[1], 3)


def test_an_edges_directory_is_complete_and_fits_a_pod_of_the_manifests(tmp_path):
    options = ("--hosts", "log1,log2,log3", "--edges", "edge1,edge2", "--balancer", "log.example.com")
    made = run("init", "--dir", str(tmp_path / "prod"), *options)
    assert [command.split("root@")[1].split()[0] for command in made.rows[0]["commands"][3:5]] == ["edge1", "edge2"]
    moved = (tmp_path / "prod" / "e2").rename(tmp_path / "e2")
    subprocess.run(["sh", "-n", moved / "install.sh"], check=True)
    for host in ("edge2", "log.example.com"):
        assert presented_certificate(TlsFiles(moved / "edge.pem", moved / "edge.key", moved / "ca.pem"), host)
    _, deployment = yaml.safe_load_all((ROOT / "docs" / "kubernetes-edges.yaml").read_text())
    arguments = [
        one.replace("/secret", str(moved)) for one in deployment["spec"]["template"]["spec"]["containers"][0]["args"]
    ]
    image = dict(re.findall(r"(LANYINGLOG_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))
    checked = run(*arguments, "--processes", "1", "--check", environment=image)
    assert (checked.code, checked.out) == (0, b"ok: an edge of log1:7420, log2:7420, log3:7420, TLS, processes: 1\n")


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (("--edges", "d,a"), "a host of its own"),
        (("--edges", "127.0.0.4"), "on loopback, or none"),
        (("--balancer", "d"), "give their hosts in --edges"),
    ],
)
def test_bad_edges_are_refused_before_anything_is_written(tmp_path, options, reason):
    done = run("init", "--dir", str(tmp_path / "prod"), "--hosts", "a,b,c", *options)
    assert (done.code, reason in done.err, list(tmp_path.iterdir())) == (2, True, [])


def _targets(directory: Path, job: str) -> list[str]:
    return json.loads((directory / "prometheus" / f"{job}.json").read_text())[0]["targets"]


@pytest.mark.parametrize("has_ca_key", [True, False])
def test_added_local_processes_need_no_file_and_no_port_of_another(tmp_path, has_ca_key):
    assert run("init", "--dir", str(tmp_path), "--hosts", "127.0.0.1,127.0.0.2,127.0.0.3").code == 0
    if not has_ca_key:
        (tmp_path / "ca.key").unlink()
    cluster, _ = add_member(open_cluster(tmp_path))
    set_edge_count(cluster, 1)
    drop_member(cluster, "n1")
    shutil.rmtree(tmp_path / "n1")
    cluster, _ = add_member(open_cluster(tmp_path))
    configs = [load_node_config(one.config_file, environ={}, flags={}) for one in cluster.members[2:]]
    configs += [load_edge_config(one.config_file, flags={"servers": "127.0.0.1"}) for one in set_edge_count(cluster, 2)]
    names = [presented_certificate(one.tls, one.client_listen.host if has_ca_key else None).name for one in configs]
    assert names == (["n4", "n5", "e1", "e2"] if has_ca_key else ["n1", "n2", "n1", "n2"])
    assert len({one.client_listen for one in configs}) == 4
    assert _targets(tmp_path, "nodes")[2:] + _targets(tmp_path, "edges") == [
        str(one.metrics_tls_listen) for one in configs
    ]


def test_extend_writes_further_machines_with_their_own_keys_and_unused_names(tmp_path):
    at = "init", "--dir", str(tmp_path)
    assert (
        run(*at, "--hosts", "a,b,c", "--edges", "d", "--balancer", "lb", "--cluster", "x", "--port", "8000").code == 0
    )
    (tmp_path / "n3").rename(tmp_path / "n3.removed")
    before = {file: file.read_bytes() for file in tmp_path.rglob("*.key")}
    for refused in (
        (),
        ("--hosts", "a"),
        ("--hosts", "d"),
        ("--edges", "b"),
        ("--hosts", "e,f"),
        ("--edges", "e", "--port", "1"),
    ):
        assert run(*at, "--extend", *refused).code == 2
    [made] = run(*at, "--extend", "--hosts", "e", "--edges", "f").rows
    assert made["commands"][-2] == "lanyinglog cluster add n4 --peer e:8100"
    after = {file: file.read_bytes() for file in tmp_path.rglob("*.key")}
    assert before.items() <= after.items() and len(set(after.values())) == len(before) + 3
    node = load_node_config(tmp_path / "n4" / "node.toml", environ={}, flags={"data": tmp_path / "data"})
    check_files(node)
    assert (node.join, node.cluster, list(node.peers)) == (True, "x", ["n1", "n2", "n4"])
    assert presented_certificate(load_edge_config(tmp_path / "e2" / "edge.toml").tls, "lb").name == "e2"
    assert [_targets(tmp_path, job)[-1] for job in ("nodes", "edges", "pushers")] == ["e:8500", "f:8500", "e:8490"]


def test_the_secret_of_the_manual_gives_a_pod_its_providers(prod, tmp_path):
    assert run("provider", "add", "console", "--config", str(prod / "n1" / "pusher.toml")).code == 0
    *_, replacement = re.findall(r"generic lanyinglog-pusher (.*?[^\\])\n", MANUAL, re.DOTALL)
    for source in re.findall(r"--from-file (\S+)", replacement):
        shutil.copy(prod / source, tmp_path)
    settings = load_pusher_settings(tmp_path / "pusher.toml")
    assert client_context(settings.tls) and list(read_providers(settings.directory)) == ["console"]


def test_the_manual_lists_the_alerts(prod):
    groups = yaml.safe_load((prod / "prometheus" / "alerts.yml").read_text())["groups"]
    rules = [(one["alert"], one["labels"]["severity"]) for group in groups for one in group["rules"]]
    assert rules == re.findall(r"^\| `(\w+)` \| (warning|critical) \|", site_page("monitoring.md"), re.M)


@needs("promtool")
def test_promtool_accepts_the_configuration_and_the_alerts_fire_when_they_should(prod):
    shutil.copy(Path(__file__).with_name("alert_cases.yml"), prod / "prometheus")
    for words in (("check", "config", "prometheus.yml"), ("test", "rules", "alert_cases.yml")):
        done = subprocess.run(["promtool", *words], cwd=prod / "prometheus", capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr


def test_the_shell_completes_commands_and_options():
    asked = {"_LANYINGLOG_COMPLETE": "bash_complete", "COMP_WORDS": "lanyinglog init --ho", "COMP_CWORD": "2"}
    assert run(environment=asked).out == b"plain,--hosts\n"


@needs("systemd-analyze")
def test_systemd_rates_the_exposure_of_each_unit_at_most_2(tmp_path: Path) -> None:
    assert run("init", "--dir", str(tmp_path), "--hosts", "log1", "--edges", "edge1").code == 0
    units = list(tmp_path.glob("*/*.service"))
    assert len(units) == 4
    for unit in units:
        subprocess.run(["systemd-analyze", "security", "--offline=true", "--threshold=20", unit], check=True)


def test_ca_from_keeps_the_ca_and_nothing_else(prod, tmp_path):
    new = tmp_path / "new"
    words = "init", "--dir", str(new), "--hosts", "log1", "--ca-from"
    assert "has no ca.key" in run(*words, str(tmp_path)).err
    assert run(*words, str(prod)).code == 0
    files = [file.name for file in prod.iterdir() if file.is_file()]
    assert {name for name in files if (new / name).read_bytes() == (prod / name).read_bytes()} == {
        "ca.key",
        "ca.pem",
        ".gitignore",
    }
    assert (new / "ca.key").stat().st_mode & 0o077 == 0
    assert "omit --ca-from" in run(*words, str(prod), "--extend").err
