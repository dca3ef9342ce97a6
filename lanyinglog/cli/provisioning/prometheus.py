"""The scrape configuration and the alert rules that ``init`` writes. `local.scrape_targets` writes the targets."""

from __future__ import annotations

from importlib.resources import files
from pathlib import Path

from lanyinglog.access.certificates import PUSHER_HOST
from lanyinglog.cli.local.scrape_targets import JOBS
from lanyinglog.process.written_files import write_text

SCRAPER = "prometheus"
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
    jobs = "".join(_JOB.format(job=job) for job in JOBS) + f"      server_name: {PUSHER_HOST}\n"
    write_text(directory / "prometheus.yml", _CONFIGURATION + jobs)
    (directory / "alerts.yml").write_bytes(files(__package__).joinpath("alerts.yml").read_bytes())
