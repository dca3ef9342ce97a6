"""The manual's commands work on a cluster from ``init``, which has TLS, needs tokens, and has no open port."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import shutil
import socket
import ssl
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import yaml
from support import edge_client
from support.cli_process import RUN_S_MAX, Result, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until
from support.webhook_receiver import receiving

from lanyinglog.net.address import MQTT_PORT_OFFSET, WEB_PORT_OFFSET

pytestmark = needs("Linux")  # for 127.0.0.2

OUTBOX_PAGE = Path(__file__).parents[2] / "docs" / "outbox.md"
COMMANDS = """
status --wait 60
publish orders.eu "17 lots"
publish orders.eu later --delay 10m
delayed list
subscribe orders.> --until last
subscribe orders.> --group billing --from first --count 1
subscribe orders.> --until last --server 127.0.0.2:{port}
topics
group list
group set billing --ack-timeout 5m
dlq list billing
table put prices EUR 1.08
table get prices EUR
webhook add billing {url} --filter orders.>
webhook test billing
webhook list
provider add console --dir {dir}
provider add webpush --contact ops@example.com --config {dir}/pusher/pusher.toml
provider list
device add anna console phone-1
notify anna Shipped --wake-after 0
why anna
provider test console --user anna --dir {dir}
category set offers --cap 2/day
audience add shoppers anna
broadcast send shoppers Sale --category offers
user forget anna --yes
key add page --watch --subscribe > --file {files}/page.pem
key test page subscribe news --user anna
open --key {files}/page.pem
clients
mqtt list
log set --max-age 30d
log create quotes --topics quotes.>
publish quotes.eur 1.08
key usage
backup {files}/backup
verify {files}/backup
log remove quotes --yes
cert renew --dir {dir}
node --config {dir}/n1/node.toml --check
edge --config {dir}/e1/edge.toml --check
"""


@dataclass(frozen=True)
class Trial:
    directory: Path
    port: int

    def run(self, *arguments: str) -> Result:
        """Runs a command in a shell that has read ``admin.env``."""
        variables = dict(one.split("=", 1) for one in shlex.split((self.directory / "admin.env").read_text())[1::2])
        return run(*arguments, environment=variables)

    def scrape(self) -> dict[str, list[str]]:
        """The pages of each job, fetched as ``prometheus.yml`` says."""
        own, pages = self.directory / "prometheus", {}
        for job in yaml.safe_load((own / "prometheus.yml").read_text())["scrape_configs"]:
            tls = job["tls_config"]
            context = ssl.create_default_context(cafile=own / tls["ca_file"])
            context.load_cert_chain(own / tls["cert_file"], own / tls["key_file"])
            [listed] = json.loads((own / job["file_sd_configs"][0]["files"][0]).read_text())
            pages[job["job_name"]] = [_get(one, context, tls.get("server_name")) for one in listed["targets"]]
        return pages


def _get(target: str, context: ssl.SSLContext, server_name: str | None) -> str:
    host, port = target.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=60)
    connection.connect()
    with context.wrap_socket(connection.sock, server_hostname=server_name or host) as connection.sock:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


@pytest.fixture(scope="module")
def trial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    directory, port = str(tmp_path_factory.mktemp("trial")), free_port(nodes=2)
    assert (
        run("init", "--dir", directory, "--hosts", "127.0.0.1", "--edges", "127.0.0.2", "--port", str(port)).code == 0
    )
    settings = Path(directory, "n1", "node.toml")
    settings.write_text("election_timeout_s = 2.5\n" + settings.read_text())  # or a stall cuts the edge off
    try:
        assert run("cluster", "start", "--dir", directory).code == 0
        yield Trial(Path(directory), port)
    finally:
        run("cluster", "stop", "--dir", directory)


def test_the_commands_work_with_the_variables_of_admin_env(trial: Trial, tmp_path: Path) -> None:
    with receiving() as receiver:
        values = {"dir": trial.directory, "files": tmp_path, "port": trial.port, "url": receiver.url}
        for line in COMMANDS.strip().splitlines():
            assert trial.run(*(word.format(**values) for word in shlex.split(line))).code == 0, line


def test_a_token_opens_the_web_and_mqtt_ports_of_nodes_and_edges(trial: Trial, tmp_path: Path) -> None:
    key = str(tmp_path / "web.pem")
    assert trial.run("key", "add", "web", "--publish", "chat.{sub}", "--file", key).code == 0
    token = trial.run("token", key, "anna").out.strip()
    fields = b"".join(len(one).to_bytes(2, "big") + one for one in (b"phone", b"anna", token))
    body = b"\0\4MQTT\4\xc2\0\0" + fields
    for host in ("127.0.0.1", "127.0.0.2"):
        ask_rights = partial(
            edge_client.http, f"{host}:{trial.port + WEB_PORT_OFFSET}", "/v1/rights", token=token.decode()
        )
        until(lambda ask=ask_rights: ask()[0] == 200)  # the edge learns of the key a little later
        web = http.client.HTTPConnection(host, trial.port + WEB_PORT_OFFSET, timeout=60)
        web.request("POST", "/v1/topics/chat.anna", b"hello", {"Authorization": b"Bearer " + token})
        assert json.load(web.getresponse())["acknowledged"] == 1
        web.close()
        with socket.create_connection((host, trial.port + MQTT_PORT_OFFSET), timeout=60) as mqtt:
            mqtt.sendall(bytes([0x10, len(body) % 128 + 128, len(body) // 128]) + body)
            assert mqtt.recv(4, socket.MSG_WAITALL) == b"\x20\2\0\0"


def test_prometheus_reaches_every_process_and_its_certificate_reads_no_message(trial: Trial) -> None:
    assert trial.run("publish", "jobs.1", "x").code == 0
    assert trial.run("subscribe", "jobs.>", "--group", "mail", "--from", "first", "--count", "1").code == 0
    deadline, wanted = time.monotonic() + RUN_S_MAX, 'lanyinglog_group_acked_messages_total{group="mail"} 1.0'
    while wanted not in (pages := trial.scrape())["lanyinglog-nodes"][0]:  # a slow count is shown at a later scrape
        assert time.monotonic() < deadline
    assert "lanyinglog_edge_info" in pages["lanyinglog-edges"][0]
    assert "lanyinglog_push_problem" in pages["lanyinglog-pushers"][0]
    own = trial.directory / "prometheus"
    refused = trial.run(f"--tls-cert={own}/prometheus.pem", f"--tls-key={own}/prometheus.key", "subscribe", ">")
    assert "may not subscribe" in refused.err
    rules = (own / "alerts.yml").read_text()
    served = set(re.findall(r"^(?:# TYPE )?(lanyinglog_\w+)", "".join(map("".join, pages.values())), re.MULTILINE))
    of_other_logs = {"lanyinglog_log_process_up", "lanyinglog_log_process_restarts_total"}
    # The outbox's own tests compare that table with what a relay serves.
    of_an_outbox = set(re.findall(r"^\| `(lanyinglog_outbox_\w+)`", OUTBOX_PAGE.read_text(), re.MULTILINE))
    # See test_archive.py.
    of_an_archive = {f"lanyinglog_archive_{name}_seconds" for name in ("lag", "lag_limit", "stuck")}
    assert set(re.findall(r"lanyinglog_\w+", rules)) <= served | of_other_logs | of_an_outbox | of_an_archive


def test_push_goes_on_when_other_certificates_are_denied_and_the_first_node_is_deleted(trial: Trial) -> None:
    local = "--dir", str(trial.directory)
    assert run("key", "add", "cert:*", *local).code == 0
    assert run("cluster", "add", *local).code == run("cluster", "remove", "n1", *local).code == 0
    assert run("cluster", "stop", *local).code == 0
    shutil.rmtree(trial.directory / "n1")
    assert run("cluster", "start", *local).code == 0
    with receiving() as receiver:
        assert run("webhook", "add", "later", receiver.url, "--filter", "none", *local).code == 0
        assert run("webhook", "test", "later", *local).code == 0
    assert 'node="n2"' in "".join(trial.scrape()["lanyinglog-nodes"])
