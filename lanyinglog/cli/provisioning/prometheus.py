"""The directory ``prometheus`` that ``init`` writes: a scrape configuration, its targets, and alert rules.

The targets are in files of their own, which Prometheus reads again when they change. So a command that adds a machine
never rewrites the configuration, which the user may have edited.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from importlib.resources import files
from pathlib import Path

from lanyinglog.access.certificates import PUSHER_HOST
from lanyinglog.net.address import METRICS_PORT_OFFSET, PUSHER_METRICS_PORT_OFFSET, Address
from lanyinglog.process.written_files import write_text

DIRECTORY = "prometheus"
SCRAPER = "prometheus"
_JOBS = ("nodes", "edges", "pushers")
_CONFIGURATION = """\
# See docs/monitoring.md#prometheus. Relative paths begin at this file's directory.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

# Without this, alerts are shown only on Prometheus' own page.
# alerting:
#   alertmanagers:
#     - static_configs: [{targets: ["127.0.0.1:9093"]}]

scrape_configs:
"""
_JOB = f"""\
  - job_name: lanyinglog-{{job}}
    file_sd_configs:
      - files: [{{job}}.json]
    scheme: https
    tls_config:
      ca_file: ca.pem
      cert_file: {SCRAPER}.pem
      key_file: {SCRAPER}.key
"""


def write_configuration(directory: Path) -> None:
    """Writes the configuration and the rules into ``directory``. The caller adds the certificates and the targets."""
    jobs = "".join(_JOB.format(job=job) for job in _JOBS) + f"      server_name: {PUSHER_HOST}\n"
    write_text(directory / "prometheus.yml", _CONFIGURATION + jobs)
    (directory / "alerts.yml").write_bytes(files(__package__).joinpath("alerts.yml").read_bytes())


def metrics_address(client: Address, *, of_pusher: bool = False) -> Address:
    """Where the node or edge at ``client`` is scraped, or the pusher beside it."""
    return client.shifted(PUSHER_METRICS_PORT_OFFSET if of_pusher else METRICS_PORT_OFFSET)


def write_targets(cluster_directory: Path, cluster: str, job: str, clients: Iterable[Address]) -> None:
    """Sets the targets of ``job`` by their client addresses. Does nothing unless ``init`` has set up Prometheus."""
    assert job in _JOBS
    file = cluster_directory / DIRECTORY / f"{job}.json"
    if file.parent.is_dir():
        targets = [str(metrics_address(one, of_pusher=job == "pushers")) for one in clients]
        partial = file.with_suffix(".new")  # Prometheus may read the file at any time
        write_text(partial, json.dumps([{"targets": targets, "labels": {"cluster": cluster}}], indent=2) + "\n")
        partial.replace(file)
