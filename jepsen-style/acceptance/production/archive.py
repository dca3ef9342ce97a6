"""Archivers beside a `Deployment`, and the feature that keeps one running through all procedures."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

from acceptance.assertions import require
from acceptance.installation import PUSHER, WAIT_S_MAX
from acceptance.production.deployment import LOGS, Deployment, wait_until
from lanyinglog.format.archive_report import ARCHIVES_TABLE, archive_reports


def start_archiver(
    deployment: Deployment, address: str, *options: str, name: str = "archiver"
) -> subprocess.Popen[bytes]:
    """It has the pusher's certificate, and a session of its own like the nodes, as with the unit from ``init``."""
    (own := deployment.files / name).mkdir(exist_ok=True)
    pusher = deployment.files / PUSHER
    tls = {"LANYINGLOG_TLS_CERT": str(pusher / "pusher.pem"), "LANYINGLOG_TLS_KEY": str(pusher / "pusher.key")}
    with (own / "archiver.log").open("ab") as log:
        command = [sys.executable, "-m", "lanyinglog", "archive", "run", address, "--keep", "1h", *options]
        process = subprocess.Popen(
            command, env=deployment.environment | tls, stdout=log, stderr=log, start_new_session=True
        )
    deployment.stack.callback(process.wait)
    deployment.stack.callback(process.kill)
    return process


def wait_for_bases(deployment: Deployment, address: str) -> None:
    def lacking() -> object:
        report = archive_reports(deployment.client.table(ARCHIVES_TABLE).scan()).get(address)
        return "no archiver has reported" if report is None else report.without_base and report

    wait_until(lacking)


def archive(deployment: Deployment) -> Iterator[None]:
    """The archiver outlasts restarts and a new CA, and then has all that was acknowledged."""
    address = deployment.examples["archive"] = str(deployment.directory / "archive")
    process = start_archiver(deployment, address)
    yield None
    acknowledged = {log: deployment.client.log(log).newest_seq() for log in LOGS}
    commits = {log: deployment.client.log(log).log_info()["last_index"] for log in LOGS}

    def is_behind(log: str) -> bool:
        return all(
            int(one.name[-20:]) < commits[log] for one in deployment.directory.glob(f"archive/{log}*/*/entries/*-*")
        )

    wait_until(lambda: [f"the archive of {log} is behind" for log in LOGS if is_behind(log)])
    process.terminate()
    require(process.wait(WAIT_S_MAX) == 0, "the archiver did not stop cleanly")
    rows = deployment.run("archive extract --until end", address, deployment.directory / "extracted")
    extracted = {row["log"]: row["last_seq"] for row in rows}
    require(all(extracted[log] >= acknowledged[log] for log in LOGS), f"it has {extracted}, and not {acknowledged}")
