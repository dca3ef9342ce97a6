"""``status``, ``doctor``, the dashboard's banner and the alerts agree on each state of a real cluster."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import threading
import urllib.request
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import NamedTuple

import pytest
from support.cli_process import CHECKS_OF_THE_MACHINE, Cluster, run
from support.ports import dead_address, free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog
import lanyinglog.sync
from lanyinglog.cli.local.directory import create_cluster

pytestmark = needs("promtool")
ALERTS = Path(lanyinglog.__file__).with_name("cli") / "provisioning/alerts.yml"
ALERTS_OF_THE_MACHINE = "LanyinglogDisk(Low|Slow)"
NODES = ("n1", "n2", "n3")
PEER_OFFSET, WEB_OFFSET = 100, 200
WATCHED_MINUTES = 12


class Verdicts(NamedTuple):
    """``status`` is a part of its remark, if it has one. It exits with 0 in every row, because writes work."""

    status: str | None = None
    doctor: str | None = None
    banner: str | None = None
    alert: str | None = None
    doctors_note: str | None = None


class LossyRelay(ThreadingTCPServer):
    """Forwards to ``target_port``. While it ``loses``, its connections stay open and carry nothing."""

    daemon_threads = True

    def __init__(self, target_port):
        super().__init__(("127.0.0.1", 0), RelayedConnection)
        self.target_port = target_port
        self.loses = False


class RelayedConnection(BaseRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target_port)) as node:
            threading.Thread(target=self.copy, args=(node, self.request), daemon=True).start()
            self.copy(self.request, node)

    def copy(self, source, destination):
        has_lost = False
        with suppress(OSError):
            while chunk := source.recv(65_536):
                if self.server.loses:
                    has_lost = True
                elif has_lost:
                    break  # the stream has a gap, so the link must be opened again
                else:
                    destination.sendall(chunk)
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)


@dataclass
class Site:
    """Three nodes, of which n1 leads. The others reach n3 through ``relay``. The operator starts at n2."""

    cluster: Cluster
    relay: LossyRelay
    metrics_ports: dict[str, int]

    @property
    def server(self):
        return f"127.0.0.1:{self.cluster.port + 1}"

    def lead(self, node):
        servers = ",".join(f"127.0.0.1:{self.cluster.port + number}" for number in range(3))
        until(lambda: run("cluster", "transfer", "--to", node, "--server", servers).code == 0)
        self.cluster.roles()
        until(self.scrape, all_are_ready)  # status remarks on a follower that still catches up

    def replace_setting(self, old, new, nodes=NODES):
        for node in nodes:
            settings = self.cluster.directory / node / "node.toml"
            settings.write_text(settings.read_text().replace(old, new, 1))

    def restart(self):
        self.cluster.stop()
        assert self.cluster.start().code == 0
        self.lead("n1")

    def scrape(self):
        """The value of each series of the running nodes."""
        values = {}
        for node, port in self.metrics_ports.items():
            with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
                for line in response.read().decode().splitlines():
                    if line.startswith("lanyinglog_") and "_bucket" not in line:
                        series, _, value = line.rpartition(" ")
                        name, _, labels = series.removesuffix("}").partition("{")
                        values[f'{name}{{instance="{node}",{labels}}}'] = value
        return values


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("health") / "cluster", free_port())
    create_cluster(cluster.directory, port=cluster.port)
    n3_peer = cluster.port + PEER_OFFSET + 2
    with ExitStack() as stack:
        relay = stack.enter_context(LossyRelay(n3_peer))
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        stack.callback(relay.shutdown)
        stack.callback(cluster.stop)
        first_metrics_port = free_port()
        ports = {node: first_metrics_port + number for number, node in enumerate(NODES)}
        started = Site(cluster, relay, ports)
        relayed = f'n3 = "127.0.0.1:{relay.server_address[1]}"'
        started.replace_setting(f'n3 = "127.0.0.1:{n3_peer}"', relayed, nodes=("n1", "n2"))
        for node, port in ports.items():
            started.replace_setting("web_open", f'metrics_listen = "127.0.0.1:{port}"\nweb_open', nodes=[node])
        started.restart()
        yield started


# -------------------------------------------------------------------------------------------------------- the states
@contextmanager
def worker_with_jobs(site, count):
    with lanyinglog.sync.connect(site.server, timeout=60) as client:
        with client.work("billing", "orders", start="new", backoff=3_600) as jobs:
            client.publish_many("orders", ["tea"] * count)
            yield jobs, client
        client.ask("group_remove", group="billing")


@contextmanager
def failed_jobs(site, count):
    with worker_with_jobs(site, count) as (jobs, _):
        for _ in range(count):
            jobs.next_job(60).fail("no vat")
        jobs.flush()
        yield


@contextmanager
def idle_group(site):
    with worker_with_jobs(site, 1) as (jobs, _):
        jobs.next_job(60).ack()
        jobs.flush()
        yield


@contextmanager
def paused_group(site):
    with worker_with_jobs(site, 3) as (_, client):
        client.ask("group_pause", group="billing", paused=True)
        yield


@contextmanager
def after_an_election(site):
    site.lead("n2")
    yield
    site.lead("n1")


@contextmanager
def during_a_restart(site):
    assert run("cluster", "stop", "n3", "--dir", str(site.cluster.directory)).code == 0
    yield
    assert site.cluster.start().code == 0


@contextmanager
def after_a_restart(site):
    with during_a_restart(site):
        pass
    yield


@contextmanager
def follower_hears_nothing(site):
    site.relay.loses = True
    yield
    site.relay.loses = False
    until(lambda: not run("status", "--server", site.server).err)


@contextmanager
def leader_out_of_reach(site):
    true, false = f'n1 = "{site.cluster.server}"', f'n1 = "{dead_address()}"'
    site.replace_setting(true, false)
    site.restart()
    yield
    site.replace_setting(false, true)
    site.restart()


# A state that passes is scraped for a minute. During a restart, the commands say what they have said in every release.
TABLE = {
    "an idle group": (idle_group, Verdicts()),
    "the retry of one job": (lambda site: failed_jobs(site, 1), Verdicts()),
    "a paused group with a backlog": (paused_group, Verdicts(doctors_note="paused")),
    "after an election": (after_an_election, Verdicts()),
    "during a rolling restart": (during_a_restart, Verdicts("no answer", "quorum", "quorum")),
    "after a rolling restart": (after_a_restart, Verdicts()),
    "every job fails": (lambda site: failed_jobs(site, 10), Verdicts(None, "stuck", "stuck", "LanyinglogGroupStuck")),
    "a follower hears nothing": (
        follower_hears_nothing,
        Verdicts("n3: it has not been ready", "ready", "ready", "LanyinglogNodeNotReady"),
    ),
    "the leader is out of reach": (leader_out_of_reach, Verdicts("a majority names n1", "quorum", "quorum")),
}
PASSING_STATES = ("after an election", "during a rolling restart", "after a rolling restart")


# -------------------------------------------------------------------------------------------------------- the columns
def failed_checks(findings):
    return [row["check"] for row in findings if not row["ok"] and row["check"] not in CHECKS_OF_THE_MACHINE]


def dashboard_findings(site):
    with urllib.request.urlopen(
        f"http://127.0.0.1:{site.cluster.port + WEB_OFFSET + 1}/v1/cluster", timeout=60
    ) as page:
        return json.load(page)["findings"]


def all_are_ready(scrape):
    ready = [float(value) for series, value in scrape.items() if series.startswith("lanyinglog_ready{")]
    return ready == [1] * len(NODES)


def check_alerts(directory, scrapes, expected):
    """Lets Prometheus evaluate ``scrapes``, one for each minute."""
    names = {series for scrape in scrapes for series in scrape}
    series = [{"series": name, "values": " ".join(scrape.get(name, "stale") for scrape in scrapes)} for name in names]
    firing = f'ALERTS{{alertstate="firing", alertname!~"{ALERTS_OF_THE_MACHINE}"}}'
    query = {
        "expr": f"group by (alertname) (max_over_time({firing}[1h]))",
        "eval_time": f"{len(scrapes) - 1}m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    shutil.copy(ALERTS, directory)
    (directory / "case.yml").write_text(json.dumps({"rule_files": [ALERTS.name], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", "case.yml"], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def as_list(cell):
    if cell is None:
        return []
    return [cell]


@pytest.mark.parametrize("name", TABLE)
def test_all_tools_say_what_the_table_says(name, site, tmp_path):
    state, expected = TABLE[name]
    with state(site):
        if expected.banner:  # a fault is reported once it has lasted, and the dashboard caches its answer
            until(lambda: expected.banner in failed_checks(dashboard_findings(site)), within_s=180, poll_s=1)
        status = run("status", "--server", site.server)
        doctor = run("doctor", "--server", site.server)
        until(lambda: failed_checks(dashboard_findings(site)), lambda checks: checks == as_list(expected.banner))
        scrapes = [site.scrape()] * WATCHED_MINUTES
    if name in PASSING_STATES:
        afterwards = until(site.scrape, all_are_ready)  # a node that has just started needs a moment
        scrapes[2:] = [afterwards] * (WATCHED_MINUTES - 2)
    assert status.code == 0
    assert (expected.status or "") in status.err
    assert len(status.err.splitlines()) == len(as_list(expected.status))
    assert failed_checks(doctor.rows) == as_list(expected.doctor)
    assert "takeover" not in doctor.out.decode()
    assert [row["check"] for row in doctor.rows if row["check"] == "paused"] == as_list(expected.doctors_note)
    check_alerts(tmp_path, scrapes, as_list(expected.alert))
